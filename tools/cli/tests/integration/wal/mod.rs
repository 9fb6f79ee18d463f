//! End-to-end tests of `raftyard wal`.

mod inspection;
mod invalid_directories;
mod probe;
