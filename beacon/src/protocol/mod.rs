//! The protocol that elects a leader and agrees on the configuration. It has no clock, network or disk. Time and random seeds
//! are inputs, messages and events are outputs, and [`Guarded`] persists the durable state. [`driver`](super::driver) runs the
//! protocol with real I/O, and `simulation` runs it in tests.
//!
//! The protocol is Raft with a log of one entry. The newest configuration is the entry, and its stamp is the log position. A
//! member denies its vote to a candidate with an older stamp. A new leader restamps its configuration with its own term, just
//! as a Raft leader appends an entry in its term. Every later leader therefore has any configuration that a majority accepted,
//! or a successor of it.
//!
//! The protocol handles wire messages directly and trusts none of their numbers. All validation is here, so that the simulator
//! exercises it.

mod admission;
mod durable;
mod election;
mod follower;
mod leader;
mod random;
mod rejection;
#[cfg(test)]
mod rules;

pub use admission::MemberProblem;
pub(crate) use durable::{Durable, Guarded, Store, StoreId};
pub(crate) use follower::HeartbeatError;
pub(crate) use leader::{NotPublished, PublishId};
pub(crate) use rejection::Rejection;

use super::configuration::{Configuration, Stamp, Term};
use super::member::MemberId;
use super::wire::raft::{HBeat, ReqVote};
use admission::Admission;
use leader::Leading;
use random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum increase of the term that is accepted in one step above [`Term::MAX`]. It allows for elections that a member missed.
const STEP_MAX: i32 = 1 << 10;

/// The protocol's fixed settings. [`BeaconConfig`](super::BeaconConfig) validates the durations.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) id: MemberId,
    /// Sent in vote requests. Raftyard members ignore it, but members that run the Go package store it.
    pub(crate) url: String,
    pub(crate) others: BTreeSet<MemberId>,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) election_timeout_min: Duration,
    pub(crate) election_timeout_max: Duration,
    pub(crate) publish_timeout: Duration,
    pub(crate) configuration_bytes_max: usize,
    pub(crate) publishes_max: usize,
}

impl Settings {
    /// Returns the size of a majority of all configured members, whether or not they are reachable.
    fn majority(&self) -> usize {
        self.others.len().div_ceil(2) + 1
    }
}

/// An action that the driver must perform. Outputs are executed in order.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Output {
    /// Send a heartbeat or a probe. Pass the response to [`Protocol::handle_probe_answer`] if the request's term is negative,
    /// and otherwise to [`Protocol::handle_heartbeat_answer`].
    Heartbeat(MemberId, HBeat),
    /// Request a member's vote. Pass the response to [`Protocol::handle_vote_answer`].
    Vote(MemberId, ReqVote),
    /// This member accepted a newer configuration.
    Taken(Configuration),
    /// The result of a publication.
    Published(PublishId, Result<Stamp, NotPublished>),
    /// The election timeout expired, but this member is not allowed to campaign.
    Problem(MemberProblem),
    /// A rejection that needs an operator's attention, with its reason and the sender's id.
    Refused(Rejection, String),
}

/// A member's current role and its state.
#[derive(Debug)]
enum State {
    Following,
    /// The pre-vote phase, in which the member checks that an election would not disrupt a working leader.
    Probing {
        consents: BTreeSet<MemberId>,
        /// The highest term seen in the probe responses.
        highest: Term,
        /// Members that reported a term too far ahead to be accepted from a single member.
        beyond: BTreeMap<MemberId, Term>,
    },
    Campaigning {
        votes: BTreeSet<MemberId>,
    },
    Leading(Leading),
}

/// The role of a member. The numeric values are the same as in the Go package `aberic/raft`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The member is the leader. Only the leader can publish.
    Leader = 0,
    /// The member has no contact with a leader and is trying to get elected.
    Candidate = 1,
    /// The member follows a leader, or is waiting for a leader to contact it.
    Follower = 2,
}

/// The protocol state of one member.
#[derive(Debug)]
pub(crate) struct Protocol {
    settings: Settings,
    durable: Durable,
    /// Whether `durable` has changed since it was last persisted.
    is_unsaved: bool,
    state: State,
    /// The leader, if this member has had recent contact with it.
    leader: Option<MemberId>,
    /// When the last heartbeat from a leader arrived.
    last_contact: Option<Duration>,
    /// Since when the leader has sent only stamps that are older than this member's.
    contradicted: Option<Duration>,
    /// The election deadline.
    election_deadline: Duration,
    admission: Admission,
    random: Random,
    refusals: BTreeMap<Rejection, u64>,
    outputs: Vec<Output>,
}

