//! One interface for the three kinds of storage.

use super::outcome::Checked;
use super::workload::{Call, Part, Shard};
use crate::store::PartitionStore;
use bytes::Bytes;
use raftyard_node::machine::{Checksum, EngineFactory, SnapshotSource};
use raftyard_node::store::Store;
use std::io;
use std::sync::Arc;

/// The storage that a fixture has opened. This is not part of the supported API.
#[derive(Clone)]
pub enum Storage {
    /// The store of a cluster's node.
    Partitions(Arc<dyn PartitionStore>),
    /// The store of a node's groups.
    Store(Arc<dyn Store>),
    /// The factory of a node's engines.
    Engines(Arc<dyn EngineFactory>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Partitions,
    Store,
    Engines,
}

impl Storage {
    pub(super) const fn kind(&self) -> Kind {
        match self {
            Storage::Partitions(_) => Kind::Partitions,
            Storage::Store(_) => Kind::Store,
            Storage::Engines(_) => Kind::Engines,
        }
    }
}

/// The responses to each part of a batch. They are `None` if the storage was told that it need not respond.
pub(super) type Responses = Vec<Option<Vec<Bytes>>>;

/// The header and the data of a snapshot.
pub(super) type Capture = (Bytes, Box<dyn SnapshotSource + Send>);

/// Open storage. A result of `None` means that the storage has declined the call, or does not have such a method.
pub(super) trait Instance: Send + Sync {
    /// Writes a batch. `before_commit` runs as late as possible before the batch takes effect.
    fn write(&self, parts: &[Part<'_>], before_commit: &mut dyn FnMut()) -> Checked<Responses>;

    fn read(&self, shard: &Shard, query: &Call) -> io::Result<Bytes>;

    /// Returns the stored offset of each shard. An engine returns its durable offset, or `None` if it is in memory.
    fn offsets(&self, shards: &[Shard]) -> Checked<Option<Vec<usize>>>;

    fn sync(&self) -> io::Result<()>;

    fn checksum(&self, shard: &Shard) -> io::Result<Option<Checksum>>;

    /// Only a partition store receives several shards in this call and in `restore`.
    fn snapshot(&self, shards: &[Shard]) -> io::Result<Option<Capture>>;

    fn restore(&self, shards: &[Shard], header: &[u8]) -> io::Result<Option<Box<dyn Sink>>>;

    fn remove(&self, shards: &[Shard]) -> Checked;

    fn accepts_concurrent_batches(&self) -> bool;
}

pub(super) trait Sink: Send {
    /// Returns the argument for the source's `on_accepted`, if this kind of storage receives that call.
    fn reply(&self) -> Option<Bytes>;

    fn write(&mut self, chunk: &[u8]) -> io::Result<()>;

    /// Installs the snapshot. `offsets` has the new offset of each replaced shard.
    fn finish(self: Box<Self>, replaced: &[Shard], offsets: &[usize]) -> io::Result<()>;
}
