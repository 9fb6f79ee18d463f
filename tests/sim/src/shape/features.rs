//! Optional features of the library that a seed turns on for its storm.
//!
//! They are drawn from a separate random stream, so adding one does not change the shape of any seed's cluster.

use crate::machine::MachineProfile;
use crate::shape::Shape;
use crate::shape::capacity::{LinkCapacity, Rate};
use raftyard_raft::Term;
use raftyard_testkit::Rng;

impl Shape {
    /// Turns on a random selection of features.
    pub(crate) fn choose_features(&mut self, rng: &mut Rng) {
        self.machines.costly = !self.machines.engines && rng.chance(15);
        self.machines.syncs_late = self.machines.durable && rng.chance(30);
        // A leader with a priority does not hand over to the preferred leader, which the final check would report.
        if !self.rebalances_leaders && rng.chance(25) {
            self.priorities = (0..self.node_count()).map(|_| rng.below(3) as u8).collect();
        }
        self.choose_stall_timeout(rng);
        self.choose_log_limits(rng);
    }

    /// Sometimes makes the links or the disks slow for the whole storm, usually under a heavier load.
    pub(crate) fn choose_capacity(&mut self, rng: &mut Rng) {
        if !rng.chance(15) {
            return;
        }
        let (has_slow_links, has_slow_disks) = [(true, false), (false, true), (true, true)][rng.index(3)];
        self.capacity.link = has_slow_links.then(|| LinkCapacity {
            rate: Rate::between(rng, 20, 200),
            is_per_node: rng.chance(50),
            kernel_buffer_bytes: 1 << (10 + rng.below(6)),
        });
        self.capacity.disk = has_slow_disks.then(|| Rate::between(rng, 300, 3_000));
        self.has_heavy_load = rng.chance(70);
        self.clients += if self.has_heavy_load { 3 } else { 0 };
    }

    /// Sometimes gives each node one store for all its groups, and enough groups and cores for its calls to overlap.
    pub(crate) fn choose_store(&mut self, rng: &mut Rng) {
        if !rng.chance(25) {
            return;
        }
        self.machines =
            MachineProfile { share_store: true, engines: true, durable: true, costly: false, ..self.machines };
        self.groups = self.groups.max(2 + rng.below(3));
        // A store syncs mostly for compactions.
        self.retained = self.retained.or_else(|| rng.chance(60).then(|| (100 + rng.below(3_000), 1 + rng.below(4))));
        self.choose_overlaps(rng);
    }

    /// Sometimes makes replicas replay without a leader, and state machines report no term.
    pub(crate) fn choose_opening(&mut self, rng: &mut Rng) {
        self.replay_on_open = rng.chance(15);
        self.reported_term = rng.chance(50).then_some(Term(0));
    }

    pub(crate) fn choose_overlaps(&mut self, rng: &mut Rng) {
        self.store_pause_percent = [10, 50, 100][rng.index(3)];
        if rng.chance(30) {
            self.options.cores = self.options.cores.max(2);
        }
    }

    pub(crate) fn choose_stall_timeout(&mut self, rng: &mut Rng) {
        self.engine_stall_timeout = rng.chance(50).then(|| rng.micros(600_000, 1_500_000));
    }

    pub(crate) fn choose_log_limits(&mut self, rng: &mut Rng) {
        match rng.chance(25).then(|| rng.below(6)) {
            Some(size @ (1 | 3)) => self.index_limit = Some(500 << size),
            size => self.retention_budget = size.map(|size| 1_000 << size),
        }
    }
}
