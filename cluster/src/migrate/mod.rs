//! The stored forms of earlier releases, which must open in every later release.
//!
//! | Format | Release | What it lacks |
//! |---|---|---|
//! | 1 | 0.1.3 | The manifest, and so the identity |
//! | 2 | 0.1.4 | Quarantines, the fences of request ids, imports, and requests over a range |
//!
//! A node serves no request in these formats. It only raises the cluster, and applies their logged commands. That
//! needs the store, so it is in `local/apply/migrate.rs`.

mod raising;
mod recovery_files;
mod sessions;

pub(crate) use raising::{Attendee, promise_of_majority, raise_by_majority};
pub(crate) use recovery_files::decode_recovery_file;
pub(crate) use sessions::{LastCommand, LegacySessions};
