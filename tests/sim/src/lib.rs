//! The simulator: whole nodes - the shipped core, log, wire and mailbox - in one thread, on simulated disks, clocks and a
//! simulated network, driven by one seed.
//!
//! [`run`] lives through one schedule: a storm of faults and load, then calm, in which everything must come right. After
//! every step the promises are checked, at the end what all clients saw. The same seed gives the same schedule: its trace
//! has the same hash. `raftyard-sim sim --seeds A..B` runs many.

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
pub mod linear;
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
mod rng;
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
