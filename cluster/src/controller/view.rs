//! This node's copy of the catalog, and the questions that it answers. This module performs no I/O.

use super::history::History;
use super::messages::Notes;
use crate::catalog::{CATALOG, Entry, Head, NodeState};
use crate::erased::OrderedMap;
use crate::partition::Members;
use crate::range::map::RangeMap;
use crate::vitals::Verdicts;
use raftyard_node::{GroupId, NodeId, ReplicaId};
use std::time::Duration;

/// What the catalog's leader has sent to this node. Partitions keep serving while the copy is outdated.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// `None` until the node has bootstrapped, or has reached the catalog for the first time.
    pub(crate) head: Option<Head>,
    /// The head in the greeting that has made this node join. It identifies the cluster until `head` is known.
    pub(super) introduced: Option<Head>,
    pub(crate) entries: RangeMap<Entry>,
    /// The copy has all changes up to this version.
    pub(crate) version: u64,
    /// When the last poll that left nothing to fetch was sent.
    pub(crate) complete_at: Option<Duration>,
    pub(crate) alive: Vec<NodeId>,
    pub(crate) replicas_missing: OrderedMap<NodeId, usize>,
    pub(crate) notes: Notes,
    /// The node that has served the last poll.
    pub(crate) catalog_leader: Option<NodeId>,
    /// The last verdicts of any leader.
    pub(super) verdicts: Verdicts,
    /// Whether the verdicts are those of `catalog_leader`.
    pub(super) is_judged: bool,
    pub(crate) history: History,
}

/// What the catalog says about a group.
pub(super) enum Placement {
    Listed {
        members: Members,
        wanted: Vec<NodeId>,
    },
    /// The group was merged away, or has not been reported yet.
    Unlisted,
    /// This node has not read the catalog since it started.
    Unknown,
}

impl View {
    /// Remembers the head of a greeting, unless only an earlier greeting has listed the node `own`. Returns whether
    /// the head was accepted.
    pub(crate) fn introduce(&mut self, own: NodeId, head: &Head) -> bool {
        let is_preferred = head.knows(own) || self.introduced.as_ref().is_none_or(|earlier| !earlier.knows(own));
        if is_preferred {
            self.introduced = Some(head.clone());
        }
        is_preferred
    }

    /// Whether a reply to a poll can come from the catalog of this node's cluster, judged without an identity. The
    /// reply has no head if the sender's catalog has the version of this copy, which can happen by chance.
    pub(crate) fn can_follow(&self, sender: NodeId, head: Option<&Head>) -> bool {
        self.head.as_ref().or(self.introduced.as_ref()).is_none_or(|known| match head {
            Some(head) => head.descends_from(known),
            None => known.members.possible_leaders().contains(&sender),
        })
    }

    pub(super) fn placement(&self, group: GroupId) -> Placement {
        let Some(head) = self.head.as_ref().filter(|_| self.complete_at.is_some()) else { return Placement::Unknown };
        if group == CATALOG {
            return Placement::Listed { members: head.members.clone(), wanted: head.wanted.clone() };
        }

        match self.entries.get(group) {
            Some(entry) => Placement::Listed { members: entry.members.clone(), wanted: entry.wanted.clone() },
            None => Placement::Unlisted,
        }
    }

    /// Whether a node is or was part of the cluster.
    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.head.as_ref().is_some_and(|head| head.knows(node))
    }

    /// Whether a node other than `own` is alive.
    pub(super) fn has_live_peer(&self, own: NodeId) -> bool {
        self.alive.iter().any(|node| *node != own)
    }

    /// Whether the catalog's leader has recently found that a node does not work.
    pub(crate) fn is_troubled(&self, node: NodeId) -> bool {
        self.troubled_for(node).is_some()
    }

    pub(crate) fn is_slow(&self, node: NodeId) -> bool {
        self.verdicts.slow.contains(&node)
    }

    pub(crate) fn troubled_for(&self, node: NodeId) -> Option<Duration> {
        self.verdicts.memory.troubled.iter().find(|(troubled, _)| *troubled == node).map(|(_, time)| *time)
    }

    /// Whether a node has not worked for `down_after`, or does not work and is being removed.
    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        let listed = self.head.as_ref().and_then(|head| head.nodes.get(&node));
        listed.is_none_or(|listed| listed.is_down || listed.state == NodeState::Leaving && self.is_troubled(node))
    }

    /// Whether the catalog or its leader wants a node to hand over its leaders.
    pub(super) fn should_drain(&self, node: NodeId) -> bool {
        let is_inactive = |head: &Head| head.nodes.get(&node).is_none_or(|node| node.state != NodeState::Active);
        self.head.as_ref().is_some_and(is_inactive) || self.is_down(node) || self.is_slow(node)
    }

    pub(super) fn is_down(&self, node: NodeId) -> bool {
        let record = self.head.as_ref().and_then(|head| head.nodes.get(&node));
        record.is_some_and(|record| record.is_down)
    }
}

impl Placement {
    pub(super) fn lists(&self, replica: ReplicaId) -> bool {
        matches!(self, Placement::Listed { members, .. } if members.configuration.node_of(replica).is_some())
    }

    pub(super) fn wants(&self, node: NodeId) -> bool {
        matches!(self, Placement::Listed { wanted, .. } if wanted.contains(&node))
    }

    pub(super) fn has_voter_on(&self, node: NodeId) -> bool {
        let Placement::Listed { members, .. } = self else { return false };
        members.configuration.voters().any(|voter| voter.node == node)
    }
}
