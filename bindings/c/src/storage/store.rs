//! One store for all groups of a node.

use super::engine::{COMMANDS, Command};
use super::output::Output;
use super::snapshots::{ForeignSink, ForeignSource, Sink, Source};
use super::{Foreign, check_flags, demand, invoke, notify, table};
use crate::codes::Code;
use crate::membership::GroupMembership;
use crate::values::{Arena, Position, Slice, first_of, id_or_zero};
use raftyard_node::entries::LogPosition;
use raftyard_node::machine::{Base, Checksum};
use raftyard_node::store::{GroupBatch, Offer, Snapshot, Store, StoreSink};
use raftyard_node::{Bytes, GroupId, NodeId};
use std::ffi::c_void;
use std::sync::Arc;
use std::{io, ptr};

/// A flag of both kinds of store: several batches and snapshots with different groups may be written at once.
pub const RAFTYARD_CONCURRENT_BATCHES: u64 = 1;

/// One group's part of a batch: any number of commands, which may be followed by a membership change. This struct can
/// grow.
#[derive(Debug)]
#[repr(C)]
pub struct Batch {
    group: u64,
    /// The position to store atomically with the effects of the commands, even if there are no commands.
    position: Position,
    commands: *const Command,
    count: usize,
    /// The new members, or null.
    membership: *const GroupMembership,
    /// False if the responses are discarded, as on a follower. The data that you write must not depend on this.
    needs_responses: bool,
}

/// The callbacks of `raftyard_open_store`. `open`, `apply`, `sync` and `destroy` are required. The calls for one group
/// never overlap, and neither do two calls of `apply` or of `sync`. All other calls may run concurrently. Without
/// `snapshot` and `restore`, a new or lagging replica cannot catch up with a compacted log.
#[derive(Debug, Default)]
#[repr(C)]
pub struct StoreCallbacks {
    /// Set this to `sizeof(raftyard_store_callbacks)`.
    size: usize,
    /// 0, or `RAFTYARD_CONCURRENT_BATCHES`.
    flags: u64,
    /// The last callback of the node.
    release: Option<unsafe extern "C" fn(state: *mut c_void)>,
    /// Stores the position of a group's data, or leaves it at zero if there is none. The library replays all entries
    /// after it.
    open: Option<
        unsafe extern "C" fn(state: *mut c_void, group: u64, position: *mut Position, output: *mut Output) -> Code,
    >,
    /// Applies the commands of several groups, without an fsync. A failure stops all of their replicas.
    apply: Option<
        unsafe extern "C" fn(
            state: *mut c_void,
            batches: *const *const Batch,
            count: usize,
            output: *mut Output,
        ) -> Code,
    >,
    /// Fsyncs everything that was written before this call started.
    sync: Option<unsafe extern "C" fn(state: *mut c_void, output: *mut Output) -> Code>,
    /// Deletes a group's data and its position, because the replica is being removed.
    destroy: Option<unsafe extern "C" fn(state: *mut c_void, group: u64, output: *mut Output) -> Code>,
    /// Writes the response to a query to `output`. Without this callback, every response is empty.
    read: Option<unsafe extern "C" fn(state: *mut c_void, group: u64, query: Slice, output: *mut Output) -> Code>,
    /// Captures a group's data. It may write a header of up to 32 KiB to `output`. If it declines, the library asks
    /// again later.
    snapshot:
        Option<unsafe extern "C" fn(state: *mut c_void, group: u64, source: *mut Source, output: *mut Output) -> Code>,
    /// Starts to receive the snapshot that has this header. It may write a reply of up to 32 KiB for the source to
    /// `output`. If it declines, the leader tries again soon.
    restore: Option<
        unsafe extern "C" fn(
            state: *mut c_void,
            group: u64,
            header: Slice,
            sink: *mut Sink,
            output: *mut Output,
        ) -> Code,
    >,
    /// Like `snapshot`, but the library hashes the bytes to compare replicas. Equal data must give equal bytes on all
    /// nodes.
    checksum:
        Option<unsafe extern "C" fn(state: *mut c_void, group: u64, source: *mut Source, output: *mut Output) -> Code>,
    /// Receives the leader's node, or 0. This is only a hint, because the leader may already have changed again.
    on_leader_change: Option<unsafe extern "C" fn(state: *mut c_void, group: u64, leader: u64)>,
}

table!(StoreCallbacks: open, apply, sync, destroy; |table: &Self| check_flags(table.flags));

pub(crate) struct ForeignStore(pub(crate) Arc<Foreign<StoreCallbacks>>);

