//! The integration tests of the Raft protocol. `harness` is the simulated group that most of them use. Each other module tests
//! one subject.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod data_loss;
mod fetching;
mod harness;
mod invalid_messages;
mod leases;
mod memory_usage;
mod raft_rs;
mod random_schedules;
mod receipts;
mod scenarios;
mod shortcuts;
mod unknown_members;
