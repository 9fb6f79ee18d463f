//! The requests that nodes and operator commands send to a node. They are sent to the client port, as a JSON argument
//! of the command `RAFTYARD`. Unknown fields are ignored, so a later version can add fields.

use super::Phase;
use super::calls::STARTING_MEMORY;
use super::capacity::Forecast;
use super::previous_release::{self, ReportFields, StatusFields};
use super::topology::{Id, NodeRecord, NodeState, Topology, replicas_expected};
use crate::address::Ports;
use crate::layout::Layout;
use crate::slots::Slots;
use raftyard_beacon::Address;
use raftyard_cluster::reconcile::Mismatch;
use raftyard_node::{Configuration, GroupId, Member, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Returns a [`Report`], which omits the large fields if its serial number is still `known`.
    Report { from: Option<Sender>, known: Option<u64> },
    /// Returns a [`ClusterStatus`].
    Status,
    /// Returns the [`Problem`](crate::problem::Problem)s of this node.
    Problems,
    /// Returns a [`Survey`](super::survey::Survey).
    Survey,
    /// Returns the epoch that contains the change. The request is idempotent.
    Change(Change),
    /// Returns the [`Preview`] of a change.
    Preview(Change),
    /// As `Change`, even if a node would exceed its memory limit.
    ForcedChange(Change),
    /// Returns the [`Forecast`] for a recovery. Any survivor can reply, because there may be no coordinator.
    RecoveryForecast { lost: Vec<Id> },
    /// Returns this node's [`Sizes`](crate::memory::Sizes).
    Sizes,
    /// Returns the [`Replica`]s of this node.
    Replicas,
    /// Makes this node's replica the only voter of its group.
    Force {
        #[serde(rename = "place")]
        group_index: usize,
    },
    /// Recreates a group, empty and with this node as its only member. Returns false if the node may not create groups
    /// because it has lost log records in the past.
    Recreate {
        #[serde(rename = "place")]
        group_index: usize,
    },
    /// Returns [`Exported`], or null if the node's layout does not have the group. Must be sent to the group's leader.
    ExportGroup { group: GroupId },
    /// Returns [`Verified`]. Must be sent to the group's leader.
    Verify {
        #[serde(rename = "place")]
        group_index: usize,
        timeout_seconds: u64,
    },
    /// Returns the next bytes of an export.
    Read { export: u64, offset: u64 },
}

/// The result of a group's consistency check.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Verified {
    /// The log index at which the replicas were compared.
    pub(crate) index: u64,
    /// The nodes whose replica differs from the others.
    pub(crate) differing: Vec<Id>,
    /// The nodes whose replica reported no checksum, with the reason.
    pub(crate) unverified: Vec<(Id, String)>,
}

/// The member that sends a request. Other nodes learn its address from this.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sender {
    pub(super) uid: u64,
    pub(super) node: Id,
    pub(super) address: Ports,
    /// Whether the member is still reading its logs.
    #[serde(default)]
    pub(super) starting: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Change {
    Add {
        address: String,
    },
    Replace {
        node: Id,
        address: Option<String>,
    },
    Remove {
        node: Id,
        replicas: Option<usize>,
    },
    CancelRemoval {
        node: Id,
        replicas: Option<usize>,
    },
    Drain {
        node: Id,
        undo: bool,
    },
    Rebalance {
        replicas: Option<usize>,
    },
    Abandon {
        nodes: Vec<Id>,
    },
    Reshard {
        groups: u16,
    },
    /// Has no effect on a coordinator of this release, which raises the feature level without a request.
    Finalise,
}

/// What a change would do. Each pair holds the values before and after the change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Preview {
    pub(crate) replicas: [usize; 2],
    pub(crate) groups: [usize; 2],
    pub(crate) nodes: Vec<NodePreview>,
    /// The number of replicas that would be copied to another node.
    pub(crate) created: usize,
    pub(crate) deleted: usize,
    pub(crate) memory: Forecast,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodePreview {
    pub(crate) id: Id,
    pub(crate) address: Option<Ports>,
    pub(crate) is_new: bool,
    pub(crate) state: NodeState,
    pub(crate) groups: [usize; 2],
    pub(crate) leads: [usize; 2],
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Refused(String),
    /// A retry may succeed soon.
    #[error("{0}")]
    Later(String),
    #[error("the request must be sent to the node at {0}")]
    Redirect(Address),
    #[error(
        "the node runs a release before 0.1.5: upgrade all nodes to 0.1.5 first, or stop all of them and start them with \
         this release (docs/server/runbooks/upgrade.md)"
    )]
    Older,
    #[error("{0}")]
    Unreachable(String),
}

