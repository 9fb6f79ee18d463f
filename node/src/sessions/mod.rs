//! Client sessions, which apply a command at most once even if it is proposed again.
//!
//! The state machine passes its commands through a [`Sessions`] table, and the caller proposes them with a
//! [`SessionClient`]. Use a [`Session`] directly if your own protocol carries the commands to the leader.

pub(crate) mod client;

pub use crate::sessions::client::{SessionClient, SessionPropose};
pub use raftyard_runtime::session::{Session, Sessions};
