//! Delivers the operator's decision to a partition that cannot commit it.
//!
//! A partition is *blocked* if it has no majority until a voter gets a snapshot, and if all voters that could send that
//! snapshot are quarantined. The leader then ends the chosen voter's quarantine directly, without the log.

use super::Auditor;
use super::calls::{ask, inspect};
use crate::codec::encode;
use crate::controller::messages::IntegrityCall;
use crate::erased::concurrent::join_all;
use crate::partition::Command;
use crate::quarantine::Ruling;
use crate::range::Descriptor;
use crate::steps::is_healthy;
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{Member, NodeId};

impl Auditor {
    /// Ends the quarantine of the voter on `chosen` if the partition is blocked, and returns whether it was.
    pub(in crate::controller) async fn unblock(&self, partition: &Descriptor, chosen: NodeId) -> bool {
        let voters = self.groups.routes().locate_group(partition.group).map(|to| to.nodes).unwrap_or_default();

        let call = IntegrityCall::Unblock(partition.clone(), chosen);
        let replies =
            voters.iter().map(|voter| ask(&self.network, *voter, call.clone(), self.context.call_timeout() * 3));
        join_all(replies).await.contains(&Some(true))
    }

    /// Returns `None` unless this node leads the blocked partition, and has ended the quarantine.
    pub(super) async fn unblock_as_leader(&self, partition: &Descriptor, chosen: NodeId) -> Option<()> {
        let group = partition.group;
        self.local.hosted(group).filter(|hosted| hosted.record.descriptor.range == partition.range)?;

        let status = self.status_of(group).await.filter(waits_for_snapshot)?;
        let current = healthy_voters(&status);
        current.iter().find(|voter| voter.node == chosen)?;

        let conditions = current.iter().map(|voter| inspect(&self.network, group, *voter, self.context.call_timeout()));
        for condition in join_all(conditions).await {
            condition.filter(|condition| condition.mark.is_quarantined())?;
        }

        // This entry commits when the snapshot has arrived, even if the operator has stopped waiting by then. If the
        // entry is rejected or lost, the other voters stay quarantined, and the caller publishes the decision again.
        let rulings = Ruling::in_favour_of(chosen, &status.configuration);
        drop(self.node.group(group).propose(encode(&Command::Judge { range: partition.range.clone(), rulings })));

        ask(&self.network, chosen, IntegrityCall::EndQuarantine(partition.range.clone()), self.context.call_timeout())
            .await
    }
}

/// Whether this replica leads, and has no majority until a voter gets a snapshot.
pub(super) fn waits_for_snapshot(status: &GroupStatus) -> bool {
    let members = &status.configuration;
    let has_majority = members.has_quorum(|replica| is_healthy(status, replica));
    let has_pending = status.peers.iter().any(|peer| peer.pending && members.is_voter(peer.replica));

    status.role == RoleName::Leader && has_pending && !has_majority
}

/// The voters that could send a snapshot, including the outgoing voters of a joint configuration.
fn healthy_voters(status: &GroupStatus) -> Vec<Member> {
    let members = &status.configuration;
    let voters = members.members().iter().filter(|member| members.is_voter(member.replica));

    voters.filter(|voter| is_healthy(status, voter.replica)).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::tests::status;
    use raftyard_node::ReplicaId;
    use raftyard_node::requests::MemberChange;

    /// A group that exchanges voter 3 for voter 4, while the given voters wait for a snapshot.
    fn joint(pending: &[u64]) -> GroupStatus {
        let mut status = status(&[1, 2, 3], &[4], 0);
        let exchange = [MemberChange::Promote(ReplicaId(4)), MemberChange::Remove(ReplicaId(3))];
        status.configuration = status.configuration.changed(&exchange).unwrap().into();

        for peer in &mut status.peers {
            peer.pending = pending.contains(&peer.replica.0);
        }
        status
    }

    #[test]
    fn a_joint_configuration_is_blocked_by_either_set_of_voters() {
        for (pending, is_blocked) in [([2, 3], true), ([2, 4], true), ([3, 4], false)] {
            assert_eq!(waits_for_snapshot(&joint(&pending)), is_blocked, "{pending:?}");
        }
    }

    #[test]
    fn an_outgoing_voter_counts_as_a_source_of_snapshots() {
        let nodes: Vec<u64> = healthy_voters(&joint(&[2, 4])).iter().map(|voter| voter.node.0).collect();
        assert_eq!(nodes, [1, 3]);
    }
}
