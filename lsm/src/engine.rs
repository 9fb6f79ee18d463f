//! Commits changes to the memtable, and decides when writers wait or fail.
//!
//! A commit writes no file, because the Raft log has the commands. A sync or a flush takes the writes up to the end of
//! a commit, together with the layout of that moment. After a crash, the store thus has a prefix of its commits.

use crate::changes::{Changes, Writes};
use crate::directory::Directory;
use crate::error::{classify, duplicate, is_corrupt, is_no_space};
use crate::journal::{Journal, Unsynced};
use crate::keys::{self, Area, Span};
use crate::layout::{Layout, LiveKeys};
use crate::lock;
use crate::moment::{Moment, Moments};
use crate::reserve::Reserve;
use crate::tables::{Backlog, Tables, span_of};
use lsm_tree::{AbstractTree, Guard, InternalValue, Memtable, SeqNo, SequenceNumberCounter, Slice, ValueType};
use raftyard_cluster::StoreErrorKind;
use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The size at which the memtable is flushed. Writers wait while twice as much is unflushed.
const MEMTABLE_BYTES: u64 = 32 << 20;
/// Writers wait for a compaction while level 0 exceeds one of these limits. The tests lower the size.
pub(crate) const BACKLOG_MAX: Backlog = Backlog { tables: 64, bytes: if cfg!(test) { 16 << 20 } else { 512 << 20 } };
/// Compactions do not rest while level 0 exceeds one of these limits.
const BACKLOG_URGENT: Backlog = Backlog { tables: BACKLOG_MAX.tables / 2, bytes: BACKLOG_MAX.bytes / 2 };
/// The limit for commits that replace a span, which a failing compaction may need. The manifest allows 255 tables.
const BACKLOG_MAX_REPLACING: Backlog = Backlog { tables: 192, bytes: u64::MAX };
/// Maximum size of a commit that is accepted on a full disk, if it replaces a span and so frees space.
const UNRESERVED_BYTES_MAX: u64 = 64 << 10;

pub(crate) struct Engine {
    pub(crate) tables: Tables,
    seqnos: SequenceNumberCounter,
    /// Also serializes the flushes. The locks are taken in the order of these fields.
    journal: Mutex<Journal>,
    state: Mutex<State>,
    moments: Mutex<Moments>,
    /// Wakes the writers that wait for capacity, and the background threads.
    changed: Condvar,
    /// This field is last, so that the directory stays locked until the tree is closed.
    pub(crate) directory: Directory,
}

pub(crate) struct State {
    active: Arc<Memtable>,
    /// The memtables that wait for their flush, oldest first.
    sealed: Vec<Arc<Memtable>>,
    unsynced: Unsynced,
    reserve: Reserve,
    backlog: Backlog,
    layout: Arc<Layout>,
    /// The sequence number of the saved layout, unless the layout must be saved again.
    layout_seqno: Option<SeqNo>,
    staged: Vec<Area>,
    /// The span that is being copied to another area, and its writes since the copy has started.
    relocation: Option<(Span, Writes)>,
    deletions: Option<Deletions>,
    flush_failure: Option<io::Error>,
    compaction_failure: Option<io::Error>,
    needs_compaction: bool,
    is_compacting: bool,
    is_stopping: bool,
}

/// Records that data has been deleted since the last collection.
#[derive(Clone, Default)]
pub(crate) struct Deletions {
    /// Covers the stored keys that were deleted one by one.
    pub(crate) tombstones: Option<Span>,
}

