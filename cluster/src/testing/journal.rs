//! Drops the unsynced writes of any store, by replaying its synced writes into an empty store.

use crate::lock::lock;
use crate::range::{Descriptor, Direction, KeyRange};
use crate::store::events::PartitionEvent;
use crate::store::{PairVisitor, PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch};
use bytes::Bytes;
use raftyard_node::entries::LogPosition;
use raftyard_node::machine::{Checksum, SnapshotSource};
use std::io;
use std::sync::{Arc, Mutex};

/// Records all writes to one node's store in memory, so that a test can simulate a power failure.
///
/// # Examples
///
/// ```
/// use raftyard_cluster::testing::{Journal, MemoryStore};
/// use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec};
/// use raftyard_node::{NodeId, testing::TestCluster};
///
/// let (network, journal) = (TestCluster::new(1), Journal::default());
/// let config = ClusterConfig::new([NodeSpec::new(NodeId(1), "127.0.0.1:7000".parse()?)]);
/// let open = || Cluster::open(network.builder(NodeId(1)), config.clone(), journal.recover(MemoryStore::default())?);
///
/// let cluster = open()?;
/// cluster.propose("key", "value").wait()?;
/// network.lose_power(cluster.into_node());
///
/// // The store has lost the write, and the log replays it.
/// assert_eq!(open()?.read("key", "").wait()?, "value");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Journal(Arc<Mutex<Writes>>);

type Write = (Vec<Action>, Vec<RecordChange>);

#[derive(Debug, Default)]
struct Writes {
    all: Vec<Write>,
    synced: usize,
    /// The write that is in flight or has failed, and whether a sync has followed it.
    unconfirmed: Option<(Write, bool)>,
}

#[derive(Debug)]
enum Action {
    Apply {
        key: Bytes,
        data: Bytes,
        partition: Descriptor,
        position: LogPosition,
        is_checked: bool,
        is_full: bool,
    },
    Clear(KeyRange),
    /// The range of a snapshot, the range that it replaces, and its data. It is the only action of its write.
    Install(KeyRange, KeyRange, Vec<u8>),
}

impl Journal {
    /// Replays the writes that were synced into `empty`, forgets the others, and records the later writes. The node that used the
    /// previous store must have stopped.
    ///
    /// # Errors
    /// Returns the errors of the store.
    pub fn recover<S: PartitionStore>(&self, empty: S) -> io::Result<Journaled<S>> {
        let Writes { all, synced, unconfirmed } = &mut *lock(&self.0);
        *unconfirmed = None;
        all.truncate(*synced);
        for (actions, records) in all {
            if let [Action::Install(range, replaced, data)] = &actions[..] {
                let mut sink = empty.restore(range)?;
                sink.write(data)?;
                sink.finish(replaced, records)?;
                continue;
            }
            let mut batch = empty.begin()?;
            for action in actions {
                match action {
                    Action::Apply { key, data, partition, position, is_checked, is_full } => {
                        batch.apply(Request {
                            is_checked: *is_checked,
                            is_full: *is_full,
                            ..Request::of(key, data, partition, *position)
                        })?;
                    }
                    Action::Clear(range) => batch.clear(range)?,
                    Action::Install(..) => unreachable!("a snapshot is a separate write"),
                }
            }
            batch.commit(records)?;
        }
        Ok(Journaled { store: empty, journal: self.clone() })
    }

    /// Returns the number of atomic writes that a power failure would lose now.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        let writes = lock(&self.0);
        writes.all.len() - writes.synced
    }

    fn record(&self, write: Write, perform: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        lock(&self.0).unconfirmed = Some((write, false));
        perform()?;
        let Writes { all, unconfirmed, .. } = &mut *lock(&self.0);
        all.extend(unconfirmed.take().map(|(write, _)| write));
        Ok(())
    }

    /// Keeps a failed write if the stored records show its effect. Raftyard reads the records after every failed write.
    fn confirm(&self, stored: &[(Bytes, Bytes)]) {
        let Writes { all, synced, unconfirmed } = &mut *lock(&self.0);
        let is_stored = |change: &RecordChange| {
            stored.iter().find(|(key, _)| *key == change.key).map(|(_, value)| value) == change.value.as_ref()
        };
        if let Some((write, is_synced)) = unconfirmed.take_if(|((_, changes), _)| changes.iter().all(is_stored)) {
            all.push(write);
            if is_synced {
                *synced = all.len();
            }
        }
    }
}

/// A store whose writes are recorded in a [`Journal`]. Its batches run one at a time.
#[derive(Debug)]
pub struct Journaled<S> {
    store: S,
    journal: Journal,
}

impl<S: PartitionStore> PartitionStore for Journaled<S> {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.store.records().inspect(|stored| self.journal.confirm(stored))
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { batch: self.store.begin()?, journal: &self.journal, actions: Vec::new() }))
    }

    fn sync(&self) -> io::Result<()> {
        let covered = lock(&self.journal.0).all.len();
        self.store.sync()?;
        let mut writes = lock(&self.journal.0);
        writes.synced = writes.synced.max(covered);
        writes.unconfirmed.iter_mut().for_each(|(_, is_synced)| *is_synced = true);
        Ok(())
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.store.read(query)
    }

    fn is_short_query(&self, key: &[u8], query: &[u8]) -> bool {
        self.store.is_short_query(key, query)
    }

    fn accepts_concurrent_reads(&self) -> bool {
        self.store.accepts_concurrent_reads()
    }

    fn on_event(&self, event: &PartitionEvent) {
        self.store.on_event(event);
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        self.store.checksum(range)
    }

    fn has_data(&self, range: &KeyRange) -> io::Result<bool> {
        self.store.has_data(range)
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        self.store.known_damage(range)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        self.store.snapshot(range)
    }

    fn has_cheap_snapshots(&self) -> bool {
        self.store.has_cheap_snapshots()
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        let (sink, journal) = (self.store.restore(range)?, self.journal.clone());
        Ok(Box::new(Sink { sink, journal, range: range.clone(), data: Vec::new() }))
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        self.store.scan_pairs(range, direction, visit)
    }

    fn unit_length(&self, key: &[u8]) -> Option<usize> {
        self.store.unit_length(key)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.store.measure(range)
    }
}

struct Batch<'a> {
    batch: Box<dyn WriteBatch + 'a>,
    journal: &'a Journal,
    actions: Vec<Action>,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        let Request { key, data, range, partition: group, generation, position, is_checked, is_full, .. } = command;
        let partition = Descriptor { group, range: range.clone(), generation, next: None };

        let response = self.batch.apply(command)?;
        self.actions.push(Action::Apply {
            key: key.clone(),
            data: data.clone(),
            partition,
            position,
            is_checked,
            is_full,
        });
        Ok(response)
    }

    fn written_bytes(&self) -> Option<usize> {
        self.batch.written_bytes()
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.actions.push(Action::Clear(range.clone()));
        self.batch.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let Batch { batch, journal, actions } = *self;
        journal.record((actions, records.to_vec()), || batch.commit(records))
    }
}

/// Sends no reply to the sender, because a replay needs all of the snapshot's data.
struct Sink {
    sink: Box<dyn PartitionSink>,
    journal: Journal,
    range: KeyRange,
    data: Vec<u8>,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.data.extend_from_slice(chunk);
        self.sink.write(chunk)
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let Sink { sink, journal, range, data } = *self;
        let actions = vec![Action::Install(range, replaced.clone(), data)];
        journal.record((actions, records.to_vec()), || sink.finish(replaced, records))
    }
}
