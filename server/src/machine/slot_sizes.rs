//! The size of each slot of a group. It is kept up to date, so that a query need not visit the keys.

use super::command::{Operation, encode};
use crate::reply::Reply;
use crate::reply::answer::{encode_stored, reply};
use crate::slots::key_slot;
use bytes::{Buf, BufMut, Bytes};
use rustc_hash::FxHashMap;

#[derive(Clone, Debug, Default)]
pub(super) struct SlotSizes(FxHashMap<u16, usize>);

impl SlotSizes {
    pub(super) fn resize(&mut self, key: &[u8], old_bytes: usize, new_bytes: usize) {
        let bytes = self.0.entry(key_slot(key)).or_default();
        *bytes = *bytes + new_bytes - old_bytes;
    }

    /// Answers the [`query`].
    pub(super) fn answer(&self) -> Bytes {
        let mut encoded = Vec::new();
        for (slot, bytes) in self.0.iter().filter(|(_, bytes)| **bytes > 0) {
            encoded.put_u16_le(*slot);
            encoded.put_u64_le(*bytes as u64);
        }
        encode_stored(&[&encoded])
    }
}

pub(crate) fn query() -> Bytes {
    encode(Operation::SlotSizes, 0, 0, std::iter::empty())
}

/// Returns the slots that have keys with their sizes, in any order.
pub(crate) fn decode(answer: Bytes) -> Option<Vec<(u16, u64)>> {
    let Reply::Value(mut encoded) = reply(answer) else { return None };
    Some(std::iter::from_fn(|| Some((encoded.try_get_u16_le().ok()?, encoded.try_get_u64_le().ok()?))).collect())
}
