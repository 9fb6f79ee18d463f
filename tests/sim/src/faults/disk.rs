//! Disk faults that come from the platform: a full disk, writes of a killed process that land while the next process runs, and a
//! write that completes without its fsync.

use crate::node::SimNode;
use crate::shape::Shape;
use crate::world::{Event, World};
use raftyard_storage::sim::{FaultTarget, SimDisk};

const EIO: i32 = 5;

impl Shape {
    /// An empty disk.
    pub(crate) fn new_disk(&self) -> SimDisk {
        let mut disk = SimDisk::new();
        if self.late_writes {
            disk.let_writes_be_late();
        }
        if self.copies_on_write {
            disk.copy_on_write();
        }
        disk
    }
}

impl SimNode {
    /// Limits the disk's free space to `bytes`. `None` removes the limit.
    pub(crate) fn limit_free_space(&mut self, bytes: Option<u64>) {
        self.full = bytes.is_some();
        let capacity = bytes.map_or(u64::MAX, |bytes| self.disk.used() + bytes);
        self.disk.set_capacity(capacity);
    }
}

impl World {
    /// Fills a disk with other data for a while. The node may also restart during that time.
    pub(crate) fn fill_disk(&mut self, node: usize) {
        // A full copy-on-write disk cannot record a new incarnation, so a rollback of that disk would go undetected.
        if self.nodes[node].full || self.shape.copies_on_write && self.nodes[node].corrupted {
            return;
        }
        let left = [0, 4 << 10, 100 << 10, 600 << 10][self.rng.index(4)];
        self.nodes[node].limit_free_space(Some(left));
        self.log(|_| format!("the disk of node {} has {left} B of free space", node + 1));
        let wait = self.rng.micros(20_000, 2_000_000);
        self.after(wait, Event::FreeDisk { node });
        if self.rng.chance(30) {
            let power = self.rng.chance(50);
            self.crash(node, power);
        }
    }

    pub(crate) fn free_disk(&mut self, node: usize) {
        if self.nodes[node].full {
            self.log(|_| format!("the disk of node {} has free space again", node + 1));
            self.nodes[node].limit_free_space(None);
        }
    }

    /// Makes the fsync of an upcoming write fail, while the write itself succeeds.
    pub(crate) fn fail_linked_sync(&mut self, node: usize) {
        let after = self.rng.below(30);
        self.nodes[node].disk.inject_fault(FaultTarget::LinkedSync, after, EIO);
        self.log(|_| format!("node {}: a write will be separated from its fsync", node + 1));
    }

    /// Schedules the in-flight writes of a killed process to land after random delays.
    pub(crate) fn expect_late_writes(&mut self, node: usize) {
        for _ in 0..self.nodes[node].disk.late_writes() {
            let longest = if self.rng.chance(50) { 5_000 } else { 500_000 };
            let wait = self.rng.micros(100, longest);
            self.after(wait, Event::LateWrite { node });
        }
    }

    pub(crate) fn land_late_write(&mut self, node: usize) {
        let disk = &mut self.nodes[node].disk;
        if let late @ 1.. = disk.late_writes() {
            disk.land_late_write(self.rng.index(late));
            self.log(|_| format!("node {}: a write of a killed process lands", node + 1));
        }
    }

    /// Adds the disks' fault counters to the hits.
    pub(crate) fn record_disk_faults(&mut self) {
        for node in 0..self.nodes.len() {
            let faults = self.nodes[node].disk.fault_counts();
            for (class, count) in [
                ("write of a dead process landed", faults.late_writes),
                ("no space to allocate", faults.full),
                ("no space to overwrite", faults.full_rewrites),
                ("write separated from fsync", faults.parted),
            ] {
                self.coverage.record_many(class, count);
            }
        }
    }
}
