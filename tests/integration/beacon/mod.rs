//! Tests of `raftyard beacon`: members that run as processes and are killed, and the commands that query them. The tests that
//! need no binary are in `beacon/tests`.

#[allow(dead_code, reason = "the tests of the library use more of it")]
#[path = "../../beacon/tests/beacon/cluster.rs"]
mod cluster;
mod processes;
mod tools;

#[path = "../../tools/bench/src/ports.rs"]
mod ports;
