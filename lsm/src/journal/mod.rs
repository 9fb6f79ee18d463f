//! Makes the commits durable, and is the only list of the trees and their tables.
//!
//! Only a sync writes to the journal. It appends one frame with everything that has changed, and needs one fsync and no
//! new descriptor. After a crash, the store thus has exactly the commits before one of its syncs.
//!
//! The journal alternates between two files, each time with the next *epoch*. After a switch, the following syncs
//! *drain* the previous file: they store an image of each tree, a few at a time, and then empty that file.

mod file;
mod record;
mod replay;

pub(crate) use record::{Operation, Record, Unsynced, head_bytes, operation_bytes};

use crate::contents::Contents;
use crate::error::{corrupt, duplicate};
use crate::keys::Span;
use crate::table::Folder;
use file::{HEADER_BYTES, JournalFile};
use replay::Replay;
use std::io;
use std::path::Path;
use std::sync::Arc;

const NAMES: [&str; 2] = ["journal-0", "journal-1"];
/// A file may exceed twice the size of all images by this much.
const SLACK_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 4 << 20 };

/// The epochs start at 1.
pub(crate) type Epoch = u64;
/// A tree as it is opened, with the changes that the journal lacks.
pub(crate) type StoredTree = (Span, Contents, Unsynced);

pub(crate) struct Journal {
    current: JournalFile,
    /// The previous file while it is drained, and otherwise the empty file of the next epoch.
    other: JournalFile,
    /// The records of the attempts that have failed before their fsync.
    pending: Vec<Record>,
    /// The size of the heads that the last draining has written.
    head_bytes: u64,
    /// The error of an fsync. The kernel may have dropped the data, so no later fsync could be trusted.
    failure: Option<io::Error>,
}

impl Journal {
    /// Replaces any earlier files. The journal cannot be opened until a frame has an image of each tree.
    pub(crate) fn create(directory: &Path) -> io::Result<Journal> {
        let current = JournalFile::create(&directory.join(NAMES[0]), 1)?;
        let other = JournalFile::create(&directory.join(NAMES[1]), 2)?;

        Ok(Journal { current, other, pending: Vec::new(), head_bytes: 0, failure: None })
    }

    /// Whether the files have more than the frame of an empty store.
    pub(crate) fn is_used(directory: &Path) -> bool {
        const EMPTY_FRAME_BYTES_MAX: u64 = 128;

        let length = |name: &&str| directory.join(name).metadata().map_or(0, |metadata| metadata.len());
        NAMES.iter().map(length).any(|length| length > HEADER_BYTES + EMPTY_FRAME_BYTES_MAX)
    }

    /// Returns the journal and the trees.
    pub(crate) fn open(directory: &Path, folder: &Arc<Folder>) -> io::Result<(Journal, Vec<StoredTree>)> {
        let mut files = [JournalFile::open(&directory.join(NAMES[0]))?, JournalFile::open(&directory.join(NAMES[1]))?];
        files.sort_by_key(|file| file.epoch);
        let [mut older, mut newer] = files;
        if newer.epoch != older.epoch + 1 {
            return Err(corrupt("the files of the journal do not belong together"));
        }

        let mut replay = Replay::new(folder);
        replay.read(&mut older)?;
        replay.read(&mut newer)?;

        let image_epoch = older.epoch;
        let with_changes = |(span, contents, is_stored): (Span, Contents, bool)| {
            let mut unsynced = Unsynced::new(image_epoch).with_runs(&contents.runs);
            if !is_stored {
                unsynced.request_image();
            }
            (span, contents, unsynced)
        };
        let trees = replay.finish()?.into_iter().map(with_changes).collect();

        let (current, other) = if newer.is_empty() { (older, newer) } else { (newer, older) };
        Ok((Journal { current, other, pending: Vec::new(), head_bytes: 0, failure: None }, trees))
    }

    pub(crate) const fn epoch(&self) -> Epoch {
        self.current.epoch
    }

    pub(crate) const fn is_draining(&self) -> bool {
        self.other.epoch < self.current.epoch
    }

    /// Whether at least half of the file is obsolete, if the trees have this much in their buffers.
    pub(crate) const fn is_switch_due(&self, buffered_bytes: u64) -> bool {
        self.current.end > 2 * (buffered_bytes + self.head_bytes) + SLACK_BYTES
    }

    /// Starts to drain the current file, unless the previous file is still being drained.
    pub(crate) fn switch(&mut self) -> io::Result<()> {
        if self.is_draining() || !self.pending.is_empty() || self.failure.is_some() {
            return Ok(());
        }

        // Otherwise, a corrupt last frame could count as torn, although later frames follow in the other file.
        let sealed = self.current.seal();
        self.latch(sealed)?;

        std::mem::swap(&mut self.current, &mut self.other);
        self.head_bytes = 0;
        Ok(())
    }

    /// Adds records to the next frame.
    pub(crate) fn push(&mut self, records: Vec<Record>) {
        self.pending.extend(records);
    }

    /// Makes the records durable. After an error of the write, they stay for the next attempt.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if let Some(failure) = &self.failure {
            return Err(duplicate(failure));
        }
        if self.pending.is_empty() {
            return Ok(());
        }

        let (end, head_bytes) = self.current.write_frame(&self.pending)?;
        let synced = self.current.sync(end);
        self.latch(synced)?;

        self.pending.clear();
        self.head_bytes += if self.is_draining() { head_bytes } else { 0 };
        Ok(())
    }

    /// Empties the previous file. The current file must have a durable image of each tree.
    pub(crate) fn end_draining(&mut self) -> io::Result<()> {
        let restarted = self.other.restart(self.current.epoch + 1);
        self.latch(restarted)
    }

    /// The error loses its kind, so that no caller waits for it to pass.
    fn latch(&mut self, result: io::Result<()>) -> io::Result<()> {
        result.map_err(|error| {
            let error = io::Error::other(format!("cannot sync the store's journal, so restart the node: {error}"));
            duplicate(self.failure.insert(error))
        })
    }
}
