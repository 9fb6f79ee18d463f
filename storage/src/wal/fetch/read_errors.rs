//! Counts read errors per location. A briefly unavailable disk has lost nothing, so a location counts as lost only
//! after repeated errors.

use crate::io::IoError;
use crate::wal::reader::tells_of_medium;
use raftyard_raft::planted::{Bug, planted};
use rustc_hash::FxHashMap;

/// A location is lost after this many failed reads. A core waits about 100 ms between attempts, so the disk may be
/// unavailable for about two seconds.
const REFUSALS_MAX: u32 = 20;

/// The number of failed reads of each location, keyed by segment and offset.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    locations: FxHashMap<(u32, u32), Refused>,
}

#[derive(Debug, Default)]
struct Refused {
    count: u32,
    /// Fetches up to this number had already been requested at the last counted failure.
    upto: u64,
}

impl Refusals {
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
        if !tells_of_medium(error) {
            return false;
        }
        let refused = self.locations.entry(location).or_default();
        // Failures of concurrent fetches count only once.
        if fetch > refused.upto {
            (refused.count, refused.upto) = (refused.count + 1, newest);
        }
        refused.count >= REFUSALS_MAX || planted(Bug::RefusedIsLost)
    }
}
