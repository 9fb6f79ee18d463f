//! Shares each turn fairly among groups. A group may propose only a limited amount per turn, so that a greedy group cannot make
//! turns long or batches large. Its remaining proposals wait here in a per-group queue, which does not block other groups.
//! However full the mailbox is, an idle group's proposal goes into the next batch.
//!
//! Log batches are shared in the same way. A batch takes a limited amount of each group's entries, on leaders and followers
//! alike, because every group in a batch waits until the whole batch is written. Entries that a follower has received beyond its
//! share wait in the group's in-memory log.
//!
//! Proposals made during a leadership transfer also wait here, and are then redirected to the new leader.
//!
//! Waiting proposals count towards `proposals_max`, like proposals in flight. Their total size is limited by
//! `uncommitted_bytes_max`.

use super::proposals::{ProposeReply, append_proposal};
use super::{Admission, AdmissionView};
use crate::core::context::{Context, Phase};
use crate::core::group::replica::Replica;
use crate::core::group::{LastRecorded, ReplicaTable};
use crate::core::ids::Slot;
use crate::core::liveness::replicas::Replicas;
use crate::core::operations::limits::slot_for_proposal;
use crate::core::transport::Links;
use crate::request::{Answer, Limit, NotProposed, ProposeError, Request};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, Raft, Role};
use raftyard_storage::wal::Wal;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// A proposal counts as one unit, plus one unit per this many bytes.
const UNIT_BYTES: usize = 256;
/// A group counts as the only active one when no other has recorded anything for this many batches.
const ALONE_AFTER: u64 = 64;
/// The share of such a group is this many times larger.
const ALONE_TIMES: usize = 8;
/// Maximum number of waiting proposals that are served per turn, over all groups.
const SERVED_MAX: usize = 1024;

/// A proposal that waits because its group has used up its share of the turn.
#[derive(Debug)]
struct Deferred {
    data: Bytes,
    expires: Instant,
    reply: ProposeReply,
}

/// The proposals that wait for later turns.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// One queue per group, in arrival order. An empty queue is removed when its group is next served.
    queues: FxHashMap<GroupId, VecDeque<Deferred>>,
    /// The groups in the order in which they are served. Each group that has a queue is listed once, unless it is held.
    order: VecDeque<GroupId>,
    /// Groups whose leadership is being transferred, and until when their proposals are held. Each group appears once, and the
    /// list is short.
    held: Vec<(GroupId, Instant)>,
    len: usize,
    /// Bytes of all waiting proposals. At most `uncommitted_bytes_max`.
    bytes: usize,
    /// Groups that have more to record than their share of the current batch; each once.
    over_share: Vec<Slot>,
}

impl Backlog {
    pub(in crate::core) const fn len(&self) -> usize {
        self.len
    }

    /// How many proposals of a group wait.
    pub(in crate::core) fn of(&self, group: GroupId) -> usize {
        if self.len == 0 { 0 } else { self.queues.get(&group).map_or(0, VecDeque::len) }
    }

    /// Whether the next turn could serve any of them.
    pub(in crate::core) fn has_work(&self) -> bool {
        !self.order.is_empty()
    }

    /// Holds the proposals of a group, present and future, until it has a leader again or `until` has passed.
    pub(in crate::core) fn hold(&mut self, group: GroupId, until: Instant) {
        if !self.is_held(group) {
            self.held.push((group, until));
            self.order.retain(|next| *next != group);
        }
    }

    fn is_held(&self, group: GroupId) -> bool {
        self.held.iter().any(|(held, _)| *held == group)
    }

    fn push(&mut self, group: GroupId, deferred: Deferred) {
        self.len += 1;
        self.bytes += deferred.data.len();
        let held = self.is_held(group);
        let queue = self.queues.entry(group).or_insert_with(|| {
            self.order.extend((!held).then_some(group));
            VecDeque::new()
        });
        queue.push_back(deferred);
    }

    /// Removes the waiting proposals of a group that leaves this core.
    pub(in crate::core) fn take(&mut self, group: GroupId) -> impl Iterator<Item = Request> {
        std::iter::from_fn(move || {
            let Deferred { data, reply, .. } = self.pop_if(group, |_| true)?;
            Some(Request::Propose { group, data, reply })
        })
    }

    fn pop_if(&mut self, group: GroupId, ready: impl FnOnce(&Deferred) -> bool) -> Option<Deferred> {
        let deferred = self.queues.get_mut(&group)?.pop_front_if(|front| ready(front))?;
        self.len -= 1;
        self.bytes -= deferred.data.len();
        Some(deferred)
    }
}

