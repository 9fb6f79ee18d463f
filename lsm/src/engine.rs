//! Opens the store, admits its commits, and runs its syncs.
//!
//! A commit writes no file, because the Raft log has the commands.

use crate::budget::{Budget, Signal};
use crate::changes::Changes;
use crate::config::LsmConfig;
use crate::contents::Contents;
use crate::directory::{Directory, Format};
use crate::error::{duplicate, is_no_space};
use crate::forest::Forest;
use crate::journal::{Epoch, Journal, StoredTree, Unsynced};
use crate::keys::{self, Span};
use crate::lock;
use crate::migrate::{self, OldJournal};
use crate::reserve::Reserve;
use crate::table::{Folder, Table};
use crate::writer::table_bytes_on;
use crossbeam_queue::ArrayQueue;
use raftyard_cluster::Space;
use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Maximum size of a commit that is accepted on a full disk, if it deletes a span and so frees space.
const UNRESERVED_BYTES_MAX: u64 = 64 << 10;
/// Compactions leave one part in this many of that share to the deletions.
const DELETION_PARTS: u64 = 3;
/// The cluster asks again for a suspect that has not fitted.
const SUSPECTS_MAX: usize = 64;
/// Puts and incoming snapshots leave this share of the disk to the work that frees space, within the following limits.
const SPARED_PER_DISK: u64 = 32;
const SPARED_BYTES_MIN: u64 = 4 << 20;
const SPARED_BYTES_MAX: u64 = 64 << 20;

pub(crate) struct Engine {
    pub(crate) forest: Forest,
    pub(crate) folder: Arc<Folder>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) compactors: Signal,
    /// Serializes the compactions while the disk has little space. It is locked before the journal.
    pub(crate) compaction_turn: Mutex<()>,
    /// The partitions that share a damaged piece with others, and should get their own trees.
    pub(crate) suspects: ArrayQueue<Span>,
    /// Also serializes the syncs. It is locked before anything in the forest.
    journal: Mutex<Durability>,
    reserve: Reserve,
    /// Whether the directory has the current format. Until then, no table is written or deleted.
    is_converted: AtomicBool,
    is_conversion_allowed: AtomicBool,
    is_stopping: AtomicBool,
    /// Whether the last sync has found too little space for puts.
    lacks_space: AtomicBool,
    /// This field is last, so that the directory stays locked until all files are closed.
    pub(crate) directory: Directory,
}

enum Durability {
    Current(Journal),
    Old(OldJournal),
}

impl Engine {
    pub(crate) fn open(path: &Path, config: &LsmConfig) -> io::Result<Engine> {
        let directory = Directory::acquire(path)?;
        let format = directory.prepare()?;
        let table_bytes = table_bytes_on(directory.space()?);
        let folder = Folder::open(directory.tables(), table_bytes, config.cache_bytes, config.open_files_max)?;

        let (journal, trees) = match format {
            None => {
                let trees = [keys::record_span(), keys::data_span(&Default::default())];
                let journal = Journal::create(&directory.tree())?;
                let trees = trees.map(|span| (span, Contents::default(), Unsynced::new(journal.epoch())));
                (Durability::Current(journal), trees.into())
            }
            Some(Format::Current) => {
                let (journal, trees) = Journal::open(&directory.tree(), &folder)?;
                (Durability::Current(journal), trees)
            }
            Some(Format::Old) => {
                let (journal, trees) = migrate::open(&directory.tree(), &folder)?;
                (Durability::Old(journal), trees)
            }
        };
        discard_unused_tables(&folder, &trees)?;

        let budget = Arc::new(Budget::new(config.buffer_bytes_on(directory.space()?)));
        let engine = Engine {
            forest: Forest::new(trees, &budget),
            folder,
            budget,
            compactors: Signal::default(),
            compaction_turn: Mutex::new(()),
            suspects: ArrayQueue::new(SUSPECTS_MAX),
            journal: Mutex::new(journal),
            reserve: Reserve::new(directory.unnamed_file()?),
            is_converted: AtomicBool::new(format == Some(Format::Current)),
            is_conversion_allowed: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            lacks_space: AtomicBool::new(false),
            directory,
        };

        match format {
            None => engine.sync()?,
            Some(Format::Current) => migrate::remove_old_files(&engine.directory.tree()),
            Some(Format::Old) => {}
        }
        Ok(engine)
    }

