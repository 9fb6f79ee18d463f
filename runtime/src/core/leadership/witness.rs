//! Witnesses as leaders. After a failure, a witness may be the only remaining replica with the newest entries, so no other
//! replica can be elected. The witness then leads, replicates the missing entries, and transfers leadership as soon as a voter
//! with data has caught up.

use crate::core::context::Context;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::transport::Links;
use raftyard_raft::{Peer, ReplicaId};
use std::cmp::Reverse;

/// Starts a leadership transfer if this replica is a witness and leads. Called after each poll of a replica.
pub(in crate::core) fn hand_over_as_witness(cx: &mut Context, replicas: &mut Replicas, links: &Links, row: Row) {
    let hosted = &replicas[row];
    let (raft, group) = (&hosted.raft, hosted.raft.group());
    if !hosted.is_witness() || !hosted.leads() || raft.transferee().is_some() {
        return;
    }
    // Until the leader has committed an entry in its term, it does not know which peers have the newest entries.
    if raft.entry_term(raft.commit()) != Some(raft.term()) {
        return;
    }
    let able = raft.peers().filter(|peer| {
        let replica = peer.member.replica;
        let has_data = !hosted.knows_as_witness(replica) && !peer.needs_snapshot;
        has_data && raft.configuration().keeps_vote(replica) && links.reaches(peer.member.node, group)
    });
    let rank = |peer: &Peer| (Reverse(replicas.lagging.state(row, peer.member.replica)), peer.matched);
    let able: Vec<_> = able.map(|peer| (rank(&peer), peer.member.replica)).collect();
    let most = able.iter().map(|(rank, _)| *rank).max();
    let best: Vec<ReplicaId> = able.iter().filter(|(rank, _)| Some(*rank) == most).map(|(_, to)| *to).collect();
    // Rotate through the best candidates, one per election timeout, in case a candidate does not take over.
    let timeouts = cx.now.0 / u64::try_from(cx.settings.election_timeout_max.as_nanos()).unwrap_or(u64::MAX);
    let Some(&to) = best.get((timeouts % best.len().max(1) as u64) as usize) else { return };
    replicas.update(cx, links, row, |hosted, cx| hosted.raft_mut().transfer_leadership(cx.now, to).is_ok());
}
