//! Witnesses that lead. After a failure a witness may be the only one left that has the newest entries, and then nobody else can
//! be elected. So it leads, brings the others what they lack, and hands over as soon as one with data has everything.

use crate::core::group::deadlines::Slot;
use crate::core::host::Host;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Peer, ReplicaId, Role};
use std::cmp::Reverse;

impl Host {
    /// Begins to hand over the leadership of a group of which this node is a witness. Called after each poll of it.
    pub(in crate::core) fn hand_over_as_witness(&mut self, slot: Slot) {
        let held = &self.groups[slot];
        let (raft, group) = (&held.raft, held.raft.group());
        if !held.is_witness || !held.runs() || raft.role() != Role::Leader || raft.transferee().is_some() {
            return;
        }
        // Before it has committed something in its term it doesn't know who has the newest entries.
        if raft.entry_term(raft.commit()) != Some(raft.term()) || planted(Bug::WitnessStays) {
            return;
        }
        let able = raft.peers().filter(|peer| {
            let replica = peer.member.replica;
            let has_data = !held.knows_as_witness(replica) && !peer.needs_snapshot;
            has_data && raft.configuration().keeps_vote(replica) && self.links.reaches(peer.member.node, group)
        });
        let rank = |peer: &Peer| (Reverse(self.watch.peer_state(slot, peer.member.replica)), peer.matched);
        let able: Vec<_> = able.map(|peer| (rank(&peer), peer.member.replica)).collect();
        let most = able.iter().map(|(rank, _)| *rank).max();
        let best: Vec<ReplicaId> = able.iter().filter(|(rank, _)| Some(*rank) == most).map(|(_, to)| *to).collect();
        // One that doesn't take over within an election time-out is followed by the next.
        let timeouts =
            self.cx.now.0 / u64::try_from(self.cx.settings.election_timeout_max.as_nanos()).unwrap_or(u64::MAX);
        let Some(&to) = best.get((timeouts % best.len().max(1) as u64) as usize) else { return };
        self.update(slot, |held, cx| held.raft.transfer_leadership(cx.now, to).is_ok());
    }
}