    /// Makes all changes visible at once. After an error, nothing has changed.
    pub(crate) fn commit(&self, changes: Changes) -> io::Result<()> {
        let bytes = changes.bytes();
        self.budget.sync_failure.check()?;

        if self.lacks_space.load(Ordering::Relaxed) && changes.writes.has_puts() {
            self.check_space_for_data()?;
        }

        // The cluster probes the store with a record, and must not mistake pressure for a slow disk.
        if !changes.writes.is_empty() {
            self.budget.admit(bytes)?;
        }

        if changes.cleared.is_empty() || bytes > UNRESERVED_BYTES_MAX {
            self.reserve.grow_for(self.budget.unsynced_bytes() + bytes)?;
        }

        self.forest.commit(changes, bytes);
        Ok(())
    }

    /// Adds bytes to the next frame that come from no commit, if the disk has space for them.
    pub(crate) fn reserve_frame(&self, bytes: u64) -> io::Result<()> {
        self.reserve.grow_for(self.budget.unsynced_bytes() + bytes)?;
        self.budget.note_unsynced(bytes);
        Ok(())
    }

    /// Makes all earlier commits durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.sync_with(false)
    }

    /// Syncs, and leaves only the images of the trees in the journal if their buffers are small.
    pub(crate) fn sync_and_shrink(&self) -> io::Result<()> {
        // The first sync completes an earlier draining.
        self.sync()?;
        self.sync_with(true)
    }

    /// Whether a sync would help although no caller waits for it.
    pub(crate) fn needs_sync(&self) -> bool {
        let has_chores = match &*lock(&self.journal) {
            Durability::Current(journal) => {
                !self.is_converted() || journal.is_draining() || journal.is_switch_due(self.budget.buffered_bytes())
            }
            Durability::Old(_) => self.is_conversion_allowed.load(Ordering::Relaxed),
        };

        has_chores || self.budget.has_full_frame() || self.budget.sync_failure.check().is_err()
    }

    /// Lets the background thread convert a store of format 1, which release 0.1.5 cannot open afterwards.
    pub(crate) fn allow_conversion(&self) {
        if !self.is_converted() {
            self.is_conversion_allowed.store(true, Ordering::Relaxed);
            self.budget.syncer.notify();
        }
    }

    /// Converts a store of format 1 now, because the caller is about to write a table.
    pub(crate) fn convert(&self) -> io::Result<()> {
        self.allow_conversion();
        if self.is_converted() { Ok(()) } else { self.sync() }
    }

    pub(crate) fn is_converted(&self) -> bool {
        self.is_converted.load(Ordering::Relaxed)
    }

    /// Returns the damage that any read has found in `span`, which is the range of a partition or of the whole store.
    pub(crate) fn known_damage(&self, span: &Span) -> Option<io::Error> {
        if !self.folder.has_damage() {
            return None;
        }

        for runs in self.forest.trees(span).iter().map(|tree| tree.runs()) {
            for piece in runs.iter().flat_map(|run| run.overlapping(span)) {
                match piece.damage() {
                    Some(error) if keys::covers(span, &piece.span) => return Some(duplicate(error)),
                    Some(_) => {
                        // The damage may be in another partition. A compaction reads the divided piece again.
                        self.suspects.force_push(span.clone());
                        self.compactors.notify();
                    }
                    None => {}
                }
            }
        }
        None
    }

    /// Counts the buffers as used space, because their tables will need it.
    pub(crate) fn space(&self) -> io::Result<Space> {
        let disk = self.directory.space()?;
        #[cfg(test)]
        let disk = Space::new(disk.capacity, lock(&self.folder.injected_free_bytes).unwrap_or(disk.free));

        Ok(Space::new(disk.capacity, disk.free.saturating_sub(self.budget.buffered_bytes())))
    }

    /// Data that took the last free bytes would keep the store from ever freeing space.
    pub(crate) fn check_space_for_data(&self) -> io::Result<()> {
        self.check_spared_space(1, "the disk has too little space for further data")
    }

    /// A compaction that took the last free bytes would make the commits of deletions fail.
    pub(crate) fn check_space_for_compaction(&self) -> io::Result<()> {
        self.check_spared_space(DELETION_PARTS, "the disk has too little space for a compaction")
    }

    fn check_spared_space(&self, parts: u64, problem: &str) -> io::Result<()> {
        let space = self.space()?;
        let spared = (space.capacity / SPARED_PER_DISK).clamp(SPARED_BYTES_MIN, SPARED_BYTES_MAX);

        if space.free >= spared / parts { Ok(()) } else { Err(io::Error::new(io::ErrorKind::StorageFull, problem)) }
    }

    /// Frees the space of the replaced tables now. The store must have been converted.
    pub(crate) fn release_obsolete_tables(&self) -> io::Result<()> {
        let synced = self.sync();
        while self.folder.delete_obsolete() {}
        synced
    }

    pub(crate) fn shrink_reserve(&self) {
        self.reserve.shrink_for(self.budget.unsynced_bytes());
    }

    /// Sleeps on a background thread, and fails as soon as the store is stopping.
    pub(crate) fn pause(&self, duration: Duration) -> io::Result<()> {
        let end = Instant::now() + duration;

        loop {
            self.check_running()?;
            match end.checked_duration_since(Instant::now()) {
                Some(rest) => std::thread::park_timeout(rest),
                None => return Ok(()),
            }
        }
    }

    pub(crate) fn check_running(&self) -> io::Result<()> {
        if self.is_stopping.load(Ordering::Relaxed) { Err(io::Error::other("the store is closed")) } else { Ok(()) }
    }

    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    fn sync_with(&self, must_switch: bool) -> io::Result<()> {
        let mut durability = lock(&self.journal);

        let mut result = self.try_sync(&mut durability, must_switch);
        if result.as_ref().is_err_and(is_no_space) {
            // The failure keeps writers from reserving the released space again.
            self.budget.sync_failure.set(&result);
            self.reserve.release();
            result = self.try_sync(&mut durability, false);
        }

        self.budget.sync_failure.set(&result);
        self.lacks_space.store(self.check_space_for_data().is_err(), Ordering::Relaxed);
        result
    }

    fn try_sync(&self, durability: &mut Durability, must_switch: bool) -> io::Result<()> {
        if let Durability::Old(old) = durability {
            if !self.is_conversion_allowed.load(Ordering::Relaxed) {
                let (records, bytes) = self.forest.take_unsynced(0);
                self.budget.note_synced(bytes);

                if old.append(&records) {
                    return Ok(());
                }
                self.is_conversion_allowed.store(true, Ordering::Relaxed);
            }

            let journal = Journal::create(&self.directory.tree())?;
            while !self.request_images(journal.epoch(), |_| true) {}
            *durability = Durability::Current(journal);
        }
        let Durability::Current(journal) = durability else { unreachable!("the journal was just replaced") };

        if must_switch || journal.is_switch_due(self.budget.buffered_bytes()) {
            journal.switch()?;
        }
        self.write_journal(journal)?;

        if !self.is_converted() {
            self.directory.mark_current()?;
            self.is_converted.store(true, Ordering::Relaxed);
            migrate::remove_old_files(&self.directory.tree());
        }
        Ok(())
    }

    fn write_journal(&self, journal: &mut Journal) -> io::Result<()> {
        // These images are optional, so they must not use the space of the commits.
        let mut total = 0;
        let may_add = |bytes: u64| {
            let is_short = total < self.budget.frame_bytes() / 2;
            total += bytes;
            is_short && self.budget.sync_failure.check().is_ok() && self.reserve_frame(bytes).is_ok()
        };
        let is_drained = journal.is_draining() && self.request_images(journal.epoch(), may_add);

        let (records, bytes) = self.forest.take_unsynced(journal.epoch());
        journal.push(records);

        #[cfg(test)]
        if let Some(kind) = *lock(&self.folder.injected_error) {
            return Err(kind.into());
        }
        journal.sync()?;

        self.budget.note_synced(bytes);
        if is_drained { journal.end_draining() } else { Ok(()) }
    }

    /// Requests the missing images while `may_add` accepts their sizes. Returns whether none will be missing then.
    fn request_images(&self, epoch: Epoch, mut may_add: impl FnMut(u64) -> bool) -> bool {
        self.forest
            .all_trees()
            .iter()
            .all(|tree| tree.missing_image_bytes(epoch).is_none_or(|bytes| may_add(bytes) && tree.request_image(epoch)))
    }
}

/// The previous process may have left the tables of an interrupted flush or compaction.
fn discard_unused_tables(folder: &Arc<Folder>, trees: &[StoredTree]) -> io::Result<()> {
    let pieces = trees.iter().flat_map(|(_, contents, _)| contents.pieces());
    let used: HashSet<_> = pieces.map(|piece| piece.table.id).collect();

    for id in folder.list()?.into_iter().filter(|id| !used.contains(id)) {
        drop(Table::new(folder, id, 0));
    }
    Ok(())
}
