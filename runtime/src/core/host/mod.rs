//! The host of a core's replicas: the table of replicas, their log, the connections to their peers, and the heartbeats between
//! cores. Any change to a replica may affect all of these, so the other components borrow the host to change a replica.

use crate::core::apply::ApplyWatch;
use crate::core::context::Context;
use crate::core::group::Groups;
use crate::core::liveness::Heartbeats;
use crate::core::log::Log;
use crate::core::transport::Links;

/// The replicas of a core and what they depend on.
pub(super) struct Host {
    pub(super) cx: Context,
    pub(super) groups: Groups,
    pub(super) log: Log,
    pub(super) links: Links,
    pub(super) heartbeats: Heartbeats,
    pub(super) watch: ApplyWatch,
}
