//! The integration tests of the write-ahead log. Each module tests one subject. The shared fixtures are in
//! `raftyard_testkit::wal`, and the golden files are in `tests/golden`.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod appending;
mod checkpoints;
mod corruption;
mod crashes;
mod device;
mod disk_failures;
mod failed_fsync;
mod fetching;
mod golden_v1;
mod golden_v2;
mod layering;
mod loss_reporting;
mod missing_segments;
mod moves;
mod random_workload;
mod recycling;
mod redistribution;
mod simulated_disk;
mod size_limits;
mod snapshots;
mod tools;
mod transient_errors;
mod zeroing;
