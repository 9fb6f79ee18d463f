//! The recovery plans and the inspections of survivors that earlier releases have written.

use crate::codec::decode_extended;
use serde::de::DeserializeOwned;
use std::io;

/// Decodes a value and its two extensions. The bytes of version 0.1.3 have no extension, and those of version 0.1.4
/// have only the first extension.
pub(crate) fn decode_recovery_file<T, First, Second>(bytes: &[u8]) -> io::Result<(T, First, Second)>
where
    T: DeserializeOwned,
    First: DeserializeOwned + Default,
    Second: DeserializeOwned + Default,
{
    match decode_extended::<T, First>(bytes)? {
        (value, None) => Ok((value, First::default(), Second::default())),
        (value, Some(first)) => {
            let (_, second) = decode_extended::<(T, First), Second>(bytes)?;
            Ok((value, first, second.unwrap_or_default()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use bytes::Bytes;

    #[test]
    fn the_extensions_that_an_earlier_release_lacks_get_their_defaults() {
        let decode = |bytes: Bytes| decode_recovery_file::<u8, u8, u8>(&bytes).unwrap();

        assert_eq!(decode(encode(&1_u8)), (1, 0, 0));
        assert_eq!(decode(encode(&(1_u8, 2_u8))), (1, 2, 0));
        assert_eq!(decode(encode(&(1_u8, 2_u8, 3_u8))), (1, 2, 3));
    }
}
