//! End-to-end tests of `raftyard serve`, with three processes and Redis Cluster clients.

mod admin;
mod clients;
mod cluster;
mod commands;
mod connections;
mod descheduled;
mod discovery;
mod impostors;
mod judged;
mod kills;
mod limits;
mod memory;
mod redirects;
mod refused;
mod tls;
mod topology;

#[path = "../sim/src/linear.rs"]
#[allow(dead_code, unreachable_pub, reason = "the simulator needs more of it")]
mod linear;
#[path = "../../tools/bench/src/ports.rs"]
mod ports;
#[path = "../sim/src/rng.rs"]
#[allow(dead_code, reason = "the history's own tests need some of it")]
mod rng;
