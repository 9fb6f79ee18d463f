//! The result of a visit to a group.

/// Whether a group needs another visit even if nothing changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Done,
    Pending,
}
