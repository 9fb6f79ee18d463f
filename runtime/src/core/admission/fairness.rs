//! Shares each turn fairly among groups. A group may propose only a limited amount per turn, so that a greedy group cannot make
//! turns long or batches large. Its remaining proposals wait in the [backlog](super::backlog). However full the mailbox is, an idle
//! group's proposal goes into the next batch.
//!
//! Log batches are shared in the same way. A batch takes a limited amount of each group's entries, on leaders and followers
//! alike, because every group in a batch waits until the whole batch is written. Entries that a follower has received beyond its
//! share wait in the group's in-memory log.
//!
//! Proposals also wait in the backlog during a leadership transfer, after which they are redirected to the new leader, and while they
//! exceed a [window](super::waiting_time).

use super::backlog::Deferred;
use super::late_burst::{self, Prospect};
use super::proposals::{ProposeReply, append_proposal};
use super::remaining_time::would_be_late;
use super::waiting_time::{Window, exceeded_window, needs_burst_window, time_needed};
use super::{Admission, AdmissionView, out_of_time};
use crate::core::context::{Context, Phase};
use crate::core::group::replica::Replica;
use crate::core::group::{LastRecorded, ReplicaTable};
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::operations::limits::row_for_proposal;
use crate::core::throughput::{UNIT_BYTES, duration_of, units_of};
use crate::core::transport::Links;
use crate::deadline::Deadline;
use crate::request::{Answer, Limit, NotProposed, ProposeError};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, Role};
use raftyard_storage::wal::Wal;

/// A group counts as the only active one when no other has recorded anything for this many batches.
const ALONE_AFTER: u64 = 64;
/// The share of such a group is this many times larger.
const ALONE_TIMES: usize = 8;
/// Maximum number of waiting proposals that are served per turn, over all groups.
const SERVED_MAX: usize = 1024;

impl Admission {
    #[inline(always)]
    pub(in crate::core) fn handle_propose(
        &mut self,
        view: &mut AdmissionView<'_>,
        now: Instant,
        group: GroupId,
        data: Bytes,
        deadline: Option<Deadline>,
        reply: ProposeReply,
    ) {
        let expires = view.cx.proposal_deadline(now);
        let admitted = row_for_proposal(view.cx, view.replicas, view.wal, group, data.len());

        if let (Some(deadline), Ok(row)) = (deadline, admitted) {
            let is_late = view.cx.is_early(deadline.at, expires)
                && would_be_late(view.cx, view.replicas, row, self.backlog.units_of(group), deadline.at);
            if is_late || deadline.is_over(now, reply.is_disconnected()) {
                let why = out_of_time(view.cx);
                return view.cx.answer(Answer::Propose(reply, Err(ProposeError::NotProposed(why))));
            }
        }

        match admitted
            .and_then(|row| Ok((row, self.has_to_wait(view.cx, view.replicas, view.wal, row, group, data.len())?)))
        {
            Ok((_, true)) => {
                view.cx.counters.proposals_deferred += 1;
                let deadline = deadline.unwrap_or(Deadline::NONE);
                self.backlog.push(group, Deferred { data, expires, deadline, reply });
            }
            Ok((row, false)) => append_proposal(view.cx, view.replicas, view.links, expires, row, data, reply),
            Err(why) => view.cx.answer(Answer::Propose(reply, Err(ProposeError::NotProposed(why)))),
        }
    }

    /// Whether a proposal must wait for a later turn. Returns an error if the group cannot have more proposals in flight.
    #[inline(always)]
    fn has_to_wait(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        row: Row,
        group: GroupId,
        bytes: usize,
    ) -> Result<bool, NotProposed> {
        let held = self.backlog.is_held(group);
        if replicas[row].raft.role() != Role::Leader && !held {
            // A follower immediately redirects to the leader, however busy this core is.
            return Ok(false);
        }
        if !self.has_capacity_for(cx, replicas, row) {
            return Err(NotProposed::Overloaded(cx.overload(Limit::Proposals)));
        }
        let units = units_of(bytes);
        let skips_windows = joins_fast_turn(&replicas[row], units) && replicas.proposals < cx.store_window;
        let waits = held
            || has_used_share(cx, replicas, wal, row)
            || self.backlog.of(group) > 0
            || (!skips_windows && exceeded_window(cx, replicas, row, units).is_some());
        if waits {
            self.check_waiting(cx, replicas, row, bytes, held)?;
        }
        Ok(waits)
    }

