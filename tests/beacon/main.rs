//! Integration tests of the beacon: embedded in one process, as processes that are killed, over TLS, and with raw gRPC calls.
//! Behaviour that depends on timing or rare schedules is simulated in `src/beacon/simulation`.

mod cluster;
mod library;
mod members;
mod messages;
mod processes;
mod raw;
mod tls;
mod tools;

#[path = "../../src/bench/ports.rs"]
mod ports;
