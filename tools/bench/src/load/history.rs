//! The outcomes that the client received.

use crate::bounded::{Expected, SharedOutcomes};
use crate::verify::{Operation, OperationId, Outcome};
use raftyard_node::GroupId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A bounded history folds its settled writes once per this many writes. Each fold invalidates a cache line that all
/// cores read, so folding after every write would slow down the cluster.
const FOLD_EVERY: u64 = 256;

/// All outcomes that the client received, including during warm-ups.
#[derive(Default)]
pub(crate) struct History {
    /// The writes that have not been folded into `expected`, in the order of their ids.
    pub(crate) writes: Vec<Operation>,
    /// The id of the first of `writes`.
    first: u64,
    /// Present only if the history uses bounded memory.
    pub(crate) expected: Option<Expected>,
    /// The number of acknowledged reads and writes.
    pub(crate) acknowledged: u64,
    /// The number of writes whose outcome stayed unknown.
    pub(crate) unknown: u64,
    /// The number of failed attempts, by kind of error.
    pub(crate) errors: BTreeMap<&'static str, u64>,
}

impl History {
    /// Creates a history that keeps only the most recent writes, and reports its progress to `settled`.
    pub(crate) fn bounded(groups: u32, settled: Arc<SharedOutcomes>) -> History {
        History { expected: Some(Expected::new(groups, settled)), ..History::default() }
    }

    /// Records a new write, and returns its id.
    pub(crate) fn start(&mut self, group: GroupId) -> OperationId {
        let id = self.first + self.writes.len() as u64;
        if id.is_multiple_of(FOLD_EVERY) {
            self.fold();
        }
        self.writes.push(Operation { group, outcome: Outcome::Unanswered });
        OperationId(id)
    }

    pub(crate) fn settle(&mut self, id: OperationId, outcome: Outcome) {
        self.writes[(id.0 - self.first) as usize].outcome = outcome;
        self.unknown += u64::from(outcome == Outcome::Unknown);
    }

    /// Folds the writes that precede the oldest write in flight.
    fn fold(&mut self) {
        let Some(expected) = &mut self.expected else { return };
        let count = self.writes.iter().take_while(|write| write.outcome != Outcome::Unanswered).count();
        expected.fold(self.writes.drain(..count));
        self.first += count as u64;
    }
}
