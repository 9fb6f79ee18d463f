//! The deterministic simulator. It runs whole nodes (the production core, log, wire format and mailbox) in one thread, with
//! simulated disks, clocks and network, driven by one seed.
//!
//! [`run`] executes one schedule: a "storm" of faults and load, followed by a calm period in which the cluster must recover. The
//! invariants are checked after every step, and the clients' history is checked at the end. The same seed always produces the
//! same schedule and the same trace hash. `raftyard-sim sim --seeds A..B` runs many seeds.

mod callers;
mod checks;
mod coverage;
mod drills;
mod faults;
mod machine;
mod network;
mod node;
mod panics;
mod partitions;
mod schedule;
mod shape;
mod shortcuts;
mod workload;
mod world;

pub use coverage::{CLASSES, Coverage, STORE_CLASSES};
pub use drills::drill_name;
pub use partitions::{
    CONSISTENCY_CLASSES, CORRUPTION_CLASSES, LOAD_CLASSES, PARTITION_CLASSES, RECOVERY_CLASSES,
    lose_power_as_new_only_voter,
};
pub use schedule::{Report, Violation, run, run_corruption, run_drill, run_load, run_partitions, run_recovery};
pub use shortcuts::compare_shortcuts;
