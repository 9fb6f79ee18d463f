//! The store of a cluster's partitions.

use super::output::Output;
use super::snapshots::{ForeignSink, ForeignSource, Install, Sink, Source};
use super::store::RAFTYARD_CONCURRENT_BATCHES;
use super::visitor::Visitor;
use super::{Foreign, check_flags, demand, invoke, notify, table};
use crate::cluster_status::Partition;
use crate::codes::Code;
use crate::values::{Arena, Position, Range, Slice, first_of, id_or_zero};
use raftyard_cluster::{
    Descriptor, Direction, KeyRange, PairVisitor, PartitionSink, PartitionStore, RecordChange, Size, Space,
    StoreErrorKind, WriteBatch,
};
use raftyard_node::Bytes;
use raftyard_node::entries::LogPosition;
use raftyard_node::machine::{Checksum, SnapshotSource};
use std::ffi::c_void;
use std::sync::Arc;
use std::{io, ptr};

/// A flag of a partition store that has no consistent view for a query: the queries of a partition then wait for its
/// writes.
pub const RAFTYARD_SERIAL_READS: u64 = 2;

/// A flag of a partition store whose `snapshot` takes only microseconds and copies no data. A backup then keeps a
/// snapshot of every partition open, and is from one moment.
pub const RAFTYARD_CHEAP_SNAPSHOTS: u64 = 4;

/// A partition was split at `position` into `partition` and the new partition `right`.
pub const RAFTYARD_PARTITION_SPLIT: u32 = 1;
/// `partition` has absorbed its right neighbour `absorbed` at `position`.
pub const RAFTYARD_PARTITION_MERGED: u32 = 2;
/// A snapshot or a backup has replaced the data of `partition` with the data at `position`.
pub const RAFTYARD_PARTITION_REPLACED: u32 = 3;
/// This node's copy of `partition` was deleted.
pub const RAFTYARD_PARTITION_REMOVED: u32 = 4;
/// The leader of `group` is probably on the node `leader`, or is unknown if that is 0.
pub const RAFTYARD_PARTITION_LEADER_CHANGED: u32 = 5;

/// A command or a query for one partition. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct Request {
    /// The key by which the request was routed.
    key: Slice,
    data: Slice,
    /// The partition's keys. The request must not read or write any other key.
    range: Range,
    /// The partition's group.
    group: u64,
    /// The commands for one key are ordered by their generation and then by their index, even across splits and merges.
    generation: u64,
    /// The position of a command. A query sees at least the commands up to its position.
    position: Position,
    /// False only for a command that was proposed while a node may have run release 0.1.5. Other replicas may have
    /// applied that command with that release's rules, so `RAFTYARD_STORE_BAD_COMMAND` then stops the replica.
    is_checked: bool,
    /// Whether the partition's stores are running out of space. All replicas see the same value for a command, and it
    /// is false for a query. Reject a command that adds data with `RAFTYARD_STORE_PARTITION_FULL`.
    is_full: bool,
}

/// A change to one of the records in which Raftyard describes the partitions. Keep the records apart from your own
/// keys.
#[derive(Debug)]
#[repr(C)]
pub struct Record {
    /// The key has 1 to 32 bytes.
    key: Slice,
    value: Slice,
    /// Whether to delete the record instead of writing `value`.
    is_deleted: bool,
}

/// A change of a partition on this node. Ignore kinds that you do not know. This struct can grow.
#[derive(Debug, Default)]
#[repr(C)]
pub struct PartitionEvent {
    /// `RAFTYARD_PARTITION_SPLIT` or one of the constants that follow it, which name the other fields that are set.
    kind: u32,
    /// The partition's group. It is always set.
    group: u64,
    partition: *const Partition,
    right: *const Partition,
    absorbed: u64,
    leader: u64,
    position: Position,
}

