//! Rebuilds the trees from the journal.
//!
//! The operations are replayed into one buffer for all keys, so it does not matter how the trees were divided at the
//! time. A corrupt body makes only its own span unreadable.

use super::file::{HEADER_BYTES, JournalFile};
use super::record::{Head, Operation};
use crate::buffer::{Buffer, as_write};
use crate::contents::Contents;
use crate::error::{corrupt, is_corrupt};
use crate::keys::{self, Span};
use crate::run::{Piece, Run};
use crate::table::{Folder, Table};
use lsm_tree::{Slice, TableId};
use raftyard_cluster::Direction;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

pub(super) struct Replay<'a> {
    folder: &'a Arc<Folder>,
    /// Keeps one `Table` for each id. The tables that no tree uses in the end become obsolete.
    tables: HashMap<TableId, Arc<Table>>,
    buffer: Buffer,
    /// The end and the runs of each tree, by its start.
    trees: BTreeMap<Slice, (Slice, Vec<Run>)>,
    /// The spans whose operations were lost after their last image.
    damaged: Vec<Span>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(folder: &'a Arc<Folder>) -> Replay<'a> {
        Replay {
            folder,
            tables: HashMap::new(),
            buffer: Buffer::default(),
            trees: BTreeMap::new(),
            damaged: Vec::new(),
        }
    }

    /// Applies the frames of a file, and prepares that file for the next frame.
    pub(super) fn read(&mut self, file: &mut JournalFile) -> io::Result<()> {
        let mut end = HEADER_BYTES;
        while let Some(next) = self.read_frame(file, end)? {
            end = next;
        }

        if end < file.end {
            return Err(corrupt("the journal lacks a frame that was synced"));
        }
        file.resume_at(end)
    }

    /// Returns the trees, and whether the journal has each tree's runs as they are returned.
    pub(super) fn finish(mut self) -> io::Result<Vec<(Span, Contents, bool)>> {
        let mut rest = keys::full_span();
        let mut trees = Vec::new();

        for (start, (end, runs)) in std::mem::take(&mut self.trees) {
            if start != std::mem::replace(&mut rest.start, end.clone()) {
                return Err(corrupt("the journal lacks a range of keys"));
            }

            let span = start..end;
            let is_damaged = self.damaged.iter().any(|damaged| keys::overlap(damaged, &span));
            let contents = if is_damaged { self.lost_contents(&span)? } else { self.contents(&span, runs) };
            trees.push((span, contents, !is_damaged));
        }

        if rest.is_empty() { Ok(trees) } else { Err(corrupt("the journal lacks a range of keys")) }
    }

    /// Returns the end of the frame, unless it is torn or missing.
    fn read_frame(&mut self, file: &JournalFile, start: u64) -> io::Result<Option<u64>> {
        let Some((encoded, mut end)) = file.read_heads(start)? else { return Ok(None) };

        let mut records = Vec::new();
        for head in self.decode_heads(&encoded).ok_or_else(|| corrupt("the journal has an invalid frame"))? {
            let body = match file.read(end, head.body_bytes) {
                Err(error) if is_corrupt(&error) => None,
                body => Some(body?).filter(|body| head.matches(body)),
            };
            end += head.body_bytes;
            records.push((head, body));
        }

        let is_synced = start < file.end;
        if !is_synced && records.iter().any(|(_, body)| body.is_none()) {
            return Ok(None);
        }

        for (head, body) in records {
            self.apply(head, body).ok_or_else(|| corrupt("the journal has an invalid operation"))?;
        }
        Ok(Some(end))
    }

    fn decode_heads(&mut self, mut encoded: &[u8]) -> Option<Vec<Head>> {
        let mut table_of = |id, bytes| {
            Arc::clone(self.tables.entry(id).or_insert_with(|| Arc::new(Table::new(self.folder, id, bytes))))
        };

        let mut heads = Vec::new();
        while !encoded.is_empty() {
            heads.push(Head::take(&mut encoded, &mut table_of)?);
        }
        Some(heads)
    }

    fn apply(&mut self, head: Head, body: Option<Vec<u8>>) -> Option<()> {
        let Head { span, is_image, runs, .. } = head;

        if is_image {
            self.buffer.remove(&span);
            self.damaged = keys::without(&self.damaged, &span);
        }
        if let Some(runs) = runs {
            self.replace_trees(&span, runs);
        }

        let Some(body) = body else {
            self.damaged.push(span);
            return Some(());
        };

        let mut rest = &body[..];
        while !rest.is_empty() {
            match Operation::take(&mut rest)? {
                Operation::Write(entry) => self.buffer.insert(as_write(&entry)),
                Operation::Clear(span) => self.buffer.remove(&span),
            }
        }
        Some(())
    }

    /// The same frame has the trees that take over the other keys of the replaced trees.
    fn replace_trees(&mut self, span: &Span, runs: Vec<Run>) {
        let before = self.trees.range(..span.start.clone()).next_back().filter(|(_, (end, _))| *end > span.start);
        let start = before.map_or(&span.start, |(start, _)| start).clone();

        self.trees.extract_if(start..span.end.clone(), |_, _| true).for_each(drop);
        self.trees.insert(span.start.clone(), (span.end.clone(), runs));
    }

    fn contents(&self, span: &Span, runs: Vec<Run>) -> Contents {
        let mut contents = Contents { runs: Arc::new(runs), ..Contents::default() };

        self.buffer.scan(span.clone(), Direction::Forward).for_each(|entry| contents.write(as_write(&entry)));
        contents
    }

    /// Returns contents whose only table does not exist. Every read fails, also after the next restart.
    fn lost_contents(&self, span: &Span) -> io::Result<Contents> {
        let error = corrupt("a record of the journal has a wrong checksum");
        if !keys::is_data(&span.start) {
            return Err(error);
        }

        let table = Arc::new(Table::new(self.folder, self.folder.new_id(), 0));
        let piece = Piece::new(table, span.clone(), None, Some(0));
        piece.note_damage(&error);

        Ok(Contents { runs: Arc::new(vec![Run::new(vec![Arc::new(piece)])]), ..Contents::default() })
    }
}
