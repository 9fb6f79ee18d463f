//! The replicated state of a partition that is neither the application's data nor in the partition's record.

use super::records::Key;
use crate::codec::{decode_extended, encode, encode_extended};
use crate::lock::lock;
use crate::partition::{ClientId, Horizons, LastCommand, LegacySessions, Session, SessionId, Sessions};
use bytes::Bytes;
use raftyard_node::GroupId;
use std::collections::BTreeMap;
use std::io;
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
    pub(super) staged: Staged,
}

impl AuxState {
    /// Adds the changes of `sessions` to `records`.
    pub(super) fn store_sessions(&mut self, group: GroupId, records: &mut Changes) {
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
        self.store_sessions(group, records);
    }

    /// Encodes the state for a snapshot. It has the extension only if commands of format 2 have been applied.
    pub(super) fn encode(&self) -> Bytes {
        let (horizons, sessions) = (self.sessions.horizons(), self.sessions.iter().collect::<Vec<_>>());
        let is_extended = *horizons != Horizons::default() || !sessions.is_empty() || !self.staged.is_empty();
        encode_extended(&self.legacy.to_vec(), is_extended.then_some((horizons, sessions, &self.staged)))
    }

    /// Replaces the state with that of a snapshot.
    pub(super) fn install(&mut self, group: GroupId, snapshot: &[u8], records: &mut Changes) -> io::Result<()> {
        let (legacy, extension) = decode_extended::<_, Extension>(snapshot)?;
        let (horizons, sessions, staged) = extension.unwrap_or_default();
        self.clear(group, records);
        self.add_legacy(group, legacy, records);
        self.sessions.set_horizons(horizons);
        sessions.into_iter().for_each(|(id, session)| self.sessions.insert(id, session));
        self.store_sessions(group, records);
        staged
            .into_iter()
            .for_each(|(number, (attempt, chunk))| _ = self.stage(group, (attempt, number), chunk, records));
        Ok(())
    }
}

/// No call of the store runs under this lock.
pub(super) type SharedAuxState = Arc<Mutex<AuxState>>;

/// The auxiliary states of all partitions. Only a transaction that holds a partition's scope may change its state.
#[derive(Default)]
pub(super) struct AuxStates(Mutex<BTreeMap<GroupId, SharedAuxState>>);

impl AuxStates {
    pub(super) fn new(loaded: BTreeMap<GroupId, AuxState>) -> AuxStates {
        let states = AuxStates::default();
        states.replace(loaded);
        states
    }

    pub(super) fn replace(&self, loaded: BTreeMap<GroupId, AuxState>) {
        *lock(&self.0) = loaded.into_iter().map(|(group, state)| (group, Arc::new(state.into()))).collect();
    }

    pub(super) fn of(&self, group: GroupId) -> SharedAuxState {
        Arc::clone(lock(&self.0).entry(group).or_default())
    }

    pub(super) fn remove(&self, group: GroupId) {
        lock(&self.0).remove(&group);
    }

    /// Returns the epoch of a partition's sessions, unless that would have to wait.
    pub(super) fn epoch(&self, group: GroupId) -> Option<u64> {
        Some(self.0.try_lock().ok()?.get(&group)?.try_lock().ok()?.sessions.horizons().epoch)
    }

    /// Returns the partitions that have sessions, each with its current epoch.
    pub(super) fn epochs(&self) -> Vec<(GroupId, u64)> {
        let epoch_if_used = |(group, state): (GroupId, SharedAuxState)| {
            let AuxState { sessions, legacy, .. } = &*lock(&state);
            (!sessions.is_empty() || !legacy.is_empty()).then(|| (group, sessions.horizons().epoch))
        };

        let states = lock(&self.0).clone();
        states.into_iter().filter_map(epoch_if_used).collect()
    }
}
