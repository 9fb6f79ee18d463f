//! Tracks how much of its logs a node has replayed since startup.
//!
//! A log does not record which entries are committed. A node therefore applies its logs only after it has started and
//! the leaders have sent their commit indexes.

use super::cluster_state::ClusterState;
use super::{ServerMembership, TICK};
use raftyard_node::entries::LogIndex;
use raftyard_node::status::GroupStatus;
use raftyard_node::{GroupId, Node};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "raftyard::serve::membership::replay";

/// How long startup waits without any entry being applied.
const STALL_MAX: Duration = Duration::from_secs(5);

/// The last index of each log at startup.
#[derive(Debug)]
pub(super) struct Replay(BTreeMap<GroupId, LogIndex>);

impl Replay {
    pub(super) fn new<'a>(local: impl Iterator<Item = &'a GroupStatus>) -> Replay {
        Replay(local.map(|status| (status.group, status.last_index)).collect())
    }

    /// The number of those entries that a replica has not applied yet. The leader may have truncated some of them.
    pub(super) fn remaining(&self, status: &GroupStatus) -> u64 {
        self.0.get(&status.group).map_or(0, |end| status.last_index.min(*end).0.saturating_sub(status.applied_index.0))
    }
}

impl ServerMembership {
    /// The number of entries that this node has yet to apply from the logs that it started with.
    pub(crate) fn entries_to_replay(&self) -> u64 {
        let cluster_state = self.cluster_state();
        cluster_state.local.values().map(|status| cluster_state.unapplied(status)).sum()
    }

    /// Blocks while the node replays its logs and other nodes lead its groups. From then on, the node accepts no
    /// leadership until [`maintain`](Self::maintain) runs. Returns false as soon as `goes_on` returns false.
    pub(crate) fn wait_for_replay(&self, node: &Node, goes_on: impl Fn() -> bool) -> bool {
        let (mut before, mut changed) = (None, Instant::now());
        while goes_on() {
            let left = remaining_as_follower(&self.cluster_state());
            if std::mem::replace(&mut before, left) != left {
                changed = Instant::now();
            }
            match (left, changed.elapsed() >= STALL_MAX) {
                (Some(0), _) | (None, true) => return true,
                (Some(left), true) => {
                    tracing::warn!(
                        target: LOG_TARGET,
                        "opening the client port although {left} log entries have not been applied yet"
                    );
                    return true;
                }
                (Some(_), false) => node.set_draining(true),
                (None, false) => {}
            }
            std::thread::sleep(TICK);
            self.block_on(self.poll_groups());
        }
        false
    }
}

/// The number of entries left to replay in groups that other nodes lead, or `None` until those nodes have been polled.
/// Zero if this node leads a group, because clients are then redirected to it.
fn remaining_as_follower(cluster_state: &ClusterState) -> Option<u64> {
    let left = cluster_state.local.iter().map(|(group_index, status)| (*group_index, cluster_state.unapplied(status)));
    if !cluster_state.own.leads.is_empty() || left.clone().all(|(_, entries)| entries == 0) {
        return Some(0);
    }
    let leads = cluster_state.leads();
    let left: u64 = left.filter(|(group_index, _)| leads[*group_index].is_some()).map(|(_, entries)| entries).sum();
    (left > 0 || cluster_state.addresses.keys().all(|id| cluster_state.answer(*id).is_some())).then_some(left)
}

#[cfg(test)]
mod tests {
    use super::super::cluster_state::ClusterState;
    use super::super::data_dir::Record;
    use super::super::protocol::Identity;
    use super::super::topology::Topology;
    use crate::slots::Slots;
    use raftyard_node::entries::{LogIndex, Term};
    use raftyard_node::status::{GroupStatus, RoleName};
    use raftyard_node::{Configuration, Member, NodeId, ReplicaId};

    /// Whether a follower has caught up after polls that saw these applied and last indexes. The follower knows of no
    /// later commit.
    fn has_caught_up(looks: &[(u64, u64)]) -> bool {
        let (nodes, slots) = ([1, 2].into(), Slots::new(1));
        let record = Record { node: 2, topology: Some(Topology::implied(&nodes, slots).into()), ..Record::default() };
        let mut cluster_state = ClusterState::new(Identity::of_test(2), &record, std::time::Instant::now());
        for &(applied, last) in looks {
            cluster_state.observe(
                vec![GroupStatus {
                    group: slots.group(0),
                    role: RoleName::Follower,
                    leader: Some(NodeId(1)),
                    commit_index: LogIndex(applied),
                    applied_index: LogIndex(applied),
                    last_index: LogIndex(last),
                    replica: ReplicaId(1),
                    term: Term(1),
                    preferred_leader: Some(NodeId(1)),
                    configuration: Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }])
                        .expect("one member")
                        .into(),
                    configuration_index: LogIndex(1),
                    durable_index: LogIndex(1),
                    peers: Vec::new(),
                    failure: None,
                }],
                std::time::Instant::now(),
            );
        }
        cluster_state.caught_up
    }

    #[test]
    fn a_node_has_not_caught_up_before_it_has_applied_its_own_log() {
        assert!(!has_caught_up(&[(0, 100), (99, 120)]));
        assert!(has_caught_up(&[(0, 100), (100, 120)]));
        assert!(has_caught_up(&[(0, 100), (90, 90)]), "truncated entries are not waited for");
    }
}