    /// Checks that the backlog may take a proposal of `bytes` bytes.
    #[inline(never)]
    fn check_waiting(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        row: Row,
        bytes: usize,
        held: bool,
    ) -> Result<(), NotProposed> {
        let group = replicas[row].raft.group();
        let (count, waiting_bytes) = self.backlog.size_of(group);
        if count > 0 && waiting_bytes + bytes > cx.settings.uncommitted_bytes_max {
            return Err(NotProposed::Overloaded(cx.overload(Limit::Uncommitted)));
        }
        if replicas.log_bytes + self.backlog.bytes() > cx.config.log_bytes_max {
            return Err(NotProposed::Overloaded(cx.overload(Limit::LogMemory)));
        }
        let exceeded = |own| exceeded_window(cx, replicas, row, self.backlog.units_of(group).saturating_add(own));
        let window = exceeded(units_of(bytes)).filter(|_| !held);
        // A large proposal has the same chance as a small one. Otherwise small proposals would never leave enough space for it.
        let full = window.filter(|window| *window == Window::Core || exceeded(1).is_some());
        if let Some(why) = full.and_then(|window| self.waiting_time.rejection(cx, &replicas[row], window)) {
            return Err(why);
        }
        if count == 0 && window.is_none() {
            self.blocked_at = None;
        }
        Ok(())
    }

    /// Notes that a group has used up its share of the current batch.
    pub(in crate::core) fn wait_for_next_batch(&mut self, row: Row) {
        if !self.over_share.contains(&row) {
            self.over_share.push(row);
        }
    }

    /// Called when the log has started a new batch. The groups that waited for it get a new share.
    pub(in crate::core) fn resume_recording(&mut self, cx: &mut Context, replicas: &mut Replicas, links: &Links) {
        for row in std::mem::take(&mut self.over_share) {
            if replicas[row].runs() {
                replicas.poll_again(cx, links, row);
            }
        }
    }

    /// Serves the waiting proposals: each group in order gets its share of the turn.
    pub(in crate::core) fn serve_backlog(&mut self, view: &mut AdmissionView<'_>) {
        let is_resumed = self.backlog.resume_held(view.cx, view.replicas);
        let completed = view.cx.throughput.completed();
        if self.blocked_at == Some(completed) && !is_resumed && view.cx.phase == Phase::Running {
            return;
        }
        self.blocked_at = None;

        // The groups share a store's window, so a group that has used it must wait behind the groups that found it
        // full.
        let takes_turns = view.cx.store_window < usize::MAX;
        let share = view.cx.store_window.div_ceil(self.backlog.group_count().max(1));
        let mut had_turn = Vec::new();

        let (mut served, mut are_blocked) = (0, true);
        for _ in 0..self.backlog.group_count() {
            if served >= SERVED_MAX && view.cx.phase == Phase::Running {
                are_blocked = false;
                break;
            }
            let Some(group) = self.backlog.begin_service() else { break };
            let in_flight = view.replicas.proposals;
            are_blocked &= self.serve(view, group, in_flight.saturating_add(share), &mut served);

            if takes_turns && view.replicas.proposals > in_flight {
                had_turn.push(group);
            } else {
                self.backlog.end_service(group);
            }
        }

        had_turn.into_iter().for_each(|group| self.backlog.end_service(group));
        self.blocked_at = (are_blocked && self.backlog.group_count() > 0).then_some(completed);
    }

    /// Serves the proposals that wait for a window, before new proposals can take the space that this turn has freed.
    #[inline]
    pub(in crate::core) fn serve_blocked(&mut self, view: &mut AdmissionView<'_>) {
        if self.blocked_at.is_some() {
            self.serve_backlog(view);
        }
    }

