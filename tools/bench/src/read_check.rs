//! Checks that a read is at least as new as every reply that its key had before the read started.
//!
//! The check uses only the order of events in the client's thread, and no clock.

use super::load::Answer;
use super::options::BenchArgs;
use raftyard_node::entries::LogIndex;

/// Counts stale reads. It does nothing in a load without reads.
pub(super) struct ReadCheck {
    is_enabled: bool,
    /// The highest index in any reply, by key.
    newest: Vec<LogIndex>,
    /// By slot: the key, and its `newest` at the time of the request.
    expected: Vec<(usize, LogIndex)>,
    stale: u64,
}

impl ReadCheck {
    pub(super) fn new(args: &BenchArgs) -> ReadCheck {
        let is_enabled = args.reads > 0;
        let keys = if is_enabled { args.keys() as usize } else { 0 };

        ReadCheck {
            is_enabled,
            newest: vec![LogIndex(0); keys],
            expected: vec![(0, LogIndex(0)); args.slots()],
            stale: 0,
        }
    }

    pub(super) fn start(&mut self, slot: usize, key: u32) {
        if self.is_enabled {
            self.expected[slot] = (key as usize, self.newest[key as usize]);
        }
    }

    pub(super) fn end(&mut self, slot: usize, answer: Answer) {
        if self.is_enabled
            && let Answer::Done(index) = answer
        {
            let (key, expected) = self.expected[slot];
            self.stale += u64::from(index < expected);
            self.newest[key] = self.newest[key].max(index);
        }
    }

    /// None in a load without reads.
    pub(super) fn stale_reads(&self) -> Option<u64> {
        self.is_enabled.then_some(self.stale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_stale_only_if_it_misses_a_write_that_completed_before_it_started() {
        let mut check = ReadCheck::new(&BenchArgs { reads: 50, ..BenchArgs::default() });
        check.start(0, 0);
        check.start(1, 0);
        check.end(0, Answer::Done(LogIndex(5)));
        check.end(1, Answer::Done(LogIndex(4)));
        assert_eq!(check.stale, 0);
        check.start(1, 0);
        check.end(1, Answer::Done(LogIndex(4)));
        assert_eq!(check.stale, 1);
    }
}
