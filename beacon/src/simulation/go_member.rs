//! A model of the Go package as docs/beacon.md describes it. It persists nothing, can vote twice in a term, counts a majority
//! only among the members that respond, and starts each term as leader with version 0.

use super::world::{Call, Reply};
use crate::member::MemberId;
use crate::wire::raft::{HBeat, HBeatReturn, ReqVote, ReqVoteReturn};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(1500);
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// How long a candidate collects votes.
const COUNT_FOR: Duration = Duration::from_millis(300);

#[derive(Debug, PartialEq)]
enum Role {
    Follower,
    Candidate { since: Duration, answered: usize, granted: usize },
    Leader,
}

#[derive(Debug)]
pub(super) struct GoMember {
    id: MemberId,
    others: BTreeSet<MemberId>,
    role: Role,
    term: i32,
    leader: String,
    version: i32,
    config: Bytes,
    voted: Option<(String, i64)>,
    last_contact: Duration,
    checked: Duration,
}

impl GoMember {
    pub(super) fn new(id: &MemberId, others: &BTreeSet<MemberId>, now: Duration) -> GoMember {
        GoMember {
            id: id.clone(),
            others: others.clone(),
            role: Role::Follower,
            term: 0,
            leader: String::new(),
            version: 0,
            config: Bytes::from_static(b"go: 0\n"),
            voted: None,
            last_contact: now,
            checked: now,
        }
    }

    pub(super) fn tick(&mut self, now: Duration) -> Vec<(MemberId, Call)> {
        match self.role {
            Role::Leader => return self.heartbeats(),
            Role::Candidate { since, answered, granted } if now >= since + COUNT_FOR => {
                // It needs a majority of the members that responded, including itself. With no responses, it elects itself.
                let is_elected = (granted + 1) * 2 > answered + 1;
                self.role = if is_elected { Role::Leader } else { Role::Follower };
                if is_elected {
                    self.version = 0;
                    return self.heartbeats();
                }
            }
            Role::Follower if now >= self.checked + CHECK_INTERVAL => {
                self.checked = now;
                if now >= self.last_contact + TIMEOUT {
                    return self.campaign(now);
                }
            }
            _ => {}
        }
        Vec::new()
    }

    fn campaign(&mut self, now: Duration) -> Vec<(MemberId, Call)> {
        let last_term = self.term;
        self.term = self.term.saturating_add(1);
        self.role = Role::Candidate { since: now, answered: 0, granted: 0 };
        let timestamp = now.as_nanos() as i64;
        self.voted = Some((self.id.to_string(), timestamp));
        let request = ReqVote {
            term: self.term,
            candidate_id: self.id.to_string(),
            url: format!("{}:1", self.id),
            last_leader_id: self.leader.clone(),
            last_version: self.version,
            last_term,
            timestamp,
            store: 0,
        };
        self.others.iter().map(|other| (other.clone(), Call::Vote(request.clone()))).collect()
    }

    fn heartbeats(&self) -> Vec<(MemberId, Call)> {
        let beat = HBeat {
            term: self.term,
            leader_id: self.id.to_string(),
            version: self.version,
            config: self.config.clone(),
            store: 0,
        };
        self.others.iter().map(|other| (other.clone(), Call::Heartbeat(beat.clone()))).collect()
    }

    pub(super) fn answer(&mut self, now: Duration, call: &Call) -> Option<Reply> {
        Some(match call {
            Call::Heartbeat(beat) => Reply::Heartbeat(self.heartbeat(now, beat)),
            Call::Vote(request) => Reply::Vote(self.vote(request)),
        })
    }

    fn heartbeat(&mut self, now: Duration, beat: &HBeat) -> HBeatReturn {
        let mut success = beat.term >= self.term;
        if success && self.role == Role::Leader && beat.term == self.term {
            self.role = Role::Follower;
            self.last_contact = Duration::ZERO;
            success = false;
        }
        if success {
            // It accepts any configuration, even an older or empty one.
            self.term = beat.term;
            self.leader.clone_from(&beat.leader_id);
            self.version = beat.version;
            self.config = beat.config.clone();
            self.role = Role::Follower;
            self.last_contact = now;
        }
        HBeatReturn { term: self.term, success, ..HBeatReturn::default() }
    }

    fn vote(&mut self, request: &ReqVote) -> ReqVoteReturn {
        let is_granted = match &self.voted {
            _ if request.term < self.term => false,
            _ if request.term > self.term => true,
            // It denies the same candidate a second time, but votes again for another candidate with an earlier timestamp.
            Some((candidate, timestamp)) => *candidate != request.candidate_id && request.timestamp < *timestamp,
            None => true,
        };
        if is_granted {
            self.term = request.term;
            self.voted = Some((request.candidate_id.clone(), request.timestamp));
            self.role = Role::Follower;
        }
        ReqVoteReturn { term: self.term, vote_granted: is_granted, store: 0 }
    }

    pub(super) fn take_reply(&mut self, call: &Call, reply: &Reply) {
        match (&mut self.role, call, reply) {
            (Role::Candidate { answered, granted, .. }, Call::Vote(_), Reply::Vote(answer)) => {
                *answered += 1;
                *granted += usize::from(answer.vote_granted);
            }
            (Role::Leader, Call::Heartbeat(_), Reply::Heartbeat(answer)) if !answer.success => {
                // It adopts the term even if that is lower than its own.
                self.term = answer.term;
                self.role = Role::Follower;
                self.last_contact = Duration::ZERO;
            }
            _ => {}
        }
    }
}
