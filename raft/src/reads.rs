//! Linearizable reads without a log write (Raft thesis, section 6.4). A read uses either a lease or a read index, which a
//! follower requests from its leader.
//!
//! Only heartbeats that were sent after a request arrived can confirm its read index. A delayed or duplicated acknowledgement of
//! an earlier heartbeat does not prove current leadership (etcd-io/raft#397). The leader stores nothing for a local read, because
//! the ticket identifies the heartbeat round that must be acknowledged.

use crate::output::QueuedReply;
use crate::raft::{NO_REPLICA, Raft, State, leader_hint};
use crate::types::{Instant, LogIndex, Member, Term};

/// A read that is waiting for its read index. Call [`Raft::read_state`] after every turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadTicket {
    term: Term,
    wants: Wants,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wants {
    /// On the leader: a majority must acknowledge this round or a later round.
    Round { round: Instant, index: LogIndex },
    /// On a follower: the leader must respond to this request or a later request.
    Request { id: u64 },
}

/// The state of a pending read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadState {
    /// Not confirmed yet.
    Waiting,
    /// The read can be served once the state machine has applied this index.
    Ready(LogIndex),
    /// The leader changed or could not provide an index. Retry the read.
    Lost,
}

/// The reason why this replica cannot serve a read now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This replica is not the leader. For a read index, it also has no known leader to ask.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Member>,
    },
    /// The leader has not committed an entry in its term yet, so its commit index may be outdated. Retry soon.
    #[error("the leader has not committed an entry in its term yet; try again soon")]
    NoCommitYet,
    /// Leases are off ([`Settings::leases`](crate::Settings::leases)).
    #[error("leases are disabled")]
    LeasesOff,
    /// The leader holds no lease. Either no majority has recently made a durable promise not to elect another leader, or a
    /// leadership transfer has ended the lease.
    #[error("the leader currently holds no lease")]
    NoLease,
}

/// A follower's read index requests to its leader. One request is in flight at a time, and many readers share it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRequests {
    /// The id of the latest request, whether or not it has a response.
    id: u64,
    /// The request has no response yet.
    pub(crate) open: bool,
    /// The request must be sent or resent.
    pub(crate) must_send: bool,
    /// The request has been sent, so a new reader must wait for the next request.
    sent: bool,
    /// Readers are waiting for the next request.
    more: bool,
    /// The id and the result of the latest response.
    answer: Option<(u64, Option<LogIndex>)>,
}

/// A member's read index request that this leader has yet to confirm.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRead {
    to: Member,
    id: u64,
    round: Instant,
    index: LogIndex,
}

impl Raft {
    /// Requests a read index that covers every entry committed before this call. On the leader, this takes one heartbeat round,
    /// which all readers of a turn share. On a follower, it also takes a round trip to the leader.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no known leader, or if this replica is a leader that has not committed an entry in its term.
    pub fn read_index(&mut self, now: Instant) -> Result<ReadTicket, ReadError> {
        let term = self.term;
        if matches!(self.state, State::Leader(_)) {
            let (round, index) = self.confirm(now)?;
            return Ok(ReadTicket { term, wants: Wants::Round { round, index } });
        }
        if self.leader == NO_REPLICA {
            return Err(ReadError::NotLeader { leader: None });
        }
        // Mix in the time, so that a restarted replica uses different request ids.
        let first = now.0.rotate_left(32) ^ u64::from(self.random.next());
        let requests = self.rare().read_requests.get_or_insert(ReadRequests {
            id: first,
            open: false,
            must_send: false,
            sent: false,
            more: false,
            answer: None,
        });
        Ok(ReadTicket { term, wants: Wants::Request { id: requests.join() } })
    }

    /// Checks whether [`read_index`](Raft::read_index) would succeed now.
    ///
    /// # Errors
    ///
    /// Returns the error that `read_index` would return.
    pub fn may_read_index(&self) -> Result<(), ReadError> {
        match self.state {
            State::Leader(_) if !self.knows_commit() => Err(ReadError::NoCommitYet),
            _ if self.leader == NO_REPLICA => Err(ReadError::NotLeader { leader: None }),
            _ => Ok(()),
        }
    }

    /// Returns the state of a pending read.
    #[must_use]
    pub fn read_state(&self, ticket: &ReadTicket) -> ReadState {
        if ticket.term != self.term {
            return ReadState::Lost;
        }
        match ticket.wants {
            Wants::Round { round, index } => match self.state {
                State::Leader(_) if self.confirmed() >= round => ReadState::Ready(index),
                State::Leader(_) => ReadState::Waiting,
                _ => ReadState::Lost,
            },
            Wants::Request { id } => match self.rare.as_ref().and_then(|rare| rare.read_requests.as_ref()) {
                None => ReadState::Lost,
                Some(requests) => requests.state(id),
            },
        }
    }

    /// Returns a read index immediately, based on the leader's lease and without any message. This is safe only if no clock
    /// drifts by more than [`Settings::clock_drift_max_ppm`](crate::Settings::clock_drift_max_ppm).
    ///
    /// # Errors
    ///
    /// Returns an error if this replica is not the leader, has not committed an entry in its term, or holds no lease.
    pub fn lease_read(&self, now: Instant) -> Result<LogIndex, ReadError> {
        if !matches!(self.state, State::Leader(_)) {
            return Err(ReadError::NotLeader { leader: self.leader() });
        }
        if !self.settings.leases {
            return Err(ReadError::LeasesOff);
        }
        if !self.knows_commit() {
            return Err(ReadError::NoCommitYet);
        }
        if self.holds_lease(now) { Ok(self.commit) } else { Err(ReadError::NoLease) }
    }

