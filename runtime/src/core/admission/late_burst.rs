//! Lets a burst wait for longer than usual while its engine's calls appear to have a
//! [fixed cost](crate::core::call_cost).
//!
//! Measuring that cost takes several calls. A proposal that has waited for them has too little time left for the
//! ordinary windows, so it is appended only if the work in flight is predicted to complete in that time.

use super::backlog::Deferred;
use crate::core::call_cost::Allowance;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::throughput::{Tick, ticks_of, units_of};
use raftyard_raft::Entry;

/// A prediction leaves one in this many parts of the timeout unused.
const MARGIN_DIVISOR: u32 = 20;

/// Whether a waiting proposal would complete before its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prospect {
    InTime,
    /// The next call may show that the proposal fits.
    Undecided,
    TooLate,
}

/// The ticks that a proposal must have left to keep waiting, if the calls appear to have a fixed cost.
pub(super) fn time_needed(cx: &Context, replica: &Replica) -> Option<u32> {
    let latency = replica.call_cost(cx)?.fixed_latency(Tick::of(cx.now), &cx.targets)?;
    Some(latency + cx.targets.timeout / MARGIN_DIVISOR)
}

/// Whether a proposal has less time left than the [burst window](Replica::burst_window) assumes.
pub(super) fn is_late(cx: &Context, proposal: &Deferred) -> bool {
    let assumed = cx.targets.latency_max + cx.targets.timeout / MARGIN_DIVISOR;
    ticks_of(proposal.expires.since(cx.now)) < assumed
}

/// Judges a proposal that is too late for its window. If the proposal has waited in vain, its group counts as
/// overloaded, so that a lasting load does not keep every proposal waiting until its last moment.
#[cold]
pub(super) fn judge(cx: &Context, replicas: &mut ReplicaTable, row: Row, proposal: &Deferred) -> Prospect {
    let Some(needed) = time_needed(cx, &replicas[row]) else { return Prospect::TooLate };
    let remaining = ticks_of(proposal.expires.since(cx.now));
    if remaining < needed {
        replicas[row].note_overloaded();
        return Prospect::TooLate;
    }

    let units = u64::from(units_of(proposal.data.len()));
    let proposals_per_call = cx.config.apply_bytes_max / (proposal.data.len() + size_of::<Entry>());
    let allowance = Allowance {
        ticks: cx.targets.latency_max.min(remaining - cx.targets.timeout / MARGIN_DIVISOR),
        call_units_max: units * proposals_per_call.max(1) as u64,
        leaders: replicas.first_proposals.count,
    };

    let now = Tick::of(cx.now);
    let replica = &replicas[row];
    let in_flight = replica.work_in_flight(now).map_or(0, |(units, _)| u64::from(units));
    let window = replica.call_cost(cx).and_then(|cost| cost.window(now, &cx.targets, allowance));

    if window >= Some(in_flight + units) { Prospect::InTime } else { Prospect::Undecided }
}
