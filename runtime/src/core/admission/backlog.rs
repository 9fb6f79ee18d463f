//! The proposals that a core has accepted but not yet appended. They can still be rejected without any effect.
//!
//! Each group has a separate queue, which does not block other groups. Waiting proposals count towards `proposals_max`, like
//! proposals in flight. The size of each queue is limited by `uncommitted_bytes_max`, and the total size by `log_bytes_max`.

use super::proposals::ProposeReply;
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::throughput::{UNIT_BYTES, units_of};
use crate::deadline::{CallTag, Cancellation, Deadline};
use crate::request::Request;
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, Raft, Role};
use rustc_hash::FxHashMap;
use std::collections::{BTreeSet, VecDeque};

/// Maximum number of cancellations per heartbeat interval. Beyond that, proposals wait until their deadlines.
const CANCELLED_MAX: usize = 1 << 16;

/// A proposal that waits for a later turn.
#[derive(Debug)]
pub(super) struct Deferred {
    pub(super) data: Bytes,
    /// The end of `proposal_timeout`.
    pub(super) expires: Instant,
    pub(super) deadline: Deadline,
    pub(super) reply: ProposeReply,
}

/// The waiting proposals of one group, in arrival order.
#[derive(Debug, Default)]
struct Queue {
    proposals: VecDeque<Deferred>,
    bytes: usize,
    /// The number of consecutive reviews that have found the group slow.
    slow_reviews: u8,
}

/// The proposals that wait for later turns.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// An empty queue is removed when its group is next served.
    queues: FxHashMap<GroupId, Queue>,
    /// The groups in the order in which they are served. Each group that has a queue is listed once, unless it is held.
    order: VecDeque<GroupId>,
    /// Groups whose leadership is being transferred, and until when their proposals are held. Each group appears once, and the
    /// list is short.
    held: Vec<(GroupId, Instant)>,
    /// The calls that were cancelled since the last heartbeat. A search for each of them would take quadratic time.
    cancelled: BTreeSet<CallTag>,
    len: usize,
    bytes: usize,
}

impl Deferred {
    fn is_abandoned(&self, now: Instant, cancelled: &BTreeSet<CallTag>) -> bool {
        self.deadline.is_over(now, self.reply.is_disconnected())
            || matches!(self.deadline.cancellation, Cancellation::ByPeer(call) if cancelled.contains(&call))
    }
}

impl Backlog {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// The size of all waiting proposals.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many proposals of a group wait.
    #[inline(always)]
    pub(super) fn of(&self, group: GroupId) -> usize {
        self.size_of(group).0
    }

    /// The number and the total size of a group's waiting proposals.
    #[inline(always)]
    pub(super) fn size_of(&self, group: GroupId) -> (usize, usize) {
        let queue = if self.len == 0 { None } else { self.queues.get(&group) };
        queue.map_or((0, 0), |queue| (queue.proposals.len(), queue.bytes))
    }

    /// The approximate units of a group's waiting proposals.
    pub(super) fn units_of(&self, group: GroupId) -> u32 {
        let (count, bytes) = self.size_of(group);
        u32::try_from(count + bytes / UNIT_BYTES).unwrap_or(u32::MAX)
    }

    pub(super) fn front(&self, group: GroupId) -> Option<&Deferred> {
        self.queues.get(&group)?.proposals.front()
    }

    /// The number of groups that are waiting to be served.
    pub(super) fn group_count(&self) -> usize {
        self.order.len()
    }

