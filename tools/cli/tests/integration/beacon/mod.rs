//! Tests of `raftyard beacon`: members that run as processes and are killed, and the commands that query them. The tests that
//! need no binary are in `beacon/tests`.

mod commands;
mod kills;
