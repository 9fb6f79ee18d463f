//! The clients and the stamps of this process's exactly-once commands.

use crate::lock;
use crate::partition::ClientId;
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

/// A client that becomes idle when it is dropped. Its last command may still be in flight, but the next command has a higher stamp.
pub(super) struct Client<'a> {
    pub(super) id: ClientId,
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
        Client { id: (self.nonce, number), clients: self }
    }

    pub(super) fn next_stamp(&self, after: u64) -> u64 {
        let mut state = lock(&self.state);
        state.stamp = state.stamp.max(after) + 1;
        state.stamp
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        lock(&self.clients.state).idle.push(self.id.1);
    }
}
