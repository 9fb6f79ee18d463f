//! The operator's pending requests, and the checks of their responses.

use crate::callers::conditional_changes::ChangeReceiver;
use crate::node::SimNode;
use crate::world::{Event, World};
use asyncband::oneshot;
use raftyard_raft::{GroupId, Instant, LogIndex, ReplicaId};
use raftyard_runtime::group::LogEntry;
use raftyard_runtime::request::{ControlError, CreateGroupError, EntriesError, ImportStep, Request, RestartError};
use std::time::Duration;

#[derive(Debug)]
pub(super) enum Expected {
    Create(oneshot::Receiver<Result<(), CreateGroupError>>),
    Import {
        group: GroupId,
        receiver: oneshot::Receiver<Result<bool, ControlError>>,
    },
    Change {
        joint: bool,
        removes_leader: bool,
        receiver: ChangeReceiver,
    },
    Transfer(oneshot::Receiver<Result<(), ControlError>>),
    Campaign(oneshot::Receiver<Result<(), ControlError>>),
    Remove {
        group: GroupId,
        receiver: oneshot::Receiver<Result<(), ControlError>>,
    },
    Restart {
        group: GroupId,
        receiver: oneshot::Receiver<Result<(), RestartError>>,
    },
    /// A read of the entries from `first` on. A read that waits for an uncommitted entry may never complete.
    Entries {
        group: GroupId,
        first: LogIndex,
        wait: bool,
        receiver: oneshot::Receiver<Result<Vec<LogEntry>, EntriesError>>,
    },
    /// An attempt to create a removed replica again, which must be rejected.
    Recreate {
        group: GroupId,
        replica: ReplicaId,
        receiver: oneshot::Receiver<Result<(), CreateGroupError>>,
    },
}

#[derive(Debug)]
pub(super) struct PendingRequest {
    node: usize,
    at: Instant,
    pub(super) expected: Expected,
}

impl PendingRequest {
    pub(super) fn may_wait_forever(&self) -> bool {
        matches!(self.expected, Expected::Entries { wait: true, .. })
    }
}

impl World {
    pub(super) fn send_operator_request(&mut self, node: usize, request: Request, expected: Expected) {
        self.request(node, request);
        self.operator.pending.push(PendingRequest { node, at: self.now, expected });
    }

    /// Collects the responses to the operator's requests.
    pub(crate) fn collect_operator(&mut self) -> Result<(), String> {
        let mut pending = std::mem::take(&mut self.operator.pending);
        let mut overdue = Ok(());
        pending.retain(|pending| {
            let is_pending = !self.handle_operator_response(pending);
            if is_pending && !pending.may_wait_forever() && self.is_overdue(pending.node, pending.at) {
                overdue = Err(format!("the operator waits at node {} for {:?}", pending.node + 1, pending.expected));
            }
            is_pending
        });
        self.operator.pending.extend(pending);
        self.operator.violation.take().map_or(overdue, Err)
    }

    fn handle_operator_response(&mut self, pending: &PendingRequest) -> bool {
        let node = pending.node + 1;
        match &pending.expected {
            Expected::Create(receiver) => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.coverage.record("group created"),
                Ok(Err(error)) => self.log(|_| format!("node {node} fails to create a replica: {error}")),
                Err(_) => {}
            },
            Expected::Import { group, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(true)) => self.coverage.record("group imported"),
                Ok(Err(error)) => self.log(|_| format!("node {node} rejects the import: {error}")),
                // After the storm, complete a started import before it expires.
                Ok(Ok(false)) if !self.in_storm => self.import_on(pending.node, *group, ImportStep::End),
                Ok(Ok(false)) | Err(_) => {}
            },
            Expected::Change { joint, removes_leader, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(changed)) => {
                    self.log(|_| format!("members changed at node {node}, index {}", changed.index));
                    self.coverage.record("members changed");
                    self.lose_change_soon(pending.node, changed.index);
                    if matches!(receiver, ChangeReceiver::Conditional(_)) {
                        self.coverage.record("conditional change");
                    }
                    if *joint {
                        self.coverage.record("joint change");
                    }
                    if *removes_leader {
                        self.coverage.record("leader removed");
                    }
                }
                Ok(Err(reason)) => {
                    self.log(|_| format!("members did not change at node {node}: {reason}"));
                    self.coverage.record("change rejected");
                }
                Err(oneshot::TryRecvError::Disconnected) => {}
            },
            Expected::Transfer(receiver) => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.coverage.record("leadership transferred"),
                Ok(Err(_)) => self.coverage.record("transfer failed"),
                Err(oneshot::TryRecvError::Disconnected) => {}
            },
            Expected::Campaign(receiver) => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.coverage.record("campaign"),
                _ => {}
            },
            Expected::Remove { group, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.handle_removal(pending.node, *group),
                _ => {}
            },
            Expected::Restart { group, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => {
                    self.log(|_| format!("node {node}: group {group} is open again"));
                    self.coverage.record("failed group restarted");
                    self.nodes[pending.node].failed_groups.remove(group);
                }
                // The restart failed or the request was dropped, so restart the whole node.
                response => {
                    self.log(|_| format!("node {node}: group {group} is not restarted: {response:?}"));
                    let SimNode { incarnation, failed_groups, .. } = &self.nodes[pending.node];
                    if failed_groups.contains(group) {
                        let (node, incarnation) = (pending.node, *incarnation);
                        self.after(Duration::from_millis(50), Event::Kill { node, incarnation });
                    }
                }
            },
            Expected::Entries { group, first, receiver, .. } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(entries)) => {
                    self.coverage.record_many("entry read by a caller", entries.len() as u64);
                    let read = self.checks.read(*group, *first, &entries);
                    self.operator.violation = read.err().or(self.operator.violation.take());
                }
                _ => {}
            },
            Expected::Recreate { group, replica, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => {
                    let what =
                        format!("node {node}: replica {replica} of group {group} was removed, but was created again");
                    self.operator.violation = Some(what);
                }
                Ok(Err(CreateGroupError::Removed { .. })) => self.coverage.record("removed replica rejected"),
                _ => {}
            },
        }
        true
    }
}
