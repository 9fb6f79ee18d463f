//! The traits that a storage engine implements.

pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod units;

use crate::range::{Descriptor, Direction, KeyRange};
use crate::store::events::PartitionEvent;
use crate::vitals::Space;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::{LogIndex, LogPosition, Term};
use raftyard_node::machine::{Checksum, SnapshotSource};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

/// An ordered key-value database that holds all partitions of a node.
///
/// The store keeps two kinds of data apart: your own data, and Raftyard's *records*, which describe the partitions. A record is an
/// opaque key with an opaque value. Store the records so that they cannot collide with your keys, for example in a separate
/// keyspace, and write them atomically with your data.
///
/// All methods may block. Only one batch or snapshot is being written at a time, unless the store
/// [accepts concurrent batches](PartitionStore::accepts_concurrent_batches). The other methods may run concurrently with a write.
/// After a crash, the store may have lost its latest unsynced writes. It must never keep part of a batch, or keep a batch
/// although it has lost a batch that was committed before. A store can relax these two rules for most writes by
/// [committing partitions separately](PartitionStore::commits_partitions_separately).
///
/// # Errors
/// An error means that the storage has failed, and Raftyard stops the affected replicas. There are two exceptions,
/// which fail only their request: any error of [`read`](PartitionStore::read), and a
/// [`BadCommand`](crate::StoreErrorKind::BadCommand) or [`PartitionFull`](crate::StoreErrorKind::PartitionFull) from
/// [`WriteBatch::apply`].
pub trait PartitionStore: Send + Sync + 'static {
    /// Returns all records, in any order.
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>>;

    /// Starts an atomic write, which may contain the commands of many partitions.
    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>>;

    /// Fsyncs everything that was written before this call started.
    fn sync(&self) -> io::Result<()>;

    /// Serves a query. It must read only keys in the request's range.
    ///
    /// Queries run concurrently with each other and with the writes of their partition. A query that reads several keys must therefore
    /// read them from one snapshot or transaction of your database.
    fn read(&self, query: Request<'_>) -> io::Result<Bytes>;

    /// Returns whether a query may run while its partition is written to. Return false if your database has no consistent view for
    /// a query. The queries of a partition then run one at a time, and delay its writes. The default returns true.
    fn accepts_concurrent_reads(&self) -> bool {
        true
    }

    /// Returns whether [`read`](PartitionStore::read) serves this query within microseconds, as it does a lookup in
    /// memory. If the caller's node serves such a query, the query runs on the thread that polls the request, which
    /// saves two switches between threads. It is still linearizable, but it blocks that thread, and no timeout
    /// interrupts it. A shutdown does not wait for it either. The request keeps the store alive, and then fails.
    ///
    /// This method must not block. It has no effect unless the store accepts concurrent reads. The default returns
    /// false.
    fn is_short_query(&self, key: &[u8], query: &[u8]) -> bool {
        let _ = (key, query);
        false
    }

    /// Returns whether several batches may be open at once. Each core of the node then writes its own batches. Concurrent batches have
    /// different partitions and different records. Only batches that overlap in time may be lost in either order in a crash, so a
    /// journal per core is not enough.
    ///
    /// [`PartitionSink::finish`] and a batch that clears a range count as batches too, and then delay only their own
    /// partition. There can thus be more writes in flight than cores. The default returns false.
    fn accepts_concurrent_batches(&self) -> bool {
        false
    }

    /// Returns whether the store commits each partition separately, as it does if it has one file per partition.
    /// Raftyard then packs no state of several partitions into one record, and ends most batches with
    /// [`WriteBatch::commit_separately`], which need only be atomic and ordered within each partition.
    ///
    /// The rules for [`WriteBatch::commit`] and [`PartitionSink::finish`] do not change. Raftyard uses them for the
    /// rare writes that involve several [owners](RecordChange::partition) or depend on another owner, such as a split,
    /// a merge, an installation or a removal. [`RecordChange::range`] shows which keys each partition then has.
    ///
    /// The result may differ between two starts of a node. If it changes to true, the node converts its records in one
    /// write. The default returns false, which needs fewer records per batch.
    fn commits_partitions_separately(&self) -> bool {
        false
    }

    /// Called after a partition has changed on this node. An event that changes data follows the write, and precedes the partition's next
    /// command. Writes wait for this call, so it must not wait for a request to the cluster. A query may see the change before this
    /// call, and a change of a leader may be reported concurrently with any other call.
    ///
    /// Two events that change data never overlap. With concurrent batches, the commands of other partitions continue
    /// during the call.
    ///
    /// Events are not stored. After a crash, an event may be repeated together with its write, or may be missing, so read
    /// `local_partitions` when the node starts. The default does nothing.
    fn on_event(&self, event: &PartitionEvent) {
        let _ = event;
    }

    /// Captures your data in `range` at this moment. Later writes must not affect the snapshot.
    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>>;

    /// Returns whether a [`snapshot`](PartitionStore::snapshot) takes only microseconds and copies no data until it is
    /// read, like an iterator of an LSM tree. A backup then keeps a snapshot of every partition open until it has
    /// copied that partition, and is [from one moment](crate::Consistency::OneMoment). Also implement
    /// [`space`](PartitionStore::space), so that the backup closes these snapshots if they fill the disk.
    ///
    /// This method must not block. The default returns false, and a backup then opens only a few snapshots at a time.
    fn has_cheap_snapshots(&self) -> bool {
        false
    }

    /// Starts to receive a snapshot of `range`.
    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>>;

    /// Estimates the size of your data in `range`. Raftyard calls this after a partition was written to, and uses the result to
    /// split, merge and place partitions. To split a busy partition, it also measures parts of its range. A node
    /// accepts a copy only if it has this much [space](PartitionStore::space), so prefer the size on disk.
    fn measure(&self, range: &KeyRange) -> io::Result<Size>;

    /// Returns the capacity and the free space of the store's disk. A cluster then warns before the disk fills up,
    /// marks the partitions as [full](Request::is_full), and gives the node no replica that would fill it beyond
    /// [`fill_percent_max`](crate::ClusterConfig::fill_percent_max).
    ///
    /// This must be cheap, because several threads call it: up to ten times per `poll_interval`, for each measurement
    /// of a partition, and for each MiB of an incoming snapshot. The default returns `None`, and the node then receives
    /// writes and replicas until the store fails.
    fn space(&self) -> io::Result<Option<Space>> {
        Ok(None)
    }

    /// Returns the corruption or the unreadable sector that background work, such as a compaction, has found in your
    /// data in `range`. Raftyard then quarantines the replica, as it does after a
    /// [`Corrupt`](crate::StoreErrorKind::Corrupt) error.
    ///
    /// Report the damage until that data has been cleared or replaced, and never after that write has returned, or the
    /// new copy is quarantined too. Raftyard calls this with the whole key space once per `poll_interval`, and then for
    /// each partition if there is damage. This method must not block or read the disk. The default returns `None`.
    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        let _ = range;
        None
    }

    /// Returns a checksum of your data in `range` at this moment, so that the cluster can compare replicas. Later writes must not affect
    /// it. Equal data must have an equal checksum on all nodes and in all versions of your store. The default returns `None`, and the
    /// replicas are then never compared.
    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        let _ = range;
        Ok(None)
    }

    /// Returns whether `range` contains any of your data. Raftyard asks this before a node's first start and before a
    /// restore, so that it never mixes existing data with the data of a cluster. It also asks about parts of a
    /// partition when it chooses a split key.
    ///
    /// The default returns true if both the [size](PartitionStore::measure) and the [snapshot](PartitionStore::snapshot) of the range
    /// are larger than those of an unused range. Implement this method if your estimates can miss data. A restore also compares
    /// the snapshots if this method returns false.
    fn has_data(&self, range: &KeyRange) -> io::Result<bool> {
        let bytes = self.measure(range)?.bytes;
        if bytes == 0 || bytes <= self.measure(&unused_range(range))?.bytes {
            return Ok(false);
        }
        // An estimate may include deleted data, or the size of an empty file.
        Ok(snapshot_has_data(self, range).unwrap_or(true))
    }

    /// Passes your pairs in `range` to `visit`, in the order of `direction`, until `visit` returns false. All pairs
    /// must come from one consistent view, like those of a query.
    ///
    /// The default fails with [`io::ErrorKind::Unsupported`], and the cluster then rejects scans.
    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        let _ = (range, direction, visit);
        Err(io::Error::new(io::ErrorKind::Unsupported, "the store cannot scan; implement scan_pairs"))
    }

    /// Returns the length of the prefix that names the *unit* of `key`, such as a tenant or a row. A unit consists of
    /// all keys with that prefix. No partition boundary is placed inside a unit, so one command may change all its
    /// keys.
    ///
    /// Every key that starts with the prefix must have the same result, so include the separator after a name of
    /// variable length. The method must accept any bytes, must depend only on them, and must not block. `None`, zero
    /// and a length beyond the key all mean that the key belongs to no unit. The default returns `None`.
    fn unit_length(&self, key: &[u8]) -> Option<usize> {
        let _ = key;
        None
    }
}

