//! A ready-made, durable store for the partitions of a `Cluster`.
//!
//! You write one function for commands, which gets a [`Transaction`], and one for queries, which gets a [`View`].
//! [`LsmStore`] provides everything else, on the tables of `lsm-tree`. `docs/library/tutorial.md` has a complete
//! program.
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
mod budget;
mod buffer;
mod changes;
mod collector;
mod command_log;
mod compaction;
mod config;
mod contents;
mod directory;
mod encoding;
mod engine;
mod error;
mod estimate;
mod flush;
mod forest;
mod heap;
mod journal;
mod keys;
mod map;
mod merge;
mod migrate;
mod moment;
mod reserve;
mod run;
mod store;
mod table;
#[cfg(test)]
mod tests;
mod transaction;
mod transfer;
mod tree;
mod writer;
mod writes;

pub use config::LsmConfig;
pub use keys::KEY_BYTES_MAX;
pub use store::LsmStore;
pub use transaction::{Transaction, VALUE_BYTES_MAX, View};

use raftyard_node::service::sync::lock;
