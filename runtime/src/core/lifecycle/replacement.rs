//! The leader's side of replacing a replica that another node has lost. The leader reports the highest replica id in use, and
//! replaces the old member with the new replica. It keeps no state beyond one round of heartbeats: a repeated request is handled
//! according to the configuration at that time. See `recreation` for the safety argument.

use super::Lifecycle;
use super::former_members::notify_lost_replica;
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::{Replicas, Update};
use crate::core::operations::limits::row_for_proposal;
use crate::core::transport::outbox::Outbox;
use crate::wire::{FrameKind, ReplacementAnswer, ReplacementRequest};
use bytes::Bytes;
use raftyard_raft::{ConfigurationEntry, GroupId, Member, MemberChange, NodeId, ReadState, ReadTicket};
use raftyard_storage::wal::Wal;

/// Maximum number of requests that wait for a response. Further requests are dropped, and their senders repeat them.
const PENDING_MAX: usize = 1024;

/// A node that waits for the highest replica id in use.
#[derive(Debug)]
pub(in crate::core) struct PendingRequest {
    row: Row,
    group: GroupId,
    node: NodeId,
    token: u64,
    /// Ready once a quorum has confirmed this leader after the request arrived.
    ticket: ReadTicket,
}

impl Lifecycle {
    pub(in crate::core) fn handle_replacement_request(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        wal: &Wal,
        links: &mut Outbox<'_>,
        node: NodeId,
        request: &ReplacementRequest,
    ) {
        let Some(&row) = replicas.index.get(&request.group) else { return };
        let update = replicas.begin_update(cx, links, row);
        let has_work = self.take_replacement_request(cx, replicas, wal, links, &update, (node, request));
        replicas.finish_update(cx, links, update, has_work);
    }

    /// Returns whether the request gave the replica any work to do.
    fn take_replacement_request(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        wal: &Wal,
        links: &mut Outbox<'_>,
        update: &Update,
        (node, request): (NodeId, &ReplacementRequest),
    ) -> bool {
        let ReplacementRequest { group, token, newcomer } = *request;
        let row = update.row();
        let replica = &replicas[row];
        let configuration = replica.raft.configuration();
        // The highest id is not final during a membership change. The sender will repeat the request.
        let stable = !configuration.is_joint() && replica.raft.configuration_index() <= replica.raft.commit();
        if cx.phase != Phase::Running || !replica.leads() || !stable {
            return false;
        }
        // A node that was removed from the group is not added back.
        let Some(member) = configuration.member_on(node).filter(|member| member.replica != newcomer) else {
            if newcomer.0 == 0 {
                notify_lost_replica(replicas, links, row, node);
            }
            return false;
        };
        if newcomer > configuration.highest_replica() {
            return replace_member(cx, replicas, wal, update, member, newcomer);
        }
        if self.replacements.len() >= PENDING_MAX {
            return false;
        }
        let ticket = replicas.raft_mut(update).read_index(cx.now);
        self.replacements.extend(ticket.ok().map(|ticket| PendingRequest { row, group, node, token, ticket }));
        ticket.is_ok()
    }

    /// Responds to each pending request once a quorum has confirmed this leader after its arrival.
    pub(in crate::core) fn respond_to_replacements(&mut self, replicas: &ReplicaTable, links: &mut Outbox<'_>) {
        self.replacements.retain(|pending| {
            let replica = &replicas[pending.row];
            if !replica.runs() || replica.raft.group() != pending.group {
                return false;
            }
            match replica.raft.read_state(&pending.ticket) {
                ReadState::Waiting => true,
                ReadState::Lost => false,
                ReadState::Ready(_) => {
                    let highest = replica.raft.configuration().highest_replica();
                    let answer = ReplacementAnswer { group: pending.group, token: pending.token, highest };
                    links.send_frame(pending.node, pending.group, FrameKind::ReplacementAnswer, &answer.encode());
                    false
                }
            }
        });
    }
}

/// Replaces a lost member. A node has only one replica of a group, so `newcomer` proves that the previous replica is
/// permanently lost. Returns whether the membership change started.
fn replace_member(
    cx: &mut Context,
    replicas: &mut Replicas,
    wal: &Wal,
    update: &Update,
    lost: Member,
    newcomer: raftyard_raft::ReplicaId,
) -> bool {
    let raft = &replicas[update.row()].raft;
    let group = raft.group();
    let member = Member { replica: newcomer, node: lost.node };
    let configuration = raft.configuration();
    let votes = configuration.is_voter(lost.replica) || configuration.is_promoting(lost.replica);
    let add = if votes { MemberChange::AddVoterWhenCaughtUp(member) } else { MemberChange::AddLearner(member) };
    if row_for_proposal(cx, replicas, wal, group, ConfigurationEntry::OVERHEAD_BYTES_MAX).is_err() {
        return false;
    }
    let changes = [MemberChange::Remove(lost.replica), add];
    if let Err(error) = replicas.raft_mut(update).change_membership(&changes, Bytes::new()) {
        tracing::debug!(%group, node = %lost.node, %error, "a lost replica cannot be replaced yet");
        return false;
    }
    tracing::warn!(%group, node = %lost.node, lost = %lost.replica, %newcomer, "replacing a lost replica");
    cx.counters.replicas_replaced += 1;
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use raftyard_raft::{Body, LogIndex, ReplicaId};

    /// Delivers a replacement request from `node` for `newcomer`. Returns the highest ids that the leader reports, and the
    /// resulting member ids.
    fn ask(host: &mut TestHost, node: u64, newcomer: u64) -> (Vec<u64>, Vec<u64>) {
        let mut lifecycle = Lifecycle::default();
        let request = ReplacementRequest { group: GroupId(1), token: 5, newcomer: ReplicaId(newcomer) };
        lifecycle.handle_replacement_request(
            &mut host.parts.cx,
            &mut host.parts.replicas,
            &host.parts.log.wal,
            &mut host.parts.links.outbox(),
            NodeId(node),
            &request,
        );
        lifecycle.respond_to_replacements(&host.parts.replicas, &mut host.parts.links.outbox());
        let highest = |body: &[u8]| ReplacementAnswer::read(body).expect("the frame is well-formed").highest.0;
        let told = host.sent().iter().map(|frame| highest(&frame.body)).collect();
        (told, host.replicas[0].raft.configuration().members().iter().map(|member| member.replica.0).collect())
    }

    #[test]
    fn leader_reports_the_highest_id_and_replaces_the_lost_member() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1], &[2]);
        host.connect(2);
        host.connect(3);
        assert_eq!(ask(&mut host, 2, 0), (vec![2], vec![1, 2]));
        assert_eq!(ask(&mut host, 3, 9), (vec![], vec![1, 2]), "node 3 is not a member");
        assert_eq!(ask(&mut host, 2, 9), (vec![], vec![1, 9]));
    }

    #[test]
    fn leader_reports_no_id_until_a_quorum_confirms_it() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1, 2], &[]);
        host.connect(2);
        host.receive_message(0, 2, 1, Body::AppendAccepted { matched: LogIndex(1) });
        assert!(ask(&mut host, 2, 0).0.is_empty());
    }
}