impl Admission {
    #[inline(always)]
    pub(in crate::core) fn handle_propose(
        &mut self,
        view: &mut AdmissionView<'_>,
        now: Instant,
        group: GroupId,
        data: Bytes,
        reply: ProposeReply,
    ) {
        let expires = now.after(view.cx.config.proposal_timeout);
        let admitted = slot_for_proposal(view.cx, view.replicas, view.wal, group, data.len());
        match admitted
            .and_then(|slot| Ok((slot, self.has_to_wait(view.cx, view.replicas, view.wal, slot, group, data.len())?)))
        {
            Ok((_, true)) => {
                view.cx.counters.proposals_deferred += 1;
                self.backlog.push(group, Deferred { data, expires, reply });
            }
            Ok((slot, false)) => append_proposal(view.cx, view.replicas, view.links, expires, slot, data, reply),
            Err(why) => view.cx.answer(Answer::Propose(reply, Err(ProposeError::NotProposed(why)))),
        }
    }

    /// Whether a proposal must wait for a later turn. Returns an error if the group cannot have more proposals in flight.
    #[inline(always)]
    fn has_to_wait(
        &self,
        cx: &Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        slot: Slot,
        group: GroupId,
        bytes: usize,
    ) -> Result<bool, NotProposed> {
        let held = self.backlog.is_held(group);
        if replicas[slot].raft.role() != Role::Leader && !held {
            // A follower immediately redirects to the leader, however busy this core is.
            return Ok(false);
        }
        if !self.has_capacity_for(cx, replicas, slot) {
            return Err(NotProposed::Overloaded(cx.overload(Limit::Proposals)));
        }
        let waits = held || has_used_share(cx, replicas, wal, slot) || self.backlog.of(group) > 0;
        if waits && self.backlog.bytes + bytes > cx.settings.uncommitted_bytes_max {
            return Err(NotProposed::Overloaded(cx.overload(Limit::Uncommitted)));
        }
        Ok(waits)
    }

    /// Notes that a group has used up its share of the current batch.
    pub(in crate::core) fn wait_for_next_batch(&mut self, slot: Slot) {
        if !self.backlog.over_share.contains(&slot) {
            self.backlog.over_share.push(slot);
        }
    }

    /// Called when the log has started a new batch. The groups that waited for it get a new share.
    pub(in crate::core) fn resume_recording(&mut self, cx: &mut Context, replicas: &mut Replicas, links: &Links) {
        for slot in std::mem::take(&mut self.backlog.over_share) {
            if replicas[slot].runs() {
                replicas.poll_again(cx, links, slot);
            }
        }
    }

    /// Serves the waiting proposals: each group in order gets its share of the turn.
    pub(in crate::core) fn serve_backlog(&mut self, view: &mut AdmissionView<'_>) {
        self.release_held(view.cx, view.replicas);
        let mut served = 0;
        for _ in 0..self.backlog.order.len() {
            if served >= SERVED_MAX && view.cx.phase == Phase::Running {
                return;
            }
            let Some(group) = self.backlog.order.pop_front() else { return };
            served += self.serve(view, group);
            if self.backlog.of(group) > 0 {
                self.backlog.order.push_back(group);
            } else {
                self.backlog.queues.remove(&group);
            }
        }
    }

    /// Stops holding the groups that have a leader again, or that have been held for too long.
    fn release_held(&mut self, cx: &Context, replicas: &ReplicaTable) {
        for (group, until) in std::mem::take(&mut self.backlog.held) {
            // A leader that aborted a transfer may campaign in a new term. Hold the group until that election is decided.
            let renews = |slot: &Slot| {
                let campaigns = replicas[*slot].raft.role() == Role::Candidate;
                campaigns && cx.now < until.after(cx.settings.election_timeout_min)
            };
            let in_time = |slot: &&Slot| cx.phase == Phase::Running && (cx.now < until || renews(slot));
            let slot = replicas.index.get(&group).filter(in_time);
            let held = slot.map(|slot| &replicas[*slot]).filter(|held| held.runs());
            let waits = |raft: &Raft| raft.transferee().is_some() || raft.leader().is_none();
            if held.is_some_and(|held| waits(&held.raft)) {
                self.backlog.held.push((group, until));
            } else if self.backlog.queues.contains_key(&group) {
                self.backlog.order.push_back(group);
            }
        }
    }

