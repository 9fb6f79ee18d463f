//! What one sync stores about one tree.
//!
//! A record has a *head*, with the tree's span and perhaps its runs, and a *body*, with operations on its buffer. The
//! body of an *image* has the whole buffer, so it makes all earlier records of its span obsolete.

use super::Epoch;
use crate::buffer::Buffer;
use crate::contents::Contents;
use crate::encoding::{put_bytes, put_number, put_span, take_byte, take_bytes, take_number, take_span};
use crate::keys::{Entry, Span};
use crate::migrate::Area;
use crate::run::{Piece, Run, Runs};
use crate::table::Table;
use lsm_tree::TableId;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

const IS_IMAGE: u8 = 1;
const HAS_RUNS: u8 = 2;

const PUT: u8 = 0;
const DELETE: u8 = 1;
const CLEAR: u8 = 2;

/// Stands for a missing area, or for an unknown size.
const NONE: u64 = u64::MAX;

/// The changes of a tree since its last record.
pub(crate) struct Unsynced {
    operations: Vec<u8>,
    needs_image: bool,
    /// The runs of the last record. This keeps their tables until a later record is durable.
    runs: Option<Runs>,
    /// The journal of this epoch or of a later one has the tree's latest image.
    image_epoch: Epoch,
}

impl Unsynced {
    pub(crate) const fn new(image_epoch: Epoch) -> Unsynced {
        Unsynced { operations: Vec::new(), needs_image: false, runs: None, image_epoch }
    }

    /// Notes the runs that the journal already has.
    pub(crate) fn with_runs(self, runs: &Runs) -> Unsynced {
        Unsynced { runs: Some(Arc::clone(runs)), ..self }
    }

    pub(crate) const fn image_epoch(&self) -> Epoch {
        self.image_epoch
    }

    #[inline]
    pub(crate) fn is_needed(&self, contents: &Contents) -> bool {
        !self.operations.is_empty() || self.needs_image || self.has_new_runs(contents)
    }

    #[inline]
    pub(crate) fn write(&mut self, key: &[u8], value: Option<&[u8]>) {
        if !self.needs_image {
            put_write(&mut self.operations, key, value);
        }
    }

    pub(crate) fn clear(&mut self, span: &Span) {
        if !self.needs_image {
            self.operations.push(CLEAR);
            put_span(&mut self.operations, span);
        }
    }

    pub(crate) fn request_image(&mut self) {
        self.needs_image = true;
        self.operations = Vec::new();
    }

    pub(crate) fn request_image_in(&mut self, epoch: Epoch) {
        self.image_epoch = epoch;
        self.request_image();
    }

    pub(crate) fn take(&mut self, span: &Span, contents: &Contents, epoch: Epoch) -> Record {
        let runs = (self.needs_image || self.has_new_runs(contents)).then(|| Arc::clone(&contents.runs));
        if self.needs_image {
            self.image_epoch = epoch;
        }

        let record = Record { runs, ..self.take_last(span, contents) };
        self.runs = Some(Arc::clone(&contents.runs));
        record
    }

    /// Returns the record of a tree that is being retired. The trees that replace it store the runs.
    pub(crate) fn take_last(&mut self, span: &Span, contents: &Contents) -> Record {
        let body = match std::mem::take(&mut self.needs_image) {
            true => Body::Image(contents.buffers().cloned().collect()),
            false => Body::Operations(std::mem::take(&mut self.operations)),
        };

        Record { span: span.clone(), runs: None, body, _previous_runs: self.runs.take() }
    }

    #[inline]
    fn has_new_runs(&self, contents: &Contents) -> bool {
        self.runs.as_ref().is_none_or(|runs| !Arc::ptr_eq(runs, &contents.runs))
    }
}

/// A record that is not durable yet.
pub(crate) struct Record {
    span: Span,
    runs: Option<Runs>,
    body: Body,
    /// A crash would bring these runs back, so their tables must stay.
    _previous_runs: Option<Runs>,
}

enum Body {
    Operations(Vec<u8>),
    /// The buffers, starting with the newest.
    Image(Vec<Buffer>),
}

impl Record {
    /// Returns the encoded operations, unless the record is an image.
    pub(crate) fn operations(&self) -> Option<&[u8]> {
        match &self.body {
            Body::Operations(operations) => Some(operations),
            Body::Image(_) => None,
        }
    }

