//! Tests of the group API on in-memory nodes.

mod backup;
mod busy_polling;
mod consistency;
mod counter;
mod engines_edges;
mod failing;
mod histories;
mod histories_edges;
mod options;
mod partitions;
#[path = "../../../tools/bench/src/ports.rs"]
mod ports;
mod removal;
mod restarts;
mod sessions;
mod snapshot_limits;
mod snapshots_edges;
mod stale_export;
mod stalled_engines;
mod text;
mod transfers;
mod waiting;
mod wal_dirs;
mod witnesses;
