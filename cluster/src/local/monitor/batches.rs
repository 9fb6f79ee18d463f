//! The batches that one core has not reported to the monitor's shared state yet.
//!
//! A core keeps only short, successful batches to itself. The monitor collects all of them before it judges the store,
//! so the delay affects only the budget for the next batches.

use super::{State, Work};
use std::time::Duration;

/// Maximum number of finished batches that a core has not reported.
const UNREPORTED_MAX: usize = 32;

#[derive(Default)]
pub(super) struct CoreBatches {
    current: Option<Current>,
    /// Each batch has the time of its end.
    finished: Vec<(Batch, Duration)>,
    /// The total time that further unreported batches may take. If this is `None`, the next batch is reported.
    allowance: Option<Duration>,
}

#[derive(Clone, Copy)]
enum Current {
    Unreported(Batch),
    /// The shared state has the call under this number.
    Reported(u64),
}

#[derive(Clone, Copy)]
struct Batch {
    started: Duration,
    /// The number and the size of the commands.
    size: Option<(usize, usize)>,
    written_bytes: usize,
}

impl CoreBatches {
    /// Returns false if another batch is in flight.
    pub(super) fn try_begin(&mut self, started: Duration) -> bool {
        let is_free = self.current.is_none();
        self.current.get_or_insert(Current::Unreported(Batch { started, size: None, written_bytes: 0 }));
        is_free
    }

    /// Returns false if the batch has been reported.
    pub(super) fn try_set_size(&mut self, commands: usize, bytes: usize) -> bool {
        let Some(Current::Unreported(batch)) = &mut self.current else { return false };
        batch.size = Some((commands, bytes));
        true
    }

    /// Ends a batch that the store has accepted. Returns false if the batch must end in the shared state instead.
    pub(super) fn try_end(&mut self, now: Duration, written_bytes: usize) -> bool {
        let Some(Current::Unreported(batch)) = self.current else { return false };

        let took = now.saturating_sub(batch.started);
        self.allowance = self.allowance.and_then(|allowance| allowance.checked_sub(took));
        if self.allowance.is_none() || self.finished.len() == UNREPORTED_MAX {
            return false;
        }

        self.finished.push((Batch { written_bytes, ..batch }, now));
        self.current = None;
        true
    }

    /// Notes that the current batch has ended in the shared state.
    pub(super) const fn end_reported(&mut self, allowance: Option<Duration>) {
        self.current = None;
        self.allowance = allowance;
    }

    /// Moves all batches to the shared state. Returns the number of the call in flight.
    pub(super) fn report(&mut self, state: &mut State) -> Option<u64> {
        self.allowance = None;
        for (batch, ended) in self.finished.drain(..) {
            let number = batch.begin(state);
            state.timing.end(number, ended);
            state.note_write(ended);
        }

        let number = match self.current? {
            Current::Unreported(batch) => batch.begin(state),
            Current::Reported(number) => number,
        };
        self.current = Some(Current::Reported(number));
        Some(number)
    }
}

impl Batch {
    fn begin(self, state: &mut State) -> u64 {
        let number = state.timing.begin(Work::Batch, self.started);
        if let Some((commands, bytes)) = self.size {
            state.timing.set_size(number, commands, bytes);
        }
        state.timing.set_written_bytes(number, self.written_bytes);
        number
    }
}
