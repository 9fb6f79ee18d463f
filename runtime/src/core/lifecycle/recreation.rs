//! Replaces lost replicas of this node, without an operator: those whose log and vote the disk lost, and those that the
//! node may have had without a record of them.
//!
//! 1. The node asks the group's leader for the highest replica id in use.
//! 2. It removes the old replica and creates a new, empty one in one batch of its log: a crash leaves both records or
//!    neither.
//! 3. The new replica asks the leader for the old one's place, and has it when a configuration names it. It begins as a
//!    learner, and is promoted when it has caught up, if the old one was a voter.
//!
//! Requests are repeated until there is nothing left to request. So whatever is lost, late or duplicated, whoever leads
//! by then, and wherever a crash falls, the next request goes on from what is on disk.
//!
//! **No message creates a replica.** An answer does so only where this node's own replica is lost, by what its own disk
//! says, and only the answer to the latest request.
//!
//! **No replica id is used for two logs.** An id matters to others once a configuration names it, and by then its
//! replica was on this node's disk: the leader takes only ids above all that the group had, and step 2 is before step
//! 3. If the disk loses that replica too, the next answer names a higher id. For it comes from a leader that a majority
//! confirmed after the request, and so after the loss, and that has committed in its term: it has every committed
//! configuration, and no other can be committed later. Answers to earlier requests have another token.
//!
//! The leader's part is `replacement`.

use crate::core::context::Phase;
use crate::core::group::deadlines::Slot;
use crate::core::host::Host;
use crate::core::lifecycle::Lifecycle;
use crate::core::placement::core_of;
use crate::core::port::{CoreId, Output};
use crate::mail::Mail;
use crate::wire::{FrameKind, ReplacementAnswer, ReplacementRequest};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{DiskLoss, GroupId, Instant, NodeId, ReplicaId};
use rustc_hash::FxHashMap;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Requests sent with one heartbeat.
const REQUESTS_MAX: usize = 16;
/// A request is repeated after 2, 4, 8, .. heartbeat intervals, up to 2 to this power.
const BACKOFF_MAX: u32 = 5;
/// Every so many attempts all nodes are asked: the members that this one knows may all have been replaced.
const ASK_ALL_EVERY: u32 = 4;
/// Groups at a time of which this node may have lost a replica without a record.
const SOUGHT_MAX: usize = 1024;
/// Attempts for one of them. The next message to the lost replica starts them anew.
const SOUGHT_ATTEMPTS_MAX: u32 = 8;

/// A request for a group in which this node has lost its replica, or has a new one that is no member yet.
#[derive(Clone, Copy, Debug)]
struct Request {
    token: u64,
    attempts: u32,
    due: Instant,
}

/// The requests under way. None where nothing is lost.
#[derive(Debug, Default)]
pub(super) struct Recreation {
    requests: FxHashMap<GroupId, Request>,
    /// When each request is due. Only the time in the request itself counts.
    due: BinaryHeap<Reverse<(Instant, GroupId)>>,
    /// Requests so far, of all groups.
    tokens: u64,
}

impl Lifecycle {
    /// The id of the new replica, given the leader's answer, and the slot of the lost one. `None`: the answer is to an
    /// earlier request, or nothing has to be replaced.
    pub(in crate::core) fn next_replica(
        &self,
        host: &Host,
        answer: &ReplacementAnswer,
    ) -> Option<(Option<Slot>, ReplicaId)> {
        let ReplacementAnswer { group, token, highest } = *answer;
        let requested = self.recreation.requests.get(&group).is_some_and(|request| request.token == token);
        let room = self.creations.len() < host.cx.config.creations_max && !host.log.wal.is_full();
        if !requested || !room || host.cx.phase != Phase::Running {
            return None;
        }
        let slot = host.groups.index.get(&group).copied();
        // The lost replica may have been new, so that its group never knew its id.
        let here = slot.map(|slot| &host.groups[slot].raft).filter(|raft| raft.limit() == DiskLoss::Amnesia);
        let here = here.filter(|_| !planted(Bug::SameReplacement)).map(|raft| raft.replica());
        let highest = highest.max(here.unwrap_or_default());
        if highest.0 == u64::MAX {
            return None;
        }
        let replica = ReplicaId(highest.0 + 1);
        self.lacks(host, group, slot, replica).then_some((slot, replica))
    }

    /// Whether this node needs a new replica of a group, in the place of the one in `slot` if that is given.
    pub(in crate::core) fn lacks(&self, host: &Host, group: GroupId, slot: Option<Slot>, replica: ReplicaId) -> bool {
        if host.groups.index.get(&group).copied() != slot {
            return false;
        }
        match slot {
            Some(slot) => host.unplaced_replica(slot).is_some() && host.groups[slot].raft.replica() < replica,
            None => !self.creating.contains(&group) && host.log.wal.may_create(group, replica),
        }
    }

