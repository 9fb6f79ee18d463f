//! The replicated state of a partition that is neither the application's data nor in the partition's record.

use super::journal::{Journal, JournalWrite, StoredDedup};
use super::records::Key;
use crate::codec::{encode, encode_extended, take, take_extension};
use crate::erased::OrderedMap;
use crate::lock::{GroupMap, Published, lock};
use crate::migrate::{LastCommand, LegacySessions};
use crate::partition::{ClientId, Dedup, Fence, Horizons, Session, SessionId, Sessions, Ticket, Token, Verdict};
use crate::range::{Descriptor, KeyRange};
use bytes::Bytes;
use raftyard_node::GroupId;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// Changed records. `None` is a deletion.
pub(super) type Changes = BTreeMap<Key, Option<Bytes>>;

/// The part of a snapshot that format 2 has added.
type Extension = (Horizons, Vec<(SessionId, Session)>, Staged);
/// The chunks of a backup by their numbers, each with the attempt that all of them belong to.
type Staged = BTreeMap<u32, (u64, Bytes)>;

#[derive(Debug, Default)]
pub(super) struct AuxState {
    pub(super) legacy: LegacySessions,
    pub(super) sessions: Sessions,
    pub(super) dedup: StoredDedup,
    pub(super) staged: Staged,
}

/// The sessions with which a new partition starts.
pub(super) struct Inheritance {
    legacy: Vec<(ClientId, LastCommand)>,
    sessions: Sessions,
    dedup: Dedup,
}

impl AuxState {
    pub(super) const fn epoch(&self) -> u64 {
        self.sessions.horizons().epoch
    }

    /// Checks a command of format 3. Its request id may have been applied before the upgrade.
    #[inline]
    pub(super) fn check(&self, token: &Token, partition: &Descriptor) -> Verdict {
        if let Token::Id { id, .. } | Token::Named { id, .. } = token
            && let Some(verdict) = self.sessions.find_id(id)
        {
            return verdict;
        }

        let current = Fence { group: partition.group, generation: partition.generation, epoch: self.epoch() };
        self.dedup.tables().check(token, current)
    }

    /// Checks a command of format 2. Its request id may have been applied through a node that knew of the upgrade.
    pub(super) fn check_ticket(&self, ticket: &Ticket) -> Verdict {
        self.dedup.tables().find_id(&ticket.id).unwrap_or_else(|| self.sessions.check(ticket))
    }

    /// Ends `epoch`, and keeps only the commands of the last `kept` epochs. Returns false if it has already ended.
    pub(super) fn expire(&mut self, epoch: u64, kept: u64) -> bool {
        let is_current = self.sessions.expire(epoch, kept);
        if is_current {
            self.dedup.expire(self.epoch().saturating_sub(kept));
        }
        is_current
    }

    /// Adds the changes of `sessions` to `records`.
    fn store_sessions(&mut self, group: GroupId, records: &mut Changes) {
        let (horizons, sessions) = self.sessions.take_changes();
        let value = |horizons: &Horizons| (*horizons != Horizons::default()).then(|| encode(horizons));
        records.extend(horizons.map(|horizons| (Key::Horizons(group), value(horizons))));
        records.extend(sessions.map(|(id, session)| (Key::Session(group, id), session.map(encode))));
    }

    pub(super) fn add_legacy(&mut self, group: GroupId, sessions: Vec<(ClientId, LastCommand)>, records: &mut Changes) {
        for (client, last) in sessions {
            let value = encode(&last);
            if self.legacy.insert(client, last) {
                records.insert(Key::LegacySession(group, client), Some(value));
            }
        }
    }

    /// Takes the sessions of the keys in `range`. Legacy sessions have no keys, so they are copied.
    pub(super) fn split_off(&mut self, range: &KeyRange) -> Inheritance {
        Inheritance {
            legacy: self.legacy.to_vec(),
            sessions: self.sessions.split_off(range),
            dedup: self.dedup.rewrite().split_off(range),
        }
    }

