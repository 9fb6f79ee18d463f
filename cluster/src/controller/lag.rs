//! Compares two samples of a node's groups, to find the replicas that are behind and those that advance. This module
//! performs no I/O.
//!
//! No number of entries suits all loads. A replica is *behind* if it lacks entries that were committed at the earlier
//! sample. A leader sees the logs of its peers, and each node sees how far its own store has applied.

use crate::erased::OrderedMap;
use raftyard_node::entries::LogIndex;
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{GroupId, NodeId};

/// The running replicas that lack committed entries at one moment.
#[derive(Debug, Default)]
pub(crate) struct LagSample(OrderedMap<(NodeId, GroupId), Lag>);

#[derive(Clone, Copy, Debug)]
struct Lag {
    position: LogIndex,
    commit: LogIndex,
    is_voter: bool,
    is_leader: bool,
}

/// A replica that is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Behind {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    pub(crate) is_voter: bool,
    pub(crate) has_advanced: bool,
}

impl LagSample {
    pub(crate) fn new(own: NodeId, statuses: &[GroupStatus]) -> LagSample {
        let mut lags = OrderedMap::new();

        for status in statuses.iter().filter(|status| !matches!(status.role, RoleName::Failed | RoleName::Lost)) {
            let peers = status.peers.iter().filter(|peer| peer.is_healthy());
            let logs = peers.map(|peer| (peer.node, peer.replica, peer.match_index));

            for (node, replica, position) in logs.chain([(own, status.replica, status.applied_index)]) {
                if position < status.commit_index {
                    let is_voter = status.configuration.is_voter(replica);
                    let is_leader = node == own && status.role == RoleName::Leader;
                    let lag = Lag { position, commit: status.commit_index, is_voter, is_leader };
                    lags.insert((node, status.group), lag);
                }
            }
        }
        LagSample(lags)
    }

    pub(crate) fn behind(&self, earlier: &LagSample) -> impl Iterator<Item = Behind> {
        self.0.iter().filter_map(|(&(node, group), lag)| {
            let before = earlier.0.get(&(node, group)).filter(|before| lag.position < before.commit)?;
            Some(Behind { node, group, is_voter: lag.is_voter, has_advanced: lag.position > before.position })
        })
    }

    /// The node of each voter that is behind, unless that voter leads, and whether the voter has advanced.
    pub(crate) fn followers_behind(&self, earlier: &LagSample) -> impl Iterator<Item = (NodeId, bool)> {
        let followers = self.behind(earlier).filter(|own| own.is_voter && !self.0[&(own.node, own.group)].is_leader);
        followers.map(|own| (own.node, own.has_advanced))
    }

    /// By how many entries the lag of each node's following voters has grown. A replica counts only if the earlier
    /// sample has it, because a replica that has just started or received its data has not lost any ground.
    pub(crate) fn growth(&self, earlier: &LagSample) -> OrderedMap<NodeId, i64> {
        let mut growth = OrderedMap::<NodeId, i64>::new();

        for (replica, before) in earlier.0.iter().filter(|(_, lag)| lag.is_voter && !lag.is_leader) {
            let entries = self.0.get(replica).map_or(0, Lag::entries);
            *growth.entry(replica.0).or_default() += entries - before.entries();
        }
        growth
    }
}

impl Lag {
    const fn entries(&self) -> i64 {
        (self.commit.0 - self.position.0).cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::tests::status;

    /// The positions are the applied index of the leader, and the match indexes of its two followers.
    fn sample(commit: u64, positions: [u64; 3]) -> LagSample {
        let mut status = status(&[1, 2, 3], &[], 0);
        status.commit_index = LogIndex(commit);
        status.applied_index = LogIndex(positions[0]);
        status.peers[0].match_index = LogIndex(positions[1]);
        status.peers[1].match_index = LogIndex(positions[2]);

        LagSample::new(NodeId(1), &[status])
    }

    #[test]
    fn a_replica_is_behind_only_if_it_lacks_entries_of_the_earlier_sample() {
        let earlier = sample(100, [99, 10, 10]);
        let later = sample(9000, [99, 100, 50]);

        let behind: Vec<_> = later.behind(&earlier).map(|replica| (replica.node.0, replica.has_advanced)).collect();
        assert_eq!(behind, [(1, false), (3, true)]);
    }
}
