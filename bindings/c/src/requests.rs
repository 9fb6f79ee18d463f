//! The proposals, the reads and the log of a group.

use crate::codes::Code;
use crate::error::{Error, Result, catch_panic, guard, required};
use crate::membership::GroupMembership;
use crate::node::Node;
use crate::outcome::Outcome;
use crate::queue::{Queue, Results, Submission};
use crate::reply::Reply;
use crate::values::{Arena, Slice, node_or_none};
use futures_util::{FutureExt, TryFutureExt};
use raftyard_node::entries::{EntryContent, LogEntry, LogIndex};
use raftyard_node::errors::EntriesError;
use raftyard_node::{GroupId, ReadMode};
use std::ptr;
use std::time::Duration;

/// A linearizable read on the leader, which confirms its leadership with a majority.
pub const RAFTYARD_READ_INDEX: u32 = 0;
/// A read on the leader that relies on its lease and on the clocks. It needs the option `leases` on all nodes.
pub const RAFTYARD_READ_LEASE: u32 = 1;
/// A linearizable read on any replica, which asks the leader for the commit index.
pub const RAFTYARD_READ_FOLLOWER: u32 = 2;

/// A committed log entry. The entry with which a leader starts its term has no command and no membership. This struct
/// can grow.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Entry {
    index: u64,
    term: u64,
    command: Slice,
    /// The new members, or null.
    membership: *const GroupMembership,
    is_command: bool,
}

/// Replicates and applies a command. This node must be the leader. Sets `data` to the response, and `index` and `term`
/// to the command's position. The commands that one thread proposes to a group are applied in that order, unless they
/// fail.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_propose(node: Option<&Node>, group: u64, command: Slice, reply: Reply) -> Code {
    reply.deliver_results(node, |node| {
        Ok(Results::Proposal(node.timed_group(group)?.propose(node.copy("command", command)?)))
    })
}

/// Like `raftyard_group_propose` with `raftyard_notify`, but only a failure has a result. Use it if your `apply`
/// callback completes your requests, because a success then wakes no further thread. A failure sets `number` to the
/// group and `data` to the command, so all commands can have the same `token`. If this function returns an error, the
/// queue gets no result.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_submit(
    node: Option<&Node>,
    group: u64,
    command: Slice,
    queue: Option<&Queue>,
    token: u64,
) -> Code {
    guard(|| {
        let node = required("node", node)?;
        let queue = required("queue", queue)?;
        let command = node.copy("command", command)?;

        let propose = || Ok(Results::Proposal(node.groups()?.group(GroupId(group)).propose(command.clone())));
        let results = catch_panic(propose).unwrap_or_else(|error| Results::only(Err(error)));

        queue.submit(ptr::from_ref(node).addr(), token, results, Submission { group, command });
        Ok(())
    })
}

/// Like `raftyard_group_propose`, but forwards the command to the node `target`. With 0, the target is the leader that
/// this node's replica knows.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_propose_on(
    node: Option<&Node>,
    group: u64,
    target: u64,
    command: Slice,
    reply: Reply,
) -> Code {
    reply.deliver(node, |node| {
        let (group, command) = (node.timed_group(group)?, node.copy("command", command)?);
        Ok(match node_or_none(target) {
            Some(target) => group.propose_on(target, command),
            None => group.propose_on_leader(command),
        })
    })
}

/// Passes a query to the `read` callback on this node. `mode` is a `RAFTYARD_READ_` constant. Sets `data` and `index`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_read(node: Option<&Node>, group: u64, mode: u32, query: Slice, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.timed_group(group)?.read(read_mode(mode)?, node.copy("query", query)?)))
}

/// Like `raftyard_group_read`, but forwards the query as `raftyard_group_propose_on` does.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_read_on(
    node: Option<&Node>,
    group: u64,
    target: u64,
    mode: u32,
    query: Slice,
    reply: Reply,
) -> Code {
    reply.deliver(node, |node| {
        let (group, mode, query) = (node.timed_group(group)?, read_mode(mode)?, node.copy("query", query)?);
        Ok(match node_or_none(target) {
            Some(target) => group.read_on(target, mode, query),
            None => group.read_on_leader(mode, query),
        })
    })
}

