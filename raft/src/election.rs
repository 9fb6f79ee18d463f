//! Elections: pre-votes, votes, and term changes.
//!
//! This module owns the term, the vote and the election deadline. It must never count this replica's own vote before the vote is
//! durable, never let a pre-vote change the term or the vote, and never help to elect a leader while a promise to another leader
//! is in force.

use crate::configuration::Configuration;
use crate::flags::Flag;
use crate::leader::Leadership;
use crate::limit::DiskLoss;
use crate::output::QueuedReply;
use crate::raft::{Ballot, Following, NO_REPLICA, Raft, State};
use crate::types::{Entry, EntryKind, Instant, LogIndex, LogPosition, Member, ReplicaId, Term};
use alloc::boxed::Box;
use bytes::Bytes;

/// Number of election timeouts without a leader after which a replica that cannot campaign asks whether it is still a member.
const MEMBERSHIP_QUERY_TIMEOUTS: u32 = 10;

/// The reason why a replica cannot start an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CampaignError {
    /// The replica is already the leader.
    #[error("this replica is already the leader")]
    Leads,
    /// The replica is not a voter, so it cannot lead.
    #[error("this replica is not a voter in its group")]
    NotVoter,
    /// It is too early for an election. Whenever a follower hears from its leader, it promises to wait for some time
    /// before it starts an election. A replica may also have to wait after a restart, in case it made such a promise
    /// before it stopped.
    #[error("this replica has promised a leader not to start an election yet")]
    Promised {
        /// The time at which the promise expires.
        until: Instant,
    },
    /// The replica's disk lost data that it may have acknowledged ([`DiskLoss`](crate::DiskLoss)), and the replica has
    /// not been repaired yet.
    #[error("this replica's disk lost part of its log, and the replica has not been repaired yet")]
    Limited,
    /// The term has reached its maximum value.
    #[error("the term has reached its maximum value")]
    LastTerm,
}

impl Raft {
    /// Starts a pre-vote now. The replica asks whether it could win an election before it disrupts the group with a new term
    /// (Raft thesis, section 9.6).
    ///
    /// # Errors
    ///
    /// Returns an error if this replica is already the leader, is not eligible to lead, or has promised a leader not to campaign
    /// yet.
    pub fn campaign(&mut self, now: Instant) -> Result<(), CampaignError> {
        if matches!(self.state, State::Leader(_)) {
            return Err(CampaignError::Leads);
        }
        if self.is_limited() {
            return Err(CampaignError::Limited);
        }
        if !self.may_lead() {
            return Err(CampaignError::NotVoter);
        }
        if now < self.promise {
            return Err(CampaignError::Promised { until: self.promise });
        }
        self.reset_deadline(now);
        if self.term == Term::MAX {
            return Err(CampaignError::LastTerm);
        }
        if self.is_forced() {
            // An operator has forced this replica to be a candidate. It waits only for its own vote to become durable.
            return Ok(());
        }
        self.forget_leader();
        // A pre-vote is not binding, so the replica's own pre-vote counts without a disk write.
        let has_failed = !matches!(self.state, State::Follower(_));
        self.state = State::PreCandidate(Ballot { granted: self.own_bit(), requests: self.other_voters(), has_failed });
        self.count_pre_vote(now, self.replica);
        Ok(())
    }

    /// Postpones an expired election deadline by another timeout. Call this when the caller cannot afford to start another
    /// election now. Has no effect on a leader.
    pub fn postpone_election(&mut self, now: Instant) {
        if now >= self.deadline && !matches!(self.state, State::Leader(_)) {
            self.reset_deadline(now);
            if let State::PreCandidate(ballot) = &mut self.state {
                ballot.has_failed = true;
            }
        }
    }

    /// Sets the election priority. If two replicas have equal logs, the replica with the higher priority rejects the other's
    /// pre-vote and campaigns itself. If its first pre-vote times out or is [restarted](Raft::campaign), it ignores its priority
    /// until it is a follower again. The priority is initially zero and is not persisted.
    pub fn set_priority(&mut self, priority: u8) {
        self.priority = priority;
    }

