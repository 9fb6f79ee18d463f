//! A state machine with negligible cost, for benchmarks.

use raftyard_runtime::group::{Commands, Responses, StateMachine};

/// Counts the applied commands.
#[derive(Debug, Default)]
pub struct Count(u64);

impl StateMachine for Count {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        self.0 += commands.count() as u64;
    }
}