impl Failure {
    pub(super) fn later(error: impl ToString) -> Failure {
        Failure::Later(error.to_string())
    }

    pub(super) fn refused(error: impl ToString) -> Failure {
        Failure::Refused(error.to_string())
    }

    pub(crate) fn starting(node: Id) -> Failure {
        Failure::Later(format!(
            "node {node} is starting and still has its data: wait until it is up. To treat the node as lost, stop it \
             and wait {} seconds",
            STARTING_MEMORY.as_secs()
        ))
    }

    /// Formats the failure as a Redis error.
    pub(super) fn line(&self) -> String {
        let line = match self {
            Failure::Later(text) => format!("TRYAGAIN {text}"),
            Failure::Redirect(address) => format!("REDIRECT {address}"),
            _ => format!("REFUSED {self}"),
        };
        line.replace(char::is_control, " ")
    }

    pub(super) fn parse(line: &str) -> Failure {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("TRYAGAIN", text) => Failure::later(text),
            ("REDIRECT", address) => address.parse().map_or_else(Failure::refused, Failure::Redirect),
            ("REFUSED", text) => Failure::refused(text),
            ("NOAUTH", _) => Failure::refused("the password is missing or wrong (RAFTYARD_PASSWORD, --password-file)"),
            _ if previous_release::is_first_release(line) => Failure::Older,
            _ => Failure::Unreachable(line.to_owned()),
        }
    }
}

/// The properties of a node that never change while it runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) cluster_id: u64,
    /// The id in the node's settings.
    pub(super) asked: Option<Id>,
    pub(super) disk: u64,
    pub(super) address: Ports,
    pub(super) zone: String,
    pub(super) cores: u16,
    pub(super) core_port: Option<u16>,
    pub(super) version: String,
    pub(super) level: u32,
    pub(super) founding: BootstrapSettings,
    /// The number of groups, if the settings specify it.
    #[serde(default)]
    pub(super) groups: Option<u16>,
    /// The addresses in the setting `join`. Release 0.1.5 omits this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) join: Vec<String>,
}