    /// The groups that are waiting to be served, in that order.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.order.iter().copied().collect()
    }

    /// Returns the group that is served next. The caller must pass it to [`end_service`](Backlog::end_service).
    pub(super) fn begin_service(&mut self) -> Option<GroupId> {
        self.order.pop_front()
    }

    pub(super) fn end_service(&mut self, group: GroupId) {
        if self.of(group) > 0 {
            self.order.push_back(group);
        } else {
            self.queues.remove(&group);
        }
    }

    /// Holds the proposals of a group, present and future, until it has a leader again or `until` has passed.
    pub(super) fn hold(&mut self, group: GroupId, until: Instant) {
        if !self.is_held(group) {
            self.held.push((group, until));
            self.order.retain(|next| *next != group);
        }
    }

    pub(super) fn is_held(&self, group: GroupId) -> bool {
        self.held.iter().any(|(held, _)| *held == group)
    }

    /// Stops holding the groups that have a leader again, or that have been held for too long. Returns whether there were any.
    pub(super) fn resume_held(&mut self, cx: &Context, replicas: &ReplicaTable) -> bool {
        let count = self.held.len();
        for (group, until) in std::mem::take(&mut self.held) {
            // A target that has caught up late gets more time for its election, and a leader that aborted a transfer may campaign in
            // a new term. Hold the group until both elections are decided.
            let renews = |row: &Row| {
                let raft = &replicas[*row].raft;
                let has_new_term = raft.term() > replicas[*row].notified_leader().1;
                let campaigns = raft.role() == Role::Candidate || raft.transferee().is_some() || has_new_term;
                campaigns && cx.now < until.after(cx.settings.election_timeout_min * 2)
            };
            let in_time = |row: &&Row| cx.phase == Phase::Running && (cx.now < until || renews(row));
            let row = replicas.index.get(&group).filter(in_time);
            let held = row.map(|row| &replicas[*row]).filter(|held| held.runs());
            let waits = |raft: &Raft| raft.transferee().is_some() || raft.leader().is_none();
            if held.is_some_and(|held| waits(&held.raft)) {
                self.held.push((group, until));
            } else if self.queues.contains_key(&group) {
                self.order.push_back(group);
            }
        }
        self.held.len() < count
    }

    pub(super) fn push(&mut self, group: GroupId, deferred: Deferred) {
        self.len += 1;
        self.bytes += deferred.data.len();
        let held = self.is_held(group);
        let queue = self.queues.entry(group).or_insert_with(|| {
            self.order.extend((!held).then_some(group));
            Queue::default()
        });
        queue.bytes += deferred.data.len();
        queue.proposals.push_back(deferred);
    }

    pub(super) fn pop(&mut self, group: GroupId) -> Option<Deferred> {
        let queue = self.queues.get_mut(&group)?;
        let deferred = queue.proposals.pop_front()?;
        queue.bytes -= deferred.data.len();
        self.len -= 1;
        self.bytes -= deferred.data.len();
        Some(deferred)
    }

    /// Removes the waiting proposals of a group that leaves this core.
    pub(super) fn take(&mut self, group: GroupId) -> impl Iterator<Item = Request> {
        std::iter::from_fn(move || {
            let Deferred { data, deadline, reply, .. } = self.pop(group)?;
            Some(Request::Propose { group, data, reply }.with_deadline(deadline))
        })
    }

    /// Removes the proposals of a group for which `is_late` holds. It also gets the units of the earlier proposals that stay.
    pub(super) fn remove_where(&mut self, group: GroupId, is_late: impl Fn(&Deferred, u64) -> bool) -> Vec<Deferred> {
        let (mut late, mut ahead) = (Vec::new(), 0);
        for _ in 0..self.of(group) {
            let Some(deferred) = self.pop(group) else { break };
            if is_late(&deferred, ahead) {
                late.push(deferred);
            } else {
                ahead += u64::from(units_of(deferred.data.len()));
                self.push(group, deferred);
            }
        }
        late
    }

    pub(super) fn cancel(&mut self, call: CallTag) {
        if self.len > 0 && self.cancelled.len() < CANCELLED_MAX {
            self.cancelled.insert(call);
        }
    }

    /// Whether the caller of a waiting proposal has given up.
    pub(super) fn is_abandoned(&self, deferred: &Deferred, now: Instant) -> bool {
        deferred.is_abandoned(now, &self.cancelled)
    }

    /// Removes the proposals whose callers have given up.
    pub(super) fn remove_abandoned(&mut self, now: Instant) -> Vec<Deferred> {
        let cancelled = std::mem::take(&mut self.cancelled);
        let is_abandoned = |deferred: &Deferred| deferred.is_abandoned(now, &cancelled);

        let affected = self.queues.iter().filter(|(_, queue)| queue.proposals.iter().any(is_abandoned));
        let groups: Vec<GroupId> = affected.map(|(group, _)| *group).collect();

        groups.into_iter().flat_map(|group| self.remove_where(group, |deferred, _| is_abandoned(deferred))).collect()
    }

    /// Records whether a review has found a group slow, and returns in how many consecutive reviews that was so.
    pub(super) fn note_review(&mut self, group: GroupId, is_slow: bool) -> u8 {
        let Some(queue) = self.queues.get_mut(&group) else { return 0 };
        queue.slow_reviews = if is_slow { queue.slow_reviews.saturating_add(1) } else { 0 };
        queue.slow_reviews
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use raftyard_raft::{Body, LogIndex, LogPosition, ReplicaId, Term};

    #[test]
    fn proposals_wait_for_the_election_of_a_late_target() {
        for wins in [true, false] {
            let (mut host, mut backlog) = (TestHost::new(), Backlog::default());
            let row = host.lead_group(1, &[1, 2, 3], &[]);
            let (now, election) = (host.cx.now, host.cx.settings.election_timeout_min);
            let until = now.after(host.cx.settings.election_timeout_max);
            host.replicas[row].raft.transfer_leadership(now, ReplicaId(2)).expect("it is a voter");
            backlog.hold(GroupId(1), until);

            let last = LogPosition { index: LogIndex(1), term: Term(1) };
            host.cx.now = Instant(until.0 - 1);
            host.receive_message(row, 2, 1, Body::AppendAccepted { matched: last.index });
            host.cx.now = until.after(election / 2);
            assert!(!backlog.resume_held(&host.cx, &host.replicas), "the target is writing its vote");
            host.receive_message(row, 2, 2, Body::Vote { last, transfer: true });
            host.settle(row);
            assert!(!backlog.resume_held(&host.cx, &host.replicas), "a rejection could not name the new leader yet");

            if wins {
                host.receive_message(row, 2, 2, Body::Heartbeat { commit: LogIndex(0), sent: Instant(1) });
            } else {
                host.cx.now = until.after(election * 2);
            }
            assert!(backlog.resume_held(&host.cx, &host.replicas));
        }
    }
}
