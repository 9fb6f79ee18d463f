//! Names every root path and every constructor that a release has exported. Removing one of them fails to compile.
//!
//! The paths go through the `raftyard` crate, as they do in a program. Its feature-gated names are re-exported by the
//! same glob, but its features may be off in this test, so those names are checked in this crate.
#![expect(unused_imports, reason = "the imports are the test")]
#![deny(deprecated)]

#[cfg(feature = "tls")]
use crate::{CertificateError, NodeTls, TlsMode};
#[cfg(feature = "executor")]
use crate::{TaskLost, block_on, glommio};
use raftyard::{
    Applied, ApplyThreads, BackupError, BackupGroups, BackupGroupsError, Base, Bytes, Campaign, CampaignError,
    ChangeError, ChangeIfError, ChangeMembership, ChangeMembershipIf, Changed, Command, Commands, CommittedEntries,
    Compact, CompactError, ConfigError, Configuration, ConfigurationError, CoreId, CoreLost, CoreStatus, CreateGroup,
    CreateGroupError, CreateGroups, CreateGroupsError, DecodeError, Durability, Engine, EngineFactory, EngineSink,
    Entries, EntriesError, EntryContent, Event, Events, Export, Failure, FirstIndex, ForceError, ForceMembership,
    GroupConfig, GroupHandle, GroupId, GroupLoad, GroupLocation, GroupOptions, GroupStatus, Import, LastPosition,
    Limit, Locate, LogEntry, LogIndex, LogPosition, Member, MemberChange, MoveError, MoveGroup, Node, NodeConfig,
    NodeId, NodeOptions, NotChanged, NotCreated, NotProposed, OpenError, Overload, PeerStatus, Pending, PreflightError,
    Propose, ProposeError, ProposeWithin, Read, ReadAnswer, ReadError, ReadMode, RemoveError, RemoveGroup, ReplicaId,
    Resolver, Responses, Restart, RestartError, RestoreError, RoleName, Session, SessionError, Sessions, Shutdown,
    SnapshotError, SnapshotSink, SnapshotSource, StartError, StateMachine, StateMachineFactory, Status, Statuses, Term,
    Trace, TraceEvent, TracePoint, Transfer, TransferError, Unavailable, Unknown, WithOptions, WriteMode, errors,
    export_checksum, export_state, exported_groups, floor, health, testing,
};

#[expect(deprecated, reason = "this alias was released as deprecated")]
use raftyard::Survey;

use std::collections::BTreeMap;
use std::sync::Arc;

struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
}

/// An enum variant cannot have an alias, so these variants must keep names that the rest of the code no longer uses.
const _: () = {
    use raftyard_runtime::core::port::Aggregate;
    let _ = (StartError::Bell, Aggregate::Said);
};

#[test]
fn released_constructors_validate_their_configuration() {
    let (config, machines) = (NodeConfig::default, |_: GroupId| Nothing);
    for result in [
        Node::open(config(), machines),
        Node::open_with(config(), Arc::new(BTreeMap::new()), machines),
        Node::open_with_options(config(), NodeOptions::default(), machines),
    ] {
        assert!(matches!(result, Err(OpenError::Config(ConfigError::NodeZero))), "{result:?}");
    }
}