    /// Appends a group's proposals until the core has `proposals_max` in flight, and adds the number of served
    /// proposals to `served`. Returns false if the next turn could serve more of the group's proposals.
    fn serve(
        &mut self,
        view: &mut AdmissionView<'_>,
        group: GroupId,
        proposals_max: usize,
        served: &mut usize,
    ) -> bool {
        while let Some(next) = self.backlog.front(group) {
            // If the group is gone or has failed, all of its proposals are taken and refused.
            let serves = |row: &Row| view.cx.phase == Phase::Running && view.replicas[*row].runs();
            let row = view.replicas.index.get(&group).copied().filter(serves);
            let units = units_of(next.data.len());
            let leader = row.filter(|row| view.replicas[*row].raft.role() == Role::Leader);
            let mut is_blocked =
                leader.is_some_and(|row| exceeded_window(view.cx, view.replicas, row, units).is_some());
            // Reviews may be too rare to find a proposal that has too little time left.
            let needed = leader.map_or(0, |row| {
                let replica = &view.replicas[row];
                time_needed(view.cx, replica, replica.throughput().target(&view.cx.targets))
            });
            let mut is_late = view.cx.now.after(duration_of(needed)) >= next.expires;
            if is_late && let Some(row) = leader {
                let prospect = late_burst::judge(view.cx, view.replicas, row, next);
                is_blocked |= prospect == Prospect::Undecided;
                is_late = prospect == Prospect::TooLate;
            } else if let Some(row) = leader
                && !is_blocked
                && late_burst::is_late(view.cx, next)
                && needs_burst_window(view.cx, view.replicas, row, units)
            {
                is_blocked = late_burst::judge(view.cx, view.replicas, row, next) != Prospect::InTime;
            }

            let misses_deadline = self.backlog.is_abandoned(next, view.cx.now)
                || view.cx.is_early(next.deadline.at, next.expires)
                    && leader.is_some_and(|row| would_be_late(view.cx, view.replicas, row, 0, next.deadline.at));
            let has_room = !(is_blocked || misses_deadline || (is_late && leader.is_some()))
                && view.replicas.proposals < proposals_max
                && row.is_none_or(|row| !has_used_share(view.cx, view.replicas, view.wal, row));
            if !has_room && !is_late && !misses_deadline {
                return is_blocked;
            }
            let Some(next) = self.backlog.pop(group) else { break };
            *served += 1;
            let row = if has_room {
                row_for_proposal(view.cx, view.replicas, view.wal, group, next.data.len())
            } else {
                Err(out_of_time(view.cx))
            };
            match row {
                Ok(row) => {
                    append_proposal(view.cx, view.replicas, view.links, next.expires, row, next.data, next.reply)
                }
                Err(why) => view.cx.answer(Answer::Propose(next.reply, Err(ProposeError::NotProposed(why)))),
            }
        }
        true
    }
}

/// Whether a fast group has already passed its windows in this turn. Checking only the first proposal is cheaper, and lets the group
/// exceed its window by at most the window's size.
#[inline(always)]
fn joins_fast_turn(replica: &Replica, units: u32) -> bool {
    replica.share_used() > 0 && replica.throughput().is_fast_with(u32::from(replica.share_used()) + units)
}

fn has_used_share(cx: &Context, replicas: &ReplicaTable, wal: &Wal, row: Row) -> bool {
    usize::from(replicas[row].share_used()) >= share_of(cx, replicas, wal, row)
}

/// The units that a group may use of one turn, and of one batch.
fn share_of(cx: &Context, replicas: &ReplicaTable, wal: &Wal, row: Row) -> usize {
    let LastRecorded { row: last, since } = replicas.recorded;
    let alone = last == row && wal.active_batch().0 > since.0 + ALONE_AFTER;
    usize::from(cx.config.turn_share) * if alone { ALONE_TIMES } else { 1 }
}

