//! The simulated state machines as one `Store` per node. Its calls take time, and it checks which of them overlap.

use super::{INJECTED_PANIC, MachineHost, Machines, Stored};
use crate::machine::state::State;
use crate::node::fibers::{Point, pause};
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, LogPosition};
use raftyard_runtime::consistency::Checksum;
use raftyard_runtime::store::{ConcurrentReads, GroupBatch, Offer, Snapshot, Store, StoreSink};
use raftyard_testkit::Rng;
use std::io;
use std::sync::Arc;

/// The size of a snapshot's empty header, which precedes the state in an export.
pub(crate) const HEADER_BYTES: usize = 4;

/// Something that only one call of a store may use at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exclusive {
    Group(GroupId),
    /// The right to apply a batch to a store that does not accept concurrent batches.
    Batches,
    Syncs,
}

pub(crate) struct MachineStore {
    machines: Machines,
    accepts_concurrent_batches: bool,
    has_concurrent_reads: bool,
}

/// A call in progress.
struct Call<'a>(&'a Machines, Vec<Exclusive>);

struct Sink {
    machines: Machines,
    group: GroupId,
    bytes: Vec<u8>,
}

impl MachineStore {
    pub(crate) fn new(machines: Machines, rng: &mut Rng) -> MachineStore {
        let (accepts_concurrent_batches, has_concurrent_reads) = (rng.chance(65), rng.chance(65));
        let class = if accepts_concurrent_batches { "concurrent store started" } else { "serial store started" };
        machines.lock().covered.push(class);
        MachineStore { machines, accepts_concurrent_batches, has_concurrent_reads }
    }
}

impl<'a> Call<'a> {
    fn begin(machines: &'a Machines, needs: impl IntoIterator<Item = Exclusive>) -> Call<'a> {
        let (mut host, needs) = (machines.lock(), Vec::from_iter(needs));
        for need in &needs {
            if !host.in_use.insert(*need) {
                host.violation = Some(format!("two calls of the store overlap, and both need {need:?}"));
            }
        }
        Call(machines, needs)
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.lock().in_use.retain(|used| !self.1.contains(used));
    }
}

impl MachineHost {
    /// The data of a group that readers see.
    fn visible(&self, group: GroupId) -> Option<&Stored> {
        [&self.unsynced, &self.syncing, &self.stored].into_iter().find_map(|layer| layer.get(&group))
    }

    fn visible_state(&self, group: GroupId) -> State {
        self.visible(group).map(|stored| stored.state.clone()).unwrap_or_default()
    }

    fn visible_position(&self, group: GroupId) -> LogPosition {
        self.visible(group).map(|stored| stored.base.position).unwrap_or_default()
    }

    fn commit(&mut self, part: &mut GroupBatch<'_>) {
        let group = part.group();
        let empty = || Stored { base: Base::initial(Arc::new(Configuration::joining())), state: State::default() };
        let Stored { mut base, mut state } =
            self.unsynced.remove(&group).or_else(|| self.visible(group).cloned()).unwrap_or_else(empty);
        for command in part.commands() {
            part.respond(self.apply(group, &mut state.store, &mut state.sessions, command));
        }
        if let Some(change) = part.membership() {
            self.record_membership(group, part.position().index, &change.configuration, &change.context);
            (base.configuration, base.configuration_index) = (Arc::new(change.configuration), part.position().index);
        }
        base.position = part.position();
        state.applied.clone_from(self.applied.entry(group).or_default());
        self.unsynced.insert(group, self.to_stored(base, state));
    }
}

impl Store for MachineStore {
    fn open(&self, group: GroupId) -> io::Result<LogPosition> {
        let _call = Call::begin(&self.machines, [Exclusive::Group(group)]);
        let mut host = self.machines.lock();
        let applied = host.visible_state(group).applied;
        host.applied.insert(group, applied);
        Ok(host.reported(host.visible_position(group)))
    }

