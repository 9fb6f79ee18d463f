//! The deterministic simulator. It runs whole nodes (the production core, log, wire format and mailbox) in one thread, with
//! simulated disks, clocks and network, driven by one seed.
//!
//! [`run`] executes one schedule: a "storm" of faults and load, followed by a calm period in which the cluster must recover. The
//! invariants are checked after every step, and the clients' history is checked at the end. The same seed always produces the
//! same schedule and the same trace hash. `raftyard-sim sim --seeds A..B` runs many seeds.

mod aftershock;
mod callers;
mod changes;
mod checks;
mod clients;
mod copies;
mod cores;
mod drills;
mod faults;
mod features;
mod hits;
mod jobs;
mod late_snapshots;
mod late_votes;
mod ledger;
mod lone;
mod machine;
mod memory;
mod moves;
mod net;
mod node;
mod operator;
mod overtaken;
mod platform;
mod progress;
mod returns;
mod rot;
mod schedule;
mod starting;
mod state;
mod tell;
mod threads;
mod traffic;
mod turnover;
mod world;

pub use hits::{CLASSES, Hits};
pub use schedule::{Report, Violation, run, run_drill};
