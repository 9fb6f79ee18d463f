//! Connections between nodes.

mod peers;
#[cfg(feature = "tls")]
mod tls;