    fn members(&self, group: GroupId) -> io::Result<Option<(Configuration, LogIndex)>> {
        let host = self.machines.lock();
        let base = host.visible(group).map(|stored| &stored.base).filter(|base| !base.configuration.is_empty());
        Ok(base.map(|base| (Configuration::clone(&base.configuration), base.configuration_index)))
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        let groups = batch.iter().map(|part| Exclusive::Group(part.group()));
        let _call =
            Call::begin(&self.machines, groups.chain((!self.accepts_concurrent_batches).then_some(Exclusive::Batches)));
        pause(Point::InBatch)?;
        let mut host = self.machines.lock();
        // A fault fails only its own group, except that a fault of the first group fails the whole batch.
        if host.panics_on_apply.remove(&batch[0].group()) {
            host.panicked.extend(batch.iter().map(GroupBatch::group));
            drop(host);
            panic!("{INJECTED_PANIC}");
        }
        for part in batch {
            if host.panics_on_apply.remove(&part.group()) {
                host.panicked.insert(part.group());
                part.fail(io::Error::other(INJECTED_PANIC));
            } else {
                host.commit(part);
            }
        }
        drop(host);
        pause(Point::Committed)
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.accepts_concurrent_batches
    }

    fn sync(&self) -> io::Result<()> {
        let _call = Call::begin(&self.machines, [Exclusive::Syncs]);
        let mut host = self.machines.lock();
        let MachineHost { unsynced, syncing, .. } = &mut *host;
        syncing.append(unsynced);
        drop(host);
        pause(Point::InSync)?;
        let MachineHost { syncing, stored, .. } = &mut *self.machines.lock();
        stored.append(syncing);
        Ok(())
    }

    /// A concurrent read may see a later state than its answer reports, so its response ends with the index of that state.
    fn read(&self, group: GroupId, query: &Bytes) -> io::Result<Bytes> {
        let _call = Call::begin(&self.machines, (!self.has_concurrent_reads).then_some(Exclusive::Group(group)));
        pause(Point::BeforeView)?;
        let host = self.machines.lock();
        let mut response = host.visible(group).map_or(&Default::default(), |stored| &stored.state.store).respond(query);
        if self.has_concurrent_reads {
            response.extend(host.visible_position(group).index.0.to_le_bytes());
        }
        drop(host);
        pause(Point::AfterView).map(|()| response.into())
    }

    fn concurrent_reads(&self) -> Option<ConcurrentReads> {
        self.has_concurrent_reads.then(|| ConcurrentReads { selects: |_| true, timed_out: Bytes::new() })
    }

    fn snapshot(&self, group: GroupId) -> io::Result<Option<Snapshot>> {
        let _call = Call::begin(&self.machines, [Exclusive::Group(group)]);
        pause(Point::InSnapshot)?;
        let mut host = self.machines.lock();
        let state = host.visible_state(group);
        Ok(host.take_snapshot(&state).map(Snapshot::new))
    }

    fn offer(&self, group: GroupId, _: &[u8]) -> io::Result<Offer> {
        Ok(Offer::Accept(Box::new(Sink { machines: self.machines.clone(), group, bytes: Vec::new() })))
    }

    /// As with the other state machines, the operator deletes the data once the removal is durable.
    fn destroy(&self, group: GroupId) -> io::Result<()> {
        let _call = Call::begin(&self.machines, [Exclusive::Group(group)]);
        self.machines.destroy(group);
        pause(Point::Restructured)
    }

    fn checksum(&self, group: GroupId) -> io::Result<Option<Checksum>> {
        let _call = Call::begin(&self.machines, [Exclusive::Group(group)]);
        let host = self.machines.lock();
        Ok(Some(host.visible_state(group).store.checksum(host.visible_position(group).index)))
    }
}

impl StoreSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(chunk);
        pause(Point::InSnapshot)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<()> {
        let _call = Call::begin(&self.machines, [Exclusive::Group(self.group)]);
        pause(Point::InSnapshot)?;
        let state = State::decode(&self.bytes).ok_or_else(|| io::Error::other("the snapshot is incomplete"))?;
        let mut host = self.machines.lock();
        host.restored.push((self.group, base.position.index));
        host.applied.insert(self.group, state.applied.clone());
        let stored = host.to_stored(base.clone(), state);
        host.unsynced.insert(self.group, stored);
        drop(host);
        pause(Point::Restructured)
    }
}
