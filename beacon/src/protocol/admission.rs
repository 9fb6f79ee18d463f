//! Tracks the identity of each member's data directory. A member that lost its directory has forgotten its votes and the
//! configurations that it accepted. Under its old id, it could elect a second leader in a term, or a leader that lacks a
//! confirmed publication. The members therefore record each other's directory ids. A new directory is admitted only after every
//! other member has replied, and none of them has recorded a different directory for that member.
//!
//! A reply from only some members is not enough, because the member that lost its state may be the only member that the
//! majorities of two leaders have in common. As a result, the first startup of a cluster needs every member to be reachable
//! once.

use super::{Output, Protocol, Rejection, State, StoreId};
use crate::configuration::Configuration;
use crate::member::MemberId;
use crate::wire::raft::{HBeat, HBeatReturn};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// A problem that prevents a member from voting and from becoming leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberProblem {
    /// On its first startup, a member needs a reply from every other member. The listed members have not replied yet.
    Waiting(Vec<MemberId>),
    /// Another member has recorded a different data directory for this member's id. Either the original directory was
    /// lost, or this member was started with the wrong directory.
    Forgetful {
        /// The member that reported the mismatch.
        by: MemberId,
    },
}

impl fmt::Display for MemberProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberProblem::Waiting(others) => {
                let others = others.iter().map(MemberId::as_str).collect::<Vec<_>>().join(", ");
                write!(
                    f,
                    "on its first startup, this member needs a reply from every member and is waiting for {others}; \
                     start those members, and "
                )?;
                write!(f, "make sure that their member lists include this member")
            }
            MemberProblem::Forgetful { by } => write!(
                f,
                "member {by} has recorded a different data directory for this member. Use the original directory, or \
                 remove this member and add one with a new id. Until then, this member follows the leader but cannot \
                 vote or lead"
            ),
        }
    }
}

/// The progress of a new member's admission.
#[derive(Debug)]
pub(super) struct Admission {
    /// When to send the next round of probes.
    ask_at: Duration,
    consents: BTreeSet<MemberId>,
    refused_by: Option<MemberId>,
}

impl Admission {
    pub(super) fn new(now: Duration) -> Admission {
        Admission { ask_at: now, consents: BTreeSet::new(), refused_by: None }
    }

    pub(super) fn next_deadline(&self) -> Duration {
        self.ask_at
    }
}

impl Protocol {
    /// Returns the problem, if any, that prevents this member from voting and leading.
    pub(crate) fn trouble(&self) -> Option<MemberProblem> {
        if self.durable.admitted {
            return None;
        }
        if let Some(by) = &self.admission.refused_by {
            return Some(MemberProblem::Forgetful { by: by.clone() });
        }
        Some(MemberProblem::Waiting(self.settings.others.difference(&self.admission.consents).cloned().collect()))
    }

    /// Probes the members that have not yet consented to this member's admission.
    pub(super) fn probe_for_admission(&mut self, now: Duration) {
        if self.durable.admitted || now < self.admission.ask_at {
            return;
        }
        self.admission.ask_at = now + self.settings.heartbeat_interval;
        for other in self.settings.others.difference(&self.admission.consents) {
            self.outputs.push(Output::Heartbeat(other.clone(), self.probe_request()));
        }
        self.admit_if_known();
    }

    /// Builds a probe, which is a heartbeat with a negative term. No implementation follows such a term, and each replies with
    /// its own term.
    pub(super) fn probe_request(&self) -> HBeat {
        HBeat {
            term: -1,
            leader_id: self.settings.id.to_string(),
            version: 0,
            config: Configuration::NONE,
            store: self.durable.store.to_wire(),
        }
    }

    /// Replies to a probe with the current term. If the sender is a member that was not seen before, its directory id is
    /// recorded first.
    pub(super) fn answer_probe(&mut self, now: Duration, request: &HBeat) -> HBeatReturn {
        let asker = self.other(&request.leader_id);
        match &asker {
            Some(asker) => drop(self.is_recognised(asker, request.store)),
            // Anonymous probes are allowed.
            None if request.leader_id.is_empty() => {}
            None => self.reject(Rejection::NotMember, &request.leader_id),
        }
        let remembered = asker.and_then(|asker| self.durable.stores.get(&asker).copied());
        let last_contact =
            self.last_contact.is_some_and(|last_contact| now < last_contact + self.settings.election_timeout_min);
        HBeatReturn {
            term: self.durable.term.get(),
            success: false,
            store: self.durable.store.to_wire(),
            remembered: remembered.map_or(0, StoreId::to_wire),
            hears_leader: matches!(self.state, State::Leading(_)) || last_contact,
        }
    }

    /// Handles the response to a probe, which serves both admission and pre-vote.
    pub(crate) fn handle_probe_answer(&mut self, now: Duration, from: &MemberId, answer: &HBeatReturn) {
        if !self.is_recognised_responder(from, answer.store) {
            return;
        }
        if !self.durable.admitted {
            // A member of another implementation has no directory id and records none, so it always consents. A Raftyard member
            // that reports no recorded id does not have this member in its list.
            let is_other_make = answer.store == 0;
            if is_other_make || answer.remembered == self.durable.store.to_wire() {
                self.admission.consents.insert(from.clone());
                self.admission.refused_by.take_if(|by| by == from);
            } else if answer.remembered != 0 {
                self.admission.refused_by = Some(from.clone());
            }
            self.admit_if_known();
        }
        self.count_pre_vote(now, from, answer);
    }

    fn admit_if_known(&mut self) {
        if !self.durable.admitted && self.admission.consents.len() == self.settings.others.len() {
            self.durable.admitted = true;
            self.is_unsaved = true;
        }
    }

    /// Like [`is_recognised`](Protocol::is_recognised), but for a response. Unlike a request, a response does not name its
    /// sender, so `member` is only the member whose address was called. If a removed member still runs at that address,
    /// recording its directory id would lock the new member out.
    pub(super) fn is_recognised_responder(&mut self, member: &MemberId, store: u64) -> bool {
        let stores = &self.durable.stores;
        let mut removed = stores.iter().filter(|(other, _)| !self.settings.others.contains(*other));
        if !stores.contains_key(member) && removed.any(|(_, known)| known.to_wire() == store) {
            self.reject(Rejection::RemovedMember, member.as_str());
            return false;
        }
        self.is_recognised(member, store)
    }

    /// Like [`recognise`](Protocol::recognise), but also reports a mismatch.
    pub(super) fn is_recognised(&mut self, member: &MemberId, store: u64) -> bool {
        let recognised = self.recognise(member, store);
        if let Err(rejection) = recognised {
            self.reject(rejection, member.as_str());
        }
        recognised.is_ok()
    }

    /// Checks that a member's directory id matches the recorded id. The first id seen for a member is recorded.
    pub(super) fn recognise(&mut self, member: &MemberId, store: u64) -> Result<(), Rejection> {
        let store = StoreId::from_wire(store);
        match self.durable.stores.get(member) {
            Some(known) if Some(*known) == store => Ok(()),
            Some(_) => Err(Rejection::OtherStore),
            None => {
                if let Some(store) = store {
                    self.durable.stores.insert(member.clone(), store);
                    self.is_unsaved = true;
                }
                Ok(())
            }
        }
    }
}