    /// Stops leading or campaigning, without changing the term or sending a message. Call this when the node's log has failed, so
    /// that the peers time out and elect another leader.
    pub fn step_down(&mut self, now: Instant) {
        if !matches!(self.state, State::Follower(_)) {
            if matches!(self.state, State::Leader(_)) {
                self.forget_leader();
            }
            self.become_follower(now);
        }
    }

    /// Replies whether this replica would grant the vote, without changing its term or vote (Raft thesis, section 9.6). It
    /// rejects the pre-vote while it is in contact with a leader, so that a partitioned replica cannot disrupt a healthy group. A
    /// requester that has been removed is also notified of its removal.
    pub(crate) fn handle_pre_vote(&mut self, now: Instant, peer: Member, term: Term, last: LogPosition, priority: u8) {
        let leads = matches!(self.state, State::Leader(_));
        let could = term > self.term || (term == self.term && self.may_vote_for(peer.replica));
        let mut granted = could && now >= self.promise && !leads && self.is_up_to_date(last);
        if granted && self.outranks_candidate(term, last, priority) {
            granted = false;
            // A replica that rejects a pre-vote because of its own higher priority must campaign itself. If it already does, it
            // repeats its request, because the peer may have been unreachable or bound by a promise the first time.
            let bit = self.bit(peer.replica) & self.other_voters();
            match &mut self.state {
                State::PreCandidate(ballot) => ballot.requests |= bit,
                _ => self.deadline = self.deadline.min(now),
            }
        }
        let answered = if granted { term } else { self.term };
        self.queue_reply(QueuedReply::PreVote { to: peer, granted, term: answered });
        if !granted {
            self.notify_non_member(peer);
        }
    }

    /// Notifies a peer that it is not a member, as far as this replica knows. This replica's configuration may be outdated. The
    /// notice therefore only accompanies a rejection, and never replaces a vote that a new member needs.
    fn notify_non_member(&mut self, peer: Member) {
        let (committed, index) = self.committed_configuration();
        let knows = |c: &Configuration| c.member_index(peer.replica).is_some();
        if index.0 > 0 && !knows(committed) && !knows(&self.configuration) {
            self.queue_reply(QueuedReply::NotMember { to: peer, index });
        }
    }

    pub(crate) fn handle_pre_vote_granted(&mut self, now: Instant, peer: Member, term: Term) {
        // A reply to a pre-vote for another term does not count for this campaign.
        if term == self.term.next() {
            self.count_pre_vote(now, peer.replica);
        }
    }

    fn count_pre_vote(&mut self, now: Instant, voter: ReplicaId) {
        let bit = self.bit(voter);
        if let State::PreCandidate(ballot) = &mut self.state {
            ballot.granted |= bit;
            if self.configuration.is_quorum(ballot.granted) {
                self.become_candidate(now, false);
            }
        }
    }

    /// Asks the voters whether this replica is still a member.
    ///
    /// A replica that cannot campaign normally sends nothing unprompted, so it would never learn of a removal that it missed.
    /// After a long time without a leader, it therefore sends a pre-vote request that claims an empty log. The voters reject the
    /// request, and add a `NotMember` notice if they do not know the replica.
    pub(crate) fn query_membership(&mut self) {
        if self.may_campaign() {
            return;
        }
        self.forget_leader();
        let voters = self.other_voters();
        if voters != 0 {
            self.rare().membership_queries = voters;
        }
    }

    /// Handles a notice that this replica missed its removal from the group. The replica stays quiet until a leader contacts it
    /// again. The notice counts only if it refers to a later configuration than the replica's own, or to the replica's own
    /// configuration if that is the one that removed it.
    pub(crate) fn handle_not_member(&mut self, index: LogIndex) {
        // A candidate ignores the notice, because a pre-vote majority or an operator has confirmed that it is a member.
        let waits = matches!(self.state, State::Follower(_) | State::PreCandidate(_));
        if self.leader == NO_REPLICA && waits {
            self.handle_removal(index);
        }
    }