    /// Begins a request if the replica in a slot is lost, or new and no member yet.
    pub(in crate::core) fn check_membership(&mut self, host: &mut Host, slot: Slot) {
        if host.unplaced_replica(slot).is_some() {
            self.begin_request(host, host.groups[slot].raft.group());
        }
    }

    /// A peer sent a message to a replica that is not here. It may be one that this node lost; one that was removed is
    /// on record.
    pub(in crate::core) fn handle_missing_replica(&mut self, host: &mut Host, group: GroupId, replica: ReplicaId) {
        // A message for replica 0 says that this node is not a member.
        if !self.may_have_lost_replicas || replica == ReplicaId(0) {
            return;
        }
        if let Some(wal) = host.log.wal.moved_to(group) {
            // The replica should be on the core that its group moved to. If that core has lost all record of it, it
            // redirects peers to this one.
            let mail = Mail::Missed { group, replica };
            host.cx.outputs.push_back(Output::ToCore { core: CoreId(wal.0), mail });
        } else if core_of(group, host.cx.config.cores) == host.cx.config.core {
            self.seek_missing_replica(host, group, replica);
        }
    }

    /// Begins a request for a lost replica, on the core where it should be.
    pub(in crate::core) fn seek_missing_replica(&mut self, host: &mut Host, group: GroupId, replica: ReplicaId) {
        // A replica that is here can't be created either.
        let known = self.creating.contains(&group) || !host.log.wal.may_create(group, replica);
        let full = self.recreation.requests.len() >= host.groups.count() as usize + SOUGHT_MAX;
        if self.may_have_lost_replicas && !known && !full {
            self.begin_request(host, group);
        }
    }

    fn begin_request(&mut self, host: &mut Host, group: GroupId) {
        let recreation = &mut self.recreation;
        if !recreation.requests.contains_key(&group) {
            recreation.tokens += 1;
            // Unique among all cores and all starts of this node.
            let number = recreation.tokens * u64::from(host.cx.config.cores) + u64::from(host.cx.config.core.0);
            let token = host.cx.config.boot.wrapping_add(number);
            recreation.requests.insert(group, Request { token, attempts: 0, due: host.cx.now });
            recreation.due.push(Reverse((host.cx.now, group)));
        }
    }

    pub(in crate::core) fn has_request_for(&self, group: GroupId) -> bool {
        self.recreation.requests.contains_key(&group)
    }

    /// Ends the request for a group that leaves this core or has its new replica. A late answer must not count when it
    /// is back.
    pub(in crate::core) fn forget_request(&mut self, group: GroupId) {
        self.recreation.requests.remove(&group);
    }

    /// Sends the requests that are due, a bounded number a heartbeat.
    pub(in crate::core) fn request_replacements(&mut self, host: &mut Host, now: Instant) {
        for _ in 0..REQUESTS_MAX {
            let Some(Reverse((at, group))) = self.recreation.due.peek().copied().filter(|due| due.0.0 <= now) else {
                return;
            };
            self.recreation.due.pop();
            let request = self.recreation.requests.get(&group).copied().filter(|request| request.due == at);
            let Some(mut request) = request else { continue };
            let slot = host.groups.index.get(&group).copied();
            let newcomer = match slot {
                Some(slot) => host.unplaced_replica(slot),
                None => (request.attempts < SOUGHT_ATTEMPTS_MAX).then_some(ReplicaId(0)),
            };
            let Some(newcomer) = newcomer else {
                self.recreation.requests.remove(&group);
                continue;
            };
            let body = ReplacementRequest { group, token: request.token, newcomer }.encode();
            let identity = host.identity_payload(group);
            for node in host.request_targets(slot, request.attempts) {
                host.links.send_with_payload(node, group, FrameKind::ReplacementRequest, &identity, &body);
            }
            request.attempts += 1;
            request.due = now.after(host.cx.config.heartbeat_interval * (1 << request.attempts.min(BACKOFF_MAX)));
            self.recreation.due.push(Reverse((request.due, group)));
            self.recreation.requests.insert(group, request);
        }
    }
}