impl Engine {
    pub(crate) fn open(path: &Path, cache_bytes: u64) -> io::Result<Engine> {
        let directory = Directory::lock(path)?;
        let seqnos = SequenceNumberCounter::default();
        let tables = directory.open_tree(|path| Tables::open(path, seqnos.clone(), cache_bytes))?;

        let epoch = load_layout(&tables)?.map_or(0, |(seqno, _)| seqno);
        let (journal, replayed) = Journal::open(tables.path(), epoch)?;
        let tombstones = find_tombstones(&tables, &replayed);

        for entry in replayed {
            tables.tree.active_memtable().insert(entry);
        }
        seqnos.set(tables.tree.get_highest_seqno().unwrap_or(Area::FIRST.0) + 1);

        let (layout_seqno, layout) = load_layout(&tables)?.unzip();
        let layout = Arc::new(layout.unwrap_or_else(Layout::new));
        let moment = Moment { tree: tables.tree.clone(), seqno: seqnos.get(), layout: Arc::clone(&layout) };

        let state = State {
            active: tables.tree.active_memtable(),
            sealed: Vec::new(),
            unsynced: Unsynced::default(),
            reserve: Reserve::new(directory.unnamed_file()?),
            backlog: tables.backlog(),
            deletions: layout_seqno.is_some().then_some(Deletions { tombstones }),
            layout,
            layout_seqno,
            staged: Vec::new(),
            relocation: None,
            flush_failure: None,
            compaction_failure: None,
            needs_compaction: true,
            is_compacting: false,
            is_stopping: false,
        };

        Ok(Engine {
            tables,
            seqnos,
            journal: Mutex::new(journal),
            state: Mutex::new(state),
            moments: Mutex::new(Moments::new(moment)),
            changed: Condvar::new(),
            directory,
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(crate) fn moment(&self) -> Arc<Moment> {
        lock(&self.moments).latest()
    }

    /// Makes all changes visible at once. After an error, nothing has changed.
    pub(crate) fn commit(&self, changes: Changes) -> io::Result<()> {
        let mut state = self.admit(&changes)?;

        self.apply(&mut state, changes);
        Ok(())
    }

    pub(crate) fn stage(self: &Arc<Engine>) -> StagedArea {
        let mut state = self.state();
        let area = Area(self.seqnos.next());
        state.staged.push(area);

        StagedArea { engine: Arc::clone(self), area }
    }

    /// Writes to a staged area, which readers do not see.
    pub(crate) fn write_staged(&self, area: Area, changes: Changes) -> io::Result<()> {
        let mut state = self.admit(&changes)?;

        let seqno = self.seqnos.next();
        changes.writes.into_iter().for_each(|(key, value)| state.insert(area.key(&key), value, seqno));
        Ok(())
    }

    /// Moves the start of `span` to a staged area while writes continue. `read` returns the end of that part, and its
    /// pairs. This method returns the same end, or `None` if a commit has replaced a part of the span meanwhile.
    ///
    /// Only one thread may call this method.
    pub(crate) fn relocate(
        &self,
        span: &Span,
        area: Area,
        read: impl FnOnce() -> io::Result<(Slice, Writes)>,
    ) -> io::Result<Option<Slice>> {
        self.state().relocation = Some((span.clone(), Writes::new()));
        let cancel = |_: &io::Error| self.state().relocation = None;

        let (end, writes) = read().inspect_err(cancel)?;
        let mut changes = Changes { replaced: vec![(span.start.clone()..end.clone(), Some(area))], writes };

        let mut state = self.admit(&changes).inspect_err(cancel)?;
        let Some((_, later)) = state.relocation.take() else { return Ok(None) };
        changes.writes.extend(later.into_iter().filter(|(key, _)| *key < end));

        self.apply(&mut state, changes);
        Ok(Some(end))
    }

    /// Makes all earlier commits durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let mut journal = lock(&self.journal);

        let mut state = self.state();
        self.save_layout(&mut state);
        let unsynced = std::mem::take(&mut state.unsynced);
        drop(state);

        if journal.append(&unsynced) {
            return Ok(());
        }

        drop(journal);
        self.flush()
    }

    /// Moves all earlier commits to durable tables.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let mut journal = lock(&self.journal);

        let mut result = self.flush_memtables(&mut journal);
        if let Some(error) = result.as_ref().err().filter(|error| is_no_space(error)) {
            let mut state = self.state();
            // The failure keeps writers from reserving the released space again.
            state.flush_failure = Some(duplicate(error));
            state.reserve.release();
            drop(state);

            result = self.flush_memtables(&mut journal);
        }

        self.state().flush_failure = result.as_ref().err().map(duplicate);
        self.changed.notify_all();
        result
    }

    /// Flushes, and saves the layout even if it has not changed. This always adds a table to level 0.
    pub(crate) fn flush_with_layout(&self) -> io::Result<()> {
        let mut state = self.wait_for_capacity(BACKLOG_MAX_REPLACING)?;
        state.layout_seqno = None;
        drop(state);

        self.flush()
    }

    /// Runs at most one compaction.
    pub(crate) fn compact(&self) -> io::Result<()> {
        let mut state = self.state();
        state.needs_compaction = false;
        state.is_compacting = true;
        drop(state);

        let result = self.tables.compact(self.oldest_seqno());

        let mut state = self.state();
        state.is_compacting = false;
        state.needs_compaction |= !matches!(result, Ok(false));
        state.compaction_failure = result.as_ref().err().map(duplicate);
        drop(state);

        self.refresh();
        result.map(drop)
    }

    /// Moves new readers to the current tables, and frees the tables and memtables that no reader needs.
    pub(crate) fn refresh(&self) {
        let mut state = self.state();
        state.backlog = self.tables.backlog();
        self.tables.filters.set_urgent(state.is_stopping || state.is_backlogged(BACKLOG_URGENT));
        self.publish(&state);
        drop(state);

        self.changed.notify_all();
        self.tables.release(self.oldest_seqno());
    }

    /// Waits for a condition, and returns false if the store is stopping.
    pub(crate) fn wait_until(&self, condition: impl Fn(&State) -> bool) -> bool {
        let state = self.changed.wait_while(self.state(), |state| !state.is_stopping && !condition(state));
        !state.unwrap_or_else(PoisonError::into_inner).is_stopping
    }

    /// Sleeps, and returns false if the store is stopping.
    pub(crate) fn pause(&self, duration: Duration) -> bool {
        let woken = self.changed.wait_timeout_while(self.state(), duration, |state| !state.is_stopping);
        !woken.unwrap_or_else(PoisonError::into_inner).0.is_stopping
    }

    pub(crate) fn stop(&self) {
        self.state().is_stopping = true;
        self.tables.filters.set_urgent(true);
        self.changed.notify_all();
    }

    /// Waits until there is memory for the changes, and reserves their disk space.
    fn admit(&self, changes: &Changes) -> io::Result<MutexGuard<'_, State>> {
        let bytes = changes.bytes();
        let is_replacing = !changes.replaced.is_empty();

        let mut state = self.wait_for_capacity(if is_replacing { BACKLOG_MAX_REPLACING } else { BACKLOG_MAX })?;
        if !is_replacing || bytes > UNRESERVED_BYTES_MAX {
            let unflushed_bytes = state.unflushed_bytes() + bytes;
            state.reserve.grow_for(unflushed_bytes)?;
        }

        Ok(state)
    }

