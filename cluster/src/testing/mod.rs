//! Stores for tests. Use them with `TestCluster`.

mod journal;
mod memory;

pub use journal::{Journal, Journaled};
pub use memory::MemoryStore;
