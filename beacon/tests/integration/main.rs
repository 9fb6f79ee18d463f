//! Integration tests of the beacon: embedded in one process, over TLS, and with raw gRPC calls. Behaviour that depends on timing
//! or rare schedules is simulated in `beacon/src/simulation`. The tests that need the `raftyard` binary are in
//! `tests/integration/beacon`.

mod cluster;
mod library;
mod members;
mod messages;
mod raw;
mod tls;

#[path = "../../../tools/bench/src/ports.rs"]
mod ports;
