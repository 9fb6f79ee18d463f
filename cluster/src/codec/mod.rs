//! The encoding of commands, records and calls: a version byte, followed by the value in postcard's format.
//!
//! These bytes are stored and are exchanged between releases. Add enum variants only at the end, and never change a struct without
//! a new version. The version is always between 1 and 31.
//!
//! A call or a reply grows by [`Tagged`] fields. Older calls and snapshots are instead *extended* by a second value in
//! postcard's format. A command must never have either, because replicas would apply it differently.

pub(crate) mod buffers;
mod tagged;

pub(crate) use tagged::Tagged;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};
use std::io;

pub(crate) const VERSION: u8 = 1;
/// The start of the first variant of any enum.
pub(crate) const FIRST_VARIANT: &[u8] = &[VERSION, 0];
/// An `Option` without a value.
pub(crate) const NONE: &[u8] = &[0];

/// A borrowed byte string. It has the same encoding as a slice, which serde would write one byte at a time.
#[derive(Clone, Copy, Deserialize)]
pub(crate) struct ByteString<'a>(pub(crate) &'a [u8]);

impl Serialize for ByteString<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// Appends a value without a version.
pub(crate) fn append(bytes: &mut Vec<u8>, value: &impl Serialize) {
    postcard::to_extend(value, bytes).expect("all values have a known length");
}

/// The start of an enum's variant with this number, which must be below 128.
pub(crate) const fn variant(number: u8) -> [u8; 2] {
    [VERSION, number]
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    // Most values are positions, record keys, short commands and replies. An exact copy of those needs only one allocation.
    let mut small = [VERSION; 384];
    if let Ok(length) = postcard::to_slice(value, &mut small[1..]).map(|written| written.len()) {
        return Bytes::copy_from_slice(&small[..=length]);
    }
    // A vector that grows could end up with twice the size of a large command, and the log would keep all of it.
    let length = postcard::serialized_size(value).expect("all values have a known length");
    let mut bytes = Vec::with_capacity(1 + length);
    bytes.push(VERSION);
    append(&mut bytes, value);
    bytes.into()
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    take(bytes).map(|(value, _)| value)
}

pub(crate) fn encode_extended(value: &impl Serialize, extension: Option<impl Serialize>) -> Bytes {
    extension.map_or_else(|| encode(value), |extension| encode(&(value, extension)))
}

pub(crate) fn decode_extended<T: DeserializeOwned, E: DeserializeOwned>(bytes: &[u8]) -> io::Result<(T, Option<E>)> {
    let (value, rest) = take(bytes)?;
    let extension = (!rest.is_empty()).then(|| postcard::from_bytes(rest)).transpose();
    Ok((value, extension.map_err(|error| corrupt(&error.to_string()))?))
}

/// Decodes a value, and also returns the bytes after it.
pub(crate) fn take<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<(T, &[u8])> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => postcard::take_from_bytes(rest).map_err(|error| corrupt(&error.to_string())),
        _ => Err(corrupt("the format version is unknown")),
    }
}

/// Decodes the next extension, unless the bytes have ended.
pub(crate) fn take_extension<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> io::Result<Option<T>> {
    if bytes.is_empty() {
        return Ok(None);
    }

    let (extension, rest) = postcard::take_from_bytes(bytes).map_err(|error| corrupt(&error.to_string()))?;
    *bytes = rest;
    Ok(Some(extension))
}

/// Whether the bytes start like an enum's variant with this number, which must be below 128.
pub(crate) fn starts_with_variant(bytes: &[u8], number: u8) -> bool {
    bytes.starts_with(&variant(number))
}

/// If the bytes encode the first variant of an enum, and that variant starts with a byte string, returns the string and the rest.
pub(crate) fn first_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    postcard::take_from_bytes(bytes.strip_prefix(FIRST_VARIANT)?).ok()
}

/// Encodes the length that precedes a byte string.
pub(crate) fn length_of<'a>(bytes: &[u8], buffer: &'a mut [u8; 10]) -> &'a [u8] {
    postcard::to_slice(&bytes.len(), buffer).expect("a length has at most ten bytes")
}

/// Whether no release can have encoded these bytes, because they do not start with a version.
pub(crate) fn is_stray(bytes: &[u8]) -> bool {
    bytes.first().is_none_or(|first| !(1..=31).contains(first))
}

pub(crate) fn corrupt(problem: &str) -> io::Error {
    let text = format!("the partition metadata is corrupt, or a newer release has written it: {problem}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}
