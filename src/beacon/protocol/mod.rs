//! The protocol: who leads, and which configuration counts. No clock, no network, no disk: time and seeds are inputs, what
//! is to be sent and said are outputs, and [`Guarded`] keeps what must not be forgotten. [`driver`](super::driver) runs it
//! on a real machine, `simulation` in tests.
//!
//! It is Raft with a log of one entry. The newest configuration is the entry, its stamp the position. A vote is refused to
//! whoever has an older one; a new leader stamps what it has with its term, as Raft's leaders begin with an entry of their
//! own; what a majority took is in every later leader.
//!
//! It speaks in the messages of the wire and believes none of their numbers: every rule about bad ones is here, so that the
//! simulator meets it.

mod admission;
mod durable;
mod election;
mod follower;
mod leader;
mod random;
mod refusal;
#[cfg(test)]
mod rules;

pub use admission::Trouble;
pub(crate) use durable::{Durable, Guarded, Store, StoreId};
pub(crate) use follower::HeartbeatError;
pub(crate) use leader::{NotPublished, PublishId};
pub(crate) use random::Random;
pub(crate) use refusal::Refusal;

use super::configuration::{Configuration, Stamp, Term};
use super::member::MemberId;
use super::wire::raft::{HBeat, ReqVote};
use admission::Admission;
use leader::Leading;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// As many terms beyond [`Term::MAX`] are believed at once: elections that a member may have missed.
const STEP_MAX: i32 = 1 << 10;

/// What the protocol is told once. Times are checked by [`BeaconConfig`](super::BeaconConfig).
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) id: MemberId,
    /// Told to voters, who ignore it; members of another make keep it.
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
    /// Members that make a majority of all that are configured, whether they answer or not.
    fn majority(&self) -> usize {
        self.others.len().div_ceil(2) + 1
    }
}

/// What the protocol wants done, in this order.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Output {
    /// Ask a member. What it answers goes to [`Protocol::handle_probe_answer`] if the term is negative, else to
    /// [`Protocol::handle_heartbeat_answer`].
    Heartbeat(MemberId, HBeat),
    /// Ask a member for its vote; the answer goes to [`Protocol::handle_vote_answer`].
    Vote(MemberId, ReqVote),
    /// A newer configuration counts here.
    Taken(Configuration),
    /// What became of a configuration that was to be published.
    Published(PublishId, Result<Stamp, NotPublished>),
    /// This member would look for a leader by now, and may not.
    Troubled(Trouble),
    /// Something that a person should look at: what was refused, and whose it was.
    Refused(Refusal, String),
}

/// What a member is at the moment.
#[derive(Debug)]
enum State {
    Following,
    /// Asks whether an election would disturb anybody, before it begins one.
    Probing {
        consents: BTreeSet<MemberId>,
        /// The highest term that was heard of.
        highest: Term,
        /// Who is in a term that nobody is believed alone.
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

/// One member.
#[derive(Debug)]
pub(crate) struct Protocol {
    settings: Settings,
    durable: Durable,
    /// Whether `durable` has changed since it was kept.
    is_unsaved: bool,
    state: State,
    /// Who leads, as far as this member has heard lately.
    leader: Option<MemberId>,
    /// When a leader was heard last.
    heard: Option<Duration>,
    /// Since when the leader says only what is older than what this member has.
    contradicted: Option<Duration>,
    /// When a member that hears nobody does something about it.
    patience_ends: Duration,
    admission: Admission,
    random: Random,
    refusals: BTreeMap<Refusal, u64>,
    outputs: Vec<Output>,
}

impl Protocol {
    /// A member that begins, or begins again with what it kept.
    pub(crate) fn new(settings: Settings, durable: Durable, seed: u64, now: Duration) -> Protocol {
        let mut protocol = Protocol {
            settings,
            durable,
            is_unsaved: true,
            state: State::Following,
            leader: None,
            heard: None,
            contradicted: None,
            patience_ends: now,
            admission: Admission::new(now),
            random: Random::new(seed),
            refusals: BTreeMap::new(),
            outputs: Vec::new(),
        };
        protocol.wait_for_leader(now);
        protocol
    }

    /// Lets time pass. To be called at [`next_deadline`](Protocol::next_deadline), or a little later.
    pub(crate) fn handle_time(&mut self, now: Duration) {
        self.introduce(now);
        match self.state {
            State::Leading(_) => self.lead_on(now),
            _ if now >= self.patience_ends => self.probe(now),
            _ => {}
        }
    }

    pub(crate) fn next_deadline(&self) -> Duration {
        let own = match &self.state {
            State::Leading(leading) => leading.next_deadline(),
            _ => self.patience_ends,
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

    /// How often each kind of message was refused.
    pub(crate) fn refusals(&self) -> &BTreeMap<Refusal, u64> {
        &self.refusals
    }

    fn take_unsaved(&mut self) -> bool {
        std::mem::take(&mut self.is_unsaved)
    }

    fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Gives whoever leads, or will, the full time to be heard.
    fn wait_for_leader(&mut self, now: Duration) {
        let (min, max) = (self.settings.election_timeout_min, self.settings.election_timeout_max);
        self.patience_ends = now + self.random.between(min, max);
    }

    /// Whether a member's answer, which names its term, is one to this member's present term. A higher term ends that.
    fn still_counts(&mut self, now: Duration, from: &MemberId, store: u64, term: i32) -> bool {
        if !self.is_recognised(from, store) {
            return false;
        }
        match self.believe(term) {
            Err(_) => self.refuse(Refusal::NumberTooHigh, from.as_str()),
            Ok(term) if term > self.durable.term => self.enter(now, term),
            Ok(_) => return true,
        }
        false
    }

    /// A term as somebody says it. Near the last number only small steps are believed: a single wrong one would leave no term
    /// for the next election, and so no leader for ever. Who was away meanwhile believes a majority
    /// ([`count_consent`](Protocol::count_consent)).
    fn believe(&self, term: i32) -> Result<Term, Refusal> {
        let said = election::number(term, Term::new)?;
        let is_near = said.get() - self.durable.term.get() <= STEP_MAX;
        if said <= Term::MAX || is_near { Ok(said) } else { Err(Refusal::NumberTooHigh) }
    }

    /// A higher term has begun: the vote is free again, and whatever this member was, it follows now.
    fn enter(&mut self, now: Duration, term: Term) {
        assert!(term > self.durable.term, "terms only rise");
        self.durable.term = term;
        self.durable.vote = None;
        self.durable.leader = None;
        self.is_unsaved = true;
        // Whom it heard leads no longer: the next election disturbs nobody.
        self.heard = None;
        self.contradicted = None;
        self.follow(now, None);
    }

    /// Stops being anything else than a follower, of this leader if one is known.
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

    /// A newer configuration counts from now on.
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
