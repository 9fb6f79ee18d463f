//! Delays votes until their candidate is already campaigning in a later term. In a race, each candidate starts a new term every
//! few milliseconds, and the voter may have given its next vote to another candidate by then.

use crate::network::find_message;
use crate::world::{Event, World};
use raftyard_raft::Body;

impl World {
    /// During a race, sometimes delays a frame that grants a vote. Returns whether it did.
    pub(crate) fn delay_vote(&mut self, connection: usize, side: usize, frame: &[u8]) -> bool {
        if self.now >= self.net.chaotic_until || !grants_vote(frame) || !self.rng.chance(60) {
            return false;
        }
        self.coverage.record("vote late");
        let delay = self.rng.micros(8_000, 50_000);
        self.after(delay, Event::LateFrame { connection, side, bytes: frame.to_vec() });
        true
    }
}

fn grants_vote(frame: &[u8]) -> bool {
    find_message(frame, |message| (message.body == Body::VoteAnswer { granted: true }).then_some(())).is_some()
}
