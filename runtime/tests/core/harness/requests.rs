//! Sending requests to the groups of a [`SimCluster`], inspecting their replicas, and checking responses.

use super::cluster::{CoreAddr, SimCluster};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{Configuration, GroupId, Member, NodeId, Raft, ReplicaId, Role, Term};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::{
    Applied, ControlError, NotProposed, Overload, ProposeError, ReadAnswer, ReadError, ReadMode, Reply, Request,
    Unknown,
};
use std::time::Duration;

/// The future response to a request.
pub(super) type Pending<T, E> = oneshot::Receiver<Result<T, E>>;
pub(crate) type PendingProposal = Pending<Applied, ProposeError>;
pub(crate) type PendingRead = Pending<ReadAnswer, ReadError>;

impl SimCluster {
    /// Sends a request to a core, without running a turn.
    pub(crate) fn request<T>(
        &mut self,
        addr: CoreAddr,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> oneshot::Receiver<T> {
        let (reply, response) = oneshot::channel();
        self.input(addr, Input::Mail(request(reply)));
        response
    }

    /// Creates a group with a voter on each node.
    pub(crate) fn create_group(&mut self, group: GroupId) {
        let config = self.group_on_all_nodes(group);
        for node in self.nodes() {
            drop(
                self.request((node, core_of(group, 2)), |reply| Request::CreateGroup { config: config.clone(), reply }),
            );
        }
    }

    /// Like `create_group`, but sends one request for all groups to this core of each node.
    pub(crate) fn create_groups(&mut self, core: CoreId, groups: &[GroupId]) {
        for node in self.nodes() {
            let configs = groups.iter().map(|&group| self.group_on_all_nodes(group)).collect();
            drop(self.request((node, core), |reply| Request::CreateGroups { configs, reply }));
        }
    }

    fn group_on_all_nodes(&self, group: GroupId) -> GroupConfig {
        group_config(group.0, &self.nodes().map(|node| node.0).collect::<Vec<_>>())
    }

    pub(crate) fn propose(&mut self, node: NodeId, group: GroupId) -> PendingProposal {
        self.request(self.core_hosting(node, group), |reply| Request::Propose {
            group,
            data: Bytes::from_static(b"x"),
            reply,
        })
    }

    pub(crate) fn read(&mut self, node: NodeId, group: GroupId, mode: ReadMode) -> PendingRead {
        self.request(self.core_hosting(node, group), |reply| Request::Read { group, mode, query: Bytes::new(), reply })
    }

    pub(crate) fn transfer(&mut self, from: NodeId, group: GroupId, to: NodeId) -> Pending<(), ControlError> {
        self.request(self.core_hosting(from, group), |reply| Request::TransferLeadership { group, to, reply })
    }

    /// Moves a replica to another core of its node, which must succeed within 1 ms.
    pub(crate) fn move_group(&mut self, node: NodeId, group: GroupId, to: CoreId) {
        let response = self.request(self.core_hosting(node, group), |reply| Request::MoveGroup { group, to, reply });
        self.advance(Duration::from_millis(1));
        response.try_recv().expect("the move has completed").expect("the move succeeds");
    }

    /// Returns the core on which a node runs its replica of a group, or else the group's default core.
    pub(crate) fn core_hosting(&self, node: NodeId, group: GroupId) -> CoreAddr {
        let hosting = self.cores.iter().find(|(addr, core)| addr.0 == node && core.replica(group).is_some());
        hosting.map_or((node, core_of(group, 2)), |(addr, _)| *addr)
    }

    /// Returns a node's replica of a group, if the replica is running.
    pub(crate) fn raft(&self, node: NodeId, group: GroupId) -> Option<&Raft> {
        self.cores.iter().filter(|(addr, _)| addr.0 == node).find_map(|(_, core)| core.replica(group))
    }

    /// Returns the index of a replica's last entry, or zero if the replica is not running.
    pub(crate) fn last_index(&self, node: NodeId, group: GroupId) -> u64 {
        self.raft(node, group).map_or(0, |raft| raft.last().index.0)
    }

    pub(crate) fn leader(&self, group: GroupId) -> Option<(NodeId, Term)> {
        let replicas = self.cores.values().filter_map(|core| core.replica(group));
        // A deposed leader may not know it yet, so choose the leader with the highest term.
        let raft = replicas.filter(|raft| raft.role() == Role::Leader).max_by_key(|raft| raft.term())?;
        Some((raft.leader()?.node, raft.term()))
    }
}

/// Returns the member whose replica id and node id are both `id`.
pub(crate) fn member(id: u64) -> Member {
    Member { replica: ReplicaId(id), node: NodeId(id) }
}

/// Describes a group with a voter on each of these nodes, and without a preferred leader.
pub(crate) fn group_config(group: u64, nodes: &[u64]) -> GroupConfig {
    let configuration = Configuration::new(nodes.iter().copied().map(member).collect()).expect("distinct nodes");
    GroupConfig { group: GroupId(group), configuration, preferred_leader: None }
}

/// Describes groups with a voter on each of these nodes. Node 1 is their preferred leader.
pub(crate) fn group_configs(groups: impl Iterator<Item = u64>, nodes: &[u64]) -> Vec<GroupConfig> {
    groups.map(|group| GroupConfig { preferred_leader: Some(NodeId(1)), ..group_config(group, nodes) }).collect()
}

/// Returns the first `count` groups whose default core on a two-core node is `core`.
pub(crate) fn groups_on_core(core: u16, count: usize) -> Vec<GroupId> {
    (1..).map(GroupId).filter(|&group| core_of(group, 2) == CoreId(core)).take(count).collect()
}

pub(crate) fn group_on_core(core: u16) -> GroupId {
    groups_on_core(core, 1)[0]
}

/// Returns the response to a proposal, or `None` if the proposal is still pending.
#[track_caller]
pub(crate) fn try_response(proposal: &PendingProposal) -> Option<Result<Applied, ProposeError>> {
    match proposal.try_recv() {
        Ok(result) => Some(result),
        Err(oneshot::TryRecvError::Empty) => None,
        Err(oneshot::TryRecvError::Disconnected) => panic!("the proposal was dropped without a response"),
    }
}

/// Returns the value of [`try_response`] for a rejected proposal.
pub(crate) fn not_proposed<T>(reason: NotProposed) -> Option<Result<T, ProposeError>> {
    Some(Err(ProposeError::NotProposed(reason)))
}

/// Returns the value of [`try_response`] for a proposal with an unknown outcome.
pub(crate) fn unknown<T>(reason: Unknown) -> Option<Result<T, ProposeError>> {
    Some(Err(ProposeError::Unknown(reason)))
}

/// Returns the details of an overload error. Panics for any other response.
#[track_caller]
pub(crate) fn overload(response: &Result<Applied, ProposeError>) -> Overload {
    match response {
        Err(ProposeError::NotProposed(NotProposed::Overloaded(overload))) => *overload,
        other => panic!("expected an overload error: {other:?}"),
    }
}
