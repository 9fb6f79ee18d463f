//! The former names of public items, for programs that were written for an earlier release.

use crate::{Base, Configuration, Instant, Raft, Settings, Viewer};
use core::time::Duration;

impl Raft {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `postpone_election`")]
    pub fn put_off(&mut self, now: Instant) {
        self.postpone_election(now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `repeat_requests`")]
    pub fn remind(&mut self) -> bool {
        self.repeat_requests()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `visit_allocations`")]
    pub fn show_parts(&self, viewer: &impl Viewer) {
        self.visit_allocations(viewer);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `visit_peers`")]
    pub fn show_peers(&self, viewer: &impl Viewer) {
        self.visit_peers(viewer);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `start_from`")]
    pub fn begin_with(&mut self, now: Instant, base: Base) -> bool {
        self.start_from(now, base)
    }
}

impl Configuration {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `preferred_position`")]
    pub fn preferred_place(&self) -> u8 {
        self.preferred_position()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `preferring_position`")]
    pub fn preferring_place(self, place: u8) -> Option<Configuration> {
        self.preferring_position(place)
    }
}

impl Settings {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `CLOCK_DRIFT_LIMIT_PPM`")]
    pub const CLOCK_DRIFT_MOST_PPM: u32 = Settings::CLOCK_DRIFT_LIMIT_PPM;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `ELECTION_TIMEOUT_LIMIT`")]
    pub const ELECTION_TIMEOUT_MOST: Duration = Settings::ELECTION_TIMEOUT_LIMIT;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `INFLIGHT_APPENDS_LIMIT`")]
    pub const INFLIGHT_APPENDS_MOST: usize = Settings::INFLIGHT_APPENDS_LIMIT;
}
