//! The connections to other nodes, and the checks of their identity.

mod copies;
mod data_directories;
mod delayed_calls;
mod handshake;
mod topology;
