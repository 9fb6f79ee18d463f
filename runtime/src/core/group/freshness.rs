//! Tracks the age of a replica's state, for reads with bounded staleness.
//!
//! A replica learns its age only from read-index responses. A response gives an index that covers everything committed at the
//! time of the request. That time comes from this node's own clock, so neither clock skew nor slow messages can make the state
//! look newer than it is. Heartbeats do not provide this information: a coalesced heartbeat only identifies the leader, and the
//! commit index in an individual heartbeat is capped at what this replica has acknowledged.

use super::reads::Wait;
use raftyard_raft::{Instant, LogIndex, Raft, ReadError, ReadState, ReadTicket};
use std::time::Duration;

/// A replica's knowledge of its age. Empty until the first stale read.
#[derive(Debug, Default)]
pub(in crate::core) struct Freshness {
    /// A time and an index that covers everything committed at that time. The replica has applied this index.
    held: Option<(Instant, LogIndex)>,
    /// Like `held`, and at least as recent, but the replica may not have applied the index yet.
    known: Option<(Instant, LogIndex)>,
    /// The time and ticket of the read-index request in flight, if any.
    asked: Option<(Instant, ReadTicket)>,
}

impl Freshness {
    /// Starts a read that must observe everything committed more than `staleness_max` ago.
    pub(in crate::core) fn begin_read(
        &mut self,
        raft: &mut Raft,
        now: Instant,
        staleness_max: Duration,
    ) -> Result<Wait, ReadError> {
        self.take_answer(raft);
        if let Some((at, _)) = self.known
            && now.since(at) > staleness_max / 2
            && self.asked.is_none()
        {
            // Refresh early, so that the response arrives before a reader needs it. An error is ignored, because this read may
            // succeed without a leader.
            let _ = self.ask(raft, now);
        }
        let known = [self.held, self.known].into_iter().flatten().find(|(at, _)| now.since(*at) <= staleness_max);
        if let Some((_, index)) = known {
            return Ok(Wait::Applied(index));
        }
        match self.asked {
            None => self.ask(raft, now).map(Wait::Ticket),
            Some((at, ticket)) if now.since(at) <= staleness_max => Ok(Wait::Ticket(ticket)),
            // Keep tracking the earlier request. Its response arrives first, and is recent enough for other reads.
            Some(_) => raft.read_index(now).map(Wait::Ticket),
        }
    }

    fn ask(&mut self, raft: &mut Raft, now: Instant) -> Result<ReadTicket, ReadError> {
        let ticket = raft.read_index(now)?;
        self.asked = Some((now, ticket));
        Ok(ticket)
    }

    pub(super) fn take_answer(&mut self, raft: &Raft) {
        if self.known.is_some_and(|(_, index)| index <= raft.applied()) {
            self.held = self.known;
        }
        let Some((at, ticket)) = self.asked else { return };
        match raft.read_state(&ticket) {
            ReadState::Waiting => return,
            ReadState::Ready(index) => self.known = Some((at, index)),
            ReadState::Lost => {}
        }
        self.asked = None;
    }
}
