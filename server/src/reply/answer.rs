//! The encoding of the state machine's results, called answers. The first byte specifies the type, and the rest is the
//! payload. An empty answer means nil. Answers never leave this node.

use super::{OK, Reply};
use bytes::{Buf, BufMut, Bytes};
use std::borrow::Cow;

const DONE: u8 = b'.';
const STATUS: u8 = b'+';
const INTEGER: u8 = b':';
const VALUE: u8 = b'$';
const LIST: u8 = b'*';
const PAIRS: u8 = b'%';
const MISSING_LIST: u8 = b'_';
const REFUSED: u8 = b'-';
const LATE: u8 = b'?';
const NAMED: u8 = b'!';
const NOT_SERVED: u8 = b'>';
const DEFERRED: u8 = b'&';

/// Maximum total size of the values in one answer.
pub(crate) const VALUES_BYTES_MAX: usize = 16 << 20;

const PACKED_BYTES_MIN: usize = 16 << 10;
const SHORT_VALUE_BYTES_MAX: usize = 256;

/// The text of an error, in the wording of Redis.
pub(crate) type ErrorText = Cow<'static, str>;
/// An answer or an error.
pub(crate) type Outcome = Result<Bytes, ErrorText>;

pub(crate) const SYNTAX: &str = "ERR syntax error";
pub(crate) const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
pub(crate) const TOO_MUCH: &str = "ERR the values have more than 16777216 bytes together: ask for fewer keys at a time";
pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
pub(crate) const SLOT_IS_MOVING: &str = "TRYAGAIN the slot is moving to another group";
pub(crate) const UNKNOWN_COMMAND: &str = "ERR Unknown Redis command called from script";

/// Converts an answer to a client reply without copying values.
pub(crate) fn reply(mut bytes: Bytes) -> Reply {
    let Ok(kind) = bytes.try_get_u8() else { return Reply::Missing };
    let mut item = || {
        let length = bytes.try_get_u32_le().ok()?;
        Some(reply(bytes.split_to(length as usize)))
    };
    match kind {
        DONE => OK,
        VALUE => Reply::Value(bytes),
        STATUS => Reply::Status(bytes),
        INTEGER => Reply::Integer(bytes.get_i64_le()),
        REFUSED => Reply::error(String::from_utf8_lossy(&bytes).into_owned()),
        LIST => Reply::List(std::iter::from_fn(item).collect()),
        PAIRS => Reply::Pairs(std::iter::from_fn(|| item().zip(item())).collect()),
        MISSING_LIST => Reply::MissingList,
        LATE => reply(bytes),
        NOT_SERVED => Reply::error(SLOT_IS_MOVING),
        NAMED => {
            let length = usize::from(bytes.get_u8());
            let name = bytes.split_to(length);
            match reply(bytes) {
                Reply::Error(text) => {
                    let named = format!("{UNKNOWN_COMMAND}: '{}'", String::from_utf8_lossy(&name));
                    Reply::error(text.replacen(UNKNOWN_COMMAND, &named, 1))
                }
                other => other,
            }
        }
        _ => unreachable!("the state machine produces no other answer type"),
    }
}

/// As [`reply`], but a large list or map stays encoded. Decoding it into one [`Reply`] per item would delay the
/// thread's other connections for longer than the core took to produce it.
pub(crate) fn packed_reply(bytes: Bytes) -> Reply {
    if bytes.len() >= PACKED_BYTES_MIN && matches!(bytes[0], LIST | PAIRS) {
        Reply::Packed(bytes)
    } else {
        reply(bytes)
    }
}

pub(crate) fn is_map(answer: &[u8]) -> bool {
    answer.first() == Some(&PAIRS)
}

/// The answers in a list or a map.
pub(crate) fn items(answer: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = &answer[1..];
    std::iter::from_fn(move || {
        let (length, tail) = rest.split_first_chunk()?;
        let (item, tail) = tail.split_at(u32::from_le_bytes(*length) as usize);
        rest = tail;
        Some(item)
    })
}

/// The value in an answer, if copying it is cheaper than sharing it.
pub(crate) fn short_value(answer: &[u8]) -> Option<&[u8]> {
    answer.strip_prefix(&[VALUE]).filter(|value| value.len() <= SHORT_VALUE_BYTES_MAX)
}

fn tagged(kind: u8, parts: &[&[u8]]) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + parts.iter().map(|part| part.len()).sum::<usize>());
    bytes.push(kind);
    parts.iter().for_each(|part| bytes.extend_from_slice(part));
    bytes.into()
}

/// Encodes a value for storage. The state machine stores each value as the answer that returns it.
pub(crate) fn encode_stored(parts: &[&[u8]]) -> Bytes {
    tagged(VALUE, parts)
}

