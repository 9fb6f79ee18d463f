//! Backups: a group is exported, and the file becomes the initial state of another group.

use super::drill::{TIMEOUT, configuration, node_id};
use super::{Drill, GROUP, NODES, Scenario, ensure};
use crate::machine::state::State;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, LogPosition};
use raftyard_runtime::group::Joining;
use raftyard_runtime::identity::GroupIdentity;
use raftyard_runtime::request::{ControlError, ImportStep, Request};
use std::sync::Arc;

/// The members import a backup in random order, and some of them crash in between. All must end up with its data.
pub(super) const ROUND_TRIP: Scenario = Scenario { name: "backup round trip", prepare: |_, _| {}, run: round_trip };

/// The content of an export file.
pub(super) struct Backup {
    pub(super) position: LogPosition,
    pub(super) bytes: Bytes,
}

fn round_trip(drill: &mut Drill) -> Result<(), String> {
    const COPY: GroupId = GroupId(2);
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    let source = drill.settle(GROUP, &NODES)?;
    let backup = Backup::export(drill, source, GROUP)?;
    let saved = backup.operations()?;
    drill.world.checks.converged(GROUP, std::slice::from_ref(&saved))?;

    // The copy's history does not start with an empty state.
    drill.allow_forks(COPY);
    let (members, first) = (configuration(&NODES, 1), drill.rng.index(3));
    for node in NODES.map(|node| (node + first) % NODES.len()) {
        drill.disturb(COPY);
        check_imported(backup.import(drill, node, COPY, &members)?)?;
    }
    drill.write_under_faults(COPY)?;
    drill.check_equal(COPY, &NODES)?;
    ensure(drill.applied(0, COPY).starts_with(&saved), || "the copy lacks the data of the backup".to_owned())?;
    drill.world.coverage.record("backup restored");
    Ok(())
}

/// A member that imports late may already have received the state from the leader of the others.
pub(super) fn check_imported(result: Result<(), ControlError>) -> Result<(), String> {
    ensure(matches!(result, Ok(()) | Err(ControlError::HasState)), || format!("an import failed: {result:?}"))
}

impl Backup {
    pub(super) fn export(drill: &mut Drill, node: usize, group: GroupId) -> Result<Backup, String> {
        drill.retry("an export is complete", TIMEOUT, |drill| {
            let (mut number, mut bytes) = (0, Vec::new());
            while let Some(Ok(exported)) = drill.call(node, |reply| Request::Export { group, number, reply })? {
                let Some(chunk) = exported.piece else {
                    return Ok(Some(Backup { position: exported.position, bytes: bytes.into() }));
                };
                bytes.extend_from_slice(&chunk);
                number = exported.number;
            }
            Ok(None)
        })
    }

    /// The operations that the backup contains.
    pub(super) fn operations(&self) -> Result<Vec<u64>, String> {
        State::decode(&self.bytes).map(|state| state.applied).ok_or_else(|| "the export is incomplete".to_owned())
    }

    /// Takes the steps of `Node::import_group`, and starts over if the node crashes or is busy.
    pub(super) fn import(
        &self,
        drill: &mut Drill,
        node: usize,
        group: GroupId,
        members: &Configuration,
    ) -> Result<Result<(), ControlError>, String> {
        let member = members.member_on(node_id(node)).expect("the node is a member");
        let joining = Joining { group, replica: member.replica };
        let identity = GroupIdentity::imported(members, self.position, crc32c::crc32c(&self.bytes));
        drill.create_with(node, |reply| Request::JoinToImport { joining, identity, reply })?;
        let configuration = Arc::new(members.clone());
        let base = Base { position: self.position, configuration, configuration_index: self.position.index };
        drill.retry("an import is complete", TIMEOUT, |drill| {
            let number = drill.rng.next_u64();
            for step in [ImportStep::Begin(base.clone()), ImportStep::Piece(self.bytes.clone()), ImportStep::End] {
                match drill.call(node, |reply| Request::Import { group, number, step, reply })? {
                    Some(Ok(true)) => return Ok(Some(Ok(()))),
                    Some(Ok(false)) => {}
                    Some(Err(ControlError::TooManySnapshots | ControlError::SnapshotInterrupted)) | None => break,
                    Some(Err(error)) => return Ok(Some(Err(error))),
                }
            }
            Ok(None)
        })
    }
}
