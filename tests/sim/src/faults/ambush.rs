//! Ambushes: faults that are timed to hit a leader at its most vulnerable moment.

use crate::world::{Event, World};
use raftyard_raft::GroupId;
use std::time::Duration;

/// The kinds and stages of an ambush, which is a fault that is timed to hit a leader at its most vulnerable moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trap {
    /// The followers that made a promise to the leader restart.
    Restart,
    /// The followers' promises are about to expire.
    Wait,
    /// The leader has just asked another replica to take over.
    Transfer,
    /// All replicas campaign at once over an unreliable network, and some restart during the election.
    Race,
    /// A follower is about to lose acknowledged entries that the rival lacks.
    PrepareCorruption,
    /// That follower loses the entries and restarts.
    Corrupt,
    /// The leader is cut off until the promises are about to expire.
    Leave,
    /// The leader reconnects and agrees with its followers to coalesce heartbeats again.
    Return,
    /// A follower has agreed to coalesce and is then cut off from the leader.
    Separate,
    /// A follower has applied a membership change and then loses its entry.
    Change,
}

/// A scheduled ambush of a leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ambush {
    pub(crate) group: GroupId,
    pub(crate) leader: usize,
    /// The node that tries to replace the leader.
    pub(crate) rival: usize,
    pub(crate) trap: Trap,
}

impl World {
    /// Picks a leader, a rival and a trap. Some traps cut the link between the two now, so that the rival's promise has expired
    /// when [`ambush`](World::ambush) runs.
    pub(super) fn prepare_ambush(&mut self, returns: bool) {
        let Some(group) = self.any_group() else { return };
        let Some((leader, _)) = self.leader(group) else { return };
        let votes = |raft: &raftyard_raft::Raft| raft.configuration().is_voter(raft.replica());
        let others: Vec<usize> =
            self.replicas(group).filter(|(node, raft)| *node != leader && votes(raft)).map(|(node, _)| node).collect();
        let Some(rival) = self.rng.pick(&others) else { return };
        if returns {
            return self.prepare_return(Ambush { group, leader, rival, trap: Trap::Leave });
        }
        let trap = match self.rng.below(8) {
            0..3 => Trap::Restart,
            3 => Trap::Wait,
            4 | 5 => Trap::Transfer,
            6 => Trap::PrepareCorruption,
            _ => Trap::Race,
        };
        if matches!(trap, Trap::Restart | Trap::Wait | Trap::PrepareCorruption) {
            self.net.blocked.extend([(leader, rival), (rival, leader)]);
            self.log(|_| format!("group {group}: node {} loses its leader, node {}", rival + 1, leader + 1));
        }
        if trap == Trap::Transfer {
            // A lagging follower would not be asked to take over.
            self.heal_network();
        }
        let wait = self.rng.micros(350_000, 550_000);
        if trap != Trap::PrepareCorruption {
            self.clients.pause_writes(group, self.now.after(wait));
        }
        self.after(wait, Event::Ambush { ambush: Ambush { group, leader, rival, trap } });
    }

    /// Cuts a leader off from all its peers, but not from the clients. The moment is chosen so that a rival could be elected too
    /// early if the implementation ignored a promise, the clock drift, or the end of a lease.
    pub(crate) fn ambush(&mut self, ambush: Ambush) {
        let Ambush { group, leader, rival, trap } = ambush;
        if trap == Trap::Separate && self.in_storm {
            return self.separate_follower(ambush);
        }
        if !self.in_storm || self.leader(group).is_none_or(|(node, _)| node != leader) {
            return;
        }
        if trap == Trap::PrepareCorruption {
            // Wait until later batches prove that the last acknowledged batch was durable, and only then corrupt it.
            self.clients.pause_writes(group, self.now.after(Duration::from_millis(40)));
            let ambush = Ambush { trap: Trap::Corrupt, ..ambush };
            return self.after(Duration::from_millis(30), Event::Ambush { ambush });
        }
        if trap == Trap::Leave {
            return self.isolate_leader(ambush);
        }
        if trap == Trap::Return {
            return self.reconnect_leader(ambush);
        }
        if trap == Trap::Change {
            return self.lose_change(ambush);
        }
        self.coverage.record("leader ambushed");
        self.clients.focus_on(group, self.now.after(Duration::from_millis(450)));
        let campaigns = match trap {
            Trap::Restart => {
                for node in (0..self.nodes.len()).filter(|&node| node != leader && node != rival) {
                    if self.rng.chance(70) {
                        self.restart_quickly(node);
                    }
                }
                [30, 60, 90, 130, 180]
            }
            Trap::Wait => [265, 275, 285, 295, 305],
            Trap::Transfer => {
                self.transfer_to(group, leader, rival);
                if self.rng.chance(60) {
                    return self.block_incoming(leader);
                }
                let wait = self.rng.micros(200, 5_000);
                self.after(wait, Event::CutOff { node: leader });
                return;
            }
            Trap::PrepareCorruption | Trap::Leave | Trap::Return | Trap::Separate | Trap::Change => return,
            Trap::Corrupt => {
                let others: Vec<usize> = self.replicas(group).map(|(node, _)| node).collect();
                for node in others.into_iter().filter(|&node| node != leader && node != rival) {
                    if self.corrupt_last_entries(node, group) {
                        self.restart_quickly(node);
                        break;
                    }
                }
                [60, 200, 340, 700, 1_100]
            }
            Trap::Race => {
                self.cut_off(leader);
                self.after(Duration::from_millis(320), Event::HealNetwork);
                return self.race(group, Duration::from_millis(330));
            }
        };
        self.cut_off(leader);
        for millis in campaigns {
            self.after(Duration::from_millis(millis), Event::Campaign { node: rival, group });
        }
    }

    /// Makes all nodes campaign at once, repeatedly, while the network delays or duplicates most messages. Some nodes restart
    /// during the race.
    pub(crate) fn race(&mut self, group: GroupId, wait: Duration) {
        self.coverage.record("election race");
        self.net.unreliable_until = self.now.after(wait + Duration::from_millis(500));
        self.net.chaotic_until = self.net.unreliable_until;
        for round in 0..12 {
            for node in 0..self.nodes.len() {
                let campaign = wait + Duration::from_millis(20 * round) + self.rng.micros(0, 8_000);
                self.after(campaign, Event::Campaign { node, group });
                if self.rng.chance(5) {
                    let restart = campaign + self.rng.micros(100, 6_000);
                    self.after(restart, Event::QuickRestart { node });
                }
            }
        }
    }

    /// Blocks only the traffic to a node, so that it never learns of a new leader.
    fn block_incoming(&mut self, node: usize) {
        self.log(|_| format!("node {} receives no more traffic", node + 1));
        self.net.blocked.extend((0..self.nodes.len()).filter(|&other| other != node).map(|other| (other, node)));
    }
}
