//! Optional features of the library that a seed turns on for its storm.
//!
//! They are drawn from a separate random stream, so adding one does not change the shape of any seed's cluster.

use crate::shape::Shape;
use raftyard_runtime::wire::FrameKind;
use raftyard_testkit::Rng;

/// The wire version of the previous release.
pub(crate) const OLD_WIRE_VERSION: u8 = 6;
/// The last kind of frame that the previous release can parse. It closes the connection on any later kind.
pub(crate) const OLD_FRAME_KIND_MAX: u8 = FrameKind::Redirect as u8;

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
        if rng.chance(15) {
            self.old_nodes = (0..self.node_count()).filter(|_| rng.chance(60)).collect();
        }
        self.choose_log_limits(rng);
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
