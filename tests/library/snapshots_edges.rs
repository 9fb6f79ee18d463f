//! Edge cases of snapshots.
