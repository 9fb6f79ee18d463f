//! Tracks which members have recently called this node, that is, requested its report.
//!
//! A restarting node keeps its client port closed while it reads its logs, so other nodes cannot query it. However, it
//! sends requests as soon as it starts. These calls distinguish a restarting node from a lost node.

use super::topology::Id;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a node counts as starting after its last call. Reading large logs can starve the thread that calls.
pub(super) const STARTING_MEMORY: Duration = Duration::from_secs(10);

/// The last call of each member that has not replied since.
#[derive(Debug, Default)]
pub(super) struct Calls(BTreeMap<Id, Call>);

#[derive(Debug)]
struct Call {
    expires: Instant,
    starting: bool,
}

impl Calls {
    /// Records a call from a member. `starting` is the state that the member reports, and `replies` is whether this
    /// node's last request to the member succeeded.
    pub(super) fn handle_call(&mut self, node: Id, starting: bool, replies: bool, now: Instant) {
        self.0.retain(|id, call| *id != node && now < call.expires);
        if starting || !replies {
            self.0.insert(node, Call { expires: now + STARTING_MEMORY, starting });
        }
    }

    /// Records that a member was seen serving, so its earlier calls no longer matter.
    pub(super) fn handle_serving(&mut self, node: Id) {
        self.0.remove(&node);
    }

    pub(super) fn is_starting(&self, node: Id, now: Instant) -> bool {
        self.0.get(&node).is_some_and(|call| call.starting && now < call.expires)
    }

    /// Returns whether a member has called recently. It may be starting, or serving but too slow to reply.
    pub(super) fn is_running(&self, node: Id, now: Instant) -> bool {
        self.0.get(&node).is_some_and(|call| now < call.expires)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_calls_but_does_not_reply_is_running() {
        let (mut calls, now) = (Calls::default(), Instant::now());
        let state = |calls: &Calls, now| (calls.is_starting(1, now), calls.is_running(1, now));
        calls.handle_call(1, true, false, now);
        assert_eq!(state(&calls, now), (true, true));
        calls.handle_call(1, false, false, now);
        assert_eq!([state(&calls, now), state(&calls, now + STARTING_MEMORY)], [(false, true), (false, false)]);
        calls.handle_call(1, false, true, now);
        assert_eq!(state(&calls, now), (false, false));
    }
}
