//! Exporting groups to files, and importing them.

mod abandoned_snapshots;
mod export_and_import;
