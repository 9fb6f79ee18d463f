//! Admission control: how many proposals a core accepts and when, how it shares turns among groups, and which groups load it
//! most.

mod accounts;
mod backlog;
mod backpressure;
pub(super) mod fairness;
mod late_burst;
pub(super) mod proposals;
mod remaining_time;
mod store_window;
mod waiting_time;

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::transport::Links;
use crate::deadline::CallTag;
use crate::group::GroupLoad;
use crate::request::{Answer, Limit, NotProposed, ProposeError, Request};
use accounts::Accounts;
use backlog::Backlog;
use raftyard_raft::{GroupId, Instant};
use raftyard_storage::wal::Wal;
use std::time::Duration;
use store_window::StoreWindow;
use waiting_time::WaitingTime;

/// The waiting proposals and the accounts of a core.
#[derive(Default)]
pub(super) struct Admission {
    backlog: Backlog,
    /// Set while all groups in the backlog wait for a window, to the core's count of completed work at the last attempt.
    blocked_at: Option<u64>,
    /// Groups that have more to record than their share of the current batch; each once.
    over_share: Vec<Row>,
    /// Until this time, the last part of the core's capacity is reserved for light groups.
    crowded_until: Instant,
    waiting_time: WaitingTime,
    store_window: StoreWindow,
    accounts: Accounts,
}

/// The state that admission control borrows. It appends to replicas, but cannot write to the log or send.
pub(super) struct AdmissionView<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a mut Replicas,
    pub(super) wal: &'a Wal,
    pub(super) links: &'a Links,
}

impl Admission {
    /// How many proposals wait for a later turn.
    pub(super) const fn deferred(&self) -> usize {
        self.backlog.len()
    }

    /// Whether the next turn could serve some of them.
    pub(super) fn has_work(&self) -> bool {
        self.backlog.group_count() > 0 && self.blocked_at.is_none()
    }

    /// Holds the proposals of a group, present and future, until it has a leader again or `until` has passed.
    pub(super) fn hold(&mut self, group: GroupId, until: Instant) {
        self.backlog.hold(group, until);
    }

    /// Removes the waiting proposals of a group that leaves this core.
    pub(super) fn take(&mut self, group: GroupId) -> impl Iterator<Item = Request> {
        self.backlog.take(group)
    }

    /// Withdraws the proposal that a call has carried, if that proposal is still waiting.
    pub(super) fn cancel(&mut self, call: CallTag) {
        self.backlog.cancel(call);
    }

    /// The groups that put the most load on this core.
    pub(super) fn busiest(&self) -> Vec<GroupLoad> {
        self.accounts.status()
    }

    pub(super) const fn measure_with(&mut self, clock: fn() -> Instant) {
        self.accounts.clock = Some(clock);
    }

    /// Returns the current time if a clock was set and the group's next work is to be measured.
    pub(super) fn start_timing(&mut self, group: GroupId) -> Option<Instant> {
        self.accounts.clock.filter(|_| self.accounts.counts(group)).map(|clock| clock())
    }

    /// Adds the time since [`start_timing`](Admission::start_timing) to the group's account.
    pub(super) fn finish_timing(&mut self, group: GroupId, began: Instant) {
        let took = self.accounts.clock.map_or(Duration::ZERO, |clock| clock().since(began));
        self.accounts.add(group, 0, took);
    }

    pub(super) fn note_bytes(&mut self, group: GroupId, bytes: u64) {
        if self.accounts.counts(group) {
            self.accounts.add(group, bytes, Duration::ZERO);
        }
    }

    /// Call this after the results of jobs. `proposals_before` were in flight until then.
    #[inline]
    pub(super) fn handle_results(&mut self, cx: &mut Context, replicas: &ReplicaTable, proposals_before: usize) {
        self.store_window.handle_results(cx, proposals_before, replicas.proposals);
    }

    pub(super) fn handle_heartbeat(&mut self, cx: &mut Context, replicas: &mut ReplicaTable) {
        self.accounts.roll_window(cx.now);

        for abandoned in self.backlog.remove_abandoned(cx.now) {
            cx.answer(Answer::Propose(abandoned.reply, Err(ProposeError::NotProposed(out_of_time(cx)))));
        }

        self.store_window.handle_heartbeat(cx, replicas);
        self.waiting_time.review(cx, replicas, &mut self.backlog);
        // A window also opens when a leader steps down or a proposal times out.
        self.blocked_at = None;
    }
}

/// The error for a proposal that cannot complete before its caller gives up.
#[cold]
fn out_of_time(cx: &Context) -> NotProposed {
    NotProposed::Overloaded(cx.overload(Limit::Proposals))
}
