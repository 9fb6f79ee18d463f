//! The operator's pending requests, and the checks of their responses.

use crate::callers::conditional_changes::ChangeReceiver;
use crate::node::SimNode;
use crate::world::{Event, World};
use raftyard_raft::{GroupId, Instant, LogIndex, ReplicaId};
use raftyard_runtime::group::LogEntry;
use raftyard_runtime::mail::{
    CampaignError, CreateGroupError, EntriesError, ImportStep, Mail, RemoveError, RestartError, SnapshotError,
    TransferError,
};
use std::time::Duration;

#[derive(Debug)]
pub(super) enum Waits {
    Create(oneshot::Receiver<Result<(), CreateGroupError>>),
    Import {
        group: GroupId,
        receiver: oneshot::Receiver<Result<bool, SnapshotError>>,
    },
    Change {
        joint: bool,
        leaves: bool,
        receiver: ChangeReceiver,
    },
    Transfer(oneshot::Receiver<Result<(), TransferError>>),
    Campaign(oneshot::Receiver<Result<(), CampaignError>>),
    Remove {
        group: GroupId,
        receiver: oneshot::Receiver<Result<(), RemoveError>>,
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
    Revive {
        group: GroupId,
        replica: ReplicaId,
        receiver: oneshot::Receiver<Result<(), CreateGroupError>>,
    },
}

#[derive(Debug)]
pub(super) struct Asked {
    node: usize,
    at: Instant,
    pub(super) waits: Waits,
}

impl Asked {
    pub(super) fn is_patient(&self) -> bool {
        matches!(self.waits, Waits::Entries { wait: true, .. })
    }
}

impl World {
    pub(super) fn ask(&mut self, node: usize, mail: Mail, waits: Waits) {
        self.mail(node, mail);
        self.operator.asked.push(Asked { node, at: self.now, waits });
    }

    /// Collects the responses to the operator's requests.
    pub(crate) fn collect_operator(&mut self) -> Result<(), String> {
        let mut asked = std::mem::take(&mut self.operator.asked);
        let mut late = Ok(());
        asked.retain(|asked| {
            let waits = !self.operator_answered(asked);
            if waits && !asked.is_patient() && self.is_overdue(asked.node, asked.at) {
                late = Err(format!("the operator waits at node {} for {:?}", asked.node + 1, asked.waits));
            }
            waits
        });
        self.operator.asked.extend(asked);
        self.operator.broken.take().map_or(late, Err)
    }

    fn operator_answered(&mut self, asked: &Asked) -> bool {
        let node = asked.node + 1;
        match &asked.waits {
            Waits::Create(receiver) => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.hits.hit("group created"),
                Ok(Err(error)) => self.tell(|_| format!("node {node} creates no replica: {error}")),
                Err(_) => {}
            },
            Waits::Import { group, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(true)) => self.hits.hit("group imported"),
                Ok(Err(error)) => self.tell(|_| format!("node {node} takes no state: {error}")),
                // After the storm, complete a started import before it expires.
                Ok(Ok(false)) if !self.stormy => self.import_on(asked.node, *group, ImportStep::End),
                Ok(Ok(false)) | Err(_) => {}
            },
            Waits::Change { joint, leaves, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(changed)) => {
                    self.tell(|_| format!("members changed at node {node}, index {}", changed.index));
                    self.hits.hit("members changed");
                    self.lose_change_soon(asked.node, changed.index);
                    if matches!(receiver, ChangeReceiver::Conditional(_)) {
                        self.hits.hit("conditional change");
                    }
                    if *joint {
                        self.hits.hit("joint change");
                    }
                    if *leaves {
                        self.hits.hit("leader removed");
                    }
                }
                Ok(Err(why)) => {
                    self.tell(|_| format!("members did not change at node {node}: {why}"));
                    self.hits.hit("change refused");
                }
                Err(oneshot::TryRecvError::Disconnected) => {}
            },
            Waits::Transfer(receiver) => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.hits.hit("leadership transferred"),
                Ok(Err(_)) => self.hits.hit("transfer failed"),
                Err(oneshot::TryRecvError::Disconnected) => {}
            },
            Waits::Campaign(receiver) => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.hits.hit("campaign"),
                _ => {}
            },
            Waits::Remove { group, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.removed(asked.node, *group),
                _ => {}
            },
            Waits::Restart { group, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => {
                    self.tell(|_| format!("node {node}: group {group} is open again"));
                    self.hits.hit("failed group restarted");
                    self.nodes[asked.node].ailing.remove(group);
                }
                // The restart failed or the request was dropped, so restart the whole node.
                answer => {
                    self.tell(|_| format!("node {node}: group {group} is not restarted: {answer:?}"));
                    let SimNode { life, ailing, .. } = &self.nodes[asked.node];
                    if ailing.contains(group) {
                        let (node, life) = (asked.node, *life);
                        self.after(Duration::from_millis(50), Event::Service { node, life });
                    }
                }
            },
            Waits::Entries { group, first, receiver, .. } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(entries)) => {
                    self.hits.hit_often("entry read by a program", entries.len() as u64);
                    let read = self.checks.read(*group, *first, &entries);
                    self.operator.broken = read.err().or(self.operator.broken.take());
                }
                _ => {}
            },
            Waits::Revive { group, replica, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => {
                    let what = format!("node {node}: replica {replica} of group {group} was removed and came back");
                    self.operator.broken = Some(what);
                }
                Ok(Err(CreateGroupError::Removed { .. })) => self.hits.hit("removed replica refused"),
                _ => {}
            },
        }
        true
    }
}