    fn serve(&mut self, view: &mut AdmissionView<'_>, group: GroupId) -> usize {
        for served in 0.. {
            let now = view.cx.now;
            // If the group is gone or has failed, all of its proposals are taken and refused.
            let serves = |slot: &Slot| view.cx.phase == Phase::Running && view.replicas[*slot].runs();
            let slot = view.replicas.index.get(&group).copied().filter(serves);
            let has_room = slot.is_none_or(|slot| !has_used_share(view.cx, view.replicas, view.wal, slot));
            let Some(next) = self.backlog.pop_if(group, |next| has_room || next.expires <= now) else {
                return served;
            };
            let late = || NotProposed::Overloaded(view.cx.overload(Limit::Proposals));
            let slot = if has_room {
                slot_for_proposal(view.cx, view.replicas, view.wal, group, next.data.len())
            } else {
                Err(late())
            };
            match slot {
                Ok(slot) => {
                    append_proposal(view.cx, view.replicas, view.links, next.expires, slot, next.data, next.reply)
                }
                Err(why) => view.cx.answer(Answer::Propose(next.reply, Err(ProposeError::NotProposed(why)))),
            }
        }
        unreachable!("the queue ends")
    }
}

fn has_used_share(cx: &Context, replicas: &ReplicaTable, wal: &Wal, slot: Slot) -> bool {
    usize::from(replicas[slot].share_used) >= share_of(cx, replicas, wal, slot)
}

/// The units that a group may use of one turn, and of one batch.
fn share_of(cx: &Context, replicas: &ReplicaTable, wal: &Wal, slot: Slot) -> usize {
    let LastRecorded { slot: last, since } = replicas.recorded;
    let alone = last == slot && wal.active_batch().0 > since.0 + ALONE_AFTER;
    usize::from(cx.config.turn_share) * if alone { ALONE_TIMES } else { 1 }
}

/// How many more bytes of a group's entries the current batch may take. A single entry may exceed this, whatever
/// its size.
pub(in crate::core) fn free_bytes_in_batch(cx: &Context, replicas: &ReplicaTable, wal: &Wal, slot: Slot) -> usize {
    let taken = replicas[slot].bytes_in(wal.active_batch());
    (share_of(cx, replicas, wal, slot) * UNIT_BYTES).saturating_sub(taken)
}

/// Whether every group may have `bytes` bytes of entries in one batch.
#[inline]
pub(in crate::core) fn fits_smallest_share(cx: &Context, bytes: usize) -> bool {
    bytes <= smallest_share_bytes(cx)
}

/// The bytes of entries that every group may have in one batch.
#[inline]
pub(in crate::core) fn smallest_share_bytes(cx: &Context) -> usize {
    usize::from(cx.config.turn_share) * UNIT_BYTES
}

