//! A ready-made, durable store for the partitions of a `Cluster`.
//!
//! You write one function for commands, which gets a [`Transaction`], and one for queries, which gets a [`View`].
//! [`LsmStore`] provides everything else, on the engine `lsm-tree`. `docs/library/tutorial.md` has a complete program.
//!
//! # Examples
//!
//! ```
//! use raftyard_lsm::LsmStore;
//!
//! # let directory = tempfile::tempdir()?;
//! let store = LsmStore::open(
//!     directory.path(),
//!     |command, transaction| {
//!         transaction.put(command.key, command.data)?;
//!         Ok("done".into())
//!     },
//!     |query, view| Ok(view.get(query.key)?.unwrap_or_default()),
//! )?;
//! # Ok::<(), std::io::Error>(())
//! ```
#![forbid(unsafe_code)]

mod background;
mod changes;
mod collector;
mod command_log;
mod directory;
mod engine;
mod error;
mod estimate;
mod filter;
mod journal;
mod keys;
mod layout;
mod moment;
mod reserve;
mod store;
mod tables;
#[cfg(test)]
mod tests;
mod transaction;
mod transfer;
mod trash;
mod writeback;

pub use keys::KEY_BYTES_MAX;
pub use store::{LsmConfig, LsmStore};
pub use transaction::{Transaction, VALUE_BYTES_MAX, View};

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex whose data stays valid if a thread panics.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
