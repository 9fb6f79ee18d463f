//! The heartbeats between cores, which replace the heartbeats of individual groups.

pub(crate) mod delays;
pub(crate) mod notices;
pub(crate) mod reconnection;
mod traffic;
