//! Maps each logical key to the area that stores it.
//!
//! Assigning a span to another area replaces all its data in one step. A key must never return to an area that it has
//! left, because its old value may still be there.

use crate::keys::{self, Area, Span};
use lsm_tree::{SeqNo, Slice};

/// Consecutive logical keys that are in the same area.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    pub(crate) span: Span,
    pub(crate) area: Area,
}

impl Extent {
    pub(crate) fn stored(&self) -> Span {
        self.area.span(&self.span)
    }
}

/// The extents of all logical keys, in ascending order.
#[derive(Clone, Debug)]
pub(crate) struct Layout(Vec<Extent>);

impl Layout {
    pub(crate) fn new() -> Layout {
        Layout(vec![Extent { span: keys::logical_span(), area: Area::FIRST }])
    }

    /// Returns the stored key of a saved layout. It is below all older keys, so it keeps no older table alive.
    pub(crate) fn key_at(seqno: SeqNo) -> Slice {
        Area::LAYOUTS.key(&(!seqno).to_be_bytes())
    }

    pub(crate) fn seqno_of(key: &[u8]) -> Option<SeqNo> {
        Some(!SeqNo::from_be_bytes(*key.last_chunk()?))
    }

    pub(crate) fn extents(&self) -> &[Extent] {
        &self.0
    }

    pub(crate) fn stored_key(&self, logical: &Slice) -> Slice {
        self.0[self.index_of(logical)].area.key(logical)
    }

    /// Returns the parts of the extents that are in `span`.
    pub(crate) fn within(&self, span: &Span) -> impl Iterator<Item = Extent> {
        let extents = self.0[self.index_of(&span.start)..].iter();
        extents.map_while(|extent| Some(Extent { span: keys::intersection(&extent.span, span)?, area: extent.area }))
    }

    pub(crate) fn assign(&mut self, span: Span, area: Area) {
        let all = keys::logical_span();
        let before = all.start..span.start.clone();
        let after = span.end.clone()..all.end;

        let mut extents: Vec<Extent> = Vec::with_capacity(self.0.len() + 2);
        for extent in self.within(&before).chain([Extent { span, area }]).chain(self.within(&after)) {
            match extents.last_mut() {
                Some(last) if last.area == extent.area => last.span.end = extent.span.end,
                _ => extents.push(extent),
            }
        }

        self.0 = extents;
    }

    pub(crate) fn encode(&self) -> Slice {
        let mut bytes = Vec::new();
        for Extent { span, area } in &self.0 {
            bytes.extend(area.0.to_le_bytes());
            bytes.extend((span.end.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&span.end);
        }

        bytes.into()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Layout> {
        let mut extents = Vec::new();
        let mut rest = keys::logical_span();

        while !rest.is_empty() {
            let area = Area(u64::from_le_bytes(*bytes.split_off(..8)?.first_chunk()?));
            let length = u32::from_le_bytes(*bytes.split_off(..4)?.first_chunk()?);
            let end = Slice::new(bytes.split_off(..length as usize)?);

            let span = keys::intersection(&rest, &(rest.start.clone()..end))?;
            rest.start = span.end.clone();
            extents.push(Extent { span, area });
        }

        bytes.is_empty().then_some(Layout(extents))
    }

    fn index_of(&self, logical: &Slice) -> usize {
        self.0.partition_point(|extent| extent.span.end <= *logical)
    }
}

/// The stored keys that are in use, or that may be used later. All other stored keys are garbage permanently.
#[derive(Debug)]
pub(crate) struct LiveKeys(Vec<Span>);

impl LiveKeys {
    pub(crate) fn all() -> LiveKeys {
        LiveKeys(vec![Area::LAYOUTS.key(&[])..Area(u64::MAX).key(&[])])
    }

    /// `layout` was saved at `layout_seqno`, and the areas from `next_area` on do not exist yet.
    pub(crate) fn new(layout: &Layout, layout_seqno: SeqNo, staged: &[Area], next_area: Area) -> LiveKeys {
        let layouts = Area::LAYOUTS.key(&[])..keys::successor(&Layout::key_at(layout_seqno));
        let future = next_area.key(&[])..Area(u64::MAX).key(&[]);

        let mut spans = vec![layouts, future];
        spans.extend(staged.iter().map(|area| area.all_keys()));
        spans.extend(layout.0.iter().filter(|extent| !staged.contains(&extent.area)).map(Extent::stored));
        spans.sort_by(|left, right| left.start.cmp(&right.start));

        LiveKeys(spans)
    }

    pub(crate) fn contains(&self, key: &Slice) -> bool {
        self.ending_above(key).first().is_some_and(|live| live.start <= *key)
    }

    /// Returns the live parts of `span`.
    pub(crate) fn within(&self, span: &Span) -> Vec<Span> {
        self.ending_above(&span.start).iter().map_while(|live| keys::intersection(live, span)).collect()
    }

    /// Returns the spans that contain only garbage.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Span> {
        self.0.windows(2).map(|pair| pair[0].end.clone()..pair[1].start.clone()).filter(|gap| !gap.is_empty())
    }

    fn ending_above(&self, key: &Slice) -> &[Span] {
        &self.0[self.0.partition_point(|live| live.end <= *key)..]
    }
}