    /// Reports that the committed configuration at `index` does not contain this replica. The information must come from the
    /// replica's own leader, or from a member that the caller asked on behalf of a stopped replica. The replica then starts
    /// no election until a leader contacts it. Has no effect if the replica has a later configuration.
    pub fn handle_removal(&mut self, index: LogIndex) {
        if index > self.configuration_index || (index == self.configuration_index && self.own_index.is_none()) {
            self.forget_leader();
            self.flags.set(Flag::Quiet);
            self.state = State::Follower(Following::default());
            self.deadline = Instant::NEVER;
        }
    }

    /// Grants at most one vote per term, first come first served. The candidate's log must contain every entry that this replica
    /// may have helped to commit (Raft paper, sections 5.2 and 5.4.1). The reply is sent once the vote is durable. A promise to a
    /// leader blocks the vote, unless that leader requested the election.
    pub(crate) fn handle_vote(&mut self, now: Instant, peer: Member, last: LogPosition, transfer: bool) {
        let free = transfer || now >= self.promise;
        let granted = free && self.may_vote_for(peer.replica) && self.is_up_to_date(last);
        if granted {
            if self.vote != peer.replica {
                self.vote = peer.replica;
                self.flags.set(Flag::HardChanged);
            }
            // Only a granted vote resets the election timer (Raft paper, section 5.2), so a candidate that cannot win does not
            // delay other candidates.
            self.reset_deadline(now);
        }
        self.queue_reply(QueuedReply::Vote { to: peer, granted });
    }

    /// Handles the current leader's request that this replica take over.
    pub(crate) fn handle_timeout_now(&mut self, now: Instant, peer: Member, last: LogIndex) {
        let votes = self.configuration.is_voter(self.replica) && !self.is_limited();
        let follows = matches!(self.state, State::Follower(_)) && self.leader == peer.replica;
        if votes && follows && self.log.last_index() >= last && self.term < Term::MAX {
            self.become_candidate(now, true);
        }
    }

    /// Counts a vote for this candidate. Its own vote is counted once it is durable. A candidate that is no longer a member has
    /// no vote to wait for, but its term is still durable, because its vote requests were sent only after that write.
    pub(crate) fn count_vote(&mut self, voter: ReplicaId) {
        let (bit, own) = (self.bit(voter), self.own_bit());
        if let State::Candidate(ballot) = &mut self.state {
            ballot.granted |= bit;
            if ballot.granted & own == own && self.configuration.is_quorum(ballot.granted) {
                self.become_leader();
            }
        }
    }

    /// Counts this candidate's own vote, which has become durable.
    pub(crate) fn count_own_vote(&mut self) {
        if self.is_forced() {
            return self.become_leader();
        }
        self.count_vote(self.replica);
    }

    /// Moves to a later term, in which this replica has not voted. Drops the replies that were pending in the old term, except
    /// for the pre-votes that it has granted for even later terms. A candidate's next pre-vote request can overtake its vote
    /// request, which waits for the disk, and without the reply that candidate would wait for an election timeout.
    pub(crate) fn enter_term(&mut self, term: Term) {
        assert!(term > self.term, "terms never go back");
        self.term = term;
        self.vote = ReplicaId(0);
        self.flags.set(Flag::HardChanged);
        let mut replies = self.rare.as_mut().map(|rare| core::mem::take(&mut rare.replies)).unwrap_or_default();
        replies
            .retain(|reply| matches!(*reply, QueuedReply::PreVote { granted: true, term: asked, .. } if asked > term));
        self.forget_leader();
        replies.into_iter().for_each(|reply| self.queue_reply(reply));
    }

    /// Becomes a follower. A running election timer continues, because only contact with a leader or a granted vote resets it.
    pub(crate) fn become_follower(&mut self, now: Instant) {
        let led = matches!(self.state, State::Leader(_));
        if !matches!(self.state, State::Follower(_)) {
            self.state = State::Follower(Following::default());
        }
        self.flags.clear(Flag::Transfer);
        if let Some(rare) = &mut self.rare {
            (rare.transfer, rare.forced, rare.promotion_target) = (None, None, LogIndex(0));
            rare.evicted_uncommitted = (LogIndex(0), 0);
            rare.membership_queries = 0;
            rare.pending_reads.clear();
            self.free_rare_if_empty();
        }
        if led || self.deadline == Instant::NEVER {
            self.reset_deadline(now);
        }
    }

