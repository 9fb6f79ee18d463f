//! The bugs that the beacon's simulation must find, and their switch. `beacon.patch` adds this module to the beacon.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// A conditional publication ignores its expected stamp.
    ReplacesAnything,
    /// A watcher receives the newest configuration instead of the next configuration.
    WatchSkips,
    /// A member rejects the leader's configuration if it exceeds the member's own limit for publishing.
    LimitForAll,
    /// A connection that broke before the response is mistaken for a rejection.
    BrokenIsRefused,
}

#[cfg(not(test))]
pub(super) const fn planted(_: Bug) -> bool {
    false
}

#[cfg(test)]
pub(super) fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Enables one bug on this thread, or disables all bugs.
#[cfg(test)]
pub(super) fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

#[cfg(test)]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}