impl Protocol {
    /// Creates a member from a fresh or recovered durable state.
    pub(crate) fn new(settings: Settings, durable: Durable, seed: u64, now: Duration) -> Protocol {
        let mut protocol = Protocol {
            settings,
            durable,
            is_unsaved: true,
            state: State::Following,
            leader: None,
            last_contact: None,
            contradicted: None,
            election_deadline: now,
            admission: Admission::new(now),
            random: Random::new(seed),
            refusals: BTreeMap::new(),
            outputs: Vec::new(),
        };
        protocol.wait_for_leader(now);
        protocol
    }

    /// Handles expired timers. Call this at [`next_deadline`](Protocol::next_deadline) or shortly after it.
    pub(crate) fn handle_time(&mut self, now: Duration) {
        self.probe_for_admission(now);
        match self.state {
            State::Leading(_) => self.handle_leader_timers(now),
            _ if now >= self.election_deadline => self.probe(now),
            _ => {}
        }
    }

    pub(crate) fn next_deadline(&self) -> Duration {
        let own = match &self.state {
            State::Leading(leading) => leading.next_deadline(),
            _ => self.election_deadline,
        };
        if self.durable.admitted { own } else { own.min(self.admission.next_deadline()) }
    }

    pub(crate) fn id(&self) -> &MemberId {
        &self.settings.id
    }

    pub(crate) fn role(&self) -> Role {
        match self.state {
            State::Following => Role::Follower,
            State::Probing { .. } | State::Campaigning { .. } => Role::Candidate,
            State::Leading(_) => Role::Leader,
        }
    }

    pub(crate) fn leader(&self) -> Option<&MemberId> {
        self.leader.as_ref()
    }

    pub(crate) fn durable(&self) -> &Durable {
        &self.durable
    }

    /// Returns the number of rejected messages, by reason.
    pub(crate) fn refusals(&self) -> &BTreeMap<Rejection, u64> {
        &self.refusals
    }

    fn take_unsaved(&mut self) -> bool {
        std::mem::take(&mut self.is_unsaved)
    }

    fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Resets the election timer to a full, randomised timeout.
    fn wait_for_leader(&mut self, now: Duration) {
        let (min, max) = (self.settings.election_timeout_min, self.settings.election_timeout_max);
        self.election_deadline = now + self.random.between(min, max);
    }

    /// Returns whether a response should be processed: its sender is recognised, and its term is valid and not above this
    /// member's. If the term is higher, this member moves to that term instead.
    fn is_current_response(&mut self, now: Duration, from: &MemberId, store: u64, term: i32) -> bool {
        if !self.is_recognised_responder(from, store) {
            return false;
        }
        match self.validate_term(term) {
            Err(_) => self.reject(Rejection::NumberTooHigh, from.as_str()),
            Ok(term) if term > self.durable.term => self.enter(now, term),
            Ok(_) => return true,
        }
        false
    }

    /// Validates a term from another member. Near the end of the range, only small increases are accepted, because a single
    /// bogus term could otherwise leave no term for the next election, and the cluster would never have a leader again. A
    /// member that missed more elections accepts the term from a majority ([`count_pre_vote`](Protocol::count_pre_vote)).
    fn validate_term(&self, term: i32) -> Result<Term, Rejection> {
        let claimed = election::number(term, Term::new)?;
        let is_near = claimed.get() - self.durable.term.get() <= STEP_MAX;
        if claimed <= Term::MAX || is_near { Ok(claimed) } else { Err(Rejection::NumberTooHigh) }
    }

    /// Moves to a higher term, clears the vote, and becomes a follower.
    fn enter(&mut self, now: Duration, term: Term) {
        assert!(term > self.durable.term, "terms only rise");
        self.durable.term = term;
        self.durable.vote = None;
        self.durable.leader = None;
        self.is_unsaved = true;
        // The previous leader's term is over, so this member no longer objects to an election.
        self.last_contact = None;
        self.contradicted = None;
        self.follow(now, None);
    }

    /// Becomes a follower of `leader`, if a leader is known.
    fn follow(&mut self, now: Duration, leader: Option<MemberId>) {
        self.leader = leader;
        match std::mem::replace(&mut self.state, State::Following) {
            State::Leading(leading) => {
                self.wait_for_leader(now);
                self.abandon_publishes(leading);
            }
            State::Probing { .. } | State::Campaigning { .. } => self.wait_for_leader(now),
            State::Following => {}
        }
    }

    /// Accepts a newer configuration as the current configuration.
    fn take(&mut self, configuration: Configuration) {
        assert!(configuration.stamp > self.durable.configuration.stamp, "configurations only get newer");
        assert!(!configuration.bytes.is_empty(), "an empty configuration would be taken for none");
        self.durable.configuration = configuration.clone();
        self.is_unsaved = true;
        self.outputs.push(Output::Taken(configuration));
    }

    fn other(&self, id: &str) -> Option<MemberId> {
        self.settings.others.get(id).cloned()
    }
}