/// The callbacks of `raftyard_open_cluster`, for an ordered key-value database. All of them are required, unless they
/// are marked as optional. One batch or snapshot is written at a time. All other calls may overlap with a write and
/// with each other.
#[derive(Debug, Default)]
#[repr(C)]
pub struct PartitionCallbacks {
    /// Set this to `sizeof(raftyard_partition_callbacks)`.
    size: usize,
    /// Any combination of `RAFTYARD_CONCURRENT_BATCHES`, `RAFTYARD_SERIAL_READS` and `RAFTYARD_CHEAP_SNAPSHOTS`.
    flags: u64,
    /// Optional. The last callback of the node.
    release: Option<unsafe extern "C" fn(state: *mut c_void)>,
    /// Calls `raftyard_output_add_record` for every stored record, in any order.
    records: Option<unsafe extern "C" fn(state: *mut c_void, output: *mut Output) -> Code>,
    /// Starts an atomic write, and stores the pointer that the next four callbacks receive. They run on the same
    /// thread.
    begin: Option<unsafe extern "C" fn(state: *mut c_void, batch: *mut *mut c_void, output: *mut Output) -> Code>,
    /// Applies a command, and writes its response to `output`. The command must see the earlier commands of its batch.
    /// To reject a command, undo its writes, and fail with `RAFTYARD_STORE_BAD_COMMAND`.
    apply: Option<unsafe extern "C" fn(batch: *mut c_void, command: *const Request, output: *mut Output) -> Code>,
    /// Deletes your data in `range`. A batch that clears a range contains no commands.
    clear: Option<unsafe extern "C" fn(batch: *mut c_void, range: *const Range, output: *mut Output) -> Code>,
    /// Writes the batch and the records atomically. The write must be visible afterwards, but need not be fsynced.
    commit: Option<
        unsafe extern "C" fn(batch: *mut c_void, records: *const Record, count: usize, output: *mut Output) -> Code,
    >,
    /// Frees the batch, and discards it unless it was committed.
    end: Option<unsafe extern "C" fn(batch: *mut c_void)>,
    /// Fsyncs everything that was written before this call started.
    sync: Option<unsafe extern "C" fn(state: *mut c_void, output: *mut Output) -> Code>,
    /// Writes the response to a query to `output`. It must see each batch completely or not at all. A failure fails
    /// only the query.
    read: Option<unsafe extern "C" fn(state: *mut c_void, query: *const Request, output: *mut Output) -> Code>,
    /// Captures your data in `range`.
    snapshot: Option<
        unsafe extern "C" fn(state: *mut c_void, range: *const Range, source: *mut Source, output: *mut Output) -> Code,
    >,
    /// Starts to receive a snapshot of `range`. It may write a reply for the source to `output`.
    restore: Option<
        unsafe extern "C" fn(state: *mut c_void, range: *const Range, sink: *mut Sink, output: *mut Output) -> Code,
    >,
    /// Stores the approximate size of your data in `range`, and writes a key that roughly halves the data to `output`.
    /// Without that key, the partition is not split.
    measure: Option<
        unsafe extern "C" fn(state: *mut c_void, range: *const Range, bytes: *mut u64, output: *mut Output) -> Code,
    >,
    /// Reports whether `range` contains any of your keys.
    has_data: Option<
        unsafe extern "C" fn(state: *mut c_void, range: *const Range, has_data: *mut bool, output: *mut Output) -> Code,
    >,
    /// Optional. Like `snapshot`, but the library hashes the bytes to compare replicas. Equal data must give equal
    /// bytes on all nodes.
    checksum: Option<
        unsafe extern "C" fn(state: *mut c_void, range: *const Range, source: *mut Source, output: *mut Output) -> Code,
    >,
    /// Optional. Stores the size and the free space of the disk, so that the cluster does not overfill this node.
    space: Option<
        unsafe extern "C" fn(state: *mut c_void, capacity: *mut u64, available: *mut u64, output: *mut Output) -> Code,
    >,
    /// Optional. Receives a change after it was written. After a crash, an event may be repeated or missing.
    on_event: Option<unsafe extern "C" fn(state: *mut c_void, event: *const PartitionEvent)>,
    /// Optional. Passes your pairs in `range` to `raftyard_visit_pair`, until that function returns false. The keys are
    /// in ascending order, or in descending order if `is_backward` is true. All pairs must come from one consistent
    /// view. Without this callback, the cluster rejects scans.
    scan_pairs: Option<
        unsafe extern "C" fn(
            state: *mut c_void,
            range: *const Range,
            is_backward: bool,
            visitor: *mut Visitor<'_>,
            output: *mut Output,
        ) -> Code,
    >,
    /// Optional. Stores the length of the prefix that names the unit of `key`, such as a tenant or a row, or 0 if the
    /// key has no unit. No partition boundary is placed between the keys with that prefix. All of those keys must have
    /// the same result. The callback must accept any bytes, and must not block. If it fails, the key has no unit.
    unit_length:
        Option<unsafe extern "C" fn(state: *mut c_void, key: Slice, length: *mut usize, output: *mut Output) -> Code>,
    /// Optional. Fails with `RAFTYARD_STORE_CORRUPT` if background work, such as a compaction, has found corruption or
    /// an unreadable sector in your data in `range`. The cluster then replaces that replica. Report the damage until
    /// that data has been cleared or replaced, and never afterwards. The callback runs several times per second, and
    /// must not block or read the disk. Any other failure is ignored.
    known_damage: Option<unsafe extern "C" fn(state: *mut c_void, range: *const Range, output: *mut Output) -> Code>,
    /// Optional. Returns whether `read` serves this query within microseconds, as it does a lookup in memory. If this
    /// node serves such a query, `read` runs on the thread that sends the request or on the one that polls its queue.
    /// The query is still linearizable, but it blocks that thread and a shutdown, and no timeout interrupts it. This
    /// callback must not block. `RAFTYARD_SERIAL_READS` turns short queries off.
    is_short_query: Option<unsafe extern "C" fn(state: *mut c_void, key: Slice, query: Slice) -> bool>,
}

