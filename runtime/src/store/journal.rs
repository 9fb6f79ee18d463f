//! Drops the unsynced writes of any [`Store`] in a test, by replaying its synced writes into a new store.

use super::{GroupBatch, Offer, Snapshot, Store, StoreSink};
use crate::consistency::Checksum;
use crate::group::Responses;
use crate::sync::lock;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, Entry, GroupId, LogIndex, LogPosition, NodeId};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

/// Records the writes to one node's [`Store`] in memory, so that a test can simulate a power failure.
///
/// Open the node with the result of [`recover`](StoreJournal::recover). After `TestCluster::lose_power`, call `recover` again with
/// a new store. That store then has only the writes that a sync had covered.
///
/// The journal changes the store's behaviour in two ways. Writes run one at a time, and both `sync` and
/// [`unsynced`](StoreJournal::unsynced) wait for the write in flight. A sink's [`reply`](StoreSink::reply) is not sent, so the sender
/// always transfers the complete snapshot.
#[derive(Clone, Debug, Default)]
pub struct StoreJournal(Arc<Mutex<Calls>>);

#[derive(Debug, Default)]
struct Calls {
    all: Vec<(GroupId, Call)>,
    /// The number of calls that a sync has covered.
    synced: usize,
    /// The writes that have not succeeded. Such a write may have taken effect, and the group's position reveals this when the
    /// group is next opened.
    failed: BTreeMap<GroupId, Call>,
}

impl Calls {
    /// A write counts as failed until this call, because the store may panic.
    fn record_success(&mut self, group: GroupId) {
        self.all.extend(self.failed.remove_entry(&group));
    }

    fn record_open(&mut self, group: GroupId, position: LogPosition) {
        let effect = self.failed.remove(&group).and_then(|call| call.effect_at(position));
        self.all.extend(effect.map(|call| (group, call)));
        // An open needs no sync. Keeping it lets `recover` detect a store that is not in its original state.
        self.synced += usize::from(self.synced == self.all.len());
        self.all.push((group, Call::Open(position)));
    }
}

#[derive(Debug)]
enum Call {
    Open(LogPosition),
    Apply(Vec<Entry>),
    Install { header: Vec<u8>, data: Vec<u8>, base: Base },
    Destroy,
}

impl StoreJournal {
    /// Replays the synced writes into `store`, forgets the other writes, and records the later ones. `store` must be in the same
    /// state at each call, which is usually empty. The node that used the previous store must have stopped.
    ///
    /// # Errors
    /// Returns the errors of the store. Also returns an error if the store does not behave as it did before: it opens a group at
    /// another position, or does not accept a snapshot.
    pub fn recover<S: Store>(&self, store: S) -> io::Result<JournaledStore<S>> {
        let Calls { all, synced, failed } = &mut *self.locked();
        failed.clear();
        all.truncate(*synced);
        all.iter().try_for_each(|(group, call)| call.replay(*group, &store))?;
        Ok(JournaledStore { store, journal: self.clone() })
    }

    /// Returns the number of writes that a power failure would lose now. Each group of a batch counts as one write.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        let calls = self.locked();
        calls.all[calls.synced..].iter().filter(|(_, call)| !matches!(call, Call::Open(_))).count()
    }

    fn locked(&self) -> MutexGuard<'_, Calls> {
        lock(&self.0)
    }

    /// Holds the lock during the write, so that a sync cannot miss a write that is already visible.
    fn record(&self, group: GroupId, call: Call, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut calls = self.locked();
        calls.failed.insert(group, call);
        write().inspect(|()| calls.record_success(group))
    }
}

impl Call {
    /// Returns the part of a failed write that took effect, given the group's position afterwards.
    fn effect_at(mut self, position: LogPosition) -> Option<Call> {
        let has_effect = match &mut self {
            Call::Open(_) => false,
            Call::Apply(entries) => {
                entries.retain(|entry| entry.index <= position.index);
                !entries.is_empty()
            }
            Call::Install { base, .. } => base.position.index == position.index,
            Call::Destroy => position == LogPosition::default(),
        };
        has_effect.then_some(self)
    }

