//! Integration tests of the beacon, with one module per subject. Behaviour that depends on timing or rare schedules is
//! simulated in `beacon/src/simulation`. The tests that need the `raftyard` binary are in the root package.

mod client;
mod directory;
mod embedding;
mod generated_code;
mod member_failures;
mod membership;
mod messages;
mod publishers;
mod publishing;
mod raw_grpc;
mod tls;
