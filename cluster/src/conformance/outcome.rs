//! The results of a check.

use std::{fmt, io};

/// A rule of the storage contract, which is in `docs/library/engine-contract.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Rule {
    /// Rule 1: responses and data depend only on the commands, and not on their batches.
    Determinism,
    /// Rule 2: a batch and its position or records are written together or not at all, and in order.
    AtomicWrites,
    /// Rule 3: a write that is reported as durable survives a power failure.
    Durability,
    /// Rule 4: reopened storage reports exactly the position of its data.
    Reopening,
    /// Rule 5: a snapshot or a checksum represents the data of one moment.
    PointInTime,
    /// Rule 6: a snapshot replaces the data in `finish`, and has no other effect.
    Installation,
    /// Rule 7: a malformed request does not stop the replica.
    BadInput,
    /// Rule 8: the storage starts empty, reports its data, and deletes exactly the data of a removed replica.
    Removal,
    /// Rule 9: a request touches only its own partition or group.
    Confinement,
    /// Rule 10: a query or a scan sees each batch completely or not at all.
    ConsistentReads,
    /// Rule 11: a scan visits exactly the pairs of its range, in order.
    Scans,
    /// Rule 12: the results of `measure` and `space` are usable.
    Estimates,
    /// Rule 13: all keys of a unit have the same `unit_length`.
    Units,
    /// Batches that overlap in time do not affect each other.
    ConcurrentBatches,
    /// No call hangs.
    ShortCalls,
    /// The fixture has failed or cannot exercise the storage. The storage itself may be correct.
    Fixture,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Rule::Determinism => "1. Apply commands deterministically",
            Rule::AtomicWrites => "2. Store the position atomically with the data",
            Rule::Durability => "3. Report only fsynced writes as durable",
            Rule::Reopening => "4. On open, report exactly the position of the data",
            Rule::PointInTime => "5. Take point-in-time snapshots",
            Rule::Installation => "6. Install a snapshot atomically",
            Rule::BadInput => "7. Reject bad input with a response, not an error",
            Rule::Removal => "8. Start empty, and delete everything on removal",
            Rule::Confinement => "9. Stay within the partition",
            Rule::ConsistentReads => "10. Read from a consistent view",
            Rule::Scans => "11. Scan exactly the range",
            Rule::Estimates => "12. Give usable estimates",
            Rule::Units => "13. Name units consistently",
            Rule::ConcurrentBatches => "Concurrent batches",
            Rule::ShortCalls => "Keep calls short",
            Rule::Fixture => "Describe the storage with a working fixture",
        })
    }
}

/// The result of a check that has found no violation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The seed of the check.
    pub seed: u64,
    /// The number of steps that the kit has run.
    pub steps: usize,
    /// The checks that the kit could not make, each with its reason.
    pub skipped: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the storage has passed {} steps with seed {}", self.steps, self.seed)?;
        self.skipped.iter().try_for_each(|check| write!(f, "\nskipped: {check}"))
    }
}

/// A broken rule. `Debug` prints the same text as `Display`, so that a failed test is readable.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// The rule that the storage has broken.
    pub rule: Rule,
    /// The wrong result of the last step.
    pub problem: String,
    /// The steps that lead from empty storage to the problem.
    pub steps: Vec<String>,
    /// The seed that repeats the check.
    pub seed: u64,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broken rule: {}\nproblem: {}\nsteps with seed {}:", self.rule, self.problem, self.seed)?;
        (1..).zip(&self.steps).try_for_each(|(number, step)| write!(f, "\n  {number}. {step}"))
    }
}

impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Violation {}

pub(super) type Checked<T = ()> = Result<T, Failure>;

/// A problem in the current step.
pub(super) struct Failure {
    /// `None` stands for the rule that the step tests.
    pub(super) rule: Option<Rule>,
    pub(super) problem: String,
}

impl Failure {
    /// Attributes the failure to `rule`, unless it already has a rule.
    pub(super) fn or_rule(self, rule: Rule) -> Failure {
        Failure { rule: self.rule.or(Some(rule)), ..self }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure { rule: None, problem: format!("a call has failed: {error}") }
    }
}

/// Returns a function that attributes an error of `method` to `rule`.
pub(super) fn blame(rule: Rule, method: &'static str) -> impl Fn(io::Error) -> Failure {
    move |error| Failure { rule: Some(rule), problem: format!("{method} has failed: {error}") }
}

/// Returns a [`Failure`] unless a condition holds.
macro_rules! require {
    ($condition:expr, $rule:expr, $($problem:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(super::outcome::Failure { rule: $rule.into(), problem: format!($($problem)+) });
        }
    };
}

pub(super) use require;

/// Formats bytes for a message. It omits the middle of a long value.
pub(super) fn quote(bytes: &[u8]) -> String {
    const END_BYTES: usize = 12;

    if bytes.len() <= 2 * END_BYTES {
        return format!("\"{}\"", bytes.escape_ascii());
    }
    format!("{}...{} ({} bytes)", quote(&bytes[..END_BYTES]), quote(&bytes[bytes.len() - END_BYTES..]), bytes.len())
}

/// Formats the first few items of a list.
pub(super) fn list(items: &mut dyn Iterator<Item = String>) -> String {
    const ITEMS_MAX: usize = 4;

    let shown = items.take(ITEMS_MAX).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => format!("[{shown}]"),
        omitted => format!("[{shown} and {omitted} more]"),
    }
}