/// Waits until this node has applied every write that was acknowledged before the call. You can then read your storage
/// on your own thread. Sets `index`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_read_barrier(node: Option<&Node>, group: u64, mode: u32, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.timed_group(group)?.read_barrier(read_mode(mode)?)))
}

/// Sets `number` to the microseconds for which this leader's lease lasts, and `term` to its term. Add the microseconds
/// to a time that you have read before the call. No other replica can become the leader until then, unless this leader
/// transfers its leadership. The request fails like a read with `RAFTYARD_READ_LEASE`, and during a transfer.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_lease(node: Option<&Node>, group: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.group(group)?.lease()))
}

/// Like `raftyard_group_read` on any replica, but the data may be outdated by up to `staleness_max_us` microseconds.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_read_stale(
    node: Option<&Node>,
    group: u64,
    staleness_max_us: u64,
    query: Slice,
    reply: Reply,
) -> Code {
    reply.deliver(node, |node| {
        Ok(node.timed_group(group)?.read_stale(Duration::from_micros(staleness_max_us), node.copy("query", query)?))
    })
}

/// Reads the applied entries from `first` up to and including `last`, but only about `bytes_max` bytes of them. Sets
/// `entries` and `count`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_entries(
    node: Option<&Node>,
    group: u64,
    first: u64,
    last: u64,
    bytes_max: usize,
    reply: Reply,
) -> Code {
    reply.deliver(node, |node| {
        let entries = node.group(group)?.entries(LogIndex(first)..=LogIndex(last), bytes_max);
        Ok(entries.map_ok(|entries| {
            Outcome::new(|fields, arena| (fields.entries, fields.count) = arena.list(entries, Entry::new))
        }))
    })
}

/// Completes when this node has applied the entry at `index`, or fails if the replica stops first. It needs no leader,
/// so it can wait for the replay of the option `replay_on_open`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_wait_applied(node: Option<&Node>, group: u64, index: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| {
        let entry = node.group(group)?.when_applied(LogIndex(index));
        Ok(entry.map(|result| match result {
            Ok(_) | Err(EntriesError::Compacted { .. }) => Ok(()),
            Err(error) => Err(error),
        }))
    })
}

/// Sets `index` to the first index that the log has not compacted.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_first_index(node: Option<&Node>, group: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.group(group)?.first_index()))
}

/// Sets `index` and `term` to the position of this replica's last entry, which may be uncommitted. Use it to choose the
/// replica for `raftyard_group_force_membership`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_last_position(node: Option<&Node>, group: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.group(group)?.last_position()))
}

/// Discards the log up to and including `index`, which must be applied and durable. Compaction is automatic unless the
/// group has the option `compact_by_hand`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_compact(node: Option<&Node>, group: u64, index: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.group(group)?.compact(LogIndex(index))))
}

fn read_mode(mode: u32) -> Result<ReadMode> {
    match mode {
        RAFTYARD_READ_INDEX => Ok(ReadMode::Index),
        RAFTYARD_READ_LEASE => Ok(ReadMode::Lease),
        RAFTYARD_READ_FOLLOWER => Ok(ReadMode::Follower),
        _ => Err(Error::argument(format!("mode is {mode}, but must be a RAFTYARD_READ_ constant"))),
    }
}

impl Entry {
    pub(crate) fn new(LogEntry { index, term, content }: LogEntry, arena: &mut Arena) -> Entry {
        let empty = Entry { index: index.0, term: term.0, ..Entry::default() };
        match content {
            EntryContent::Command(data) => Entry { command: arena.bytes(&data), is_command: true, ..empty },
            EntryContent::Membership { configuration, context } => {
                Entry { membership: GroupMembership::lend(&configuration, index, Some(&context), arena), ..empty }
            }
            EntryContent::Empty => empty,
        }
    }
}