    fn replay(&self, group: GroupId, store: &impl Store) -> io::Result<()> {
        match self {
            Call::Open(recorded) => match store.open(group)? {
                position if position == *recorded => Ok(()),
                position => Err(io::Error::other(format!(
                    "the store opens group {group} at index {} instead of {}: pass a store that is in its original state",
                    position.index, recorded.index
                ))),
            },
            Call::Apply(entries) => {
                let mut result = Ok(Responses::default());
                store.apply(&mut [GroupBatch::new(group, entries, false, &mut result)])?;
                result.map(drop)
            }
            Call::Install { header, data, base } => {
                let Offer::Accept(mut sink) = store.offer(group, header)? else {
                    return Err(io::Error::other(format!(
                        "the store declined a snapshot of group {group} during the replay: it must accept every snapshot that it accepted before"
                    )));
                };
                sink.write(data)?;
                sink.finish(base).and_then(|()| store.sync())
            }
            Call::Destroy => store.destroy(group).and_then(|()| store.sync()),
        }
    }
}

/// A store whose writes are recorded in a [`StoreJournal`].
#[derive(Debug)]
pub struct JournaledStore<S> {
    store: S,
    journal: StoreJournal,
}

impl<S> JournaledStore<S> {
    /// Returns your store. The journal does not record writes that you make through this reference.
    pub const fn inner(&self) -> &S {
        &self.store
    }
}

impl<S: Store> Store for JournaledStore<S> {
    fn open(&self, group: GroupId) -> io::Result<LogPosition> {
        let mut calls = self.journal.locked();
        self.store.open(group).inspect(|position| calls.record_open(group, *position))
    }

    fn members(&self, group: GroupId) -> io::Result<Option<(Configuration, LogIndex)>> {
        self.store.members(group)
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        let mut calls = self.journal.locked();
        calls.failed.extend(batch.iter().map(|part| (part.group, Call::Apply(part.entries.to_vec()))));
        self.store.apply(batch)?;
        batch.iter().filter(|part| part.result.is_ok()).for_each(|part| calls.record_success(part.group));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let covered = self.journal.locked().all.len();
        self.store.sync()?;
        let mut calls = self.journal.locked();
        calls.synced = calls.synced.max(covered);
        Ok(())
    }

    fn read(&self, group: GroupId, query: &Bytes) -> io::Result<Bytes> {
        self.store.read(group, query)
    }

    fn snapshot(&self, group: GroupId) -> io::Result<Option<Snapshot>> {
        self.store.snapshot(group)
    }

    fn offer(&self, group: GroupId, header: &[u8]) -> io::Result<Offer> {
        Ok(match self.store.offer(group, header)? {
            Offer::Accept(sink) => {
                let (journal, header) = (self.journal.clone(), header.to_vec());
                Offer::Accept(Box::new(Sink { sink, journal, group, header, data: Vec::new() }))
            }
            declined => declined,
        })
    }

    fn destroy(&self, group: GroupId) -> io::Result<()> {
        if self.journal.locked().failed.contains_key(&group) {
            // The failed write may have had effects that outlive the group, and only the group's position reveals them.
            let _ = self.open(group);
        }
        self.journal.record(group, Call::Destroy, || self.store.destroy(group))
    }

    fn checksum(&self, group: GroupId) -> io::Result<Option<Checksum>> {
        self.store.checksum(group)
    }

    fn on_leader_change(&self, group: GroupId, leader: Option<NodeId>) {
        self.store.on_leader_change(group, leader);
    }
}

/// Sends no reply to the sender, because a replay needs all of the snapshot's data.
struct Sink {
    sink: Box<dyn StoreSink>,
    journal: StoreJournal,
    group: GroupId,
    header: Vec<u8>,
    data: Vec<u8>,
}

impl StoreSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.data.extend_from_slice(chunk);
        self.sink.write(chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<()> {
        let Sink { sink, journal, group, header, data } = *self;
        journal.record(group, Call::Install { header, data, base: base.clone() }, || sink.finish(base))
    }
}
