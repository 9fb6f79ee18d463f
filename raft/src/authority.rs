//! Tracks a leader's authority: which peers acknowledged which heartbeat, and whether a majority is still in contact. The quorum
//! check, read indexes and leases all depend on this.
//!
//! An acknowledgement must never count as newer than the heartbeat that it acknowledges. All times are measured on the leader's
//! clock, from the moment when the heartbeat was sent (Raft thesis, sections 6.2 and 6.4.1).

use crate::flags::Flag;
use crate::leader::Leadership;
use crate::progress::Progress;
use crate::raft::{Raft, State};
use crate::types::{Instant, ReplicaId, Term};
use core::time::Duration;

/// A leader steps down if it commits nothing for this many election timeouts, although it has uncommitted entries and is in
/// contact with a majority.
const STALLED_TIMEOUTS: u32 = 4;

impl Raft {
    /// Sends a heartbeat to every peer. A lagging peer also gets an empty append if it has not replied to any append since
    /// the last heartbeat. The reply lets the leader detect a lost append and resend it. Has no effect unless this replica
    /// is the leader.
    pub fn send_heartbeats(&mut self, now: Instant) {
        if let State::Leader(leadership) = &mut self.state {
            leadership.start_round(now);
            for peer in &mut leadership.peers {
                peer.beat(self.log.last_index());
            }
            self.fetch_again();
        }
    }

    /// Returns the time at which this leader started its last heartbeat round. Returns zero if it has not started a round, or if
    /// this replica is not the leader.
    #[must_use]
    pub fn round(&self) -> Instant {
        if let State::Leader(leadership) = &self.state { leadership.round } else { Instant(0) }
    }

    /// A peer acknowledged the heartbeat sent at `sent`.
    pub(crate) fn handle_heartbeat_answer(&mut self, replica: ReplicaId, sent: Instant, keeps_promises: bool) {
        if let Some(peer) = self.peer(replica)
            && peer.note_heartbeat_ack(sent, keeps_promises)
        {
            self.respond_to_reads();
            self.promote_if_ready(replica);
        }
    }

    /// Returns the latest heartbeat round that a majority has acknowledged. When that round was sent, this majority cannot have
    /// elected another leader.
    pub(crate) fn confirmed(&self) -> Instant {
        self.agreed_round(|peer| peer.acked)
    }

    /// Returns whether this replica currently supports a leader (possibly itself) and therefore ignores vote requests.
    pub(crate) fn supports_leader(&self, now: Instant) -> bool {
        match self.state {
            State::Leader(_) => self.is_alone() || now < self.confirmed().after(self.settings.election_timeout_min),
            _ => now < self.promise,
        }
    }

    /// Returns whether a majority is still bound by its promises, so that no other leader can be elected. A replica that is a
    /// majority on its own needs no promises.
    pub(crate) fn holds_lease(&self, now: Instant) -> bool {
        let State::Leader(leadership) = &self.state else { return false };
        if leadership.lease_ended || !self.settings.leases {
            return false;
        }
        let promised = self.agreed_round(Progress::promised);
        // A round's timestamp may be later than its real send time. The lease must count from the real send time.
        let latest = Instant(now.0.saturating_add(u64::from(leadership.round_lead_nanos)));
        self.is_alone() || (promised > Instant(0) && latest < promised.after(self.settings.lease()))
    }

    /// Returns how long the lease lasts from `now`, unless a leadership transfer starts. Returns `None` without a
    /// lease, and during a transfer, which can end the lease at any moment.
    #[must_use]
    pub fn lease_remaining(&self, now: Instant) -> Option<Duration> {
        let State::Leader(leadership) = &self.state else { return None };
        if !self.holds_lease(now) || self.transferee().is_some() {
            return None;
        }
        // A voter that is added later waits for an election timeout after this leader's first message.
        if self.is_alone() {
            return Some(self.settings.lease());
        }

        let end = self.agreed_round(Progress::promised).after(self.settings.lease());
        let lead = Duration::from_nanos(leadership.round_lead_nanos.into());
        Some(end.since(now).saturating_sub(lead))
    }

    /// Runs the leader's periodic check. The leader steps down if no majority has acknowledged a heartbeat within an election
    /// timeout, or if commits have stalled.
    pub(crate) fn check_leadership(&mut self, now: Instant) {
        if self.check_transfer(now) && self.leave_term(now) {
            return;
        }
        let timeout = self.settings.election_timeout_max;
        let (confirmed, alone) = (self.confirmed(), self.is_alone());
        let behind = self.commit < self.log.last_index() && !self.waits_for_catch_up(now);
        let State::Leader(leadership) = &mut self.state else { return };
        let first = leadership.progress_at == Instant(0);
        if !first && !alone && now.since(confirmed) >= timeout {
            return self.step_down(now);
        }
        let stalled = leadership.stalled_for(now, behind) >= timeout.saturating_mul(STALLED_TIMEOUTS);
        if stalled && !alone {
            self.step_down(now);
            return self.defer_campaign(now, timeout);
        }
        // Check again one timeout after the last contact with a majority.
        let note_heartbeat_ack = if first || alone { now } else { confirmed };
        self.deadline = note_heartbeat_ack.after(timeout).max(Instant(now.0 + 1));
        self.advance_deadline_for_transfer();
        self.set_promotion_target();
    }

