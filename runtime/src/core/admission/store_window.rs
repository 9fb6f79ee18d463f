//! Keeps the queue in front of a store short, if that store reports how much its commands write.
//!
//! Such a store may slow down without warning, and the size of a command does not show how much the command writes.
//! The proposals beyond this window wait in the backlog, where they can still be rejected. The window has two limits:
//!
//! 1. The [gauge](crate::store::Gauge) knows how many of the recent commands the store applies in a short time.
//! 2. The next commands may be different. Like TCP's slow start, the window therefore grows only as proposals complete,
//!    and shrinks while it is not used.
//!
//! Proposals that do not commit, for example because their group has lost its majority, are *stuck*. They cause the
//! store no work, so they do not count against the other groups.

use super::waiting_time::Window;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::throughput::{Tick, ticks_of};

/// The window is at most the work of one in this many parts of the timeout. A store also applies the commands of two
/// other leaders, and must still finish in time if it becomes ten times slower.
const TIMEOUT_DIVISOR: u32 = 50;
/// This lets the log commit one proposal while the store applies another.
const WINDOW_MIN: usize = 2;
/// The reserve beyond the window is one in this many parts of the window.
const RESERVE_DIVISOR: usize = 8;
/// The window after a pause.
const RAMP_MIN: usize = 16;
/// Each completed proposal widens a busy window by this many proposals.
const RAMP_GROWTH: usize = 3;
/// Each heartbeat narrows the window by one in this many parts.
const RAMP_DECAY_DIVISOR: usize = 16;

/// Maintains `Context::store_window` and `Context::stuck_proposals`.
#[derive(Debug)]
pub(super) struct StoreWindow {
    /// The limit of the slow start.
    ramp: usize,
}

impl Default for StoreWindow {
    fn default() -> StoreWindow {
        StoreWindow { ramp: RAMP_MIN }
    }
}

impl StoreWindow {
    /// `before` and `after` are the numbers of proposals in flight before and after the results of some jobs.
    #[inline]
    pub(super) fn handle_results(&mut self, cx: &mut Context, before: usize, after: usize) {
        cx.stuck_proposals = cx.stuck_proposals.min(after);

        if before * 2 > self.ramp {
            self.ramp += before.saturating_sub(after) * RAMP_GROWTH;
        }
        self.update(cx);
    }

    pub(super) fn handle_heartbeat(&mut self, cx: &mut Context, replicas: &ReplicaTable) {
        self.ramp = (self.ramp - self.ramp / RAMP_DECAY_DIVISOR).max(RAMP_MIN);
        self.update(cx);

        // The search visits every replica, which is not worth its cost while most of the window is free.
        let is_busy = replicas.proposals >= cx.store_window / 2;
        cx.stuck_proposals =
            if is_busy { replicas.iter().map(|replica| stuck_proposals(cx, replica)).sum() } else { 0 };
    }

    #[inline]
    fn update(&self, cx: &mut Context) {
        let measured =
            cx.jobs.gauge().and_then(|gauge| gauge.commands_within(cx.config.proposal_timeout / TIMEOUT_DIVISOR));
        cx.store_window = measured.map_or(usize::MAX, |commands| commands.clamp(WINDOW_MIN, self.ramp));
    }
}

/// Returns the window that blocks a leader while the proposals in flight fill the store's window. A group with less
/// than an equal share may still use a reserve. Otherwise, one busy group could keep the whole window.
#[cold]
pub(super) fn exceeded_share(cx: &Context, replicas: &ReplicaTable, replica: &Replica) -> Option<Window> {
    if cx.jobs.gauge().is_some_and(|gauge| gauge.is_exempt(replica.raft.group())) {
        return None;
    }
    // This group would never return the space that the stuck proposals leave to the other groups.
    if stuck_proposals(cx, replica) > 0 {
        return Some(Window::Group);
    }

    let excess = replicas.proposals.saturating_sub(cx.stuck_proposals).checked_sub(cx.store_window)?;
    let has_reserve = excess < cx.store_window.div_ceil(RESERVE_DIVISOR);
    let has_share = replica.proposals().max(1) * replicas.first_proposals.count >= cx.store_window;
    let window = if replica.proposals() == 0 { Window::Core } else { Window::Group };

    (has_share || !has_reserve).then_some(window)
}

/// Counts the uncommitted proposals of a replica, if the oldest of them has waited for as long as a whole window should
/// take.
fn stuck_proposals(cx: &Context, replica: &Replica) -> usize {
    let Some((count, age)) = replica.uncommitted_proposals(Tick::of(cx.now)) else { return 0 };
    if age >= ticks_of(cx.config.proposal_timeout / TIMEOUT_DIVISOR) { count } else { 0 }
}