/// How many more bytes of a group's entries the current batch may take. A single entry may exceed this, whatever
/// its size.
pub(in crate::core) fn free_bytes_in_batch(cx: &Context, replicas: &ReplicaTable, wal: &Wal, row: Row) -> usize {
    let taken = replicas[row].stored.bytes_in(wal.active_batch());
    (share_of(cx, replicas, wal, row) * UNIT_BYTES).saturating_sub(taken)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::{TestHost, is_awaited};
    use crate::deadline::{CallTag, Cancellation};
    use crate::request::Applied;
    use asyncband::oneshot;
    use raftyard_raft::{Body, LogIndex, NodeId, ReplicaId};
    use std::time::Duration;

    type Waits = oneshot::Receiver<Result<Applied, ProposeError>>;

    fn propose(admission: &mut Admission, host: &mut TestHost, group: u64, data: &[u8]) -> Waits {
        let (reply, answer) = oneshot::channel();
        let now = host.cx.now;
        admission.handle_propose(
            &mut host.admission_view(),
            now,
            GroupId(group),
            Bytes::copy_from_slice(data),
            None,
            reply,
        );
        answer
    }

    fn propose_until(admission: &mut Admission, host: &mut TestHost, group: u64, deadline: Deadline) -> Waits {
        let (reply, answer) = oneshot::channel();
        let now = host.cx.now;
        admission.handle_propose(&mut host.admission_view(), now, GroupId(group), "x".into(), Some(deadline), reply);
        host.deliver();
        answer
    }

    fn is_rejected(answer: &Waits) -> bool {
        matches!(answer.try_recv(), Ok(Err(ProposeError::NotProposed(NotProposed::Overloaded(_)))))
    }

    fn applied(host: &mut TestHost, answers: &[Waits]) -> usize {
        host.deliver();
        answers.iter().filter(|answer| matches!(answer.try_recv(), Ok(Ok(_)))).count()
    }

    /// In each turn a group may propose four commands.
    fn two_groups() -> (Admission, TestHost, [Row; 2]) {
        let mut host = TestHost::with(|config| config.turn_share = 4);
        let rows = [host.lead_group(1, &[1], &[2]), host.lead_group(2, &[1], &[])];
        (Admission::default(), host, rows)
    }

    #[test]
    fn greedy_group_does_not_delay_other_groups() {
        let (mut admission, mut host, rows) = two_groups();
        let greedy: Vec<_> = (0..10).map(|_| propose(&mut admission, &mut host, 1, b"many")).collect();
        let modest = [propose(&mut admission, &mut host, 2, b"one")];
        rows.iter().for_each(|row| host.settle(*row));
        assert_eq!((applied(&mut host, &greedy), applied(&mut host, &modest)), (4, 1));
        assert_eq!(admission.backlog.of(GroupId(1)), 6);
    }

    #[test]
    fn deferred_proposals_are_applied_in_arrival_order() {
        let (mut admission, mut host, [row, _]) = two_groups();
        let mut answers: Vec<_> = (b'a'..b'g').map(|c| propose(&mut admission, &mut host, 1, &[c])).collect();
        host.settle(row);
        // In the next turn the group has its full share again, but earlier proposals are still queued.
        answers.push(propose(&mut admission, &mut host, 1, b"g"));
        admission.serve_backlog(&mut host.admission_view());
        host.settle(row);
        host.deliver();
        let places = answers.iter().map(|answer| answer.try_recv().expect("answered").expect("applied").index);
        assert!(places.is_sorted(), "the proposals were reordered");
    }

    #[test]
    fn groups_that_wait_have_equal_shares_of_the_next_turn() {
        let (mut admission, mut host, rows) = two_groups();
        let first: Vec<_> = (0..20).map(|_| propose(&mut admission, &mut host, 1, b"1")).collect();
        let second: Vec<_> = (0..20).map(|_| propose(&mut admission, &mut host, 2, b"2")).collect();
        for turn in 1..=3 {
            rows.iter().for_each(|row| host.settle(*row));
            let new = (applied(&mut host, &first), applied(&mut host, &second));
            assert_eq!(new, (4, 4), "turn {turn}");
            admission.serve_backlog(&mut host.admission_view());
        }
    }

    #[test]
    fn large_commands_count_for_several() {
        let (mut admission, mut host, [row, _]) = two_groups();
        let answers: Vec<_> = (0..4).map(|_| propose(&mut admission, &mut host, 1, &[0; UNIT_BYTES])).collect();
        host.settle(row);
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
        assert!(!admission.has_work());
    }

    #[test]
    fn a_waiting_proposal_is_not_appended_after_its_caller_has_given_up() {
        for has_heartbeat in [false, true] {
            let (mut admission, mut host, [row, _]) = two_groups();
            let _share = [(); 4].map(|()| propose(&mut admission, &mut host, 1, b"x"));
            let last = host.replicas[row].raft.last().index;

            let soon = Deadline::at(host.cx.now.after(Duration::from_millis(10)));
            let forwarded = |tag| Deadline { cancellation: Cancellation::ByPeer(CallTag(tag)), ..Deadline::NONE };
            let [expired, dropped, cancelled, wanted] = [soon, Deadline::NONE.or_drop(), forwarded(1), forwarded(2)]
                .map(|deadline| propose_until(&mut admission, &mut host, 1, deadline));

            host.settle(row);
            host.pass(Duration::from_millis(10));
            drop(dropped);
            admission.cancel(CallTag(1));
            if has_heartbeat {
                admission.handle_heartbeat(&mut host.parts.cx, &mut host.parts.replicas);
                assert_eq!(admission.deferred(), 1);
            }

            admission.serve_backlog(&mut host.admission_view());
            host.settle(row);
            assert_eq!(applied(&mut host, &[wanted]), 1);
            assert!(is_rejected(&expired) && is_rejected(&cancelled));
            assert_eq!(host.replicas[row].raft.last().index, last.next());
        }
    }

    #[test]
    fn a_proposal_needs_enough_time_for_the_queue_of_its_own_group() {
        let (mut admission, mut host, _) = two_groups();
        host.lead_group(3, &[1, 2], &[]);
        let _stuck = propose(&mut admission, &mut host, 3, b"x");
        host.pass(Duration::from_millis(200));

        for (group, millis, is_admitted) in [(3, 300, false), (3, 1000, true), (1, 1, true), (2, 0, false)] {
            let deadline = Deadline::at(host.cx.now.after(Duration::from_millis(millis)));
            let answer = propose_until(&mut admission, &mut host, group, deadline);
            assert_eq!(!is_rejected(&answer), is_admitted, "group {group}, {millis} ms");
        }
    }

    #[test]
    fn deferred_bytes_are_bounded_and_freed() {
        let mut host = TestHost::with(|config| (config.turn_share, config.raft.uncommitted_bytes_max) = (1, 1000));
        let (mut admission, row) = (Admission::default(), host.lead_group(1, &[1], &[]));
        let taken = [(); 2].map(|()| propose(&mut admission, &mut host, 1, &[0; 800]));
        let refused = propose(&mut admission, &mut host, 1, &[0; 800]);
        host.deliver();
        let why = refused.try_recv().expect("it is answered at once").expect_err("the backlog is full");
        let ProposeError::NotProposed(NotProposed::Overloaded(overload)) = why else { panic!("{why:?}") };
        assert_eq!(overload.limit, Limit::Uncommitted);
        host.settle(row);
        admission.serve_backlog(&mut host.admission_view());
        host.settle(row);
        assert_eq!((applied(&mut host, &taken), admission.backlog.bytes()), (2, 0));
    }

    #[test]
    fn proposals_wait_during_a_transfer_and_are_redirected_to_the_new_leader() {
        let (mut admission, mut host, _) = two_groups();
        let row = host.lead_group(3, &[1, 2], &[]);
        let now = host.cx.now;
        host.replicas[row].raft.transfer_leadership(now, ReplicaId(2)).expect("it is a voter");
        admission.backlog.hold(GroupId(3), now.after(Duration::from_secs(1)));
        let answer = propose(&mut admission, &mut host, 3, b"x");
        admission.serve_backlog(&mut host.admission_view());
        host.deliver();
        assert!(is_awaited(&answer), "the new leader is not known yet");
        host.receive_message(row, 2, 2, Body::Heartbeat { commit: LogIndex(0), sent: Instant(1) });
        admission.serve_backlog(&mut host.admission_view());
        host.deliver();
        let leader = Some(NodeId(2));
        let told = Err(ProposeError::NotProposed(NotProposed::NotLeader { leader }));
        assert_eq!(answer.try_recv().expect("it is answered"), told);
    }
}
