//! One random schedule of a mixed group. Messages are lost, duplicated and delayed, writes complete at any time, crashes lose
//! unsynced state, leaders hand over, and the network is partitioned. At the end, the faults stop and all replicas must converge.

mod convergence;

use crate::raft_rs::group::Group;
use crate::raft_rs::ours::{self, Ours};
use crate::raft_rs::packet::Packet;
use crate::raft_rs::replica::{ELECTION_TIMEOUT_NANOS, Replica};
use crate::raft_rs::theirs::{self, Theirs};
use crate::raft_rs::totals::Totals;
use raftyard_raft::LogIndex;
use raftyard_testkit::Rng;

const STEPS: u32 = 1_500;
/// Pairs of a group size and the number of raft-rs replicas in it.
const MIXES: [(usize, usize); 6] = [(3, 1), (3, 2), (5, 1), (5, 2), (5, 3), (5, 4)];
/// Maximum number of messages in flight.
const NETWORK_MAX: usize = 120;

struct Schedule {
    group: Group,
    rng: Rng,
    step: u32,
    /// The fault intensity, from 0 (almost no faults) to 9.
    fault_level: usize,
    /// Approximate time between two steps in nanoseconds.
    pace: usize,
    /// One side of a partition as a bit mask, and the step at which the partition heals.
    side: (usize, u32),
    /// The step until which each replica is paused.
    paused: [u32; 6],
    commands: u32,
    /// The percentage of steps that are an upheaval.
    disruption_percent: usize,
    /// Replicas whose disks are slow, as bits.
    slow: usize,
}

/// Runs one schedule, and panics if an invariant is violated.
pub(crate) fn run(seed: u64, traced: bool) -> Totals {
    let mut schedule = Schedule::new(seed);
    schedule.group.traced = traced;
    for step in 0..STEPS {
        schedule.step = step;
        let nanos = schedule.rng.index(2 * schedule.pace) as u64;
        if schedule.rng.one_in(2) {
            schedule.pass(nanos);
        }
        schedule.act();
    }
    schedule.converge();
    schedule.group.totals
}

impl Schedule {
    fn new(seed: u64) -> Schedule {
        let mut rng = Rng::stream(seed, crate::raft_rs::RNG_STREAM);
        let (size, their_count) = MIXES[seed as usize % MIXES.len()];
        let first = rng.index(size);
        let is_theirs = |id: usize| (id + first) % size < their_count;
        let replica = |id: usize| -> Box<dyn Replica> {
            let inflight = 1 + rng.index(4);
            if is_theirs(id) {
                let bytes = [0, 60, 200, u64::MAX][rng.index(4)];
                let config = theirs::config(inflight, bytes, rng.one_in(2), rng.one_in(2));
                Box::new(Theirs::new(id, size, config))
            } else {
                let settings = ours::settings(inflight, [1, 200, 500, 1 << 20][rng.index(4)]);
                Box::new(Ours::new(id, size, settings, [1, 200, usize::MAX][rng.index(3)]))
            }
        };
        let replicas = (1..=size).map(replica).collect();
        Schedule {
            group: Group::new(replicas, seed << 16),
            step: 0,
            fault_level: rng.index(10).min(rng.index(10)),
            pace: [2, 5, 10, 25][rng.index(4)],
            side: (0, 0),
            paused: [0; 6],
            commands: 0,
            disruption_percent: [0, 10, 25, 40][rng.index(4)],
            slow: rng.next_u64() as usize & rng.next_u64() as usize,
            rng,
        }
    }

    fn is_awake(&self, id: usize) -> bool {
        self.group.replica(id).is_up() && self.paused[id] <= self.step
    }

    fn pick_running(&mut self) -> Option<usize> {
        let up: Vec<usize> = self.group.ids().filter(|id| self.is_awake(*id)).collect();
        (!up.is_empty()).then(|| up[self.rng.index(up.len())])
    }

    fn leader(&mut self) -> Option<usize> {
        let leaders: Vec<usize> = self.group.leaders().into_iter().filter(|id| self.is_awake(*id)).collect();
        (!leaders.is_empty()).then(|| leaders[self.rng.index(leaders.len())])
    }

    fn pass(&mut self, nanos: u64) {
        self.group.now.0 += nanos;
        let now = self.group.now;
        for id in self.group.ids() {
            // Sometimes skip the update, so that the replica's clock lags.
            if self.is_awake(id) && self.rng.index(10) >= self.fault_level.min(3) {
                self.group.touch(id, |replica| replica.pass(now));
            }
        }
    }

