//! The replicated state of a simulated state machine, and its encoding as a snapshot.

use crate::checks::ledger::Fingerprint;
use raftyard_raft::LogIndex;
use raftyard_runtime::consistency::Checksum;
use raftyard_runtime::session::Sessions;
use std::collections::BTreeMap;

/// Number of sessions that a group remembers. The limit is low, so that sessions expire.
pub(crate) const SESSIONS_MAX: usize = 2;
/// In place of a key, this marks the end of the pairs. The length of the sessions, the sessions and the padding follow.
const TRAILER: u64 = u64::MAX;
/// In place of a key, this marks the hash of the applied operations, in a state that does not list them.
const CHAIN: u64 = u64::MAX - 1;

/// The keys and values of a group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    values: BTreeMap<u64, u64>,
    /// A hash of all applied operations, in order.
    chain: u64,
}

/// Everything that a snapshot contains.
#[derive(Clone, Debug)]
pub(crate) struct State {
    /// The applied operations, in order.
    pub(crate) applied: Vec<u64>,
    pub(crate) store: Store,
    pub(crate) sessions: Sessions,
}

impl Store {
    pub(crate) fn set(&mut self, key: u64, operation: u64) {
        self.values.insert(key, operation);
        self.chain = mix(self.chain, operation);
    }

    /// The response to a query: the key's value, and the fingerprint.
    pub(super) fn respond(&self, query: &[u8]) -> Vec<u8> {
        let value = self.values.get(&super::number(query, 0)).copied().unwrap_or_default();
        [value.to_le_bytes(), self.fingerprint().0.to_le_bytes()].concat()
    }

    /// The fingerprint as a checksum, whose number of steps depends on `index`.
    pub(super) fn checksum(&self, index: LogIndex) -> Checksum {
        let (Fingerprint(checksum), mut steps) = (self.fingerprint(), 0..index.0 % 3);
        Checksum::in_steps(move || Ok(steps.next().is_none().then_some(checksum)))
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        Fingerprint(self.values.iter().fold(self.chain, |hash, (key, value)| mix(mix(hash, *key), *value)))
    }
}

impl Default for State {
    fn default() -> State {
        State { applied: Vec::new(), store: Store::default(), sessions: Sessions::new(SESSIONS_MAX) }
    }
}

impl State {
    /// Encodes the state as pairs of numbers: zero and an applied operation, or a key plus one and its value. `padding_bytes`
    /// of zeroes make the snapshot larger.
    pub(crate) fn encode(&self, padding_bytes: usize) -> Vec<u8> {
        let sessions = self.sessions.encode();
        let applied = self.applied.iter().map(|operation| (0, *operation));
        let values = self.store.values.iter().map(|(key, value)| (key + 1, *value));
        let chain = (self.applied.is_empty() && self.store.chain != 0).then_some((CHAIN, self.store.chain));
        let trailer = (!sessions.is_empty() || padding_bytes > 0).then_some((TRAILER, sessions.len() as u64));
        let mut bytes = Vec::new();
        for (key, value) in applied.chain(values).chain(chain).chain(trailer) {
            bytes.extend_from_slice(&key.to_le_bytes());
            bytes.extend_from_slice(&value.to_le_bytes());
        }
        bytes.extend_from_slice(&sessions);
        bytes.resize(bytes.len() + padding_bytes, 0);
        bytes
    }

    /// Returns `None` if the bytes are not a complete snapshot.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<State> {
        let mut state = State::default();
        while !bytes.is_empty() {
            let (key, rest) = bytes.split_first_chunk()?;
            let (value, rest) = rest.split_first_chunk()?;
            let value = u64::from_le_bytes(*value);
            match u64::from_le_bytes(*key) {
                0 => {
                    state.applied.push(value);
                    state.store.chain = mix(state.store.chain, value);
                }
                CHAIN => state.store.chain = value,
                TRAILER => {
                    state.sessions = Sessions::decode(SESSIONS_MAX, rest.get(..value as usize)?)?;
                    break;
                }
                key => drop(state.store.values.insert(key - 1, value)),
            }
            bytes = rest;
        }
        Some(state)
    }
}

fn mix(hash: u64, word: u64) -> u64 {
    (hash ^ word).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23)
}