impl Identity {
    /// Fails if the node's settings contradict the number of groups that a cluster has. The setting is ignored once the
    /// cluster has been resharded.
    pub(super) fn check_groups(&self, topology: &Topology) -> Result<(), String> {
        match (self.groups, topology.layout().current.groups()) {
            (Some(own), groups) if own != groups && !topology.layout().was_resharded() => Err(format!(
                "the node at {} has groups = {own}, but the cluster has {groups} groups: remove or correct the \
                 setting, and restart the node",
                self.address.clients
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn record(&self) -> NodeRecord {
        let Identity { cores, level, disk, asked, .. } = *self;
        let (address, zone) = (Some(self.address.clone()), self.zone.clone());
        NodeRecord { address, zone, cores, level, disk: Some(disk), asked, ..NodeRecord::default() }
    }
}

#[cfg(test)]
impl Identity {
    /// A node with default settings that asks for an id and bootstraps no cluster.
    pub(super) fn of_test(id: Id) -> Identity {
        Identity {
            cluster_id: 1,
            asked: Some(id),
            disk: id,
            address: format!("a:{id}").parse().expect("an address"),
            zone: String::new(),
            cores: 1,
            core_port: None,
            version: String::new(),
            level: super::topology::LEVEL,
            founding: BootstrapSettings {
                nodes: BTreeSet::new(),
                groups: crate::options::GROUPS,
                replicas: None,
                backup: None,
            },
            groups: None,
            join: Vec::new(),
        }
    }
}

/// The settings on which the initial members of a cluster must agree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BootstrapSettings {
    /// Empty if this node only joins.
    pub(super) nodes: BTreeSet<Id>,
    pub(super) groups: u16,
    pub(super) replicas: Option<usize>,
    /// The checksum of the backup from which the groups are initialized.
    pub(super) backup: Option<String>,
}

/// The state that a node reports about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(super) identity: Identity,
    pub(super) node: Id,
    pub(super) phase: Phase,
    /// The nodes that are lagging in a group that this node leads.
    pub(super) lagging: BTreeSet<Id>,
    /// The lagging nodes that are not in contact with any of this node's groups.
    #[serde(default)]
    pub(super) silent: BTreeSet<Id>,
    /// The address of a cluster member that contacted this node while this node was empty.
    pub(super) called_by: Option<Ports>,
    /// The last mark that the [rollback guard](super::rollback_guard) has stored on its disk.
    pub(super) mark: Option<u64>,
    pub(super) memory: Option<Arc<crate::memory::Report>>,
    #[serde(flatten)]
    pub(super) previous_release: ReportFields,
    /// The problem of this node's beacon member.
    pub(super) beacon_trouble: Option<String>,
    /// See [`NodeRecord::has_lost_records`]. False until the node has read its logs.
    #[serde(default)]
    pub(super) has_lost_records: bool,
    /// The node's encoded [`Boundary`](crate::layout::Boundary).
    #[serde(default)]
    pub(super) boundary: u32,
    /// See [`Boundary::pieces`](crate::layout::Boundary::pieces).
    #[serde(default)]
    pub(super) pieces: u32,
    /// The groups whose leaders must change their members for this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) mismatches: Vec<(GroupId, Mismatch)>,
    /// Changes whenever one of the next two fields changes.
    pub(super) serial: u64,
    pub(super) topology: Option<Arc<Topology>>,
    /// Invariant: sorted by group index.
    pub(super) leads: Arc<Vec<Lead>>,
}

impl Report {
    /// Returns the `cluster_id` setting, and the uid of the cluster. The uid is zero until there is an epoch 1.
    pub(crate) fn cluster(&self) -> (u64, u64) {
        (self.identity.cluster_id, self.topology.as_ref().map_or(0, |topology| topology.uid))
    }

    pub(super) fn epoch(&self) -> u64 {
        self.topology.as_ref().map_or(0, |topology| topology.epoch)
    }

    pub(crate) fn layout(&self) -> Option<Layout> {
        self.topology.as_ref().map(|topology| topology.layout())
    }

    /// Converts the group indexes of the leads to another layout, and drops the groups that it does not have.
    pub(super) fn convert_leads(&mut self, from: Layout, to: Layout) {
        if from != to {
            let convert =
                |lead: &Lead| Some(Lead { group_index: to.index_of(from.group(lead.group_index))?, ..lead.clone() });
            self.leads = Arc::new(self.leads.iter().filter_map(convert).collect());
        }
    }

    pub(super) fn memory_limit(&self) -> u64 {
        self.memory.as_ref().map_or(crate::memory::UNLIMITED, |memory| memory.limit())
    }

    pub(super) fn serves(&self) -> bool {
        matches!(self.phase, Phase::Serving | Phase::Leaving)
    }
}

/// The state of a group as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lead {
    #[serde(rename = "place")]
    pub(super) group_index: usize,
    pub(super) term: u64,
    /// Each member's node and replica id, and whether it votes.
    pub(super) members: Vec<(Id, u64, bool)>,
    pub(super) highest: u64,
    /// Whether this configuration is committed and not joint.
    pub(super) committed: bool,
}

impl Lead {
    pub(super) fn replica_on(&self, node: Id) -> Option<u64> {
        self.members.iter().find(|(member, ..)| *member == node).map(|(_, replica, _)| *replica)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = Id> {
        self.members.iter().filter(|(.., votes)| *votes).map(|(node, ..)| *node)
    }

    pub(super) fn has_one_voter(&self) -> bool {
        self.voters().count() == 1
    }

    /// Whether the group's members are exactly these nodes, and all of them are voters.
    pub(super) fn is_on(&self, nodes: &[Id]) -> bool {
        let in_place = self.voters().filter(|node| nodes.contains(node)).count();
        self.committed && in_place == nodes.len() && in_place == self.members.len()
    }
}

/// The cluster as one node sees it. The counts of unhealthy groups include the topology group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClusterStatus {
    pub(crate) epoch: u64,
    pub(crate) groups: u16,
    pub(crate) replicas: usize,
    pub(crate) nodes: Vec<NodeStatus>,
    pub(crate) removed: BTreeSet<Id>,
    pub(crate) next_id: Id,
    pub(crate) without_leader: usize,
    /// Groups that are not yet on their assigned nodes, or are led by a drained node.
    pub(crate) moving: usize,
    #[serde(flatten)]
    pub(crate) previous_release: StatusFields,
    /// Increases with each resharding that finishes.
    #[serde(default)]
    pub(crate) generation: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resharding: Option<Resharding>,
}

/// A resharding in progress.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Resharding {
    /// The new number of groups.
    pub(crate) groups: u16,
    pub(crate) moved_slots: u16,
    /// Grows while a large slot moves.
    #[serde(default)]
    pub(crate) pieces: u32,
}

