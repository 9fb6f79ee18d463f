//! What a program can do with groups, on nodes in the memory of the test.

mod backup;
mod failing;
mod options;
mod partitions;
mod stale_export;
mod text;
mod transfers;
mod waiting;
mod witnesses;
