//! What a member does with a leader's heartbeat.

use super::election::number;
use super::{Protocol, Refusal, State};
use crate::beacon::config::BeaconConfig;
use crate::beacon::configuration::{Configuration, Stamp, Term, Version};
use crate::beacon::planted::{Bug, is_planted};
use crate::beacon::wire::raft::{HBeat, HBeatReturn};
use std::time::Duration;

/// Why a heartbeat gets no answer but an error: whoever sent it leads nobody here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HeartbeatError {
    #[error("leaderId is empty: a heartbeat must name its leader")]
    NoLeader,
    #[error("{0:?} is not a member: add it to CLUSTER on every member, or correct the sender's id")]
    Stranger(String),
    #[error("two members have the id {0:?}: give one of them a different id")]
    OwnId(String),
    #[error(
        "the data directory of member {0:?} has changed: use the original directory, or replace the member with one \
         that has a new id"
    )]
    OtherStore(String),
    #[error("term = {term}, version = {version}: both must be between 0 and {}", Term::MAX)]
    Number { term: i32, version: i32 },
    #[error("the configuration has {bytes} bytes, but the maximum is {max}")]
    TooLarge { bytes: usize, max: usize },
}

impl Protocol {
    /// Takes a heartbeat, with the configuration in it if that is newer.
    ///
    /// # Errors
    /// It comes from no leader that there could be. It changed nothing.
    pub(crate) fn handle_heartbeat(&mut self, now: Duration, beat: &HBeat) -> Result<HBeatReturn, HeartbeatError> {
        if beat.term < 0 {
            return Ok(self.answer_question(now, beat));
        }
        let sender = self.sender(&beat.leader_id);
        let term = self.believe(beat.term);
        let version = number(beat.version, Version::new);
        let (leader, term, version) = match (sender, term, version) {
            (Ok(leader), Ok(term), Ok(version)) => (leader, term, version),
            (Err(refusal), ..) | (_, Err(refusal), _) | (.., Err(refusal)) => return Err(self.reject(refusal, beat)),
        };
        // Whatever the leader published counts. What this member would publish itself has limits of its own.
        let bytes = beat.config.len();
        let max = if is_planted(Bug::LimitForAll) {
            self.settings.configuration_bytes_max
        } else {
            BeaconConfig::CONFIGURATION_BYTES_MAX
        };
        if bytes > max {
            self.refuse(Refusal::Malformed, leader.as_str());
            return Err(HeartbeatError::TooLarge { bytes, max });
        }
        if !self.is_recognised(&leader, beat.store) {
            return Err(HeartbeatError::OtherStore(leader.to_string()));
        }
        if term < self.durable.term {
            self.refuse(Refusal::OldTerm, leader.as_str());
            return Ok(self.answer(false));
        }
        if term > self.durable.term {
            self.enter(now, term);
        }
        if self.durable.leader.as_ref().is_some_and(|known| *known != leader) {
            // Refused with its own term, a leader of another make moves on to the next one.
            self.refuse(Refusal::SecondLeader, leader.as_str());
            return Ok(self.answer(false));
        }
        if self.durable.leader.is_none() {
            self.durable.leader = Some(leader.clone());
            self.is_unsaved = true;
        }
        self.follow(now, Some(leader));
        self.heard = Some(now);
        self.wait_for_leader(now);
        let stamp = Stamp { term, version };
        if self.is_stuck(now, stamp)
            && let Some(next) = term.next()
        {
            self.refuse(Refusal::Contradicted, beat.leader_id.as_str());
            self.enter(now, next);
            return Ok(self.answer(false));
        }
        // Empty bytes are a sign of life from a member of another make that has nothing, and no reason to forget.
        if stamp > self.durable.configuration.stamp && !beat.config.is_empty() {
            self.take(Configuration { stamp, bytes: beat.config.clone() });
        }
        Ok(self.answer(true))
    }

    /// Whether the term's leader has long said nothing but what is older than what this member has. So it never sent that: somebody did
    /// in its name, or it began anew and forgot. Nothing that it publishes would be taken before another term.
    fn is_stuck(&mut self, now: Duration, said: Stamp) -> bool {
        if said >= self.durable.configuration.stamp {
            self.contradicted = None;
            return false;
        }
        now >= *self.contradicted.get_or_insert(now) + self.settings.election_timeout_min
    }

    /// Invariant: a refusal never names a lower term than the heartbeat's. A leader of another make would go back to it.
    fn answer(&self, success: bool) -> HBeatReturn {
        HBeatReturn {
            term: self.durable.term.get(),
            success,
            store: self.durable.store.to_wire(),
            remembered: 0,
            hears_leader: matches!(self.state, State::Leading(_)),
        }
    }

    fn reject(&mut self, refusal: Refusal, beat: &HBeat) -> HeartbeatError {
        self.refuse(refusal, &beat.leader_id);
        // The name comes from a stranger: no more of it is repeated than a member's can have.
        let name = || beat.leader_id.chars().take(crate::beacon::MemberId::BYTES_MAX).collect();
        match refusal {
            Refusal::Stranger => HeartbeatError::Stranger(name()),
            Refusal::OwnId => HeartbeatError::OwnId(name()),
            _ if beat.leader_id.is_empty() => HeartbeatError::NoLeader,
            _ => HeartbeatError::Number { term: beat.term, version: beat.version },
        }
    }
}
