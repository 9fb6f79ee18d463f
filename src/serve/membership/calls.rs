//! Remembers which members have recently asked this node for its report.
//!
//! A restarting node keeps its client port closed while it reads its logs, so no other node can ask it anything. It
//! sends its own requests from its first moment, however. These calls are what distinguishes it from a lost node.

use super::topology::Id;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a node counts as starting after its last call. Reading large logs can starve the thread that calls.
pub(super) const STARTING_MEMORY: Duration = Duration::from_secs(10);
/// The same for a node of an earlier version, whose calls do not say whether it is starting.
const UNKNOWN_MEMORY: Duration = Duration::from_secs(3);

/// For each member, the time until which it counts as starting unless it replies.
#[derive(Debug, Default)]
pub(super) struct Calls(BTreeMap<Id, Instant>);

impl Calls {
    /// Records a call from a member. `starting` is what the member says of itself.
    pub(super) fn handle_call(&mut self, node: Id, starting: Option<bool>, now: Instant) {
        self.0.retain(|id, until| *id != node && now < *until);
        match starting {
            Some(true) => drop(self.0.insert(node, now + STARTING_MEMORY)),
            None => drop(self.0.insert(node, now + UNKNOWN_MEMORY)),
            Some(false) => {}
        }
    }

    /// Records that a member was seen serving, so its earlier calls no longer matter.
    pub(super) fn handle_serving(&mut self, node: Id) {
        self.0.remove(&node);
    }

    pub(super) fn is_starting(&self, node: Id, now: Instant) -> bool {
        self.0.get(&node).is_some_and(|until| now < *until)
    }
}
