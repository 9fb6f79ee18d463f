//! Log compaction, snapshot transfers and imports.

pub(crate) mod compaction;
mod import;
mod limits;
pub(crate) mod receiving;
pub(crate) mod sending;