    /// Appends the head to `heads`, and returns the body.
    pub(super) fn encode(&self, heads: &mut Vec<u8>) -> std::borrow::Cow<'_, [u8]> {
        let body: std::borrow::Cow<'_, [u8]> = match &self.body {
            Body::Operations(operations) => operations.into(),
            Body::Image(buffers) => encode_image(buffers, &self.span).into(),
        };

        let is_image = if self.operations().is_none() { IS_IMAGE } else { 0 };
        heads.push(is_image | if self.runs.is_some() { HAS_RUNS } else { 0 });
        put_span(heads, &self.span);
        put_number(heads, body.len() as u64);
        put_number(heads, xxh3_64(&body));
        self.runs.iter().for_each(|runs| put_runs(heads, runs));

        body
    }
}

/// The decoded head of a record.
pub(super) struct Head {
    pub(super) span: Span,
    pub(super) is_image: bool,
    pub(super) runs: Option<Vec<Run>>,
    pub(super) body_bytes: u64,
    body_checksum: u64,
}

impl Head {
    /// `table_of` receives the id and the size of a table.
    pub(super) fn take(input: &mut &[u8], table_of: &mut impl FnMut(TableId, u64) -> Arc<Table>) -> Option<Head> {
        let flags = take_byte(input)?;
        let span = take_span(input)?;
        let body_bytes = take_number(input)?;
        let body_checksum = take_number(input)?;
        let runs = if flags & HAS_RUNS == 0 { None } else { Some(take_runs(input, table_of)?) };

        Some(Head { span, is_image: flags & IS_IMAGE != 0, runs, body_bytes, body_checksum })
    }

    pub(super) fn matches(&self, body: &[u8]) -> bool {
        body.len() as u64 == self.body_bytes && xxh3_64(body) == self.body_checksum
    }
}

pub(crate) enum Operation {
    Write(Entry),
    Clear(Span),
}

impl Operation {
    pub(crate) fn take(input: &mut &[u8]) -> Option<Operation> {
        match take_byte(input)? {
            PUT => Some(Operation::Write((take_bytes(input)?, Some(take_bytes(input)?)))),
            DELETE => Some(Operation::Write((take_bytes(input)?, None))),
            CLEAR => take_span(input).map(Operation::Clear),
            _ => None,
        }
    }
}

/// Returns the size of a write in a record.
pub(crate) fn operation_bytes(key: &[u8], value: Option<&[u8]>) -> u64 {
    (1 + 2 * size_of::<u32>() + key.len() + value.map_or(0, <[u8]>::len)) as u64
}

/// Returns about the size of the head of a record with these runs.
pub(crate) fn head_bytes(span: &Span, runs: &[Run]) -> u64 {
    const FIELD_BYTES: usize = 40;

    let spans = runs.iter().flat_map(Run::pieces).map(|piece| &piece.span).chain([span]);
    spans.map(|span| (FIELD_BYTES + span.start.len() + span.end.len()) as u64).sum()
}

#[inline]
fn put_write(output: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
    output.push(if value.is_some() { PUT } else { DELETE });
    put_bytes(output, key);
    value.iter().for_each(|value| put_bytes(output, value));
}

fn encode_image(buffers: &[Buffer], span: &Span) -> Vec<u8> {
    let mut body = Vec::with_capacity(buffers.iter().map(Buffer::bytes).sum::<u64>() as usize);

    for buffer in buffers.iter().rev() {
        buffer.for_each(span, |key, value| put_write(&mut body, key, value));
    }
    body
}

fn put_runs(output: &mut Vec<u8>, runs: &[Run]) {
    put_number(output, runs.len() as u64);

    for run in runs {
        put_number(output, run.pieces().len() as u64);

        for piece in run.pieces() {
            let area = piece.area.map_or(NONE, |area| area.0);
            for number in [piece.table.id, piece.table.bytes, area, piece.known_bytes().unwrap_or(NONE)] {
                put_number(output, number);
            }
            put_span(output, &piece.span);
        }
    }
}

fn take_runs(input: &mut &[u8], table_of: &mut impl FnMut(TableId, u64) -> Arc<Table>) -> Option<Vec<Run>> {
    let mut take_piece = |input: &mut &[u8]| {
        let table = table_of(take_number(input)?, take_number(input)?);
        let area = Some(take_number(input)?).filter(|area| *area != NONE).map(Area);
        let bytes = Some(take_number(input)?).filter(|bytes| *bytes != NONE);

        Some(Arc::new(Piece::new(table, take_span(input)?, area, bytes)))
    };

    let mut runs = Vec::new();
    for _ in 0..take_number(input)? {
        let pieces: Vec<_> = (0..take_number(input)?).map(|_| take_piece(input)).collect::<Option<_>>()?;
        if !pieces.is_empty() {
            runs.push(Run::new(pieces));
        }
    }
    Some(runs)
}