    pub(super) fn inherit(&mut self, group: GroupId, inheritance: Inheritance, records: &mut Changes) {
        self.add_legacy(group, inheritance.legacy, records);
        self.sessions = inheritance.sessions;
        *self.dedup.rewrite() = inheritance.dedup;
    }

    /// Evicts the legacy sessions beyond the limit. Returns the newest evicted stamp.
    pub(super) fn evict_legacy(&mut self, group: GroupId, sessions_max: u32, records: &mut Changes) -> Option<u64> {
        let mut newest = None;
        while let Some((stamp, client)) = self.legacy.evict(sessions_max) {
            records.insert(Key::LegacySession(group, client), None);
            newest = Some(stamp);
        }
        newest
    }

    /// Stages a chunk, unless it is a repetition. Returns false if earlier chunks of its attempt are missing.
    pub(super) fn stage(
        &mut self,
        group: GroupId,
        (attempt, number): (u64, u32),
        chunk: Bytes,
        records: &mut Changes,
    ) -> bool {
        let present = self.staged_of(attempt);
        if number == present {
            if present == 0 {
                self.take_staged(group, records);
            }
            records.insert(Key::Staged(group, number), Some(encode(&(attempt, &chunk))));
            self.staged.insert(number, (attempt, chunk));
        }
        number <= present
    }

    /// The number of chunks that an attempt has staged.
    pub(super) fn staged_of(&self, attempt: u64) -> u32 {
        self.staged.last_key_value().filter(|(_, (staged, _))| *staged == attempt).map_or(0, |(last, _)| last + 1)
    }

    pub(super) fn take_staged(&mut self, group: GroupId, records: &mut Changes) -> Vec<Bytes> {
        records.extend(self.staged.keys().map(|number| (Key::Staged(group, *number), None)));
        std::mem::take(&mut self.staged).into_values().map(|(_, chunk)| chunk).collect()
    }

    pub(super) fn clear(&mut self, group: GroupId, records: &mut Changes) {
        self.take_staged(group, records);
        self.evict_legacy(group, 0, records);
        self.sessions.clear();
        *self.dedup.rewrite() = Dedup::default();
    }

    /// Encodes the state for a snapshot. It has the extension of a format only if that format was used.
    pub(super) fn encode(&self) -> Bytes {
        let (horizons, sessions) = (self.sessions.horizons(), self.sessions.iter().collect::<Vec<_>>());
        let dedup = self.dedup.tables();
        if !dedup.is_unused() {
            return encode(&(
                self.legacy.to_vec(),
                (horizons, sessions, &self.staged),
                (dedup.summary(), dedup.pages()),
            ));
        }

        let is_extended = *horizons != Horizons::default() || !sessions.is_empty() || !self.staged.is_empty();
        encode_extended(&self.legacy.to_vec(), is_extended.then_some((horizons, sessions, &self.staged)))
    }

