//! The paths `cluster` and `forwarded`, on which each group is a partition of a `Cluster`.
//!
//! Each partition starts at a key that is its zero-based number. Partitions never split or merge. The store records
//! commands in the [ledger](super::ledger), and responds with log indexes, because a `Cluster` does not return them.

use super::ledger::{Ledger, Staging};
use super::options::BenchArgs;
use raftyard_cluster::{
    ClusterConfig, KeyRange, NodeSpec, PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch,
};
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::machine::{SnapshotSink, SnapshotSource};
use raftyard_node::settings::NodeConfig;
use raftyard_node::{Bytes, GroupId, NodeId};
use rustc_hash::FxHashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// No partition reaches this many requests per second, or this many bytes.
const SPLIT_THRESHOLD: u64 = 1 << 40;

/// Returns the settings of a cluster in which every node has a replica of every partition.
pub(super) fn config(args: &BenchArgs, own: &NodeConfig) -> ClusterConfig {
    let mut addresses = own.peers.clone();
    addresses.insert(own.node, own.listen);

    let mut config = ClusterConfig::new(addresses.iter().map(|(node, address)| NodeSpec::new(*node, *address)));
    config.initial_splits = (1..args.groups).map(key_of).collect();
    config.replicas = args.nodes.into();
    config.split_load = SPLIT_THRESHOLD;
    config.split_bytes = SPLIT_THRESHOLD;
    config.merge_bytes = 0;
    config.partitions.read_mode = args.read_mode.into();
    config
}

pub(super) fn key_of(partition: u32) -> Bytes {
    partition.to_be_bytes().to_vec().into()
}

/// Returns the ledger's id for the partition that contains a key.
fn ledger_group(key: &[u8]) -> GroupId {
    GroupId(key.first_chunk().map_or(0, |number| u64::from(u32::from_be_bytes(*number))) + 1)
}

fn response_of(index: LogIndex) -> Bytes {
    Bytes::copy_from_slice(&index.0.to_le_bytes())
}

/// Decodes a response of the store. An invalid response gives an index that fails the verification.
pub(super) fn index_of(response: &[u8]) -> LogIndex {
    LogIndex(response.try_into().map_or(0, u64::from_le_bytes))
}

/// An in-memory store that claims to be durable. Clones share their data.
#[derive(Clone)]
pub(super) struct RecordingPartitions {
    ledger: Arc<Ledger>,
    node: NodeId,
    records: Arc<Mutex<FxHashMap<Bytes, Bytes>>>,
}

impl RecordingPartitions {
    pub(super) fn new(ledger: Arc<Ledger>, node: NodeId) -> RecordingPartitions {
        RecordingPartitions { ledger, node, records: Arc::default() }
    }

    fn lock_records(&self) -> MutexGuard<'_, FxHashMap<Bytes, Bytes>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_records(&self, changes: &[RecordChange]) {
        // The concurrent batches of the ready-made store must not share this lock.
        if changes.is_empty() {
            return;
        }

        let mut records = self.lock_records();
        for RecordChange { key, value } in changes {
            match value {
                Some(value) => records.insert(key.clone(), value.clone()),
                None => records.remove(key),
            };
        }
    }
}

impl PartitionStore for RecordingPartitions {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        Ok(self.lock_records().clone().into_iter().collect())
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { store: self, commands: Vec::new(), cleared: Vec::new() }))
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        Ok(response_of(self.ledger.last_index(self.node, ledger_group(query.key))))
    }

    fn is_short_query(&self, _: &[u8], _: &[u8]) -> bool {
        true
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        Ok(Box::new(self.ledger.replica(self.node, ledger_group(&range.start)).capture()))
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        let staging = self.ledger.replica(self.node, ledger_group(&range.start)).stage();
        Ok(Box::new(Sink { store: self.clone(), staging }))
    }

    fn measure(&self, _: &KeyRange) -> io::Result<Size> {
        Ok(Size::default())
    }
}

struct Batch<'a> {
    store: &'a RecordingPartitions,
    commands: Vec<(GroupId, LogIndex, Bytes)>,
    cleared: Vec<GroupId>,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        self.commands.push((ledger_group(command.key), command.position.index, command.data.clone()));
        Ok(response_of(command.position.index))
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.cleared.push(ledger_group(&range.start));
        Ok(())
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let RecordingPartitions { ledger, node, .. } = self.store;
        self.cleared.iter().for_each(|group| drop(ledger.machine(*node, *group)));
        for commands in self.commands.chunk_by(|left, right| left.0 == right.0) {
            ledger.apply(*node, commands[0].0, commands.iter().map(|(_, index, data)| (*index, data)));
        }
        self.store.write_records(records);
        Ok(())
    }
}

struct Sink {
    store: RecordingPartitions,
    staging: Staging,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.staging.write(chunk)
    }

    fn finish(self: Box<Self>, _: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        // The records have the position.
        self.staging.install(LogPosition::default())?;
        self.store.write_records(records);
        Ok(())
    }
}