impl Store for ForeignStore {
    fn open(&self, group: GroupId) -> io::Result<LogPosition> {
        let mut position = Position::default();
        demand!(self.0.table, open(self.0.state.0, group.0, &raw mut position))?;
        Ok(position.into())
    }

    fn apply(&self, parts: &mut [GroupBatch<'_>]) -> io::Result<()> {
        let (mut commands, mut arena) = (COMMANDS.take(), Arena::default());
        let batches = lend(parts, &mut commands, &mut arena);
        let pointers: Vec<_> = batches.iter().map(ptr::from_ref).collect();
        let mut output = demand!(
            self.0.table,
            apply(self.0.state.0, first_of(&pointers), pointers.len()),
            Output::for_groups(commands.len())
        )?;
        let mut responses = std::mem::take(&mut output.responses).into_iter();
        for (part, batch) in parts.iter_mut().zip(&batches) {
            responses.by_ref().take(batch.count).for_each(|response| part.respond(response));
        }
        for (group, message) in output.failed_groups() {
            let absent = || io::Error::other(format!("group {group} has failed, but is not in the batch: {message}"));
            parts
                .iter_mut()
                .find(|part| part.group().0 == *group)
                .ok_or_else(absent)?
                .fail(io::Error::other(message.clone()));
        }
        commands.clear();
        COMMANDS.set(commands);
        Ok(())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.0.table.flags & RAFTYARD_CONCURRENT_BATCHES != 0
    }

    fn sync(&self) -> io::Result<()> {
        demand!(self.0.table, sync(self.0.state.0)).map(drop)
    }

    fn read(&self, group: GroupId, query: &Bytes) -> io::Result<Bytes> {
        Ok(invoke!(self.0.table, read(self.0.state.0, group.0, Slice::lend(query)))?.unwrap_or_default().into_bytes())
    }

    fn snapshot(&self, group: GroupId) -> io::Result<Option<Snapshot>> {
        let source = ForeignSource::new(self.0.clone(), |source| {
            invoke!(self.0.table, snapshot(self.0.state.0, group.0, source))
        })?;
        Ok(source.map(|source| {
            let header = source.header.clone();
            Snapshot::new(source).with_header(header)
        }))
    }

    fn offer(&self, group: GroupId, header: &[u8]) -> io::Result<Offer> {
        let fill = |sink| invoke!(self.0.table, restore(self.0.state.0, group.0, Slice::lend(header), sink));
        Ok(match ForeignSink::new(self.0.clone(), fill)? {
            Some(sink) => Offer::Accept(Box::new(sink)),
            None if self.0.table.restore.is_some() => Offer::Later,
            None => Offer::Reject,
        })
    }

    fn destroy(&self, group: GroupId) -> io::Result<()> {
        demand!(self.0.table, destroy(self.0.state.0, group.0)).map(drop)
    }

    fn checksum(&self, group: GroupId) -> io::Result<Option<Checksum>> {
        let source = ForeignSource::new(self.0.clone(), |source| {
            invoke!(self.0.table, checksum(self.0.state.0, group.0, source))
        })?;
        Ok(source.map(ForeignSource::into_checksum))
    }

    fn on_leader_change(&self, group: GroupId, leader: Option<NodeId>) {
        notify!(self.0.table.on_leader_change, self.0.state.0, group.0, id_or_zero(leader));
    }
}

fn lend(parts: &[GroupBatch<'_>], commands: &mut Vec<Command>, arena: &mut Arena) -> Vec<Batch> {
    let convert = |part: &GroupBatch<'_>| {
        let (before, position) = (commands.len(), part.position());
        Command::lend_all(commands, part.commands());
        let membership = part
            .membership()
            .map(|entry| GroupMembership::lend(&entry.configuration, position.index, Some(&entry.context), arena));
        Batch {
            group: part.group().0,
            position: position.into(),
            commands: ptr::null(),
            count: commands.len() - before,
            membership: membership.unwrap_or_default(),
            needs_responses: part.needs_responses(),
        }
    };
    let mut batches: Vec<Batch> = parts.iter().map(convert).collect();
    // The commands have their final addresses only now.
    let mut start = 0;
    for batch in &mut batches {
        batch.commands = first_of(&commands[start..][..batch.count]);
        start += batch.count;
    }
    batches
}

impl StoreSink for ForeignSink {
    fn reply(&self) -> Bytes {
        self.reply.clone()
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.write_chunk(chunk)
    }

    fn finish(mut self: Box<Self>, base: &Base) -> io::Result<()> {
        self.install_group(base)
    }
}
