//! The load of a storm: client requests, operator actions, and moves between cores.

pub(crate) mod clients;
mod forwarding;
pub(crate) mod moves;
pub(crate) mod operator;
pub(crate) mod single_replica;
pub(crate) mod turnover;