    /// Picks a random deadline between the minimum and the maximum election timeout, so that split votes are rare (Raft paper,
    /// section 5.2). The deadline is never before the current promise expires. A replica that cannot campaign gets a longer
    /// deadline, at which it [asks](Raft::ask_for_seat) whether it is still a member.
    pub(crate) fn reset_deadline(&mut self, now: Instant) {
        if self.flags.has(Flag::Quiet) || self.limit() == DiskLoss::Amnesia {
            self.deadline = Instant::NEVER;
            return;
        }
        if !self.may_campaign() {
            self.deadline = now.after(self.settings.election_timeout_max.saturating_mul(MEMBERSHIP_QUERY_TIMEOUTS));
            return;
        }
        let (min, max) = self.settings.election_timeout_nanos();
        self.draw_deadline(Instant(now.0.saturating_add(min)).max(self.promise), max - min);
    }

    /// Handles contact from the leader of the current term. This replica abandons any campaign (Raft paper, section 5.2) and
    /// promises not to elect another leader for the minimum election timeout.
    #[inline(always)]
    pub(crate) fn note_leader_contact(&mut self, now: Instant, leader: Member) {
        // A follower of this leader has nothing to abandon. Its leader is a member, because an outsider is in `rare`.
        let follows = self.leader == leader.replica && matches!(self.state, State::Follower(_));
        if !follows || self.rare.is_some() || self.deadline == Instant::NEVER {
            self.follow(now, leader);
        }
        self.flags.clear(Flag::Quiet);
        self.flags.clear(Flag::DefersCampaign);
        self.renew_promise(now);
    }

    /// Promises not to elect another leader for the minimum election timeout after `now`, and resets the deadline.
    #[inline(always)]
    pub(crate) fn renew_promise(&mut self, now: Instant) {
        let (min, max) = self.settings.election_timeout_nanos();
        self.promise = self.promise.max(Instant(now.0.saturating_add(min)));
        let votes = self.configuration.voters & self.own_bit() != 0;
        if votes && self.rare.is_none() && !self.flags.has(Flag::Quiet) {
            self.draw_deadline(self.promise, max - min);
        } else {
            self.reset_deadline(now);
        }
    }

    /// Sets a random deadline from `earliest` to `span` nanoseconds later.
    #[inline(always)]
    fn draw_deadline(&mut self, earliest: Instant, span: u64) {
        self.deadline = Instant(earliest.0.saturating_add(self.random.up_to(span)));
    }

    #[cold]
    fn follow(&mut self, now: Instant, leader: Member) {
        assert!(!matches!(self.state, State::Leader(_)), "a term has one leader");
        self.become_follower(now);
        self.leader = leader.replica;
        let outsider = self.configuration.member_index(leader.replica).is_none().then_some(leader);
        if outsider.is_some() || self.rare.is_some() {
            self.rare().outsider = outsider;
            self.free_rare_if_empty();
        }
    }

    /// Forgets the current leader, and drops all pending replies and read requests.
    pub(crate) fn forget_leader(&mut self) {
        self.leader = NO_REPLICA;
        self.flags.clear(Flag::AcceptanceDue);
        self.flags.clear(Flag::PartialAcceptanceDue);
        self.flags.clear(Flag::HeartbeatReplyDue);
        if let State::Follower(following) = &mut self.state {
            *following = Following::default();
        }
        if let Some(rare) = &mut self.rare {
            rare.replies = alloc::vec::Vec::new();
            rare.membership_queries = 0;
            rare.read_requests = None;
            rare.outsider = None;
            self.free_rare_if_empty();
        }
    }

    /// Returns a member's bit in a mask of members, or zero if `replica` is not a member.
    pub(crate) fn bit(&self, replica: ReplicaId) -> u32 {
        self.configuration.member_index(replica).map_or(0, |member_index| 1 << member_index)
    }

