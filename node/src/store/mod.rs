//! One database for all groups of a node. This is the recommended way to connect a storage engine.
//!
//! Implement [`Store`], and start the node with [`NodeBuilder::open_store`](crate::NodeBuilder::open_store). The store applies the
//! commands of many groups in one write, and fsyncs only when Raftyard asks it to. [`FileSource`] and [`Staging`] transfer
//! snapshots that consist of files. `docs/library/stores.md` has a complete example.

mod files;

pub use files::{FileSink, FileSource, StagedFiles, Staging};
pub use raftyard_raft::ConfigurationEntry;
pub use raftyard_runtime::store::{GroupBatch, Offer, Snapshot, Store, StoreSink};
