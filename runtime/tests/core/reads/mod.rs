//! Reads of a group's state and of its log.

mod checks;
mod linearizable;
mod log;
mod stale;
