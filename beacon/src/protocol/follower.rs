//! Handling of a leader's heartbeats.

use super::election::number;
use super::{Protocol, Rejection, State};
use crate::config::BeaconConfig;
use crate::configuration::{Configuration, Stamp, Term, Version};
use crate::wire::raft::{HBeat, HBeatReturn};
use std::time::Duration;

/// The reason why a heartbeat fails with an error. Its sender is not accepted as a leader.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HeartbeatError {
    #[error("leaderId is empty: a heartbeat must name its leader")]
    NoLeader,
    #[error("{0:?} is not a member: add this id to the setting CLUSTER on every member, or correct the sender's id")]
    NotMember(String),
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
    /// Handles a heartbeat, and accepts its configuration if that is newer.
    ///
    /// # Errors
    /// The heartbeat cannot come from a valid leader. It has not changed the durable state.
    pub(crate) fn handle_heartbeat(&mut self, now: Duration, beat: &HBeat) -> Result<HBeatReturn, HeartbeatError> {
        if beat.term < 0 {
            return Ok(self.answer_probe(now, beat));
        }
        let sender = self.sender(&beat.leader_id);
        let term = self.validate_term(beat.term);
        let version = number(beat.version, Version::new);
        let (leader, term, version) = match (sender, term, version) {
            (Ok(leader), Ok(term), Ok(version)) => (leader, term, version),
            (Err(rejection), ..) | (_, Err(rejection), _) | (.., Err(rejection)) => {
                return Err(self.reject_heartbeat(rejection, beat));
            }
        };
        // Accept any size that a leader can publish. The local `configuration_bytes_max` limits only this member's
        // publications.
        let bytes = beat.config.len();
        let max = BeaconConfig::CONFIGURATION_BYTES_MAX;
        if bytes > max {
            self.reject(Rejection::Malformed, leader.as_str());
            return Err(HeartbeatError::TooLarge { bytes, max });
        }
        if !self.is_recognised(&leader, beat.store) {
            return Err(HeartbeatError::OtherStore(leader.to_string()));
        }
        if term < self.durable.term {
            self.reject(Rejection::OldTerm, leader.as_str());
            return Ok(self.answer(false));
        }
        if term > self.durable.term {
            self.enter(now, term);
        }
        if self.durable.leader.as_ref().is_some_and(|known| *known != leader) {
            // A leader that runs the Go package moves on to the next term when it is rejected with its own term.
            self.reject(Rejection::SecondLeader, leader.as_str());
            return Ok(self.answer(false));
        }
        if self.durable.leader.is_none() {
            self.durable.leader = Some(leader.clone());
            self.is_unsaved = true;
        }
        self.follow(now, Some(leader));
        self.last_contact = Some(now);
        self.wait_for_leader(now);
        let stamp = Stamp { term, version };
        if self.is_stuck(now, stamp)
            && let Some(next) = term.next()
        {
            self.reject(Rejection::Contradicted, beat.leader_id.as_str());
            self.enter(now, next);
            return Ok(self.answer(false));
        }
        // A leader of another implementation sends empty bytes if it has no configuration. Keep the current configuration.
        if stamp > self.durable.configuration.stamp && !beat.config.is_empty() {
            self.take(Configuration { stamp, bytes: beat.config.clone() });
        }
        Ok(self.answer(true))
    }

    /// Returns whether the leader has sent only stamps older than this member's for a whole election timeout. In that case,
    /// either the stored configuration was forged in the leader's name, or the leader restarted and lost its state. This member
    /// would ignore the leader's publications until the next term.
    fn is_stuck(&mut self, now: Duration, claimed: Stamp) -> bool {
        if claimed >= self.durable.configuration.stamp {
            self.contradicted = None;
            return false;
        }
        now >= *self.contradicted.get_or_insert(now) + self.settings.election_timeout_min
    }

    /// Invariant: a rejection never carries a lower term than the heartbeat, because a leader that runs the Go package would
    /// adopt it.
    fn answer(&self, success: bool) -> HBeatReturn {
        HBeatReturn {
            term: self.durable.term.get(),
            success,
            store: self.durable.store.to_wire(),
            remembered: 0,
            hears_leader: matches!(self.state, State::Leading(_)),
        }
    }

    fn reject_heartbeat(&mut self, rejection: Rejection, beat: &HBeat) -> HeartbeatError {
        self.reject(rejection, &beat.leader_id);
        // The name is untrusted, so truncate it to the maximum length of a member id.
        let name = || beat.leader_id.chars().take(crate::MemberId::BYTES_MAX).collect();
        match rejection {
            Rejection::NotMember => HeartbeatError::NotMember(name()),
            Rejection::OwnId => HeartbeatError::OwnId(name()),
            _ if beat.leader_id.is_empty() => HeartbeatError::NoLeader,
            _ => HeartbeatError::Number { term: beat.term, version: beat.version },
        }
    }
}