impl ClusterStatus {
    /// A layout with the same indexes and slots as the cluster's layout. Its group ids may differ.
    pub(crate) fn layout(&self) -> Layout {
        let layout = Layout::new(Slots::new(self.groups));
        self.resharding.and_then(|resharding| layout.with_next(resharding.groups)).unwrap_or(layout)
    }

    /// Whether a group index refers to the same group in both statuses.
    pub(crate) fn has_groups_of(&self, other: &ClusterStatus) -> bool {
        (self.generation, self.layout()) == (other.generation, other.layout())
    }

    /// Returns whether removed nodes have left the groups with fewer copies than they should have.
    pub(crate) fn lacks_nodes(&self) -> bool {
        self.nodes.len() < replicas_expected(self.replicas, self.nodes.len(), &self.removed)
    }

    /// Whether all responding nodes have this epoch.
    pub(crate) fn has_spread(&self) -> bool {
        self.nodes.iter().all(|node| node.epoch.is_none_or(|epoch| epoch == self.epoch))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeStatus {
    pub(crate) id: Id,
    pub(crate) address: Option<Ports>,
    pub(crate) zone: String,
    pub(crate) state: NodeState,
    pub(crate) up: bool,
    /// Whether its process runs and is still reading its logs.
    #[serde(default)]
    pub(crate) starting: bool,
    /// Why the node sends no report or is not serving.
    pub(crate) trouble: Option<String>,
    /// The problem of the node's beacon member. It does not affect the node's groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) beacon_trouble: Option<String>,
    pub(crate) version: String,
    pub(crate) epoch: Option<u64>,
    pub(crate) groups: usize,
    pub(crate) leads: usize,
}

/// A replica that knows its group's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Replica {
    #[serde(rename = "place")]
    pub(crate) group_index: usize,
    pub(crate) id: u64,
    /// The term and the index of its last entry.
    pub(crate) last: (u64, u64),
    /// The sets of replica ids in which a decision needs a majority: one set, or two in a joint configuration.
    pub(crate) voters: Vec<Vec<u64>>,
    /// Whether its disk has lost entries and it has no leader that could send them again.
    #[serde(default)]
    pub(crate) restricted: bool,
}

impl Replica {
    pub(super) fn new(group_index: usize, id: ReplicaId, last: (u64, u64), configuration: &Configuration) -> Replica {
        let id_of = |member: Member| member.replica.0;
        let mut voters = vec![configuration.voters().map(id_of).collect()];
        voters.extend(configuration.is_joint().then(|| configuration.outgoing().map(id_of).collect()));
        Replica { group_index, id: id.0, last, voters, restricted: false }
    }
}

/// An export of a group that is ready to be read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Exported {
    pub(crate) export: u64,
    pub(crate) bytes: u64,
    pub(crate) sha1: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_of_a_group_keeps_the_json_key_of_earlier_releases() {
        let requests = [
            Request::Force { group_index: 7 },
            Request::Recreate { group_index: 7 },
            Request::Verify { group_index: 7, timeout_seconds: 1 },
        ];
        let lead = Lead { group_index: 7, term: 1, members: Vec::new(), highest: 1, committed: true };
        let replica = Replica { group_index: 7, id: 1, last: (1, 1), voters: Vec::new(), restricted: false };
        let json = serde_json::to_string(&(requests, lead, replica)).expect("plain data");
        assert_eq!(json.matches(r#""place":7"#).count(), 5, "{json}");
    }
}