/// Replaces a stored value. Its memory is reused if the length stays the same and no reply or snapshot refers to it.
pub(crate) fn overwrite(kept: &mut Bytes, parts: &[&[u8]]) {
    let fits = value(kept).len() == parts.iter().map(|part| part.len()).sum::<usize>();
    *kept = match fits.then(|| std::mem::take(kept).try_into_mut()) {
        Some(Ok(mut bytes)) => {
            bytes.truncate(1);
            parts.iter().for_each(|part| bytes.extend_from_slice(part));
            bytes.freeze()
        }
        _ => encode_stored(parts),
    };
}

/// Extracts the value from its stored form. Empty for nil.
pub(crate) fn value(kept: &[u8]) -> &[u8] {
    kept.get(1..).unwrap_or_default()
}

pub(crate) fn done() -> Bytes {
    Bytes::from_static(&[DONE])
}

pub(crate) fn missing_list() -> Bytes {
    Bytes::from_static(&[MISSING_LIST])
}

pub(crate) fn status(text: impl AsRef<[u8]>) -> Bytes {
    tagged(STATUS, &[text.as_ref()])
}

pub(crate) fn integer(integer: impl TryInto<i64>) -> Bytes {
    tagged(INTEGER, &[&integer.try_into().unwrap_or(i64::MAX).to_le_bytes()])
}

pub(crate) fn refused(why: ErrorText) -> Bytes {
    tagged(REFUSED, &[why.as_bytes()])
}

/// Marks an answer that treats a key as expired although the log's time has not reached the key's expiry time.
pub(crate) fn late(answer: &[u8]) -> Bytes {
    tagged(LATE, &[answer])
}

/// The answer to a command that had no effect, because this group of the given generation does not serve its slot.
pub(crate) fn not_served(generation: u16) -> Bytes {
    tagged(NOT_SERVED, &[&generation.to_le_bytes()])
}

/// If an answer is [`not_served`], returns its generation.
pub(crate) fn not_served_by(answer: &[u8]) -> Option<u16> {
    match *answer {
        [NOT_SERVED, low, high] => Some(u16::from_le_bytes([low, high])),
        _ => None,
    }
}

/// Stands for the answer to a query that has not run yet.
pub(crate) fn deferred(ticket: u64) -> Bytes {
    tagged(DEFERRED, &[&ticket.to_le_bytes()])
}

/// If an answer is [`deferred`], returns its ticket.
pub(crate) fn ticket_of(answer: &[u8]) -> Option<u64> {
    answer.strip_prefix(&[DEFERRED])?.try_get_u64_le().ok()
}

/// Attaches the name of an unknown command to a script's answer. Only the client sees the name. Scripts can store the
/// text of an error, so that text must stay the same as in earlier releases.
pub(crate) fn with_unknown_command(name: &str, answer: &[u8]) -> Bytes {
    let length = u8::try_from(name.len()).expect("the name was shortened");
    tagged(NAMED, &[&[length], name.as_bytes(), answer])
}

/// The bytes that an answer counts towards [`VALUES_BYTES_MAX`]. That limit rolls transactions back, so an attached name
/// must not count.
fn counted_bytes(answer: &[u8]) -> usize {
    match answer {
        [NAMED, length, rest @ ..] => value(&rest[usize::from(*length)..]).len(),
        _ => value(answer).len(),
    }
}

pub(crate) fn is_late(answer: &[u8]) -> bool {
    answer.first() == Some(&LATE)
}

/// A list of plain values. Unlike [`list`], this needs no allocation per value.
pub(crate) fn value_list<'a>(values: impl Iterator<Item = &'a [u8]>) -> Outcome {
    gather_values(LIST, values)
}

/// Encodes a map from alternating names and values.
pub(crate) fn pairs<'a>(values: impl Iterator<Item = &'a [u8]>) -> Outcome {
    gather_values(PAIRS, values)
}

fn gather_values<'a>(kind: u8, values: impl Iterator<Item = &'a [u8]>) -> Outcome {
    let (mut bytes, mut room) = (vec![kind], VALUES_BYTES_MAX);
    for value in values {
        room = room.checked_sub(value.len()).ok_or(TOO_MUCH)?;
        bytes.extend_from_slice(&(value.len() as u32 + 1).to_le_bytes());
        bytes.push(VALUE);
        bytes.extend_from_slice(value);
    }
    Ok(bytes.into())
}

pub(crate) fn list(items: impl IntoIterator<Item = Bytes>) -> Outcome {
    let (mut bytes, mut room) = (vec![LIST], VALUES_BYTES_MAX);
    for item in items {
        room = room.checked_sub(counted_bytes(&item)).ok_or(TOO_MUCH)?;
        bytes.put_u32_le(item.len() as u32);
        bytes.put_slice(&item);
    }
    Ok(bytes.into())
}
