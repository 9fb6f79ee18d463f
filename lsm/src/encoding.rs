//! The fields of the store's files. Numbers are little-endian, and a byte string follows its length of four bytes.

use crate::keys::Span;
use lsm_tree::Slice;

pub(crate) fn put_number(output: &mut Vec<u8>, number: u64) {
    output.extend_from_slice(&number.to_le_bytes());
}

#[inline]
pub(crate) fn put_bytes(output: &mut Vec<u8>, bytes: &[u8]) {
    output.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    output.extend_from_slice(bytes);
}

pub(crate) fn put_span(output: &mut Vec<u8>, span: &Span) {
    put_bytes(output, &span.start);
    put_bytes(output, &span.end);
}

pub(crate) fn take_byte(input: &mut &[u8]) -> Option<u8> {
    input.split_off_first().copied()
}

pub(crate) fn take_number(input: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*input.split_off(..size_of::<u64>())?.first_chunk()?))
}

pub(crate) fn take_bytes(input: &mut &[u8]) -> Option<Slice> {
    let length = u32::from_le_bytes(*input.split_off(..size_of::<u32>())?.first_chunk()?);
    input.split_off(..length as usize).map(Slice::new)
}

pub(crate) fn take_span(input: &mut &[u8]) -> Option<Span> {
    Some(take_bytes(input)?..take_bytes(input)?)
}
