//! The clients and the stamps of this process's exactly-once commands.

use crate::lock::lock;
use crate::partition::{ClientId, SessionId};
use std::sync::Mutex;

/// Lends a client to each command in flight. Clients are reused, because each of them occupies a session in its partitions.
pub(super) struct Clients {
    nonce: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    created: u32,
    idle: Vec<u32>,
    /// The highest stamp that was used or has expired.
    stamp: u64,
}

/// A client that is lent to one command.
pub(super) struct Client<'a> {
    pub(super) id: ClientId,
    /// Whether no attempt of the command can still be in flight. Any other client is never used again, so that its session stays
    /// until an eviction raises the horizon.
    pub(super) is_reusable: bool,
    clients: &'a Clients,
}

impl Clients {
    pub(super) fn new(nonce: u64) -> Clients {
        Clients { nonce, state: Mutex::default() }
    }

    pub(super) fn take(&self) -> Client<'_> {
        let mut state = lock(&self.state);
        let number = state.idle.pop().unwrap_or_else(|| {
            state.created = state.created.wrapping_add(1);
            state.created
        });
        Client { id: (self.nonce, number), is_reusable: false, clients: self }
    }

    pub(super) fn next_stamp(&self, after: u64) -> u64 {
        let mut state = lock(&self.state);
        state.stamp = state.stamp.max(after) + 1;
        state.stamp
    }
}

impl Client<'_> {
    pub(super) fn session_id(&self) -> SessionId {
        (u128::from(self.id.0) << 64 | u128::from(self.id.1)).to_le_bytes()
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        if self.is_reusable {
            lock(&self.clients.state).idle.push(self.id.1);
        }
    }
}
