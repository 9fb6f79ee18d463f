//! Integration tests of the library API, with one module per subject.
//!
//! Use the simplest cluster that can show the behaviour:
//!
//! | Cluster | Use it for |
//! |---|---|
//! | `raftyard::testing::TestCluster` | Most tests. It runs in memory, and can simulate partitions and power failures. |
//! | `raftyard_testkit::cluster::Cluster` | Real sockets and files, several cores, and custom node settings. |
//! | The node processes in [`crashes`] | SIGKILL, blocked links and stalled disks. |
//!
//! All tests share one process. A test that changes or measures process-wide state must use [`support::process`].

mod backups;
mod busy_polling;
mod calls;
mod consistency_checks;
mod crashes;
mod engine_journal;
mod engines;
mod events;
mod forwarding;
mod founding;
mod group_failures;
mod group_identity;
mod groups;
mod health;
mod io_drivers;
mod leadership;
mod limits;
mod log_reads;
mod membership;
#[cfg(feature = "metrics")]
mod metrics;
mod moves;
mod options;
mod reads;
mod recovery;
mod replication;
mod sessions;
mod shutdown;
mod snapshots;
mod startup_errors;
mod store;
mod support;
#[cfg(feature = "executor")]
mod tasks;
mod test_cluster;
mod transport;
mod wal_dirs;
mod witnesses;