    /// Returns whether commits are only waiting for followers that are catching up. That is the case if the reachable members
    /// that have all committed entries are not a majority, but would be one together with the followers that are catching up. No
    /// other leader could commit sooner, and a new leader would restart their snapshots. An unreachable follower does not count
    /// as catching up, because its snapshot may never start.
    fn waits_for_catch_up(&mut self, now: Instant) -> bool {
        let (own, commit, timeout) = (self.own_index.map(usize::from), self.commit, self.settings.election_timeout_max);
        // A snapshot needs the members at its position. If this replica does not know them, only another leader can send one.
        let can_send_snapshot = self.base_at(commit).is_some();
        let State::Leader(leadership) = &mut self.state else { return false };
        let note_heartbeat_ack = |peer: &Progress| now.since(peer.acked) < timeout.saturating_mul(2);
        let (mut able, mut catching_up) = (0, 0);
        for member_index in 0..self.configuration.members().len() {
            let peer = leadership.at_mut(own, member_index);
            able |= u32::from(peer.as_deref().is_none_or(|peer| note_heartbeat_ack(peer) && peer.matched >= commit))
                << member_index;
            catching_up |= u32::from(
                peer.is_some_and(|peer| peer.take_catching_up(can_send_snapshot) && note_heartbeat_ack(peer)),
            ) << member_index;
        }
        let quorum = |mask| self.configuration.is_quorum(mask);
        !quorum(able) && quorum(able | catching_up)
    }

    /// Moves the leader's deadline forward to the deadline of a pending leadership transfer, if that is earlier.
    pub(crate) fn advance_deadline_for_transfer(&mut self) {
        let transfer = self.rare.as_ref().and_then(|rare| rare.transfer.as_ref());
        if let Some(transfer) = transfer {
            self.deadline = self.deadline.min(transfer.deadline);
        }
    }

    /// Leaves the current term after a failed leadership transfer, so that leases can be used again.
    ///
    /// The transferee may still act on its `TimeoutNow` at any time, so no lease is safe in this term. In the next term that
    /// request is void. The leader therefore starts a new election, and marks it as a transfer so that its followers' promises do
    /// not block it. If it has had no recent contact with a majority, it only steps down, to avoid disrupting the group with a
    /// new term. Returns whether it did either.
    fn leave_term(&mut self, now: Instant) -> bool {
        let State::Leader(leadership) = &self.state else { return false };
        let due = leadership.lease_ended && self.settings.leases;
        let able = self.configuration.is_voter(self.replica) && !self.is_limited() && self.term < Term::MAX;
        if !due || !able {
            return false;
        }
        let note_heartbeat_ack = self.supports_leader(now);
        self.step_down(now);
        if note_heartbeat_ack {
            self.become_candidate(now, true);
        }
        true
    }

    /// Returns whether this replica is a majority on its own.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.configuration.is_quorum(self.own_bit())
    }

    /// Lets other replicas campaign first. This leader was in contact with a majority but could not commit, so its own disk may
    /// be at fault.
    fn defer_campaign(&mut self, now: Instant, timeout: Duration) {
        self.flags.set(Flag::DefersCampaign);
        if self.deadline != Instant::NEVER {
            self.deadline = self.deadline.max(now.after(timeout.saturating_mul(2)));
        }
    }

    fn agreed_round(&self, of: impl Fn(&Progress) -> Instant) -> Instant {
        let State::Leader(leadership) = &self.state else { return Instant(0) };
        let own = self.own_index.map(usize::from);
        self.configuration.agreed(|member_index| match leadership.at(own, member_index) {
            Some(peer) => of(peer),
            // The leader always agrees with itself. Its last round would be too low a value, because peers may have acknowledged
            // later coalesced heartbeats, which are not rounds.
            None => Instant::NEVER,
        })
    }
}

impl Leadership {
    /// Starts a heartbeat round whose timestamp is later than that of every earlier round.
    pub(crate) fn start_round(&mut self, now: Instant) {
        self.round = now.max(Instant(self.round.0 + 1));
        let ahead = u32::try_from(self.round.0 - now.0).unwrap_or(u32::MAX);
        self.round_lead_nanos = self.round_lead_nanos.max(ahead);
        self.round_unsent = true;
        for peer in &mut self.peers {
            peer.heartbeat = true;
        }
    }

    /// Returns how long the commit index has not advanced while there were entries to commit.
    fn stalled_for(&mut self, now: Instant, behind: bool) -> Duration {
        let moved = core::mem::take(&mut self.has_progressed);
        if moved || !behind || self.progress_at == Instant(0) {
            self.progress_at = now.max(Instant(1));
        }
        now.since(self.progress_at)
    }
}
