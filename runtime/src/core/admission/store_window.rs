//! Keeps the queue in front of a store short, if that store reports how much its commands write.
//!
//! Such a store may slow down without warning, and the size of a command does not show how much the command writes.
//! The proposals beyond this window wait in the backlog, where they can still be rejected. The window has two limits:
//!
//! 1. The [gauge](crate::store::Gauge) knows how many of the recent commands the store applies in a short time.
//! 2. The next commands may be different. Like TCP's slow start, the window therefore grows only as proposals complete,
//!    and shrinks while it is not used.

use super::waiting_time::Window;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;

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

/// Maintains `Context::store_window`.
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
        if before * 2 > self.ramp {
            self.ramp += before.saturating_sub(after) * RAMP_GROWTH;
        }
        self.update(cx);
    }

    pub(super) fn handle_heartbeat(&mut self, cx: &mut Context, proposals: usize) {
        // Proposals that wait for something else, such as a lost majority, must not keep other groups from an idle store.
        let excused = if cx.jobs.is_idle() { proposals } else { 0 };

        self.ramp = (self.ramp - self.ramp / RAMP_DECAY_DIVISOR).max(excused + RAMP_MIN);
        self.update(cx);
    }

    #[inline]
    fn update(&self, cx: &mut Context) {
        let measured =
            cx.jobs.gauge().and_then(|gauge| gauge.commands_within(cx.config.proposal_timeout / TIMEOUT_DIVISOR));
        cx.store_window = measured.map_or(usize::MAX, |commands| commands.clamp(WINDOW_MIN, self.ramp));
    }
}

/// Returns the window that blocks a leader while the store's window is full. A group with less than an equal share may
/// still use a reserve. Otherwise, one busy group could keep the whole window.
#[cold]
pub(super) fn exceeded_share(cx: &Context, replicas: &ReplicaTable, replica: &Replica) -> Option<Window> {
    let is_exempt = cx.jobs.gauge().is_some_and(|gauge| gauge.is_exempt(replica.raft.group()));
    let has_share = replica.proposals().max(1) * replicas.first_proposals.count >= cx.store_window;
    let has_reserve = replicas.proposals - cx.store_window < cx.store_window.div_ceil(RESERVE_DIVISOR);
    let window = if replica.proposals() == 0 { Window::Core } else { Window::Group };

    (!is_exempt && (has_share || !has_reserve)).then_some(window)
}