table!(PartitionCallbacks: records, begin, apply, clear, commit, end, sync, read, snapshot, restore, measure, has_data;
    |table: &Self| check_flags(table.flags));

pub(crate) struct ForeignPartitions(pub(crate) Arc<Foreign<PartitionCallbacks>>);

struct ForeignBatch<'a> {
    table: &'a PartitionCallbacks,
    batch: *mut c_void,
    written_bytes: usize,
}

impl PartitionStore for ForeignPartitions {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        demand!(self.0.table, records(self.0.state.0)).map(|mut output| std::mem::take(&mut output.rare().records))
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        let (table, mut batch) = (&self.0.table, ptr::null_mut());
        demand!(table, begin(self.0.state.0, &raw mut batch))?;
        Ok(Box::new(ForeignBatch { table, batch, written_bytes: 0 }))
    }

    fn sync(&self) -> io::Result<()> {
        demand!(self.0.table, sync(self.0.state.0)).map(drop)
    }

    fn read(&self, query: raftyard_cluster::Request<'_>) -> io::Result<Bytes> {
        demand!(self.0.table, read(self.0.state.0, &Request::lend(&query))).map(Output::into_bytes)
    }

    fn accepts_concurrent_reads(&self) -> bool {
        self.0.table.flags & RAFTYARD_SERIAL_READS == 0
    }

    fn is_short_query(&self, key: &[u8], query: &[u8]) -> bool {
        let Some(is_short) = self.0.table.is_short_query else { return false };

        // SAFETY: the application keeps its state valid until `release`, and both slices outlive the call.
        unsafe { is_short(self.0.state.0, Slice::lend(key), Slice::lend(query)) }
    }

    fn has_cheap_snapshots(&self) -> bool {
        self.0.table.flags & RAFTYARD_CHEAP_SNAPSHOTS != 0
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.0.table.flags & RAFTYARD_CONCURRENT_BATCHES != 0
    }

    fn on_event(&self, event: &raftyard_cluster::PartitionEvent) {
        let arena = &mut Arena::default();
        notify!(self.0.table.on_event, self.0.state.0, &PartitionEvent::new(event, arena));
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let fill = |source| demand!(self.0.table, snapshot(self.0.state.0, &Range::lend(range), source)).map(Some);
        Ok(Box::new(ForeignSource::new(self.0.clone(), fill)?.expect("the callback has not declined")))
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        let fill = |sink| demand!(self.0.table, restore(self.0.state.0, &Range::lend(range), sink)).map(Some);
        Ok(Box::new(ForeignSink::new(self.0.clone(), fill)?.expect("the callback has not declined")))
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let mut bytes = 0;
        let middle = demand!(self.0.table, measure(self.0.state.0, &Range::lend(range), &raw mut bytes))?.into_bytes();
        Ok(Size { bytes, middle: Some(middle).filter(|key| !key.is_empty()) })
    }

    fn space(&self) -> io::Result<Option<Space>> {
        let (mut capacity, mut free) = (0, 0);
        Ok(invoke!(self.0.table, space(self.0.state.0, &raw mut capacity, &raw mut free))?
            .map(|_| Space::new(capacity, free)))
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        // A fault of the callback itself must not quarantine every replica of the node.
        let failure = invoke!(self.0.table, known_damage(self.0.state.0, &Range::lend(range))).err();
        failure.filter(|error| StoreErrorKind::of(error) == Some(StoreErrorKind::Corrupt))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        let fill = |source| invoke!(self.0.table, checksum(self.0.state.0, &Range::lend(range), source));
        Ok(ForeignSource::new(self.0.clone(), fill)?.map(ForeignSource::into_checksum))
    }

    fn has_data(&self, range: &KeyRange) -> io::Result<bool> {
        let mut has_data = false;
        demand!(self.0.table, has_data(self.0.state.0, &Range::lend(range), &raw mut has_data))?;
        Ok(has_data)
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        let mut visitor = Visitor::new(visit);
        let is_backward = direction == Direction::Backward;

        match invoke!(self.0.table, scan_pairs(self.0.state.0, &Range::lend(range), is_backward, &raw mut visitor))? {
            Some(_) => visitor.finish(),
            None => Err(io::Error::new(io::ErrorKind::Unsupported, "the store cannot scan; implement scan_pairs")),
        }
    }

    fn unit_length(&self, key: &[u8]) -> Option<usize> {
        let mut length = 0;

        match invoke!(self.0.table, unit_length(self.0.state.0, Slice::lend(key), &raw mut length)) {
            Ok(output) => output.map(|_| length),
            Err(error) => {
                tracing::warn!(%error, "a key is treated as if it had no unit");
                None
            }
        }
    }
}

