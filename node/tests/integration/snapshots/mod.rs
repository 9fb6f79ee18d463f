//! Snapshot transfers between replicas.

mod limits;
mod new_members;
mod rate_limits;
mod slow_engines;
mod slow_installs;
