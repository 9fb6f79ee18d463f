//! Converts between a snapshot and the bytes of a group's file in a backup.
//!
//! The library defines this format, and its releases keep it stable: a header with a log position, length-prefixed
//! chunks, a length of zero, and the CRC32C of all preceding bytes.

use bytes::{Buf, BufMut};
use raftyard_node::machine::SnapshotSource;
use std::io;

const MAGIC: &[u8] = b"raftyard state 1";
const POSITION_BYTES: usize = 16;
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Returns the chunks of the snapshot in a file.
pub(crate) fn decode(file: &[u8]) -> io::Result<Vec<&[u8]>> {
    let parse = || {
        let (body, sum) = file.split_last_chunk()?;
        let (mut rest, mut chunks) = (body.strip_prefix(MAGIC)?.get(POSITION_BYTES..)?, Vec::new());
        while let length @ 1.. = rest.try_get_u32_le().ok()? {
            chunks.push(rest.split_off(..length as usize)?);
        }
        (rest.is_empty() && crc32c::crc32c(body) == u32::from_le_bytes(*sum)).then_some(chunks)
    };
    parse()
        .ok_or_else(|| io::Error::other("a group's export is corrupt, or was written by a newer version of Raftyard"))
}

/// Returns the file of a group whose log starts with this snapshot, at index 1 and term 1.
pub(crate) fn encode(snapshot: &mut dyn SnapshotSource) -> io::Result<Vec<u8>> {
    let mut file = [MAGIC, &1_u64.to_le_bytes(), &1_u64.to_le_bytes()].concat();
    while let Some(bytes) = snapshot.next(CHUNK_BYTES_MAX)? {
        for chunk in bytes.chunks(CHUNK_BYTES_MAX) {
            file.put_u32_le(chunk.len() as u32);
            file.put_slice(chunk);
        }
    }
    file.put_u32_le(0);
    file.put_u32_le(crc32c::crc32c(&file));
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    struct Once(Option<Bytes>);

    impl SnapshotSource for Once {
        fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
            Ok(self.0.take())
        }
    }

    #[test]
    fn the_format_is_that_of_the_library_and_corruption_is_detected() {
        let (data, directory) = (Bytes::from(vec![7; 100_000]), tempfile::tempdir().unwrap());
        let path = directory.path().join("state");
        raftyard_node::backup::export_state(&mut Once(Some(data.clone())), &path).unwrap();
        let mut file = std::fs::read(path).unwrap();
        assert!(decode(&file).unwrap().concat() == data && encode(&mut Once(Some(data))).unwrap() == file);
        assert!([0, 20, 50, file.len() - 1].iter().all(|length| decode(&file[..*length]).is_err()));
        file[100] ^= 1;
        assert!(decode(&file).is_err());
    }
}