    fn wait_for_capacity(&self, limit: Backlog) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state();

        loop {
            state.check_running()?;

            let is_backlogged = state.is_backlogged(limit);
            let compaction_failure = state.compaction_failure.as_ref().filter(|_| is_backlogged);
            if let Some(error) = state.flush_failure.as_ref().or(compaction_failure) {
                return Err(duplicate(error));
            }

            if !is_backlogged && state.unflushed_bytes() < 2 * MEMTABLE_BYTES {
                return Ok(state);
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn apply(&self, state: &mut State, changes: Changes) {
        for (span, area) in changes.replaced {
            state.replace(span, area.unwrap_or_else(|| Area(self.seqnos.next())));
        }

        let seqno = self.seqnos.next();
        changes.writes.into_iter().for_each(|(key, value)| state.write(key, value, seqno));
        self.publish(state);

        if state.needs_flush() {
            self.changed.notify_all();
        }
    }

    /// The caller has locked the state, so no commit is incomplete.
    fn publish(&self, state: &State) {
        let layout = Arc::clone(&state.layout);
        lock(&self.moments).push(Moment { tree: self.tables.tree.clone(), seqno: self.seqnos.get(), layout });
    }

    fn oldest_seqno(&self) -> SeqNo {
        lock(&self.moments).oldest_seqno()
    }

    fn flush_memtables(&self, journal: &mut Journal) -> io::Result<()> {
        journal.suspend();
        let (epoch, live) = self.seal();

        // These references free the memtables outside of all locks.
        let sealed = self.state().sealed.clone();
        for memtable in &sealed {
            self.tables.flush(memtable)?;
            self.state().sealed.remove(0);
        }

        journal.restart(epoch);
        self.tables.filters.set_live_keys(live);
        self.state().needs_compaction |= !sealed.is_empty();
        self.refresh();
        Ok(())
    }

    /// Seals the memtable. Returns the journal's epoch and the live keys for the time when that memtable is durable.
    fn seal(&self) -> (SeqNo, LiveKeys) {
        let mut state = self.state();

        // Each memtable ends with a layout, whose number starts a new epoch.
        if !state.active.is_empty() {
            state.layout_seqno = None;
        }
        let epoch = self.save_layout(&mut state);

        state.sealed.extend(self.tables.tree.rotate_memtable());
        state.active = self.tables.tree.active_memtable();
        state.unsynced = Unsynced::default();

        (epoch, LiveKeys::new(&state.layout, epoch, &state.staged, Area(self.seqnos.get())))
    }

    fn save_layout(&self, state: &mut State) -> SeqNo {
        if let Some(seqno) = state.layout_seqno {
            return seqno;
        }

        let seqno = self.seqnos.next();
        state.insert(Layout::key_at(seqno), Some(state.layout.encode()), seqno);
        *state.layout_seqno.insert(seqno)
    }
}

impl State {
    pub(crate) fn memtables(&self) -> Vec<Arc<Memtable>> {
        self.sealed.iter().chain([&self.active]).cloned().collect()
    }

    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.sealed.iter().chain([&self.active]).map(|memtable| memtable.size()).sum()
    }

    pub(crate) fn needs_flush(&self) -> bool {
        self.active.size() >= MEMTABLE_BYTES || self.flush_failure.is_some()
    }

    /// Returns the size of level 0 if a compaction may find work.
    pub(crate) fn pending_compaction(&self) -> Option<Backlog> {
        self.needs_compaction.then_some(self.backlog)
    }

    pub(crate) fn has_corrupt_table(&self) -> bool {
        self.compaction_failure.as_ref().is_some_and(is_corrupt)
    }

    pub(crate) const fn is_staging(&self) -> bool {
        !self.staged.is_empty()
    }

    pub(crate) fn is_staging_in(&self, stored: &Span) -> bool {
        self.staged.iter().any(|area| keys::overlap(&area.all_keys(), stored))
    }

    pub(crate) fn check_running(&self) -> io::Result<()> {
        if self.is_stopping { Err(io::Error::other("the store is closed")) } else { Ok(()) }
    }

    pub(crate) fn shrink_reserve(&mut self) {
        self.reserve.shrink_for(self.unflushed_bytes());
    }

    pub(crate) const fn take_deletions(&mut self) -> Option<Deletions> {
        self.deletions.take()
    }

    pub(crate) fn note_deletion(&mut self, tombstones: Option<Span>) {
        let deletions = self.deletions.get_or_insert_default();
        deletions.tombstones = deletions.tombstones.take().into_iter().chain(tombstones).reduce(keys::hull);
    }

    /// The engine chooses a compaction by the number of tables, so it may leave a few huge tables in level 0.
    const fn is_backlogged(&self, limit: Backlog) -> bool {
        let may_shrink = self.needs_compaction || self.is_compacting;
        self.backlog.tables >= limit.tables || (self.backlog.bytes >= limit.bytes && may_shrink)
    }

    fn replace(&mut self, span: Span, area: Area) {
        self.relocation.take_if(|(copied, _)| keys::overlap(copied, &span));

        Arc::make_mut(&mut self.layout).assign(span, area);
        self.layout_seqno = None;
        self.note_deletion(None);
    }

    fn write(&mut self, logical: Slice, value: Option<Slice>, seqno: SeqNo) {
        let stored = self.layout.stored_key(&logical);
        if value.is_none() && keys::is_data(&logical) {
            self.note_deletion(Some(keys::only(&stored)));
        }

        if let Some((copied, later)) = &mut self.relocation
            && copied.contains(&logical)
        {
            later.insert(logical, value.clone());
        }

        self.insert(stored, value, seqno);
    }

    /// The tree's own `insert` would wait for a lock that is held during the fsyncs of a manifest.
    fn insert(&mut self, stored: Slice, value: Option<Slice>, seqno: SeqNo) {
        let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
        let entry = InternalValue::from_components(stored, value.unwrap_or_default(), seqno, kind);

        self.unsynced.push(&entry);
        self.active.insert(entry);
    }
}

/// An area that is being filled. When this value is dropped, the parts that the layout does not use become garbage.
pub(crate) struct StagedArea {
    engine: Arc<Engine>,
    pub(crate) area: Area,
}

impl Drop for StagedArea {
    fn drop(&mut self) {
        let mut state = self.engine.state();
        state.staged.retain(|area| *area != self.area);
        state.note_deletion(None);

        // A compaction may have waited for this area.
        self.engine.changed.notify_all();
    }
}

/// Returns the latest saved layout with its sequence number, unless the tree is empty.
fn load_layout(tables: &Tables) -> io::Result<Option<(SeqNo, Layout)>> {
    if tables.tree.get_highest_seqno().is_none() {
        return Ok(None);
    }

    let corrupt = || StoreErrorKind::Corrupt.error("the layout is corrupt or missing");
    let latest = tables.tree.range(Area::LAYOUTS.all_keys(), SeqNo::MAX, None).next().ok_or_else(corrupt)?;
    let (key, value) = latest.into_inner().map_err(classify)?;

    Layout::seqno_of(&key).zip(Layout::decode(&value)).ok_or_else(corrupt).map(Some)
}

/// The previous process may have exited before it had collected its garbage.
fn find_tombstones(tables: &Tables, replayed: &[InternalValue]) -> Option<Span> {
    let flushed = tables.all().into_iter().filter(|table| table.tombstone_count() > 0).map(|table| span_of(&table));
    let unflushed = replayed.iter().filter(|entry| entry.is_tombstone()).map(|entry| keys::only(&entry.key.user_key));

    flushed.chain(unflushed).reduce(keys::hull)
}
