//! The running write-ahead log of one core.
//!
//! Records are added to the active batch, and each batch becomes one write. A batch is *stable* once it and all
//! earlier batches are durable. Only stable records may be acknowledged.
//!
//! The log owns the active batch, the writes in flight, the segments, and the index of live records. A running log
//! never blocks, reads a clock or decides what a group records. After a failed operation, it never marks as stable another
//! batch.
//!
//! A core uses the log in four steps:
//!
//! 1. Call the `record_*` methods while polling the groups.
//! 2. Call [`Wal::submit`] at the end of the turn.
//! 3. Call [`Wal::poll_io`] until it returns `None`, and pass each operation to the device.
//! 4. Call [`Wal::handle_io`] for each completion.
//!
//! [`Wal`] is defined in `log/`. It owns the parts of the log and calls them in order. No part can reach the [`Wal`]: each
//! receives what it needs as arguments and returns what happened. `docs/internals/wal.md` lists the parts, and the test
//! `layering` checks their dependencies.

mod batch;
mod checkpoint;
mod config;
mod copy;
mod error;
mod fetch;
mod files;
mod gc;
mod index;
mod load;
mod log;
mod moves;
mod operations;
mod reader;
mod recovery;
mod segments;
mod startup;
pub mod tools;
mod volume;
mod writes;

pub use crate::format::{BatchSeq, StoreId};
pub use batch::{Share, StateChange};
pub use config::{WalConfig, WalConfigError};
pub use copy::move_groups;
pub(crate) use copy::{copy, copy_bytes};
pub(crate) use error::is_out_of_space;
pub use error::{Place, WalError, WalFailure};
pub use fetch::{FetchError, FetchId, Fetched, FetchedData};
pub use index::{GroupHint, MovedGroup, RecoveredGroup, Whereabouts};
pub use load::Loaded;
pub use log::{Usage, Wal};
pub use moves::{Places, Settled};
pub use recovery::{Damage, Reading, Recovered, RecoveryStats, read};
pub use volume::{FreeSpace, VolumeLimits, fit_to_volume, store_reserve_bytes};
