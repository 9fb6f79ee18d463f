//! Read-only tools that examine a log, even while a node is running on it.
//!
//! A [`crate::device::ReadOnlyDisk`] is sufficient for all of them. [`inspect`] summarizes a log. [`verify`] reads the
//! whole log and reports corruption and the affected groups. [`dump`] returns batches and records in order.
//!
//! While a node is running, the log may end at any point, a file may be recycled between two reads, and a batch may be
//! completed just after it was found missing. Corruption is therefore reported only if two passes both find it.

mod dump;
mod finding;
mod inspect;
mod runs;
mod survey;
mod verify;

pub use dump::{DumpFilter, Dumped, dump};
pub use finding::{Fault, Finding, Verification, VerifyStep};
pub use inspect::{GroupSummary, Inspection, SegmentSummary, inspect};
pub use survey::SegmentState;
pub use verify::verify;

use crate::wal::error::{Place, WalError};

/// The maximum number of times that a concurrently changing log is read again.
const ATTEMPTS_MAX: usize = 10;

/// Calls `attempt` until it finds no corruption or two consecutive attempts can be compared. `retain_findings` may remove
/// the findings that the previous attempt does not share, and returns whether any findings remain.
fn read_until_stable<T>(
    mut attempt: impl FnMut() -> Result<T, WalError>,
    retain_findings: impl Fn(&mut T, Option<&T>) -> bool,
) -> Result<T, WalError> {
    let mut before = attempt();
    for again in 0..ATTEMPTS_MAX {
        if before.as_mut().is_ok_and(|found| !retain_findings(found, None)) {
            return before;
        }
        let mut now = attempt();
        let same = match (&before, &mut now) {
            (Ok(before), Ok(now)) => {
                // Corruption that both attempts found is real.
                retain_findings(now, Some(before));
                true
            }
            (Err(before), Err(now)) => before == now,
            _ => false,
        };
        if same || again + 1 == ATTEMPTS_MAX {
            return now;
        }
        before = now;
    }
    before
}

/// Returns whether the error is caused by the tool or its environment, and not by corruption of the log.
fn is_not_corruption(error: &WalError) -> bool {
    matches!(
        error,
        WalError::UnknownVersion { .. } | WalError::Config(_) | WalError::Io { place: Place::Directory(_), .. }
    )
}