/// Receives a key and its value from a scan, and returns whether the scan should continue.
pub type PairVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// Returns a checksum of a snapshot's bytes, whatever its chunks are. Use it for [`PartitionStore::checksum`] if equal data always gives
/// equal snapshots. That is true of a list of sorted pairs, but not of the files of an LSM tree.
#[must_use]
pub fn checksum_of(mut snapshot: Box<dyn SnapshotSource + Send>) -> Checksum {
    const STEP_BYTES: usize = 256 << 10;
    let mut hasher = Box::new(xxhash_rust::xxh3::Xxh3::new());
    Checksum::in_steps(move || {
        let chunk = snapshot.next(STEP_BYTES)?;
        Ok(chunk.map(|chunk| hasher.update(&chunk)).is_none().then(|| hasher.digest()))
    })
}

/// Returns a range that is unlikely to have keys. Its bounds are longer than those of `range`, because a snapshot may include them.
fn unused_range(range: &KeyRange) -> KeyRange {
    let length = 32 + range.start.len().max(range.end.as_ref().map_or(0, Bytes::len));
    KeyRange { start: vec![0xff; length].into(), end: Some(vec![0xff; length + 1].into()) }
}

/// Returns whether `range` has data. It also checks a snapshot, because `has_data` may rely on an estimate.
pub(crate) fn finds_data(store: &dyn PartitionStore, range: &KeyRange) -> io::Result<bool> {
    Ok(store.has_data(range)? || snapshot_has_data(store, range)?)
}

