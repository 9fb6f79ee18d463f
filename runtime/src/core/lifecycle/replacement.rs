//! The leader's part when another node has lost its replica of a group: it reports the highest replica id in use, and
//! gives the new replica the old one's place. It remembers nothing beyond one round of heartbeats: a repeated request
//! is answered by the configuration at that time. Why that is safe is told in `recreation`.

use crate::core::context::Phase;
use crate::core::group::deadlines::Slot;
use crate::core::host::Host;
use crate::core::lifecycle::Lifecycle;
use crate::wire::{FrameKind, ReplacementAnswer, ReplacementRequest};
use bytes::Bytes;
use raftyard_raft::{ConfigurationEntry, GroupId, Instant, Member, MemberChange, NodeId, ReadState, ReadTicket, Role};

/// Requests that may wait for an answer; others will be repeated.
const PENDING_MAX: usize = 1024;

/// A node that waits for the highest replica id in use.
#[derive(Debug)]
pub(in crate::core) struct PendingRequest {
    slot: Slot,
    group: GroupId,
    node: NodeId,
    token: u64,
    /// Ready when a majority has confirmed this leader since the request came.
    ticket: ReadTicket,
}

impl Lifecycle {
    pub(in crate::core) fn handle_replacement_request(
        &mut self,
        host: &mut Host,
        now: Instant,
        node: NodeId,
        request: &ReplacementRequest,
    ) {
        let Some(&slot) = host.groups.index.get(&request.group) else { return };
        host.update_with(slot, |host| self.take_replacement_request(host, now, slot, node, request));
    }

    /// Returns whether the replica has anything to do for it.
    fn take_replacement_request(
        &mut self,
        host: &mut Host,
        now: Instant,
        slot: Slot,
        node: NodeId,
        request: &ReplacementRequest,
    ) -> bool {
        let ReplacementRequest { group, token, newcomer } = *request;
        let held = &mut host.groups[slot];
        let configuration = held.raft.configuration();
        // While the members change, the highest id is not certain. The request will be repeated.
        let stable = !configuration.is_joint() && held.raft.configuration_index() <= held.raft.commit();
        let leads = held.runs() && held.raft.role() == Role::Leader;
        if host.cx.phase != Phase::Running || !leads || !stable {
            return false;
        }
        // A node that was removed from the group gets no place in it again.
        let Some(member) = configuration.member_on(node).filter(|member| member.replica != newcomer) else {
            if newcomer.0 == 0 {
                host.notify_lost_replica(slot, node);
            }
            return false;
        };
        if newcomer > configuration.highest_replica() {
            return host.replace_member(slot, member, newcomer);
        }
        if self.replacements.len() >= PENDING_MAX {
            return false;
        }
        let ticket = held.raft.read_index(now);
        self.replacements.extend(ticket.ok().map(|ticket| PendingRequest { slot, group, node, token, ticket }));
        ticket.is_ok()
    }

    /// Answers the requests since which a majority has confirmed this leader.
    pub(in crate::core) fn answer_replacements(&mut self, host: &mut Host) {
        let (groups, links) = (&host.groups, &mut host.links);
        self.replacements.retain(|pending| {
            let held = &groups[pending.slot];
            if !held.runs() || held.raft.group() != pending.group {
                return false;
            }
            match held.raft.read_state(&pending.ticket) {
                ReadState::Waiting => true,
                ReadState::Lost => false,
                ReadState::Ready(_) => {
                    let highest = held.raft.configuration().highest_replica();
                    let answer = ReplacementAnswer { group: pending.group, token: pending.token, highest };
                    links.send_apart(pending.node, pending.group, FrameKind::ReplacementAnswer, &answer.encode());
                    false
                }
            }
        });
    }
}

impl Host {
    /// Replaces a lost member. A node has one replica of a group, so `newcomer` proves that the one before is lost for
    /// ever. Returns whether the change of members began.
    fn replace_member(&mut self, slot: Slot, lost: Member, newcomer: raftyard_raft::ReplicaId) -> bool {
        let raft = &mut self.groups[slot].raft;
        let group = raft.group();
        let member = Member { replica: newcomer, node: lost.node };
        let configuration = raft.configuration();
        let votes = configuration.is_voter(lost.replica) || configuration.is_promoting(lost.replica);
        let add = if votes { MemberChange::AddVoterWhenCaughtUp(member) } else { MemberChange::AddLearner(member) };
        if self.slot_for_proposal(group, ConfigurationEntry::OVERHEAD_BYTES_MAX).is_err() {
            return false;
        }
        let changes = [MemberChange::Remove(lost.replica), add];
        if let Err(error) = self.groups[slot].raft.change_membership(&changes, Bytes::new()) {
            tracing::debug!(%group, node = %lost.node, %error, "a lost replica cannot be replaced yet");
            return false;
        }
        tracing::warn!(%group, node = %lost.node, lost = %lost.replica, %newcomer, "replacing a lost replica");
        self.cx.counters.replicas_replaced += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use raftyard_raft::{Body, LogIndex, ReplicaId};

    /// Node 2 says that it lost its replica, and has `newcomer`. What the leader answers, and the ids of all members then.
    fn ask(host: &mut TestHost, node: u64, newcomer: u64) -> (Vec<u64>, Vec<u64>) {
        let (mut lifecycle, now) = (Lifecycle::default(), host.cx.now);
        let request = ReplacementRequest { group: GroupId(1), token: 5, newcomer: ReplicaId(newcomer) };
        lifecycle.handle_replacement_request(host, now, NodeId(node), &request);
        lifecycle.answer_replacements(host);
        let highest = |body: &[u8]| ReplacementAnswer::read(body).expect("it can be read").highest.0;
        let told = host.sent().iter().map(|frame| highest(&frame.body)).collect();
        (told, host.groups[0].raft.configuration().members().iter().map(|member| member.replica.0).collect())
    }

    #[test]
    fn a_node_that_lost_its_replica_is_told_which_ids_are_free_and_gets_its_place_back() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1], &[2]);
        host.connect(2);
        host.connect(3);
        assert_eq!(ask(&mut host, 2, 0), (vec![2], vec![1, 2]));
        assert_eq!(ask(&mut host, 3, 9), (vec![], vec![1, 2]), "it had no place");
        assert_eq!(ask(&mut host, 2, 9), (vec![], vec![1, 9]));
    }

    #[test]
    fn a_leader_says_nothing_of_ids_before_a_majority_has_confirmed_it() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1, 2], &[]);
        host.connect(2);
        host.hear(0, 2, 1, Body::AppendAccepted { matched: LogIndex(1) });
        assert!(ask(&mut host, 2, 0).0.is_empty());
    }
}
