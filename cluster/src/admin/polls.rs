//! Encodes the polls of a task as HTTP bodies.
//!
//! A request is [`PREFIX`], a message and its CRC32C. A response is a message and its CRC32C in Base64, because the
//! handler returns text. The checksums also detect an HTTP server that truncates a body.

use crate::codec::{decode, encode};
use crate::tasks::{Poll, Update};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The number is the version of the messages.
pub(super) const PREFIX: &[u8] = b"poll 1\n";
/// Maximum size of a request without its fragment.
pub(super) const OVERHEAD_BYTES_MAX: usize = 64;

pub(super) fn encode_poll(task: u64, poll: &Poll) -> Vec<u8> {
    seal(PREFIX, &(task, poll))
}

pub(super) fn decode_poll(body: &[u8]) -> Option<(u64, Poll)> {
    unseal(body.strip_prefix(PREFIX)?)
}

pub(super) fn encode_update(update: &Update) -> String {
    BASE64_STANDARD.encode(seal(&[], update))
}

pub(super) fn decode_update(body: &str) -> Option<Update> {
    unseal(&BASE64_STANDARD.decode(body.trim_end()).ok()?)
}

fn seal(prefix: &[u8], message: &impl Serialize) -> Vec<u8> {
    let message = encode(message);
    [prefix, &message, &crc32c::crc32c(&message).to_le_bytes()].concat()
}

fn unseal<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (message, checksum) = bytes.split_last_chunk()?;
    if crc32c::crc32c(message) != u32::from_le_bytes(*checksum) {
        return None;
    }
    decode(message).ok()
}
