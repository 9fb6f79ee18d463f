//! The library API of Raftyard: [`Node`], [`GroupHandle`], their configuration, backups and the in-memory
//! [`TestCluster`](testing::TestCluster).
//!
//! Applications depend on the `raftyard` crate, which re-exports everything in this crate and has the introduction.
#![forbid(unsafe_code)]

mod backup;
mod config;
mod cores;
mod create_groups;
mod delivery;
pub mod errors;
pub mod fs;
mod group;
pub mod health;
mod log_reader;
mod node;
pub mod offline;
mod options;
mod pending;
mod preflight;
mod propose_within;
mod requests;
mod session_client;
mod shutdown;
mod startup;
mod statuses;
#[cfg(feature = "executor")]
mod tasks;
pub mod testing;
mod verify;
mod wal_dirs;
mod wal_stamps;

pub use backup::{
    BackupError, BackupGroups, BackupGroupsError, Export, Import, export_checksum, export_state, exported_groups,
};
pub use config::{ConfigError, Durability, NodeConfig};
pub use cores::default_core_of;
pub use create_groups::{CreateGroups, CreateGroupsError};
pub use group::GroupHandle;
pub use log_reader::CommittedEntries;
pub use node::{Node, Shutdown};
pub use options::NodeOptions;
pub use pending::Pending;
pub use preflight::PreflightError;
pub use propose_within::ProposeWithin;
pub use requests::{
    Campaign, ChangeMembership, ChangeMembershipIf, Compact, CreateGroup, Entries, FirstIndex, ForceMembership,
    LastPosition, Locate, MoveGroup, Propose, Read, RemoveGroup, Restart, Status, Transfer,
};
pub use session_client::{SessionClient, SessionPropose, SessionProposeError};
pub use startup::OpenError;
pub use statuses::Statuses;
#[cfg(feature = "executor")]
pub use tasks::TaskLost;
pub use verify::Verify;

pub use bytes::Bytes;
#[cfg(feature = "executor")]
pub use glommio;
pub use raftyard_raft::{
    Base, Configuration, ConfigurationError, DecodeError, GroupId, LogIndex, LogPosition, Member, MemberChange, NodeId,
    ReplicaId, RestoreError, Term,
};
pub use raftyard_runtime::apply::{ApplyState, ApplyStatus, PeerApplyStatus};
#[cfg(feature = "executor")]
pub use raftyard_runtime::block_on;
pub use raftyard_runtime::consistency::{Checksum, ChecksumOutcome, ConsistencyReport, ReplicaChecksum, VerifyError};
pub use raftyard_runtime::core::port::CoreId;
#[cfg(feature = "tls")]
pub use raftyard_runtime::driver::tls::{CertificateError, NodeTls, TlsMode};
pub use raftyard_runtime::driver::{CoreLost, Resolver, StartError, floor};
pub use raftyard_runtime::engine::{ApplyThreads, Engine, EngineFactory, EngineSink};
pub use raftyard_runtime::event::Event;
pub use raftyard_runtime::group::{
    Command, Commands, CoreStatus, EntryContent, Failure, GroupConfig, GroupLoad, GroupOptions, GroupStatus, LogEntry,
    PeerStatus, Responses, RoleName, SnapshotSink, SnapshotSource, StateMachine, StateMachineFactory, WithOptions,
};
pub use raftyard_runtime::mail::{
    Applied, CampaignError, ChangeError, ChangeIfError, Changed, CompactError, CreateGroupError, EntriesError,
    ForceError, GroupLocation, Limit, MoveError, NotChanged, NotCreated, NotProposed, Overload, ProposeError,
    ReadAnswer, ReadError, ReadMode, RemoveError, RestartError, SnapshotError, TransferError, Unavailable, Unknown,
};
pub use raftyard_runtime::session::{Session, SessionError, Sessions};
pub use raftyard_runtime::subscription::Events;
pub use raftyard_runtime::trace::{Trace, TraceEvent, TracePoint};
pub use raftyard_storage::io::WriteMode;

/// The former name of [`Statuses`].
#[doc(hidden)]
#[deprecated(note = "renamed to `Statuses`")]
pub type Survey<T = GroupStatus> = Statuses<T>;
