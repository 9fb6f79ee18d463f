//! Joins the parts of a large reply. They may use both connections, so they arrive in any order.

use crate::call::Response;
use crate::wire::call::ReplyPart;
use std::collections::BTreeSet;

#[derive(Debug)]
pub(super) struct Assembly {
    /// The kernel provides the zeroed pages only when a part is copied, so no turn touches the whole response.
    data: Vec<u8>,
    offsets: BTreeSet<usize>,
    received_bytes: usize,
}

impl Assembly {
    pub(super) fn new(bytes: usize) -> Assembly {
        Assembly { data: vec![0; bytes], offsets: BTreeSet::new(), received_bytes: 0 }
    }

    /// Returns the response once it is complete.
    pub(super) fn add(&mut self, part: ReplyPart, payload: &[u8]) -> Option<Response> {
        if part.bytes != self.data.len() || payload.is_empty() {
            return Some(Response::Unknown);
        }
        if !self.offsets.insert(part.offset) {
            return None;
        }

        self.data[part.offset..][..payload.len()].copy_from_slice(payload);
        self.received_bytes += payload.len();

        (self.received_bytes >= part.bytes).then(|| part.into_response(std::mem::take(&mut self.data).into()))
    }
}