    /// Handles a member's request for a read index.
    pub(crate) fn handle_read_request(&mut self, now: Instant, peer: Member, id: u64) {
        let known = |asked: &&PendingRead| asked.to == peer && asked.id == id;
        if self.rare.as_ref().is_some_and(|rare| rare.pending_reads.iter().any(|asked| known(&asked))) {
            return;
        }
        match self.confirm(now) {
            Ok((round, index)) => {
                let asked = &mut self.rare().pending_reads;
                asked.retain(|asked| asked.to != peer);
                asked.push(PendingRead { to: peer, id, round, index });
                self.respond_to_reads();
            }
            Err(_) => self.queue_reply(QueuedReply::Read { to: peer, id, index: None }),
        }
    }

    /// Handles the leader's response to a read index request.
    pub(crate) fn handle_read_answer(&mut self, id: u64, index: Option<LogIndex>) {
        if let Some(requests) = self.rare.as_mut().and_then(|rare| rare.read_requests.as_mut())
            && requests.open
            && requests.id == id
        {
            requests.take(index);
        }
    }

    /// Resends the open request, which may have been lost. Called when the leader is known to be alive. Returns whether there is
    /// an open request.
    pub(crate) fn resend_read_request(&mut self) -> bool {
        let requests = self.rare.as_mut().and_then(|rare| rare.read_requests.as_mut()).filter(|requests| requests.open);
        requests.map(|requests| requests.must_send = true).is_some()
    }

    /// Responds to the requests whose heartbeat round a majority has acknowledged.
    pub(crate) fn respond_to_reads(&mut self) {
        if self.rare.as_ref().is_none_or(|rare| rare.pending_reads.is_empty()) {
            return;
        }
        let confirmed = self.confirmed();
        let asked = core::mem::take(&mut self.rare().pending_reads);
        for PendingRead { to, id, round, index } in asked {
            if round <= confirmed {
                self.queue_reply(QueuedReply::Read { to, id, index: Some(index) });
            } else {
                self.rare().pending_reads.push(PendingRead { to, id, round, index });
            }
        }
        self.free_rare_if_empty();
    }

    /// The request to be sent to the leader now.
    pub(crate) fn next_read_request(&mut self) -> Option<u64> {
        let requests = self.rare.as_mut()?.read_requests.as_mut()?;
        if !core::mem::take(&mut requests.must_send) {
            return None;
        }
        requests.sent = true;
        Some(requests.id)
    }

    /// Returns the commit index, and the heartbeat round that will confirm it. That round is sent after this call.
    fn confirm(&mut self, now: Instant) -> Result<(Instant, LogIndex), ReadError> {
        if !self.knows_commit() {
            return Err(match self.state {
                State::Leader(_) => ReadError::NoCommitYet,
                _ => ReadError::NotLeader { leader: self.leader() },
            });
        }
        let commit = self.commit;
        let State::Leader(leadership) = &mut self.state else {
            return Err(ReadError::NotLeader { leader: self.leader() });
        };
        // The read can join a round that is still entirely unsent, because that round leaves after the request. However, the
        // round's timestamp must not be older than the request. Otherwise, a coalesced heartbeat that was sent between the two
        // could confirm the read.
        let joins = leadership.round_unsent && leadership.round >= now;
        if !joins {
            leadership.start_round(now);
        }
        Ok((leadership.round, commit))
    }
}

impl ReadRequests {
    /// Returns the id of the request that a new reader must wait for.
    fn join(&mut self) -> u64 {
        if self.open && self.sent {
            self.more = true;
            return self.id.wrapping_add(1);
        }
        if !self.open {
            self.next();
        }
        self.id
    }

    fn next(&mut self) {
        self.id = self.id.wrapping_add(1);
        (self.open, self.must_send, self.sent, self.more) = (true, true, false, false);
    }

    fn take(&mut self, index: Option<LogIndex>) {
        self.answer = Some((self.id, index));
        (self.open, self.must_send) = (false, false);
        if self.more {
            self.next();
        }
    }

    fn state(&self, id: u64) -> ReadState {
        // The ids of one `ReadRequests` are consecutive, and may wrap around.
        let reaches = |last: u64| last.wrapping_sub(id) < u64::MAX / 2;
        match self.answer {
            Some((answered, index)) if reaches(answered) => index.map_or(ReadState::Lost, ReadState::Ready),
            // No reader waits for an id after the next request. Such an id belongs to an earlier `ReadRequests`.
            _ if reaches(self.id.wrapping_add(1)) => ReadState::Waiting,
            _ => ReadState::Lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_from_an_earlier_request_sequence_never_waits() {
        let fresh =
            ReadRequests { id: u64::MAX - 1, open: false, must_send: false, sent: false, more: false, answer: None };
        let mut requests = fresh;
        let first = requests.join();
        assert_eq!((first, requests.join(), requests.state(first)), (u64::MAX, first, ReadState::Waiting));
        requests.sent = true;
        let second = requests.join();
        assert_eq!((second, requests.state(second)), (0, ReadState::Waiting), "ids wrap around");
        assert_eq!(requests.state(1), ReadState::Lost, "this id was never issued");
        requests.take(Some(LogIndex(7)));
        assert_eq!(
            (requests.state(first), requests.state(second)),
            (ReadState::Ready(LogIndex(7)), ReadState::Waiting)
        );
        assert_eq!(requests.state(first.wrapping_sub(9)), ReadState::Ready(LogIndex(7)), "an earlier read is served");
        requests.take(None);
        assert_eq!((requests.state(second), requests.state(9)), (ReadState::Lost, ReadState::Lost));
    }
}
