//! The fields by which a call or a reply can grow between releases.

use super::ByteString;
use serde::de::{self, DeserializeOwned};
use serde::ser;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A struct whose fields are identified by their names, which are therefore part of the wire format. It is encoded as a
/// byte string of CBOR.
///
/// A receiver ignores the fields that it does not know, and `#[serde(default)]` fills those that the sender lacks.
/// A message that lacks the whole value decodes to `F::default()`. The value must therefore be at the very end of its
/// message, and it may follow an extension only if that extension is always sent.
///
/// A command must never have tagged fields, because replicas would apply it differently.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tagged<F>(pub(crate) F);

impl<F: Serialize> Serialize for Tagged<F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes = cbor4ii::serde::to_vec(Vec::new(), &self.0).map_err(ser::Error::custom)?;
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de, F: DeserializeOwned + Default> Deserialize<'de> for Tagged<F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Tagged<F>, D::Error> {
        // Reading a byte string fails only at the end of the message.
        let Ok(ByteString(bytes)) = ByteString::deserialize(deserializer) else { return Ok(Tagged::default()) };

        cbor4ii::serde::from_slice(bytes).map(Tagged).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Old {
        kept: u64,
    }

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct New {
        added: Vec<String>,
        kept: u64,
    }

    fn fields<F: DeserializeOwned + Default>(message: &impl Serialize) -> F {
        let (value, Tagged(fields)): (bool, _) = decode(&encode(message)).unwrap();
        assert!(value);
        fields
    }

    #[test]
    fn releases_with_different_fields_understand_each_other() {
        let new = New { added: vec!["text".to_owned()], kept: 7 };

        assert_eq!(fields::<Old>(&(true, Tagged(new))), Old { kept: 7 });
        assert_eq!(fields::<New>(&(true, Tagged(Old { kept: 7 }))), New { kept: 7, ..New::default() });
    }

    #[test]
    fn a_message_can_gain_its_first_tagged_fields() {
        assert_eq!(fields::<New>(&true), New::default());
        assert!(decode::<bool>(&encode(&(true, Tagged(Old { kept: 7 })))).unwrap());
    }

    #[test]
    fn a_field_of_another_type_is_an_error() {
        let message = encode(&Tagged(std::collections::BTreeMap::from([("kept", "text")])));
        assert!(decode::<Tagged<New>>(&message).is_err());
    }
}