/// Charges a proposal to its group's share of the turn.
#[inline]
pub(super) fn charge_share(replica: &mut Replica, bytes: usize) {
    let units = u16::try_from(1 + bytes / UNIT_BYTES).unwrap_or(u16::MAX);
    replica.share_used = replica.share_used.saturating_add(units);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::{TestHost, is_awaited};
    use crate::request::Applied;
    use raftyard_raft::{Body, LogIndex, NodeId, ReplicaId};
    use std::time::Duration;

    type Waits = oneshot::Receiver<Result<Applied, ProposeError>>;

    fn propose(admission: &mut Admission, host: &mut TestHost, group: u64, data: &[u8]) -> Waits {
        let (reply, answer) = oneshot::channel();
        let now = host.cx.now;
        admission.handle_propose(&mut host.admission_view(), now, GroupId(group), Bytes::copy_from_slice(data), reply);
        answer
    }

    fn applied(host: &mut TestHost, answers: &[Waits]) -> usize {
        host.deliver();
        answers.iter().filter(|answer| matches!(answer.try_recv(), Ok(Ok(_)))).count()
    }

    /// In each turn a group may propose four commands.
    fn two_groups() -> (Admission, TestHost, [Slot; 2]) {
        let mut host = TestHost::with(|config| config.turn_share = 4);
        let slots = [host.lead_group(1, &[1], &[2]), host.lead_group(2, &[1], &[])];
        (Admission::default(), host, slots)
    }

    #[test]
    fn greedy_group_does_not_delay_other_groups() {
        let (mut admission, mut host, slots) = two_groups();
        let greedy: Vec<_> = (0..10).map(|_| propose(&mut admission, &mut host, 1, b"many")).collect();
        let modest = [propose(&mut admission, &mut host, 2, b"one")];
        slots.iter().for_each(|slot| host.settle(*slot));
        assert_eq!((applied(&mut host, &greedy), applied(&mut host, &modest)), (4, 1));
        assert_eq!(admission.backlog.of(GroupId(1)), 6);
    }

    #[test]
    fn deferred_proposals_are_applied_in_arrival_order() {
        let (mut admission, mut host, [slot, _]) = two_groups();
        let mut answers: Vec<_> = (b'a'..b'g').map(|c| propose(&mut admission, &mut host, 1, &[c])).collect();
        host.settle(slot);
        // In the next turn the group has its full share again, but earlier proposals are still queued.
        answers.push(propose(&mut admission, &mut host, 1, b"g"));
        admission.serve_backlog(&mut host.admission_view());
        host.settle(slot);
        host.deliver();
        let places = answers.iter().map(|answer| answer.try_recv().expect("answered").expect("applied").index);
        assert!(places.is_sorted(), "the proposals were reordered");
    }

    #[test]
    fn groups_that_wait_have_equal_shares_of_the_next_turn() {
        let (mut admission, mut host, slots) = two_groups();
        let first: Vec<_> = (0..20).map(|_| propose(&mut admission, &mut host, 1, b"1")).collect();
        let second: Vec<_> = (0..20).map(|_| propose(&mut admission, &mut host, 2, b"2")).collect();
        for turn in 1..=3 {
            slots.iter().for_each(|slot| host.settle(*slot));
            let new = (applied(&mut host, &first), applied(&mut host, &second));
            assert_eq!(new, (4, 4), "turn {turn}");
            admission.serve_backlog(&mut host.admission_view());
        }
    }

    #[test]
    fn large_commands_count_for_several() {
        let (mut admission, mut host, [slot, _]) = two_groups();
        let answers: Vec<_> = (0..4).map(|_| propose(&mut admission, &mut host, 1, &[0; UNIT_BYTES])).collect();
        host.settle(slot);
        assert_eq!(applied(&mut host, &answers), 2);
    }

    #[test]
    fn expired_deferred_proposal_fails_as_not_proposed() {
        let (mut admission, mut host, _) = two_groups();
        let answers: Vec<_> = (0..5).map(|_| propose(&mut admission, &mut host, 1, b"x")).collect();
        let timeout = host.cx.config.proposal_timeout;
        host.pass(timeout);
        admission.serve_backlog(&mut host.admission_view());
        host.deliver();
        let late = answers[4].try_recv().expect("it is answered");
        assert!(matches!(late, Err(ProposeError::NotProposed(NotProposed::Overloaded(_)))), "{late:?}");
        assert!(!admission.backlog.has_work());
    }

    #[test]
    fn deferred_bytes_are_bounded_and_released() {
        let mut host = TestHost::with(|config| (config.turn_share, config.raft.uncommitted_bytes_max) = (1, 1000));
        let (mut admission, slot) = (Admission::default(), host.lead_group(1, &[1], &[]));
        let taken = [(); 2].map(|()| propose(&mut admission, &mut host, 1, &[0; 800]));
        let refused = propose(&mut admission, &mut host, 1, &[0; 800]);
        host.deliver();
        let why = refused.try_recv().expect("it is answered at once").expect_err("the backlog is full");
        let ProposeError::NotProposed(NotProposed::Overloaded(overload)) = why else { panic!("{why:?}") };
        assert_eq!(overload.limit, Limit::Uncommitted);
        host.settle(slot);
        admission.serve_backlog(&mut host.admission_view());
        host.settle(slot);
        assert_eq!((applied(&mut host, &taken), admission.backlog.bytes), (2, 0));
    }

    #[test]
    fn proposals_wait_during_a_transfer_and_are_redirected_to_the_new_leader() {
        let (mut admission, mut host, _) = two_groups();
        let slot = host.lead_group(3, &[1, 2], &[]);
        let now = host.cx.now;
        host.replicas[slot].raft.transfer_leadership(now, ReplicaId(2)).expect("it is a voter");
        admission.backlog.hold(GroupId(3), now.after(Duration::from_secs(1)));
        let answer = propose(&mut admission, &mut host, 3, b"x");
        admission.serve_backlog(&mut host.admission_view());
        host.deliver();
        assert!(is_awaited(&answer), "the new leader is not known yet");
        host.receive_message(slot, 2, 2, Body::Heartbeat { commit: LogIndex(0), sent: Instant(1) });
        admission.serve_backlog(&mut host.admission_view());
        host.deliver();
        let leader = Some(NodeId(2));
        let told = Err(ProposeError::NotProposed(NotProposed::NotLeader { leader }));
        assert_eq!(answer.try_recv().expect("it is answered"), told);
    }
}
