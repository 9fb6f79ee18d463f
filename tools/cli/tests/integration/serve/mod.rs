//! End-to-end tests of `raftyard serve`, with real processes and Redis Cluster clients.

mod admin;
mod capacity;
mod clients;
mod commands;
mod connections;
mod discovery;
mod executor_startup;
mod harness;
mod kills;
mod limits;
mod memory;
mod peer_authentication;
mod recording_client;
mod redirects;
mod settings;
mod startup_errors;
mod tls;
mod topology;
