//! Elections: pre-vote probes, requesting votes, and granting votes.

use super::{Output, Protocol, Rejection, State};
use crate::configuration::{Stamp, Term, Version};
use crate::member::MemberId;
use crate::wire::raft::{HBeatReturn, ReqVote, ReqVoteReturn};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl Protocol {
    /// Starts a pre-vote after the election timeout. Probing first prevents a member that was partitioned from deposing a
    /// leader with which the other members are still in contact.
    pub(super) fn probe(&mut self, now: Duration) {
        self.leader = None;
        self.retry_later(now);
        if let Some(trouble) = self.trouble() {
            return self.outputs.push(Output::Problem(trouble));
        }
        let consents = BTreeSet::from([self.settings.id.clone()]);
        self.state = State::Probing { consents, highest: self.durable.term, beyond: BTreeMap::new() };
        for other in &self.settings.others {
            self.outputs.push(Output::Heartbeat(other.clone(), self.probe_request()));
        }
        self.campaign_if_majority_consents(now);
    }

    /// Schedules the next attempt at a random time, so that competing candidates diverge. The delay is shorter than the
    /// election timeout, because it is already known that there is no leader.
    fn retry_later(&mut self, now: Duration) {
        let min = self.settings.election_timeout_min;
        self.election_deadline = now + self.random.between(min / 4, min);
    }

    /// Counts a probe response as consent if its sender has no leader, and tracks the highest term, which the election must
    /// exceed.
    pub(super) fn count_pre_vote(&mut self, now: Duration, from: &MemberId, answer: &HBeatReturn) {
        let Ok(term) = self.validate_term(answer.term) else {
            self.reject(Rejection::NumberTooHigh, from.as_str());
            return self.catch_up(now, from, answer.term);
        };
        let State::Probing { consents, highest, .. } = &mut self.state else { return };
        *highest = term.max(*highest);
        if !answer.hears_leader {
            consents.insert(from.clone());
        }
        self.campaign_if_majority_consents(now);
    }

    /// Adopts a term that `believe` rejected as too far ahead, once a majority has reported such a term.
    fn catch_up(&mut self, now: Duration, from: &MemberId, term: i32) {
        let (State::Probing { beyond, .. }, Some(term)) = (&mut self.state, Term::new(term)) else { return };
        beyond.insert(from.clone(), term);
        if beyond.len() >= self.settings.majority() {
            let lowest = *beyond.values().min().expect("a majority is not empty");
            self.enter(now, lowest);
        }
    }

    fn campaign_if_majority_consents(&mut self, now: Duration) {
        let State::Probing { consents, highest, .. } = &self.state else { return };
        if consents.len() < self.settings.majority() {
            return;
        }
        let Some(term) = highest.next() else {
            return self.reject(Rejection::NumberTooHigh, self.settings.id.clone().as_str());
        };
        let last_leader = self.durable.leader.clone();
        self.enter(now, term);
        self.durable.vote = Some(self.settings.id.clone());
        self.state = State::Campaigning { votes: BTreeSet::from([self.settings.id.clone()]) };
        self.retry_later(now);
        let stamp = self.durable.configuration.stamp;
        let request = ReqVote {
            term: term.get(),
            candidate_id: self.settings.id.to_string(),
            url: self.settings.url.clone(),
            last_leader_id: last_leader.map(|leader| leader.to_string()).unwrap_or_default(),
            last_version: stamp.version.get(),
            last_term: stamp.term.get(),
            // The Go package grants a second vote in a term to a request with an earlier timestamp. The maximum never wins one.
            timestamp: i64::MAX,
            store: self.durable.store.to_wire(),
        };
        for other in &self.settings.others {
            self.outputs.push(Output::Vote(other.clone(), request.clone()));
        }
        self.lead_if_elected(now);
    }

    /// Handles a vote request. Even an invalid request gets a normal response, because the Go package treats an error as a
    /// member that is down.
    pub(crate) fn handle_vote(&mut self, now: Duration, request: &ReqVote) -> ReqVoteReturn {
        let judged = self.check_vote_request(now, request);
        if let Err(rejection) = judged {
            self.reject(rejection, &request.candidate_id);
        }
        ReqVoteReturn {
            term: self.durable.term.get(),
            vote_granted: judged.is_ok(),
            store: self.durable.store.to_wire(),
        }
    }

    fn check_vote_request(&mut self, now: Duration, request: &ReqVote) -> Result<(), Rejection> {
        let candidate = self.sender(&request.candidate_id)?;
        let term = self.validate_term(request.term)?;
        let last =
            Stamp { term: number(request.last_term, Term::new)?, version: number(request.last_version, Version::new)? };
        self.recognise(&candidate, request.store)?;
        if term < self.durable.term {
            return Err(Rejection::OldTerm);
        }
        if term > self.durable.term {
            self.enter(now, term);
        }
        if !self.durable.admitted {
            return Err(Rejection::NotAdmitted);
        }
        let is_other = |member: &Option<MemberId>| member.as_ref().is_some_and(|member| *member != candidate);
        if is_other(&self.durable.vote) || is_other(&self.durable.leader) {
            return Err(Rejection::VoteGiven);
        }
        if last < self.durable.configuration.stamp {
            return Err(Rejection::OldConfiguration);
        }
        if self.durable.vote.is_none() {
            self.durable.vote = Some(candidate);
            self.is_unsaved = true;
        }
        self.wait_for_leader(now);
        Ok(())
    }

    /// Handles the response to a vote request that was sent in term `asked`.
    pub(crate) fn handle_vote_answer(&mut self, now: Duration, from: &MemberId, asked: Term, answer: &ReqVoteReturn) {
        if !self.is_current_response(now, from, answer.store, answer.term) {
            return;
        }
        if let State::Campaigning { votes } = &mut self.state
            && answer.vote_granted
            && asked == self.durable.term
        {
            votes.insert(from.clone());
            self.lead_if_elected(now);
        }
    }

    fn lead_if_elected(&mut self, now: Duration) {
        if let State::Campaigning { votes } = &self.state
            && votes.len() >= self.settings.majority()
        {
            self.lead(now);
        }
    }

    /// Validates the sender id of a request.
    pub(super) fn sender(&self, id: &str) -> Result<MemberId, Rejection> {
        if id.is_empty() {
            return Err(Rejection::Malformed);
        }
        if id == self.settings.id.as_str() {
            return Err(Rejection::OwnId);
        }
        self.other(id).ok_or(Rejection::NotMember)
    }
}

/// Validates a term or version from the wire.
pub(super) fn number<T>(raw: i32, new: impl Fn(i32) -> Option<T>) -> Result<T, Rejection> {
    let rejection = if raw < 0 { Rejection::Malformed } else { Rejection::NumberTooHigh };
    new(raw).ok_or(rejection)
}
