//! The library API of Raftyard: [`Node`], [`GroupHandle`], their configuration, backups and the in-memory
//! [`TestCluster`](testing::TestCluster).
//!
//! Applications depend on the `raftyard` crate, which re-exports everything in this crate and has the introduction.
#![forbid(unsafe_code)]

pub mod backup;
pub mod calls;
pub mod cores;
pub mod entries;
pub mod errors;
pub mod files;
pub mod health;
#[doc(hidden)]
pub mod label;
pub mod machine;
#[cfg(feature = "metrics")]
pub mod metrics;
#[doc(hidden)]
pub mod notation;
pub mod offline;
pub mod requests;
#[doc(hidden)]
pub mod service;
pub mod sessions;
pub mod settings;
pub mod status;
pub mod store;
pub mod testing;

mod addresses;
mod blocking;
mod builder;
mod config;
mod create_groups;
mod delivery;
mod forwarding;
mod founding;
mod group;
mod handover;
mod io_driver;
mod log_reader;
mod node;
mod options;
mod pending;
mod preflight;
mod propose_within;
mod session_client;
mod shutdown;
mod siblings;
mod startup;
mod statuses;
#[cfg(feature = "executor")]
mod tasks;
mod time_limit;
mod verify;
mod wal_dirs;
mod wal_stamps;

#[cfg(test)]
mod released_paths;

// The names that almost every program needs. The `raftyard` crate lists these names and the public modules again.
pub use builder::NodeBuilder;
pub use bytes::Bytes;
#[cfg(feature = "executor")]
pub use glommio;
pub use group::GroupHandle;
pub use node::Node;
pub use pending::Pending;
pub use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId};
pub use raftyard_runtime::driver::baseline;
#[doc(hidden)]
pub use raftyard_runtime::driver::baseline as floor;
pub use raftyard_runtime::group::{Commands, GroupConfig, Responses, StateMachine};
pub use raftyard_runtime::request::ReadMode;

// Earlier releases exported these names from the root. They keep working, but are documented only in their modules.
#[doc(hidden)]
pub use crate::{
    backup::{BackupGroups, Export, Import, export_checksum, export_state, exported_groups},
    cores::{CoreId, default_core_of},
    entries::{CommittedEntries, EntryContent, LogEntry, LogIndex, LogPosition, Term},
    errors::{
        BackupError, BackupGroupsError, CampaignError, ChangeError, ChangeIfError, CompactError, ConfigError,
        ConfigurationError, CoreLost, CreateGroupError, CreateGroupsError, DecodeError, EntriesError, ForceError,
        Limit, MoveError, NotChanged, NotCreated, NotProposed, OpenError, Overload, PreflightError, ProposeError,
        ReadError, RemoveError, RestartError, RestoreError, SessionError, SessionProposeError, SnapshotError,
        StartError, TransferError, Unavailable, Unknown, VerifyError,
    },
    machine::{
        ApplyThreads, Base, Checksum, Command, Engine, EngineFactory, EngineSink, SnapshotSink, SnapshotSource,
        StateMachineFactory, WithOptions,
    },
    requests::{
        Applied, Campaign, ChangeMembership, ChangeMembershipIf, Changed, Compact, CreateGroup, CreateGroups, Entries,
        FirstIndex, ForceMembership, GroupLocation, LastPosition, Locate, MemberChange, MoveGroup, Propose,
        ProposeWithin, Read, ReadAnswer, RemoveGroup, Restart, Shutdown, Status, Statuses, Transfer, Verify,
    },
    sessions::{Session, SessionClient, SessionPropose, Sessions},
    settings::{Durability, GroupOptions, NodeConfig, NodeOptions, Resolver, WriteMode},
    status::{
        ApplyState, ApplyStatus, ChecksumOutcome, ConsistencyReport, CoreStatus, Event, Events, Failure, GroupLoad,
        GroupStatus, PeerApplyStatus, PeerStatus, ReplicaChecksum, RoleName, Trace, TraceEvent, TracePoint,
    },
};

#[cfg(feature = "executor")]
#[doc(hidden)]
pub use crate::{cores::block_on, errors::TaskLost};

#[cfg(feature = "tls")]
#[doc(hidden)]
pub use crate::{
    errors::CertificateError,
    settings::{NodeTls, TlsMode},
};

/// The former name of [`Statuses`].
#[doc(hidden)]
#[deprecated(note = "renamed to `Statuses`")]
pub type Survey<T = GroupStatus> = Statuses<T>;