    /// Replaces the state with that of a snapshot.
    pub(super) fn install(&mut self, group: GroupId, snapshot: &[u8], records: &mut Changes) -> io::Result<()> {
        let (legacy, mut rest) = take(snapshot)?;
        let (horizons, sessions, staged): Extension = take_extension(&mut rest)?.unwrap_or_default();
        let dedup = take_extension(&mut rest)?.map(|(summary, pages)| Dedup::from_parts(summary, pages)).transpose()?;

        self.clear(group, records);
        *self.dedup.rewrite() = dedup.unwrap_or_default();
        self.add_legacy(group, legacy, records);
        self.sessions.set_horizons(horizons);
        sessions.into_iter().for_each(|(id, session)| self.sessions.insert(id, session));
        staged
            .into_iter()
            .for_each(|(number, (attempt, chunk))| _ = self.stage(group, (attempt, number), chunk, records));
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct SharedAuxState {
    /// No call of the store runs under this lock.
    pub(super) state: Mutex<AuxState>,
    /// A copy of the epoch, for the threads that send requests.
    epoch: AtomicU64,
}

/// The auxiliary states of all partitions. Only a transaction that holds a partition's scope may change its state.
#[derive(Default)]
pub(super) struct AuxStates {
    by_group: Published<GroupMap<Arc<SharedAuxState>>>,
    journal: Journal,
}

impl AuxStates {
    pub(super) fn new(loaded: OrderedMap<GroupId, AuxState>, journal: Journal) -> AuxStates {
        let states = AuxStates { journal, ..AuxStates::default() };
        states.publish(loaded);
        states
    }

    pub(super) fn replace(&self, loaded: OrderedMap<GroupId, AuxState>, journal: Journal) {
        self.publish(loaded);
        self.journal.replace(journal);
    }

    fn publish(&self, loaded: OrderedMap<GroupId, AuxState>) {
        let mut by_group = GroupMap::default();
        for (group, state) in loaded {
            by_group.insert(group, Arc::new(SharedAuxState { epoch: state.epoch().into(), state: state.into() }));
        }

        self.by_group.store(by_group);
    }

    pub(super) const fn journal(&self) -> &Journal {
        &self.journal
    }

    /// The caller must hold the partition's scope.
    pub(super) fn of(&self, group: GroupId) -> Arc<SharedAuxState> {
        if let Some(shared) = self.by_group.load().get(group) {
            return Arc::clone(shared);
        }

        let shared = Arc::default();
        self.by_group.update(|by_group| _ = by_group.insert(group, Arc::clone(&shared)));
        shared
    }

    pub(super) fn epoch(&self, group: GroupId) -> Option<u64> {
        self.by_group.load().get(group).map(|shared| shared.epoch.load(Ordering::Relaxed))
    }

    /// Returns the partitions that have sessions, each with its current epoch.
    pub(super) fn epochs(&self) -> Vec<(GroupId, u64)> {
        let mut epochs = Vec::new();

        for (group, shared) in self.by_group.load().iter() {
            let state = lock(&shared.state);
            if !state.sessions.is_empty() || !state.legacy.is_empty() || !state.dedup.tables().is_empty() {
                epochs.push((group, state.epoch()));
            }
        }

        epochs.sort_unstable();
        epochs
    }
}

/// The changes that one write makes to auxiliary states.
#[derive(Default)]
pub(super) struct AuxWrite {
    /// The partition that was used last. Its changes are stored when the write moves on.
    current: Option<(GroupId, Arc<SharedAuxState>)>,
    journal: JournalWrite,
}

impl AuxWrite {
    #[inline]
    pub(super) fn with<T>(
        &mut self,
        states: &AuxStates,
        group: GroupId,
        records: &mut Changes,
        change: impl FnOnce(&mut AuxState, &mut JournalWrite, &mut Changes) -> T,
    ) -> T {
        if self.current.as_ref().is_some_and(|(current, _)| *current != group) {
            self.settle(states, false, records);
        }

        let (_, shared) = self.current.get_or_insert_with(|| (group, states.of(group)));
        change(&mut lock(&shared.state), &mut self.journal, records)
    }

    /// Deletes a partition's state and its records.
    pub(super) fn delete(&mut self, states: &AuxStates, group: GroupId, records: &mut Changes) {
        self.with(states, group, records, |state, _, records| state.clear(group, records));
        self.settle(states, false, records);
        states.by_group.update(|by_group| _ = by_group.remove(group));
    }

    /// Adds all remaining changes to `records`.
    pub(super) fn store(&mut self, states: &AuxStates, records: &mut Changes) {
        self.settle(states, true, records);
        self.journal.store(records);
    }

    /// Notes that the write has succeeded.
    pub(super) fn confirm(self, states: &AuxStates) {
        self.journal.confirm(&states.journal);
    }

    fn settle(&mut self, states: &AuxStates, is_last: bool, records: &mut Changes) {
        let Some((group, shared)) = self.current.take() else { return };
        let mut state = lock(&shared.state);

        if state.sessions.has_changes() {
            state.store_sessions(group, records);
            shared.epoch.store(state.epoch(), Ordering::Relaxed);
        }
        self.journal.settle(&states.journal, group, &mut state.dedup, is_last, records);
    }
}
