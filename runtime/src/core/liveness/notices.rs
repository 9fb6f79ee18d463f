//! Sends the commit indexes of idle groups to their coalesced followers, for many groups in one frame.
//!
//! A leader treats a follower as informed as soon as the notice is queued, so that the group needs no further attention. The
//! pairing must therefore deliver every notice. It repeats notices until the peer confirms them, and when it ends, all of its
//! groups are negotiated again. A notice is not a heartbeat, and a confirmation is not an acknowledgement.

use super::Liveness;
use crate::core::group::prefetch::PREFETCH_MAX;
use crate::core::ids::Row;
use crate::core::transport::accepted::RemoteCore;
use crate::core::transport::error::LinkError;
use crate::wire::{CommitNotice, EncodedNotice, Frame, FrameKind, NoticeHead};
use raftyard_raft::Instant;

/// Maximum number of notices that a peer has not confirmed. Further groups send coalescing requests instead.
const UNCONFIRMED_MAX: usize = 1 << 16;
/// Maximum number of notices in one frame.
const FRAME_NOTICES_MAX: usize = 2048;
/// Notices are sent again if the peer confirms none for this many heartbeat intervals. A peer may delay a confirmation by one
/// interval.
const REPEAT_INTERVALS: u32 = 3;

/// The commit notices of a pairing, in both directions.
#[derive(Debug, Default)]
pub(super) struct Notices {
    /// Whether notices may be sent, which requires that the pairing is up.
    pub(super) is_enabled: bool,
    /// The number of notices that the peer has confirmed, and the notices that follow them.
    confirmed: u64,
    unconfirmed: Vec<EncodedNotice>,
    /// How many of `unconfirmed` were sent.
    sent: usize,
    /// The time since which the peer has confirmed nothing, although notices were sent.
    waiting_since: Instant,
    /// The number of the peer's notices that have arrived without a gap.
    received: u64,
    owes_confirmation: bool,
}

impl Notices {
    /// The number of notices that were queued in this pairing.
    pub(super) const fn queued(&self) -> u64 {
        self.confirmed + self.unconfirmed.len() as u64
    }

    /// Whether the peer has confirmed the first `count` notices.
    pub(super) const fn has_delivered(&self, count: u64) -> bool {
        self.confirmed >= count
    }

    /// Returns false if the pairing cannot deliver the notice.
    fn try_push(&mut self, notice: EncodedNotice) -> bool {
        let has_capacity = self.is_enabled && self.unconfirmed.len() < UNCONFIRMED_MAX;
        if has_capacity {
            self.unconfirmed.push(notice);
        }
        has_capacity
    }

    fn handle_confirmation(&mut self, now: Instant, count: u64) {
        if count <= self.confirmed || count > self.queued() {
            return;
        }
        let delivered = self.unconfirmed.drain(..(count - self.confirmed) as usize).len();
        (self.confirmed, self.sent, self.waiting_since) = (count, self.sent.saturating_sub(delivered), now);
        if self.unconfirmed.is_empty() {
            self.unconfirmed.shrink_to(FRAME_NOTICES_MAX);
        }
    }
}

impl Liveness<'_> {
    /// Queues a notice for each coalesced follower that is caught up, but does not know that its whole log is committed. Returns
    /// whether this replica leads and all of its followers are informed now.
    pub(super) fn announce_commit(&mut self, row: Row) -> bool {
        let replica = &mut self.replicas[row];
        let caught_up = replica.raft.caught_up();
        if caught_up == 0 || !replica.is_coalescing_valid() {
            return false;
        }
        let (group, committed) = (replica.raft.group(), replica.raft.last());
        let (ready, mut informed, mut followers) = (caught_up & replica.coalescing().agreed, replica.commit_known(), 0);
        for (index, member) in replica.raft.configuration().members().iter().enumerate() {
            let bit = u32::from(member.replica != replica.raft.replica()) << index;
            followers |= bit;
            let notice = CommitNotice { group, committed, to: member.replica };
            if bit & ready & !informed != 0
                && let Some(pairing_index) = self.heartbeats.pairing_for_group(&self.links, member.node, group)
                && self.heartbeats.pairings[pairing_index].notices.try_push(notice.encode())
            {
                informed |= bit;
            }
        }
        if informed != 0 {
            replica.note_commit_known(informed, committed.index);
        }
        informed & caught_up == followers
    }

    /// Sends a pairing's queued notices, and the confirmation that it owes.
    pub(super) fn send_notices(&mut self, pairing_index: usize) {
        let pairing = &mut self.heartbeats.pairings[pairing_index];
        let (node, core, (own, heard), notices) = (pairing.node, pairing.core, pairing.ids(), &mut pairing.notices);
        let mut send = |kind, count, payload: &[EncodedNotice]| {
            let body = NoticeHead { own, heard, count }.encode();
            self.links.send_to_core(node, core, kind, payload.as_flattened().as_flattened(), body.as_flattened())
        };
        if notices.owes_confirmation {
            notices.owes_confirmation = !send(FrameKind::CoalesceAnswer, notices.received, &[]);
        }
        if notices.unconfirmed.is_empty() {
            return;
        }
        let patience = self.cx.config.heartbeat_interval.saturating_mul(REPEAT_INTERVALS);
        if notices.sent == 0 || self.cx.now.since(notices.waiting_since) >= patience {
            (notices.sent, notices.waiting_since) = (0, self.cx.now);
        }
        for some in notices.unconfirmed[notices.sent..].chunks(FRAME_NOTICES_MAX) {
            if !send(FrameKind::CoalesceRequest, notices.confirmed + notices.sent as u64, some) {
                return;
            }
            notices.sent += some.len();
        }
    }

    /// Handles a frame with notices, or a confirmation. Frames from an earlier pairing are ignored.
    pub(super) fn handle_notices(
        &mut self,
        remote: RemoteCore,
        head: NoticeHead,
        frame: &Frame<'_>,
    ) -> Result<(), LinkError> {
        let received = CommitNotice::split(frame.payload)?;
        let Some(pairing_index) = self.heartbeats.find(remote.from.node, remote.core) else { return Ok(()) };
        let pairing = &mut self.heartbeats.pairings[pairing_index];
        if pairing.ids() != (head.heard, head.own) {
            return Ok(());
        }
        let notices = &mut pairing.notices;
        if frame.kind == FrameKind::CoalesceAnswer {
            notices.handle_confirmation(self.cx.now, head.count);
            return Ok(());
        }
        // Notices after a gap are valid too, but the peer must repeat the missing notices.
        if head.count <= notices.received {
            notices.received = notices.received.max(head.count + received.len() as u64);
        }
        notices.owes_confirmation = true;
        for some in received.chunks(PREFETCH_MAX) {
            self.replicas.prefetch_groups(some.iter().map(|notice| CommitNotice::read(notice).group));
            some.iter().for_each(|notice| self.receive_notice(pairing_index, CommitNotice::read(notice)));
        }
        Ok(())
    }

    /// Advances the commit index of a follower that is coalesced in this pairing. Any other replica has been revoked, and its
    /// leader sends it a new request.
    fn receive_notice(&mut self, pairing_index: usize, notice: CommitNotice) {
        let Some(&row) = self.replicas.index.get(&notice.group) else { return };
        let replica = &mut self.replicas[row];
        let follows = replica.coalescing().follows && replica.coalescing().pairing == pairing_index;
        let is_receiver = replica.raft.replica() == notice.to;
        if follows && is_receiver && replica.raft.unlock(self.heartbeats.key).handle_committed(notice.committed) {
            self.heartbeats.mark_dirty(self.cx, self.replicas, &self.links, row);
        }
    }
}
