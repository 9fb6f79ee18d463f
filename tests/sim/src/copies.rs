//! Nodes that get an older copy of their disk, as a virtual machine does that is put back to what it was.

use crate::machine::Machines;
use crate::node::SimNode;
use crate::starting::Options;
use crate::world::World;
use raftyard_raft::Instant;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::starts::Starts;
use std::collections::BTreeMap;
use std::time::Duration;

/// What was copied of a node.
pub(crate) struct Copy {
    disk: SimDisk,
    machines: Machines,
    options: Options,
    settled: Option<u16>,
    unfinished: bool,
    /// The life that it was made after.
    life: u64,
}

/// How long after they met a start the others know it for good.
const SETTLED: Duration = Duration::from_millis(100);
/// Enough for more batches than a crash can leave in doubt.
const WRITES_AFTER_COPY: usize = 12;

impl World {
    /// A node is down. Somebody may make a copy of its disk now.
    pub(crate) fn copy_disk(&mut self, node: usize) {
        let SimNode { copy, lost, rotten, full, .. } = &self.nodes[node];
        if copy.is_none() && !lost && !rotten && !full && self.rng.chance(10) {
            self.nodes[node].copy = Some(self.nodes[node].copied());
            self.tell(|_| format!("the disk of node {} is copied", node + 1));
        }
    }

    /// Some node of which there is a copy gets it.
    pub(crate) fn put_any_copy_back(&mut self) {
        let copied: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].copy.is_some()).collect();
        if let Some(node) = self.rng.pick(&copied) {
            self.put_copy_back(node);
        }
    }

    /// A node gets the copy that there is, if its groups survive without all that it learned since.
    fn put_copy_back(&mut self, node: usize) {
        let whole = self.nodes.iter().all(|node| !node.lost && !node.rotten);
        let older = self.nodes[node].copy.as_ref().is_some_and(|copy| copy.life < self.nodes[node].life);
        if whole && older && self.is_met(node) && self.can_lose(node) {
            self.restore(node);
        }
    }

    /// A node is copied while it runs, takes more writes, and gets the copy. Its peers know how far it had come, as long as
    /// none of them is restarted: so this is for the calm.
    pub(crate) fn judge_live_copy(&mut self, node: usize) -> Result<(), String> {
        self.nodes[node].copy = Some(self.nodes[node].copied());
        (0..WRITES_AFTER_COPY).try_for_each(|_| self.write_to_all(self.nodes.len()))?;
        self.run(self.now.after(Duration::from_millis(500)))?;
        let before = self.hits.of("old copy found out");
        self.restore(node);
        self.hits.hit("live copy put back");
        self.wait_for("a copy of a running node is noticed", |world| world.hits.of("old copy found out") > before)
    }

    fn restore(&mut self, node: usize) {
        self.crash(node, true);
        self.hits.hit("old copy put back");
        self.nodes[node].put_back();
        self.checks.put_back(node);
        // Nobody else has anything of these.
        self.lone_groups_of(node).into_iter().for_each(|group| self.checks.begin_anew(group));
        self.tell(|_| format!("node {} gets the old copy of its disk", node + 1));
    }

    /// Whether all others have met this start of a node, so that each of them would know an older one.
    fn is_met(&self, node: usize) -> bool {
        if self.nodes[node].uncounted {
            return false;
        }
        let met = &self.nodes[node].met_by;
        let knows = |other: usize| met.get(&other).is_some_and(|at| at.after(SETTLED) < self.now);
        (0..self.nodes.len()).all(|other| other == node || knows(other))
    }

    /// A node has heard that its disk is an older copy: it writes that down, and ends.
    pub(crate) fn found_out(&mut self, node: usize, met: u64) {
        self.hits.hit("old copy found out");
        // If the disk refuses, the next start hears it again.
        let _ = Starts::outdate(&mut self.nodes[node].disk, met);
        self.crash(node, false);
    }
}

impl SimNode {
    fn copied(&self) -> Copy {
        Copy {
            disk: self.disk.copy(),
            machines: self.machines.copy(),
            options: self.options,
            settled: self.settled,
            unfinished: self.unfinished,
            life: self.life,
        }
    }

    fn put_back(&mut self) {
        let Copy { disk, machines, options, settled, unfinished, .. } = self.copy.take().expect("there is one");
        (self.disk, self.machines, self.options) = (disk, machines, options);
        (self.settled, self.unfinished) = (settled, unfinished);
        // What it lacks is as good as gone bad.
        (self.rotten, self.put_back) = (true, true);
    }
}

/// By whom a start was met, and when.
pub(crate) type MetBy = BTreeMap<usize, Instant>;