    fn act(&mut self) {
        if self.rng.index(100) < self.disruption_percent {
            return self.disrupt();
        }
        let now = self.group.now;
        match self.rng.index(100) {
            0..50 => (0..=self.rng.index(6)).for_each(|_| self.deliver()),
            50..74 => {
                for _ in 0..=self.rng.index(3) {
                    if let Some(id) = self.pick_running() {
                        self.persist(id);
                    }
                }
            }
            74..84 => {
                if let Some(id) = self.leader() {
                    (0..=self.rng.index(3)).for_each(|_| self.propose(id));
                }
            }
            84..86 if self.rng.index(10) < 1 + self.fault_level => {
                let id = self.any();
                if self.group.replica(id).is_up() {
                    let kept = self.rng.index(self.group.replica(id).writes() + 1);
                    self.group.crash(id, kept);
                }
            }
            86..90 => {
                let down: Vec<usize> = self.group.ids().filter(|id| !self.group.replica(*id).is_up()).collect();
                if !down.is_empty() {
                    let id = down[self.rng.index(down.len())];
                    let applied = self.rng.below(100);
                    self.group.start(id, LogIndex(applied));
                }
            }
            90..92 => {
                let to = self.any();
                if let Some(id) = self.leader().filter(|id| *id != to) {
                    self.group.touch(id, |replica| replica.transfer(now, to));
                }
            }
            92..94 => {
                if let Some(id) = self.pick_running() {
                    self.group.touch(id, |replica| replica.campaign(now));
                }
            }
            94 if self.rng.index(10) < self.fault_level + 1 => {
                self.side = (self.rng.next_u64() as usize, self.step + self.rng.index(60) as u32);
            }
            95 if self.rng.index(10) < self.fault_level + 1 => {
                // Isolate the leader, so that the entries it appends must be truncated later.
                if let Some(id) = self.leader() {
                    self.side = (1 << id, self.step + self.rng.index(100) as u32);
                }
            }
            96 => {
                let id = self.any();
                self.paused[id] = self.step + self.rng.index(8 * (1 + self.fault_level)) as u32;
            }
            _ => {}
        }
    }

    /// Partitions the group, jumps ahead in time, and makes several replicas campaign at once. The winner appends entries, of
    /// which only some arrive. A few upheavals in a row produce the logs of figure 8 in the Raft paper.
    fn disrupt(&mut self) {
        let Some(id) = self.pick_running() else { return };
        self.side = (self.rng.next_u64() as usize | 1 << id, self.step + 1 + self.rng.index(30) as u32);
        self.group.now.0 += ELECTION_TIMEOUT_NANOS + self.rng.index(2 * ELECTION_TIMEOUT_NANOS as usize) as u64;
        for leader in self.group.leaders() {
            // These proposals will reach few replicas, if any.
            (0..self.rng.index(4)).for_each(|_| self.propose(leader));
        }
        if self.rng.one_in(2) {
            self.group.network.clear();
        }
        let rivals: Vec<usize> = self.group.ids().filter(|other| *other == id || self.rng.one_in(3)).collect();
        self.pass(0);
        let now = self.group.now;
        for rival in rivals {
            if self.is_awake(rival) {
                self.group.touch(rival, |replica| replica.campaign(now));
            }
        }
        for _ in 0..self.rng.index(8) {
            for _ in 0..self.group.network.len().min(20) {
                self.deliver();
            }
            for id in self.group.ids() {
                if self.is_awake(id) && !self.rng.one_in(3) {
                    self.persist(id);
                } else if self.group.replica(id).is_up() && self.rng.one_in(20) {
                    let kept = self.rng.index(self.group.replica(id).writes() + 1);
                    self.group.crash(id, kept);
                    self.group.start(id, LogIndex(0));
                }
            }
        }
        if let Some(id) = self.leader() {
            (0..self.rng.index(3)).for_each(|_| self.propose(id));
            (0..self.rng.index(4)).for_each(|_| self.deliver());
        }
    }

    /// Completes some writes. A slow disk completes fewer.
    fn persist(&mut self, id: usize) {
        let count = match self.slow & (1 << id) {
            0 => 1 + self.rng.index(5),
            _ => usize::from(self.rng.one_in(2)),
        };
        (0..count).for_each(|_| self.group.persisted(id));
    }

    fn any(&mut self) -> usize {
        1 + self.rng.index(self.group.replicas.len())
    }

    fn propose(&mut self, id: usize) {
        self.commands += 1;
        let command = format!("{} at {id}", self.commands);
        self.group.touch(id, |replica| replica.propose(command.as_bytes()));
    }

    fn is_reachable(&self, packet: &Packet) -> bool {
        let (side, until) = self.side;
        let on = |id: usize| side & (1 << id) != 0;
        self.paused[packet.to()] <= self.step && (until <= self.step || on(packet.from()) == on(packet.to()))
    }

    /// Picks a message that is not blocked, usually the oldest, and delivers, drops or duplicates it.
    fn deliver(&mut self) {
        let network = &self.group.network;
        let passing: Vec<usize> =
            (0..network.len()).filter(|place| self.is_reachable(&network[*place])).take(40).collect();
        if passing.is_empty() {
            return;
        }
        let late = self.rng.index(10) < self.fault_level;
        let place = if late { self.rng.index(passing.len()) } else { 0 };
        self.group.totals.late += u64::from(place > 0);
        let packet = self.group.network.remove(passing[place]);
        if self.rng.index(60) < self.fault_level || self.group.network.len() > NETWORK_MAX {
            self.group.totals.lost += 1;
            return;
        }
        if self.rng.index(30) < self.fault_level.min(3) {
            self.group.totals.doubled += 1;
            self.group.network.push(packet.clone());
        }
        self.group.deliver(&packet);
    }
}