impl Host {
    /// The replica that needs a place in its group, zero if it has yet to be created; `None` if none does.
    pub(super) fn unplaced_replica(&self, slot: Slot) -> Option<ReplicaId> {
        let held = &self.groups[slot];
        let raft = &held.raft;
        if !held.runs() {
            None
        } else if raft.limit() == DiskLoss::Amnesia {
            Some(ReplicaId(0))
        } else if held.imports && raft.configuration().is_empty() {
            // It is an initial member of a new group. A leader that gave it a place would lead an older group.
            None
        } else {
            // It joined, and knows no committed configuration, or one that still has its predecessor. The change that
            // names it may have been replaced by another leader's.
            let committed = raft.committed_configuration().0;
            let before = committed.member_on(self.cx.config.node).is_some_and(|member| member.replica < raft.replica());
            // Its state machine may have kept members from before this node was one.
            let early = raft.replica() > committed.highest_replica();
            (committed.is_empty() || before || early).then(|| raft.replica())
        }
    }

    fn request_targets(&self, slot: Option<Slot>, attempts: u32) -> Vec<NodeId> {
        let members = slot.map(|slot| self.groups[slot].raft.configuration().members());
        match members {
            Some(members) if !members.is_empty() && attempts % ASK_ALL_EVERY != ASK_ALL_EVERY - 1 => {
                members.iter().map(|member| member.node).filter(|node| *node != self.cx.config.node).collect()
            }
            _ => self.links.peers.keys().copied().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::{SentFrame, TestHost};
    use raftyard_raft::Configuration;

    /// A replica that was created to join, and that no configuration names yet.
    fn newcomer() -> (Lifecycle, TestHost) {
        let mut host = TestHost::new();
        host.add_replica(1, Configuration::joining());
        host.connect(2);
        host.connect(3);
        let mut lifecycle = Lifecycle::default();
        lifecycle.check_membership(&mut host, 0);
        (lifecycle, host)
    }

    fn questions(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Vec<ReplacementRequest> {
        let now = host.cx.now;
        lifecycle.request_replacements(host, now);
        let read = |frame: SentFrame| ReplacementRequest::read(&frame.body).expect("it can be read");
        host.sent().into_iter().map(read).collect()
    }

    #[test]
    fn a_replica_without_a_place_asks_everybody_ever_more_seldom() {
        let (mut lifecycle, mut host) = newcomer();
        let beat = host.cx.config.heartbeat_interval;
        let asked: Vec<u32> = (0..100)
            .filter(|_| {
                let asked = questions(&mut lifecycle, &mut host).len();
                host.pass(beat);
                assert!(asked == 0 || asked == 2, "there are two other nodes");
                asked > 0
            })
            .collect();
        assert_eq!(asked, [0, 2, 6, 14, 30, 62, 94]);
    }

    /// The machine of a lost replica is taken over, with the members that it knows.
    #[test]
    fn a_replica_that_only_knows_members_from_before_it_asks_for_its_place() {
        let mut host = TestHost::with(|config| config.node = NodeId(9));
        let slot = host.add_group(1, &[2, 3], &[]);
        assert_eq!(host.unplaced_replica(slot), Some(ReplicaId(9)));
        let slot = host.add_group(2, &[2, 9, 10], &[]);
        assert_eq!(host.unplaced_replica(slot), None);
    }

    #[test]
    fn only_the_answer_to_the_last_question_makes_a_replica() {
        let (mut lifecycle, mut host) = newcomer();
        let token = questions(&mut lifecycle, &mut host)[0].token;
        let next = |lifecycle: &Lifecycle, host: &TestHost, token, highest| {
            let answer = ReplacementAnswer { group: GroupId(1), token, highest: ReplicaId(highest) };
            lifecycle.next_replica(host, &answer).map(|(slot, replica)| (slot, replica.0))
        };
        assert_eq!(next(&lifecycle, &host, token, 7), Some((Some(0), 8)));
        assert_eq!(next(&lifecycle, &host, token + 1, 7), None);
        assert_eq!(next(&lifecycle, &host, token, 0), None, "an id is never used twice");
        assert_eq!(next(&lifecycle, &host, token, u64::MAX), None);
        lifecycle.forget_request(GroupId(1));
        assert_eq!(next(&lifecycle, &host, token, 7), None);
    }

    #[test]
    fn nobody_makes_a_node_ask_for_a_replica_that_it_can_not_have_had() {
        for may_have_lost_replicas in [false, true] {
            let mut host = TestHost::new();
            host.connect(2);
            let mut lifecycle = Lifecycle { may_have_lost_replicas, ..Lifecycle::default() };
            lifecycle.handle_missing_replica(&mut host, GroupId(5), ReplicaId(1));
            let asked = !questions(&mut lifecycle, &mut host).is_empty();
            assert_eq!(asked, may_have_lost_replicas);
        }
    }
}
