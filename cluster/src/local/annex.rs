//! The replicated state of a partition that is neither the application's data nor in the partition's record.

use super::records::Key;
use crate::codec::{decode_extended, encode, encode_extended};
use crate::partition::{ClientId, Horizons, LastCommand, LegacySessions, Session, SessionId, Sessions};
use bytes::Bytes;
use raftyard_node::GroupId;
use std::collections::BTreeMap;
use std::io;

/// Changed records. `None` is a deletion.
pub(super) type Changes = BTreeMap<Key, Option<Bytes>>;

/// The part of a snapshot that format 2 has added.
type Extension = (Horizons, Vec<(SessionId, Session)>);

#[derive(Debug, Default)]
pub(super) struct Annex {
    pub(super) legacy: LegacySessions,
    pub(super) sessions: Sessions,
}

impl Annex {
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

    pub(super) fn clear(&mut self, group: GroupId, records: &mut Changes) {
        self.evict_legacy(group, 0, records);
        self.sessions.clear();
        self.store_sessions(group, records);
    }

    /// Encodes the state for a snapshot. It has the extension only if commands of format 2 have been applied.
    pub(super) fn encode(&self) -> Bytes {
        let (horizons, sessions) = (self.sessions.horizons(), self.sessions.iter().collect::<Vec<_>>());
        let is_extended = *horizons != Horizons::default() || !sessions.is_empty();
        encode_extended(&self.legacy.to_vec(), is_extended.then_some((horizons, sessions)))
    }

    /// Replaces the state with that of a snapshot.
    pub(super) fn install(&mut self, group: GroupId, snapshot: &[u8], records: &mut Changes) -> io::Result<()> {
        let (legacy, extension) = decode_extended::<_, Extension>(snapshot)?;
        let (horizons, sessions) = extension.unwrap_or_default();
        self.clear(group, records);
        self.add_legacy(group, legacy, records);
        self.sessions.set_horizons(horizons);
        sessions.into_iter().for_each(|(id, session)| self.sessions.insert(id, session));
        self.store_sessions(group, records);
        Ok(())
    }
}
