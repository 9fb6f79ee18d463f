//! Corrupts the log entry of a membership change after it was applied. A state machine with its own disk may then hold later
//! entries without knowing the new members.

use crate::faults::ambush::{Ambush, Trap};
use crate::machine::MachineProfile;
use crate::world::{Event, World};
use raftyard_raft::{LogIndex, Raft, Role};

impl World {
    /// Called when a membership change at `index` has completed on `leader`. May schedule the loss of that entry on another node.
    pub(crate) fn lose_change_soon(&mut self, leader: usize, index: LogIndex) {
        let MachineProfile { durable, stores_members, .. } = self.shape.machines;
        if !durable || stores_members || !self.in_storm || !self.rng.chance(60) {
            return;
        }
        let changed = |raft: &&Raft| raft.role() == Role::Leader && raft.configuration_index() == index;
        let found = self.nodes[leader].core.as_ref().and_then(|cores| cores.replicas().find(changed));
        let Some(group) = found.map(Raft::group) else { return };
        let others: Vec<usize> = self.replicas(group).map(|(node, _)| node).filter(|&node| node != leader).collect();
        if let Some(rival) = self.rng.pick(&others) {
            let wait = self.rng.micros(20_000, 80_000);
            self.after(wait, Event::Ambush { ambush: Ambush { group, leader, rival, trap: Trap::Change } });
        }
    }

    /// Corrupts the change on the rival. By now, later batches prove that its batch was durable.
    pub(crate) fn lose_change(&mut self, Ambush { group, rival, .. }: Ambush) {
        if self.corrupt_last_configuration(rival, group) {
            self.coverage.record("membership entry corrupted");
            self.restart_quickly(rival);
        }
    }
}
