//! Connections between nodes.

mod peers;
mod ports;
#[cfg(feature = "tls")]
mod tls;
