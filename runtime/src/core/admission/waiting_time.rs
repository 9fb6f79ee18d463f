//! Keeps proposals out of the log if they are unlikely to complete within their timeout.
//!
//! An appended proposal that times out has an unknown outcome, and still uses the disk, the links and the engine. The work in flight
//! is therefore limited by two [measured](crate::core::throughput) windows:
//!
//! 1. A group may have as much in flight as it completes within the target latency.
//! 2. Saturated resources serve groups in turn, so a proposal also waits for about one proposal of each other busy group. The core
//!    must be able to complete those proposals within the target latency. A group that has just been fast is exempt, because it
//!    evidently does not share the bottleneck. So is the group that a store applies in memory.
//!
//! Some stores have a [third window](super::store_window).
//!
//! A proposal beyond a window waits in the backlog, so that a burst is absorbed. If it cannot be appended early enough, it is
//! rejected, and the group or the core counts as *overloaded*. While that lasts, proposals beyond the window are rejected at once.

use super::backlog::Backlog;
use super::{late_burst, store_window};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::throughput::{Speed, Tick, duration_of, ticks_of, units_of};
use crate::pace::retry_after;
use crate::request::{Answer, Limit, NotProposed, Overload, ProposeError};
use raftyard_raft::{GroupId, Instant, Role};

/// While a core is not known to be slow, the first proposals of its groups may have this many units (4 MiB).
const CORE_WINDOW_MIN: u64 = 1 << 14;
/// In the same situation, this many groups may be busy.
const BUSY_GROUPS_MIN: u64 = 1024;
/// A prediction is trusted after this many consecutive reviews have found slow proposals. One stall of the disk must not cause
/// rejections.
const SLOW_REVIEWS_MIN: u8 = 2;

/// The window that a proposal would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Window {
    Group,
    Core,
}

/// Whether the core is overloaded.
#[derive(Debug, Default)]
pub(super) struct WaitingTime {
    overloaded_until: Instant,
}

/// Returns the window that prevents the leader in `row` from appending `units` more units now.
#[inline(always)]
pub(super) fn exceeded_window(cx: &Context, replicas: &ReplicaTable, row: Row, units: u32) -> Option<Window> {
    let (replica, now) = (&replicas[row], Tick::of(cx.now));
    if !fits_group(cx, replicas, replica, now, units) || replicas.lagging.is_throttled(row, &replica.raft, cx.now) {
        Some(Window::Group)
    } else if replicas.proposals >= cx.store_window
        && let Some(window) = store_window::exceeded_share(cx, replicas, replica)
    {
        Some(window)
    } else if replicas.first_proposals.units < cx.throughput.window()
        || fits_busy_core(cx, replicas, replica, now, units)
    {
        None
    } else {
        Some(Window::Core)
    }
}

#[inline(always)]
fn fits_group(cx: &Context, replicas: &ReplicaTable, replica: &Replica, now: Tick, units: u32) -> bool {
    let throughput = replica.throughput();
    let Some((in_flight, age)) = replica.work_in_flight(now) else {
        // The entries of proposals that have timed out may still be ahead in the log.
        return !throughput.has_timed_out() || replica.applied_index() >= replica.raft.last().index;
    };
    let units = in_flight.saturating_add(units);
    let fits_burst = || replica.burst_window(cx, replicas.first_proposals.count) >= Some(units.into());
    (fits_ordinary_window(cx, replicas, replica, now, units) || fits_burst())
        && age < throughput.target(&cx.targets) + cx.targets.timeout / 4
}

/// Whether `units` more units would exceed the group's window, unless the engine's calls have a fixed cost.
pub(super) fn needs_burst_window(cx: &Context, replicas: &ReplicaTable, row: Row, units: u32) -> bool {
    let replica = &replicas[row];
    let now = Tick::of(cx.now);
    let Some((in_flight, _)) = replica.work_in_flight(now) else { return false };

    !fits_ordinary_window(cx, replicas, replica, now, in_flight.saturating_add(units))
}

#[inline(always)]
fn fits_ordinary_window(cx: &Context, replicas: &ReplicaTable, replica: &Replica, now: Tick, units: u32) -> bool {
    let (window, speed) = replica.throughput().current(now, &cx.targets).unwrap_or_default();
    units <= window || (speed == Speed::Fast && fits_initial_window(cx, replicas, replica, units))
}

/// The busy groups share the initial window, because a load often starts in all groups at once.
#[inline(never)]
fn fits_initial_window(cx: &Context, replicas: &ReplicaTable, replica: &Replica, units: u32) -> bool {
    let shared = cx.throughput.window() + u64::from(replica.initial_window());
    units <= replica.initial_window() && u64::from(units) * replicas.first_proposals.count as u64 <= shared
}

#[inline(never)]
fn fits_busy_core(cx: &Context, replicas: &ReplicaTable, replica: &Replica, now: Tick, units: u32) -> bool {
    let (groups, window) = (replicas.first_proposals.count as u64, cx.throughput.window());
    // The only busy group is limited by its own window.
    if groups == 1 && replica.proposals() > 0 {
        return true;
    }
    // In a fair queue, no other group is served for longer than this proposal needs. The group's own proposal counts too, or a group
    // that is never idle would keep the core's window for itself.
    let ahead = replicas.first_proposals.units.min(groups * u64::from(units));
    let is_untested = !cx.throughput.is_slow() && ahead < CORE_WINDOW_MIN && groups < BUSY_GROUPS_MIN + window;
    let is_exempt = |(window, speed)| speed == Speed::Fast && units <= replica.initial_window().max(window);
    let is_resident = || cx.jobs.store().is_some_and(|store| store.resident() == Some(replica.raft.group()));

    ahead <= window
        || is_untested
        || replica.throughput().current(now, &cx.targets).is_some_and(is_exempt)
        || is_resident()
}

