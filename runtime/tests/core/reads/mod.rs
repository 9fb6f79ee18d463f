//! Reads of a group's state and of its log.

mod linearizable;
mod log;
mod stale;