impl WriteBatch for ForeignBatch<'_> {
    fn apply(&mut self, command: raftyard_cluster::Request<'_>) -> io::Result<Bytes> {
        let output = demand!(self.table, apply(self.batch, &Request::lend(&command)))?;

        if let Some(hash) = output.writes_hash {
            command.report_writes(hash);
        }
        self.written_bytes = output.written_bytes.unwrap_or(self.written_bytes);
        Ok(output.into_bytes())
    }

    fn written_bytes(&self) -> Option<usize> {
        Some(self.written_bytes)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        demand!(self.table, clear(self.batch, &Range::lend(range))).map(drop)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let records: Vec<_> = records.iter().map(Record::lend).collect();
        demand!(self.table, commit(self.batch, first_of(&records), records.len())).map(drop)
    }
}

impl Drop for ForeignBatch<'_> {
    fn drop(&mut self) {
        notify!(self.table.end, self.batch);
    }
}

impl PartitionSink for ForeignSink {
    fn reply(&self) -> Bytes {
        self.reply.clone()
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.write_chunk(chunk)
    }

    fn finish(mut self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let records: Vec<_> = records.iter().map(Record::lend).collect();
        self.install(Install {
            replaced: Range::lend(replaced),
            records: first_of(&records),
            record_count: records.len(),
            ..Install::default()
        })
    }
}

impl Request {
    fn lend(request: &raftyard_cluster::Request<'_>) -> Request {
        Request {
            key: Slice::lend(request.key),
            data: Slice::lend(request.data),
            range: Range::lend(request.range),
            group: request.partition.0,
            generation: request.generation,
            position: request.position.into(),
            is_checked: request.is_checked,
            is_full: request.is_full,
        }
    }
}

impl Record {
    fn lend(RecordChange { key, value }: &RecordChange) -> Record {
        Record {
            key: Slice::lend(key),
            value: Slice::lend(value.as_deref().unwrap_or_default()),
            is_deleted: value.is_none(),
        }
    }
}

impl PartitionEvent {
    fn new(event: &raftyard_cluster::PartitionEvent, arena: &mut Arena) -> PartitionEvent {
        use raftyard_cluster::PartitionEvent::*;
        let of = |kind, partition: &Descriptor, position: &LogPosition, arena: &mut Arena| PartitionEvent {
            kind,
            group: partition.group().0,
            partition: Partition::lend(partition, arena),
            position: (*position).into(),
            ..PartitionEvent::default()
        };
        match event {
            Split { left, right, position, .. } => PartitionEvent {
                right: Partition::lend(right, arena),
                ..of(RAFTYARD_PARTITION_SPLIT, left, position, arena)
            },
            Merged { partition, absorbed, position, .. } => {
                PartitionEvent { absorbed: absorbed.0, ..of(RAFTYARD_PARTITION_MERGED, partition, position, arena) }
            }
            Replaced { partition, position, .. } => of(RAFTYARD_PARTITION_REPLACED, partition, position, arena),
            Removed { partition, .. } => of(RAFTYARD_PARTITION_REMOVED, partition, &LogPosition::default(), arena),
            LeaderChanged { partition, leader, .. } => PartitionEvent {
                kind: RAFTYARD_PARTITION_LEADER_CHANGED,
                group: partition.0,
                leader: id_or_zero(*leader),
                ..PartitionEvent::default()
            },
            _ => PartitionEvent::default(),
        }
    }
}