/// Returns whether the snapshot of `range` is longer than that of an unused range.
fn snapshot_has_data(store: &(impl PartitionStore + ?Sized), range: &KeyRange) -> io::Result<bool> {
    let length = |range| snapshot_length(&mut *store.snapshot(range)?);
    Ok(length(range)? > length(&unused_range(range))?)
}

/// Returns the length of a snapshot, but stops reading after about a mebibyte.
fn snapshot_length(source: &mut dyn SnapshotSource) -> io::Result<usize> {
    const BYTES_MAX: usize = 1 << 20;
    source.on_accepted(&[]);
    let mut length = 0;
    while length < BYTES_MAX
        && let Some(chunk) = source.next(BYTES_MAX)?
    {
        length += chunk.len().max(1);
    }
    Ok(length.min(BYTES_MAX))
}

/// A command or a query for one partition.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Request<'a> {
    /// The key by which the request was routed. It is in `range`.
    pub key: &'a Bytes,
    /// The bytes that the caller has passed with the key.
    ///
    /// The data of a command of at least 256 KiB may share an allocation of about `append_bytes_max` with other
    /// commands. The key and the data of a query may be slices of a larger buffer too. A clone keeps the whole
    /// allocation alive, so copy such bytes if you keep them for long.
    pub data: &'a Bytes,
    /// The partition's keys. The request must not read or write any other key.
    pub range: &'a KeyRange,
    /// The partition's group.
    pub partition: GroupId,
    /// The partition's [generation](Descriptor::generation). The commands for one key are ordered by their generation and then by
    /// their index, even across splits and merges. That pair can serve as a version or a fencing token. A recovery or
    /// the restore of a backup continues with a generation above 2^63, which exceeds those of the old cluster.
    pub generation: u64,
    /// The position of a command in the partition's log, which is the same on all replicas. A query sees at least the commands up to
    /// its position.
    pub position: LogPosition,
    /// Whether the request can fail alone. This is false only for a command that was proposed before all nodes ran
    /// version 0.2.0. Such a command must have the effect that it has on version 0.1.5, because another replica may
    /// have applied it there.
    pub is_checked: bool,
    /// Whether the partition is full, because too few of its stores have [space](PartitionStore::space). The flag comes
    /// from the partition's log, so all replicas see the same value for a command. It is false for a query.
    ///
    /// A store should then reject each command that adds data with
    /// [`PartitionFull`](crate::StoreErrorKind::PartitionFull), and keep applying deletions.
    pub is_full: bool,
    /// Receives the hash of a command's writes. It travels with the request, so that it passes through any wrapper.
    pub(crate) writes: Option<&'a AtomicU64>,
}

