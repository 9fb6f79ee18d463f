//! Rejects a proposal whose caller would give up before the proposal completes.
//!
//! The [windows](super::waiting_time) allow queues that suit `proposal_timeout`. Callers with less time would fill such
//! a queue with work that completes too late, and their retries would keep it full. A proposal must therefore have time
//! for its own work, and for twice the predicted wait. A proposal that has no queue ahead of it is always admitted, so
//! that an outdated measurement is corrected.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::throughput::{Speed, Tick, ticks_of};
use raftyard_raft::{Instant, Role};

/// Fewer busy groups say nothing about the wait of another group.
const BUSY_GROUPS_MIN: usize = 8;

/// Whether a proposal would complete after `deadline`. `waiting` is the units that are ahead of it in the backlog.
#[inline(never)]
pub(super) fn would_be_late(cx: &Context, replicas: &ReplicaTable, row: Row, waiting: u32, deadline: Instant) -> bool {
    let replica = &replicas[row];
    let remaining = u64::from(ticks_of(deadline.since(cx.now)));
    let needed = needed_in_group(cx, replica, waiting).max(needed_in_core(cx, replicas, replica));

    replica.raft.role() == Role::Leader && remaining < needed
}

/// The ticks that a proposal needs because of the other proposals of its group.
fn needed_in_group(cx: &Context, replica: &Replica, waiting: u32) -> u64 {
    let now = Tick::of(cx.now);
    let Some((in_flight, age)) = replica.work_in_flight(now) else { return 0 };

    let throughput = replica.throughput();
    let units = u64::from(in_flight) + u64::from(waiting);
    let predicted = match throughput.current(now, &cx.targets) {
        // The window of a fast group says little about its rate.
        None | Some((_, Speed::Fast)) => 0,
        Some((window, _)) => units * u64::from(throughput.target(&cx.targets)) / u64::from(window),
    };

    needed(cx, throughput.base_ticks(), predicted, age)
}

/// The ticks that a proposal needs because it waits for one proposal of each other busy group.
fn needed_in_core(cx: &Context, replicas: &ReplicaTable, replica: &Replica) -> u64 {
    let is_fast = matches!(replica.throughput().current(Tick::of(cx.now), &cx.targets), Some((_, Speed::Fast)));
    let is_measured = cx.throughput.window() > 0;
    if is_fast || !is_measured || replicas.first_proposals.count < BUSY_GROUPS_MIN {
        return 0;
    }

    let predicted = cx.throughput.time_for(replicas.first_proposals.units, &cx.targets);
    needed(cx, cx.throughput.base_ticks(), predicted, 0)
}

/// `base` is the latency without a queue, and `age` is how long the oldest proposal in the queue has taken so far.
fn needed(cx: &Context, base: u32, predicted: u64, age: u32) -> u64 {
    // A burst often shares one write or one round trip, so a prediction counts only as far as real waits support it.
    let observed_wait = u64::from(ticks_of(cx.response_time.mean()).saturating_sub(base));
    let predicted_wait = predicted.saturating_sub(base.into()).min(2 * observed_wait);

    match predicted_wait.max(age.saturating_sub(base).into()) {
        0 => 0,
        wait => u64::from(base) + 2 * wait,
    }
}