    #[inline]
    pub(crate) fn own_bit(&self) -> u32 {
        self.own_index.map_or(0, |member_index| 1 << member_index)
    }

    /// Returns whether this replica is a voter, or was a voter before a latest configuration that may be uncommitted. In the
    /// second case, this replica may be the only one with that entry, and no replica that lacks the entry may be able to win an
    /// election (Raft thesis, section 4.2.2).
    #[inline]
    fn may_lead(&self) -> bool {
        let votes = (self.configuration.voters | self.configuration.outgoing) & self.own_bit() != 0;
        let pending = self.configuration_index > self.commit;
        votes || (pending && self.former().is_some_and(|(_, former)| former.is_voter(self.replica)))
    }

    /// Returns whether this replica campaigns when its election timer expires.
    #[inline]
    fn may_campaign(&self) -> bool {
        !self.flags.has(Flag::Quiet) && !self.is_limited() && self.may_lead()
    }

    fn is_forced(&self) -> bool {
        self.rare.as_ref().is_some_and(|rare| rare.forced.is_some())
    }

    fn may_vote_for(&self, candidate: ReplicaId) -> bool {
        match self.vote {
            ReplicaId(0) => self.leader == NO_REPLICA,
            voted => voted == candidate,
        }
    }

    /// Returns whether a log that ends at `last` contains every entry that this replica may have helped to commit.
    fn is_up_to_date(&self, last: LogPosition) -> bool {
        last.at_least_as_new_as(self.log.last()) && self.meets_bound(last)
    }

    /// Returns whether this replica should lead instead of the candidate, because it has an equal log and a higher priority.
    /// A replica whose own attempt has failed may be unable to reach a quorum, so it must no longer block other candidates.
    fn outranks_candidate(&self, term: Term, last: LogPosition, priority: u8) -> bool {
        let could_win =
            matches!(self.state, State::Follower(_) | State::PreCandidate(Ballot { has_failed: false, .. }));
        let able = could_win && self.may_campaign() && !self.flags.has(Flag::DefersCampaign);
        // A candidate in a later term would reject this replica's own pre-vote.
        let is_current = term.0 <= self.term.0.saturating_add(1);
        able && is_current && self.priority > priority && last == self.log.last()
    }

    fn other_voters(&self) -> u32 {
        (self.configuration.voters | self.configuration.outgoing) & !self.own_bit()
    }

    pub(crate) fn become_candidate(&mut self, now: Instant, transfer: bool) {
        self.enter_term(self.term.next());
        self.vote = self.replica;
        self.state = State::Candidate(Ballot { requests: self.other_voters(), ..Ballot::default() });
        self.flags.clear(Flag::Transfer);
        if transfer {
            self.flags.set(Flag::Transfer);
        }
        self.reset_deadline(now);
    }

    fn become_leader(&mut self) {
        let uncommitted = self.log.bytes_between(self.commit, self.log.last_index());
        let next = self.log.last_index().next();
        let peers = self.configuration.members().len() - usize::from(self.own_index.is_some());
        self.state = State::Leader(Box::new(Leadership::new(peers, next, uncommitted)));
        self.leader = self.replica;
        if self.own_index.is_none() {
            // This replica was elected although it is being removed, because its removal is not committed yet.
            let node = self.former().and_then(|(_, former)| former.node_of(self.replica)).unwrap_or_default();
            self.rare().outsider = Some(Member { replica: self.replica, node });
        }
        // The candidate's deadline stays in place and triggers the new leader's first quorum check.
        self.flags.clear(Flag::Transfer);
        if let Some(forced) = self.rare.as_mut().and_then(|rare| rare.forced.take()) {
            self.abandon_bound(next);
            self.free_rare_if_empty();
            return self.append_configuration(forced, Bytes::new(), true);
        }
        // Entries of earlier terms are committed only together with an entry of the current term (Raft paper, sections 5.4.2 and
        // 8).
        self.append_as_leader(Entry { term: self.term, index: next, kind: EntryKind::Empty, data: Bytes::new() });
    }
}
