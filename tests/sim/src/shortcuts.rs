//! Checks that the cores' shortcuts for steady groups have no visible effect, by running a schedule with and without them.

use crate::schedule::{Report, Violation};
use std::cell::Cell;

thread_local! {
    /// Whether the cores that this thread opens use only their general code. A schedule runs on one thread.
    static ARE_DISABLED: Cell<bool> = const { Cell::new(false) };
}

/// Runs the schedule of a seed twice, and returns the report of the run with the shortcuts. The trace hash covers every byte that a
/// core sends or writes to its log.
///
/// # Errors
/// Returns a violation if either run has one, or if the two runs differ.
pub fn compare_shortcuts(
    run: impl Fn(u64, bool) -> Result<Report, Violation>,
    seed: u64,
    tracing: bool,
) -> Result<Report, Violation> {
    let with = run(seed, tracing)?;
    ARE_DISABLED.set(true);
    let without = run(seed, tracing);
    ARE_DISABLED.set(false);
    let without = without.map_err(|violation| {
        let description = format!("without the shortcuts: {}", violation.description);
        Violation { description, ..violation }
    })?;
    if with == without {
        return Ok(with);
    }
    let common = with.trace_lines.iter().zip(&without.trace_lines).take_while(|(one, other)| one == other).count();
    let mut trace_lines = with.trace_lines;
    trace_lines.truncate(common + 1);
    trace_lines.extend(without.trace_lines.get(common).map(|line| format!("{line} (without the shortcuts)")));
    Err(Violation { seed, description: "the shortcuts for steady groups change the trace".to_owned(), trace_lines })
}

/// Whether a core that is opened now must use only its general code.
pub(crate) fn are_disabled() -> bool {
    ARE_DISABLED.get()
}
