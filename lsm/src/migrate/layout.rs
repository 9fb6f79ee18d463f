//! Maps each key to the area that has its current value in a store of format 1.

use super::Area;
use crate::encoding::{take_bytes, take_number};
use crate::keys::{self, Span};
use lsm_tree::{SeqNo, Slice};

/// The spans of all keys in ascending order, each with its area.
pub(super) struct Layout(Vec<(Span, Area)>);

impl Layout {
    pub(super) fn new() -> Layout {
        Layout(vec![(keys::full_span(), Area::FIRST)])
    }

    /// Returns the sequence number in the key of a saved layout.
    pub(super) fn seqno_of(key: &[u8]) -> Option<SeqNo> {
        Some(!SeqNo::from_be_bytes(*key.last_chunk()?))
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Layout> {
        let mut extents = Vec::new();
        let mut rest = keys::full_span();

        while !rest.is_empty() {
            let area = Area(take_number(&mut bytes)?);
            let span = keys::intersection(&rest, &(rest.start.clone()..take_bytes(&mut bytes)?))?;

            rest.start = span.end.clone();
            extents.push((span, area));
        }

        bytes.is_empty().then_some(Layout(extents))
    }

    pub(super) fn extents(&self) -> &[(Span, Area)] {
        &self.0
    }

    pub(super) fn stored_key(&self, key: &Slice) -> Option<Slice> {
        let (_, area) = self.0.get(self.0.partition_point(|(span, _)| span.end <= *key))?;
        Some(area.key(key))
    }
}
