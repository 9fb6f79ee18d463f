//! The C library. `include/raftyard.h` is generated from this crate, so the comments of public items are written for C
//! programmers.
//!
//! # Safety
//! Only C calls these functions. The rules at the top of the header make the caller responsible for passing pointers
//! that are null or valid. Types such as [`Slice`](values::Slice) have safe methods, because those rules are their
//! invariants.
//!
//! # Compatibility
//! Never change or remove a function, a constant or a field. Add fields only at the end of a struct that the header
//! describes as growing, and raise [`RAFTYARD_ABI_VERSION`](options::RAFTYARD_ABI_VERSION) once in each release that
//! adds something.
#![expect(clippy::missing_safety_doc, reason = "the rules at the top of the header apply to all functions")]

// The header lists the items in the order of these modules, and the empty lines stop rustfmt from sorting them.
pub mod codes;
pub mod error;
pub mod values;

pub mod outcome;
pub mod queue;
pub mod reply;

pub mod canceller;
pub mod limits;

pub mod options;

pub mod node;

pub mod groups;
pub mod membership;
pub mod requests;

pub mod cluster;
pub mod cluster_status;
pub mod maintenance;
pub mod operations;
pub mod problems;
pub mod ranges;

pub mod backups;
pub mod jobs;
pub mod partial_recovery;

pub mod calls;
pub mod events;
pub mod log_line;
pub mod logging;
pub mod status;
pub mod storage;
pub mod stored_log;

mod addresses;
#[cfg(test)]
mod coverage;
mod last_error;
mod sender;
mod settings;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning, because the entry points catch panics and the handles stay in use.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
