//! Checks that no write is appended after its client has given up.
//!
//! On the client's own node, the deadline and a cancellation hold exactly. Another node cannot always know how long a
//! write has travelled, so it has at most the write's timeout from the write's arrival. A core reads no clock within a
//! turn, so an append counts as made when its core last received a request.

use crate::partitions::CATALOG;
use bytes::Bytes;
use raftyard_raft::{EntryKind, GroupId, Instant, LogIndex, Role};
use raftyard_runtime::Core;
use raftyard_runtime::request::Request;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    /// The writes of impatient clients, by [identity](identity_of).
    writes: BTreeMap<Bytes, Write>,
    /// When each core last received a request, by node, incarnation and core.
    clocks: BTreeMap<CoreKey, Instant>,
    /// Whether the commands are those of partitions.
    has_partitions: bool,
}

type CoreKey = (usize, u64, usize);

#[derive(Debug)]
struct Write {
    timeout: Duration,
    /// On the clock of the client's node. It is zero after a cancellation.
    deadline: Instant,
    /// The deadlines of the nodes to which the write was forwarded, on their clocks.
    forwarded: BTreeMap<usize, Instant>,
}

impl Deadlines {
    pub(crate) fn new(has_partitions: bool) -> Deadlines {
        Deadlines { has_partitions, ..Deadlines::default() }
    }

    /// Records a write that starts at `now` on the clock of its client's node.
    pub(crate) fn start(&mut self, identity: Bytes, now: Instant, timeout: Duration) {
        self.writes.insert(identity, Write { timeout, deadline: now.after(timeout), forwarded: BTreeMap::new() });
    }

    /// Returns whether the write can be cancelled.
    pub(crate) fn cancel(&mut self, identity: &[u8]) -> bool {
        self.writes.get_mut(identity).map(|write| write.deadline = Instant(0)).is_some()
    }

    /// Records that a core takes a request from its mailbox.
    pub(crate) fn note_request(&mut self, key @ (node, ..): CoreKey, now: Instant, request: &Request) {
        self.clocks.insert(key, now);

        // The local writes of these clients are cancelled by a drop, and forwarded writes are not.
        if let Request::ProposeUntil { data, deadline, .. } = request
            && *deadline != deadline.or_drop()
            && let Some(write) = self.writes.get_mut(identity_of(data, self.has_partitions))
        {
            write.forwarded.insert(node, now.after(write.timeout));
        }
    }

    /// Returns the last index of each group that a core leads, before the core's turn.
    pub(crate) fn log_ends(&self, core: &Core) -> Vec<(GroupId, LogIndex)> {
        if self.writes.is_empty() {
            return Vec::new();
        }

        // The catalog has other commands, whose bytes can look like those of a client's write.
        let is_catalog = |group| self.has_partitions && group == CATALOG;
        let leaders = core.replicas().filter(|raft| raft.role() == Role::Leader && !is_catalog(raft.group()));
        leaders.map(|raft| (raft.group(), raft.last().index)).collect()
    }

    /// Checks the entries that a core has appended in its turn.
    pub(crate) fn check(
        &self,
        key @ (node, ..): CoreKey,
        core: &Core,
        ends: &[(GroupId, LogIndex)],
    ) -> Result<(), String> {
        for &(group, end) in ends {
            let grown = core.replica(group).filter(|raft| raft.role() == Role::Leader && raft.last().index > end);
            let Some(raft) = grown else { continue };

            let (left, right) = raft.entries(end.next(), raft.last().index);
            for entry in left.iter().chain(right).filter(|entry| entry.kind == EntryKind::Command) {
                let Some(write) = self.writes.get(identity_of(&entry.data, self.has_partitions)) else { continue };

                let deadline = write.forwarded.get(&node).unwrap_or(&write.deadline);
                if self.clocks.get(&key).is_some_and(|now| now >= deadline) {
                    let index = entry.index;
                    return Err(format!(
                        "node {} group {group}: entry {index} was appended after its client gave up",
                        node + 1
                    ));
                }
            }
        }

        Ok(())
    }
}

/// The operation of a group's command, or the number of a partition's write.
fn identity_of(command: &[u8], has_partitions: bool) -> &[u8] {
    match command {
        _ if !has_partitions => command.get(..size_of::<u64>()).unwrap_or_default(),
        // The codec's version, a variant of a write, a key of one byte, and data of two bytes.
        [1, 0 | 8 | 14 | 20, 1, _, 2, rest @ ..] => &rest[..2],
        _ => &[],
    }
}
