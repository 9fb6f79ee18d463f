//! Moving a group between the cores of a node.

pub(crate) mod crashes;
mod retry;
pub(crate) mod stalls;
