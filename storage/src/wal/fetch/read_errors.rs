//! Counts read errors per location. A briefly unavailable disk has lost nothing, so a location counts as lost only
//! after repeated errors.

use crate::io::IoError;
use crate::wal::reader::is_medium_error;
use rustc_hash::FxHashMap;

/// A location is lost after this many failed reads. A core waits about 100 ms between attempts, so the disk may be
/// unavailable for about two seconds.
const READ_ERRORS_MAX: u32 = 20;

/// The number of failed reads of each location, keyed by segment and offset.
#[derive(Debug, Default)]
pub(super) struct ReadErrors {
    locations: FxHashMap<(u32, u32), Failures>,
}

#[derive(Debug, Default)]
struct Failures {
    count: u32,
    /// Fetches up to this number had already been requested at the last counted failure.
    upto: u64,
}

impl ReadErrors {
    /// Resets the count after the location was read successfully.
    pub(super) fn clear(&mut self, location: (u32, u32)) {
        if !self.locations.is_empty() {
            self.locations.remove(&location);
        }
    }

    pub(super) fn forget_segment(&mut self, segment: u32) {
        self.locations.retain(|(of, _), _| *of != segment);
    }

    /// Notes that fetch number `fetch` could not read the location. `newest` is the number of the newest fetch. Returns
    /// whether the location now counts as lost.
    pub(super) fn count(&mut self, location: (u32, u32), error: &IoError, fetch: u64, newest: u64) -> bool {
        if !is_medium_error(error) {
            return false;
        }
        let failures = self.locations.entry(location).or_default();
        // Failures of concurrent fetches count only once.
        if fetch > failures.upto {
            (failures.count, failures.upto) = (failures.count + 1, newest);
        }
        failures.count >= READ_ERRORS_MAX
    }
}
