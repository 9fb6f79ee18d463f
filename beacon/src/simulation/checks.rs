//! The invariants that must hold after every step, under any fault.

use super::world::publication;
use crate::client::Failure;
use crate::configuration::{Configuration, Stamp, Term};
use crate::member::MemberId;
use crate::protocol::{Durable, NotPublished, Protocol, PublishId, Role};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use tonic::Status;

/// The history that the checks have observed so far.
#[derive(Debug, Default)]
pub(super) struct Checks {
    leaders: BTreeMap<Term, MemberId>,
    votes: BTreeMap<(MemberId, i32), MemberId>,
    /// All granted votes as (term, candidate, voter), including the votes of Go members.
    granted: BTreeSet<(i32, MemberId, MemberId)>,
    /// Number of configured members.
    members: usize,
    /// The newest term and configuration that each member has exposed. A restart must not roll them back.
    newest: BTreeMap<MemberId, (Term, Configuration)>,
    delivered: BTreeMap<MemberId, Stamp>,
    /// For each publication, the publication that it replaced on the leader that published it.
    replaced: BTreeMap<PublishId, Option<PublishId>>,
    pub(super) confirmed: BTreeMap<Stamp, PublishId>,
    /// For each conditional publication, the publication that its writer had read.
    read: BTreeMap<PublishId, Option<PublishId>>,
    /// Publications whose writers were told that they were not published.
    denied: BTreeSet<PublishId>,
    asked: u64,
    /// Whether the cluster includes Go members. They can vote twice, so two Raftyard members may then lead the same term.
    pub(super) is_mixed: bool,
    pub(super) leaders_beside: u64,
}

impl Checks {
    pub(super) fn new(members: usize) -> Checks {
        Checks { members, ..Checks::default() }
    }

    pub(super) fn next_publication(&mut self) -> (PublishId, Bytes) {
        self.asked += 1;
        (PublishId(self.asked), Bytes::from(format!("p: {}\n", self.asked)))
    }

    /// Creates a conditional publication by a writer that has read `read`.
    pub(super) fn next_replacement(&mut self, read: Option<PublishId>) -> (PublishId, Bytes) {
        let (id, bytes) = self.next_publication();
        self.read.insert(id, read);
        (id, bytes)
    }

    /// Records that a leader accepted `new` in place of `old`.
    fn accepted(&mut self, new: PublishId, old: Option<PublishId>) {
        if self.replaced.contains_key(&new) {
            return;
        }
        self.replaced.insert(new, old);
        assert!(!self.denied.contains(&new), "{new:?} was reported as not published");
        if let Some(read) = self.read.get(&new).filter(|_| !self.is_mixed) {
            assert_eq!(*read, old, "{new:?} undid what its writer had not read");
        }
    }

    pub(super) fn started(&mut self, at: &MemberId, durable: &Durable) {
        if let Some((term, configuration)) = self.newest.get(at) {
            assert!(durable.term >= *term, "member {at} forgot term {term}");
            assert!(durable.configuration.stamp >= configuration.stamp, "member {at} forgot {}", configuration.stamp);
            // A leader may have crashed after persisting this configuration and before exposing it.
            if let Some(new) = publication(&durable.configuration.bytes) {
                self.replaced.entry(new).or_insert(publication(&configuration.bytes));
            }
        }
    }

    pub(super) fn wiped(&mut self, at: &MemberId) {
        // Keep its votes, because a member with the same id must not contradict them.
        self.newest.remove(at);
        self.delivered.remove(at);
    }

    pub(super) fn after_turn(&mut self, at: &MemberId, protocol: &Protocol) {
        let Durable { term, configuration, .. } = protocol.durable();
        let before = self.newest.insert(at.clone(), (*term, configuration.clone()));
        if let Some((old_term, old)) = &before {
            assert!(term >= old_term, "member {at} went back from term {old_term} to {term}");
            assert!(
                configuration.stamp >= old.stamp,
                "member {at} went back from {} to {}",
                old.stamp,
                configuration.stamp
            );
            assert!(
                configuration.stamp > old.stamp || configuration.bytes == old.bytes,
                "{} has two contents",
                old.stamp
            );
        }
        if protocol.role() != Role::Leader {
            return;
        }
        assert_eq!(configuration.stamp.term, *term, "a leader's configuration is of its term");
        assert_eq!(protocol.leader(), Some(at), "a leader knows who leads");
        let new = publication(&configuration.bytes);
        if let Some(new) = new {
            self.accepted(new, before.and_then(|(_, old)| publication(&old.bytes)));
        }
        if self.leaders.get(term) != Some(at) {
            let voters = self.granted.iter().filter(|(of, candidate, _)| *of == term.get() && candidate == at).count();
            assert!((voters + 1) * 2 > self.members, "member {at} leads term {term} by {voters} votes of others");
        }
        let leader = self.leaders.entry(*term).or_insert_with(|| at.clone());
        if leader != at {
            assert!(self.is_mixed, "members {leader} and {at} both lead term {term}");
            self.leaders_beside += 1;
        }
        if !self.is_mixed {
            self.check_kept(at, *term, new);
        }
    }

    /// Checks that a leader has the last publication confirmed in an earlier term, or a successor of that publication.
    pub(super) fn check_kept(&self, at: &MemberId, term: Term, has: Option<PublishId>) {
        let earlier = self.confirmed.range(..Stamp { term, ..Stamp::default() });
        let Some((_, confirmed)) = earlier.last() else { return };
        let mut replaced = std::iter::successors(has, |id| self.replaced[id]);
        assert!(replaced.any(|id| id == *confirmed), "member {at} has {has:?}, and lost {confirmed:?}");
    }

    /// Records a vote by a member of either implementation.
    pub(super) fn granted(&mut self, voter: &MemberId, term: i32, candidate: &MemberId) {
        self.granted.insert((term, candidate.clone(), voter.clone()));
    }

    /// Records a vote by a Raftyard member, and checks that it votes for only one candidate per term.
    pub(super) fn voted(&mut self, voter: &MemberId, term: i32, candidate: &MemberId) {
        let first = self.votes.entry((voter.clone(), term)).or_insert_with(|| candidate.clone());
        assert_eq!(first, candidate, "member {voter} voted twice in term {term}");
    }

    /// Returns whether the cluster has been bootstrapped, which is certain once a publication was confirmed.
    pub(super) fn is_settled(&self) -> bool {
        !self.confirmed.is_empty()
    }

    pub(super) fn taken(&mut self, at: &MemberId, configuration: &Configuration) {
        let last = self.delivered.insert(at.clone(), configuration.stamp);
        assert!(
            last.is_none_or(|last| last < configuration.stamp),
            "subscribers receive each configuration once, in order"
        );
    }

    pub(super) fn published(&mut self, id: PublishId, result: Result<Stamp, NotPublished>) {
        match result {
            Ok(stamp) => drop(self.confirmed.insert(stamp, id)),
            Err(NotPublished::Unknown(_)) => {}
            Err(_) => self.denied(id),
        }
    }

    /// The connection broke before the response arrived, so the writer sees only the client's classification of that failure.
    pub(super) fn unanswered(&mut self, id: PublishId) {
        if Failure::Status(Status::unknown("the connection is closed")).had_no_effect() {
            self.denied(id);
        }
    }

    fn denied(&mut self, id: PublishId) {
        assert!(!self.replaced.contains_key(&id), "{id:?} was published, but reported as not published");
        self.denied.insert(id);
    }
}