impl<'a> Request<'a> {
    /// Creates a request, for the tests of a store. Its partition, generation and position are zero, and can be assigned.
    #[must_use]
    pub const fn new(key: &'a Bytes, data: &'a Bytes, range: &'a KeyRange) -> Request<'a> {
        let position = LogPosition { index: LogIndex(0), term: Term(0) };
        Request {
            key,
            data,
            range,
            partition: GroupId(0),
            generation: 0,
            position,
            is_checked: true,
            is_full: false,
            writes: None,
        }
    }

    /// Reports a hash of everything that this command has written. The replicas compare these hashes, and so notice
    /// within seconds that a command is not deterministic. Call this once, at the end of [`WriteBatch::apply`].
    ///
    /// Equal writes should have an equal hash on all nodes, however the commands are batched. A difference only starts
    /// a comparison of the [checksums](PartitionStore::checksum), which decides.
    #[inline]
    pub fn report_writes(&self, hash: u64) {
        if let Some(writes) = self.writes {
            writes.store(hash, Ordering::Relaxed);
        }
    }

    pub(crate) const fn of(
        key: &'a Bytes,
        data: &'a Bytes,
        partition: &'a Descriptor,
        position: LogPosition,
    ) -> Request<'a> {
        let Descriptor { group, range, generation, .. } = partition;
        Request {
            key,
            data,
            range,
            partition: *group,
            generation: *generation,
            position,
            is_checked: true,
            is_full: false,
            writes: None,
        }
    }
}

/// An atomic write. Dropping it without [`commit`](WriteBatch::commit) must discard it.
pub trait WriteBatch {
    /// Applies a command, and returns its response. The result must be deterministic, and the command must see the effects of
    /// the earlier commands in this batch.
    ///
    /// To reject a command, undo its writes and return [`BadCommand`](crate::StoreErrorKind::BadCommand).
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes>;

    /// Returns about how many bytes the commands of this batch have written so far. Raftyard calls this between
    /// commands, so it must be cheap.
    ///
    /// When a batch has written 4 MiB, Raftyard commits it and continues in a new batch. A cluster also admits only as
    /// many commands as the store would write soon. The default returns `None`, which means that the store does not
    /// count. A batch is then limited only by the size of its commands.
    fn written_bytes(&self) -> Option<usize> {
        None
    }

    /// Deletes your data in `range`. A batch that clears a range contains no commands.
    ///
    /// For [`delete_range`](crate::Cluster::delete_range), the range is any part of a partition that keeps serving.
    fn clear(&mut self, range: &KeyRange) -> io::Result<()>;

    /// Writes the batch together with `records`. The write must be visible when this returns, but need not be fsynced.
    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()>;

    /// Like [`commit`](WriteBatch::commit), but each owner's *part* of the batch may be a separate atomic write. A
    /// partition's part has its commands, a cleared range within its keys, and the records that it
    /// [owns](RecordChange::partition). The node's part has the other records. Such a batch never creates or deletes a
    /// partition, and never changes a partition's range.
    ///
    /// After a crash, each owner may have lost a different number of its latest unsynced parts. A part keeps its order
    /// only with the other parts of its owner, and with every `commit` and [`finish`](PartitionSink::finish) that does
    /// not overlap with it in time. After an error, any of the parts may have been committed.
    ///
    /// Raftyard calls this only if the store [opts in](PartitionStore::commits_partitions_separately). The default
    /// calls `commit`, so a wrapper that does not forward this method is slower, but still correct.
    fn commit_separately(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.commit(records)
    }
}

/// A change to one of Raftyard's records. A write changes each record at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordChange {
    /// The record's key, which has 1 to 32 bytes.
    pub key: Bytes,
    /// The new value, or `None` to delete the record.
    pub value: Option<Bytes>,
}

/// Receives the snapshot of a partition. It must not change the live data before [`finish`](PartitionSink::finish), and must leave
/// nothing behind if it is dropped.
pub trait PartitionSink: Send {
    /// Returns a message for the sender's [`SnapshotSource::on_accepted`], such as the list of a
    /// [`FileSink`](raftyard_node::store::FileSink). The default is empty.
    fn reply(&self) -> Bytes {
        Bytes::new()
    }

    /// Receives the next chunk. The chunk boundaries may differ from those that the source produced.
    fn write(&mut self, chunk: &[u8]) -> io::Result<()>;

    /// Deletes your data in `replaced`, adds the snapshot's data, and writes `records`, all in one atomic write. `replaced` includes
    /// the snapshot's range. The write need not be fsynced.
    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()>;
}

/// The size of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The approximate number of bytes.
    pub bytes: u64,
    /// A key that divides the data roughly in half, or `None` if the partition must not be split. Only its first 4,096 bytes are
    /// used, so keys that share a prefix of that length stay in one partition. The cluster moves the split to the start
    /// or the end of the key's [unit](PartitionStore::unit_length).
    pub middle: Option<Bytes>,
}