impl WaitingTime {
    /// Returns the error for a proposal beyond `window`, unless the proposal may wait.
    #[cold]
    pub(super) fn rejection(&mut self, cx: &Context, replica: &Replica, window: Window) -> Option<NotProposed> {
        let is_overloaded = match window {
            Window::Group => {
                let (throughput, now) = (replica.throughput(), Tick::of(cx.now));
                let is_stuck = throughput.has_timed_out()
                    || replica.work_in_flight(now).is_some_and(|(_, age)| age > cx.targets.latency);
                throughput.is_overloaded() && (is_stuck || throughput.current(now, &cx.targets).is_some())
            }
            Window::Core => cx.now < self.overloaded_until,
        };
        if is_overloaded && window == Window::Core {
            self.note_core_overloaded(cx);
        }
        is_overloaded.then(|| overloaded(cx, replica))
    }

    /// Rejects the waiting proposals that cannot be appended early enough. Runs with each heartbeat.
    pub(super) fn review(&mut self, cx: &mut Context, replicas: &mut ReplicaTable, backlog: &mut Backlog) {
        cx.throughput.age(Tick::of(cx.now), &cx.targets, replicas.first_proposals.count);
        // The first proposals of the idle groups that wait for the core's window, in the order in which they are served.
        let mut ahead = 0;
        for group in backlog.groups() {
            let leads = |row: &Row| replicas[*row].raft.role() == Role::Leader;
            let Some(row) = replicas.index.get(&group).copied().filter(leads) else { continue };
            let Some(units) = backlog.front(group).map(|front| units_of(front.data.len())) else { continue };
            match exceeded_window(cx, replicas, row, units) {
                None => {}
                Some(Window::Group) => review_group(cx, &mut replicas[row], backlog),
                Some(Window::Core) => {
                    let is_known = backlog.note_review(group, cx.throughput.is_slow()) >= SLOW_REVIEWS_MIN;
                    let wait = if is_known { cx.throughput.time_for(ahead, &cx.targets) } else { 0 };
                    let target = cx.throughput.target(&cx.targets);
                    if reject_late(cx, &replicas[row], backlog, target, |_| wait) {
                        self.note_core_overloaded(cx);
                    }
                    ahead += if backlog.of(group) > 0 { u64::from(units) } else { 0 };
                }
            }
        }
    }

    fn note_core_overloaded(&mut self, cx: &Context) {
        self.overloaded_until = cx.now.after(duration_of(cx.throughput.target(&cx.targets)));
    }
}

/// Reviews the proposals that wait for their group's window.
fn review_group(cx: &mut Context, replica: &mut Replica, backlog: &mut Backlog) {
    let target = replica.throughput().target(&cx.targets);

    // With a fixed cost per call, the latency says nothing about the rate.
    let now = Tick::of(cx.now);
    let may_be_fixed = replica.call_cost(cx).is_some_and(|cost| cost.may_be_fixed(now, &cx.targets));
    let shows_rate = |speed| speed >= Speed::Slow && !may_be_fixed;

    let measured = replica.throughput().current(now, &cx.targets).filter(|(_, speed)| shows_rate(*speed));
    let slow_reviews = backlog.note_review(replica.raft.group(), measured.is_some());
    let window = measured.filter(|_| slow_reviews >= SLOW_REVIEWS_MIN).map(|(window, _)| u64::from(window));
    let wait = |units: u64| window.map_or(0, |window| units * u64::from(target) / window);
    if reject_late(cx, replica, backlog, target, wait) {
        replica.note_overloaded();
    }
}

/// Rejects the proposals of a group that would have too little time left when they are appended. `wait` predicts how many more ticks
/// a proposal waits if so many units are ahead of it in the backlog. Returns whether a proposal was rejected.
fn reject_late(
    cx: &mut Context,
    replica: &Replica,
    backlog: &mut Backlog,
    target: u32,
    wait: impl Fn(u64) -> u64,
) -> bool {
    let (group, now): (GroupId, _) = (replica.raft.group(), cx.now);
    let needed =
        u64::from(time_needed(cx, replica, target).min(late_burst::time_needed(cx, replica).unwrap_or(u32::MAX)));
    let why = overloaded(cx, replica);
    let late = backlog
        .remove_where(group, |deferred, ahead| u64::from(ticks_of(deferred.expires.since(now))) < needed + wait(ahead));
    let is_any = !late.is_empty();
    cx.outputs.extend(late.into_iter().map(|late| Answer::Propose(late.reply, Err(ProposeError::NotProposed(why)))));
    is_any
}

/// The ticks that a proposal must have left when it is appended.
pub(super) fn time_needed(cx: &Context, replica: &Replica, target: u32) -> u32 {
    // Short election timeouts lower the target, but a proposal still waits for two jobs of its engine.
    let two_jobs = 2 * replica.job_ticks().min(cx.targets.timeout / 5);

    target.max(two_jobs) + cx.targets.timeout / 4
}

/// Suggests retrying when about half of the work in flight is complete, so that retries arrive before the queue runs empty.
fn overloaded(cx: &Context, replica: &Replica) -> NotProposed {
    let age = replica.work_in_flight(Tick::of(cx.now)).map_or(cx.targets.latency, |(_, age)| age);
    let latency =
        duration_of(age).max(cx.response_time.mean()).min(duration_of(replica.throughput().target(&cx.targets)));
    NotProposed::Overloaded(Overload { limit: Limit::Proposals, retry_after: retry_after(latency / 2) })
}
