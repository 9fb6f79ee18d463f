//! Locking without poisoning, and the types that keep shared locks out of steady requests.

pub(crate) use raftyard_node::service::sync::*;
