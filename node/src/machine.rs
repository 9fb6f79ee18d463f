//! The traits and types for writing a state machine or a storage engine.
//!
//! | | [`StateMachine`](crate::StateMachine) | [`Engine`] |
//! |---|---|---|
//! | Use it for | Data in memory | Code that blocks, for example on a disk |
//! | Runs on | The group's core | A pool of apply threads |
//! | Opened by | A [`StateMachineFactory`] | An [`EngineFactory`] |
//! | Start the node with | [`open`](crate::NodeBuilder::open) | [`open_engines`](crate::NodeBuilder::open_engines) |
//! | Provides a snapshot as | A [`SnapshotSource`] | A [`SnapshotSource`] |
//! | Restores a snapshot through | A [`SnapshotSink`] | An [`EngineSink`] |

pub use raftyard_raft::Base;
pub use raftyard_runtime::consistency::Checksum;
#[doc(hidden)]
pub use raftyard_runtime::engine::Closing;
pub use raftyard_runtime::engine::{ApplyThreads, Engine, EngineFactory, EngineSink};
pub use raftyard_runtime::group::{Command, SnapshotSink, SnapshotSource, StateMachineFactory, WithOptions};
