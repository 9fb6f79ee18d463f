//! Groups with two data replicas and a witness.

use super::drill::{member, node_id};
use super::{Drill, GROUP, NODES, SPARE, Scenario};
use crate::shape::Shape;
use raftyard_raft::ReplicaId;
use raftyard_testkit::Rng;

/// One data replica loses its disk, possibly while the other lags. The witness then holds the only copy of acknowledged writes.
/// None may be lost, and the group must serve again without an operator.
pub(super) const DATA_DISK_LOST: Scenario = Scenario { name: "witness and a lost disk", prepare, run: data_disk_lost };

const WITNESS: usize = 2;

fn prepare(shape: &mut Shape, _: &mut Rng) {
    shape.spares = 1;
    shape.witness = Some(node_id(WITNESS));
}

fn data_disk_lost(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;
    let lost = drill.rng.index(2);
    let survivor = 1 - lost;
    let lags = drill.rng.chance(70);
    if lags {
        if drill.rng.chance(50) {
            drill.isolate(survivor)
        } else {
            drill.kill(survivor)
        }
        let count = 1 + drill.rng.below(40);
        drill.write(GROUP, count)?;
    }
    drill.kill(lost);
    let world = &mut drill.world;
    world.nodes[lost].lose_disk(&world.shape, &mut drill.rng);
    world.coverage.record("witness group lost a disk");
    world.heal_network();
    drill.revive(survivor)?;
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &[survivor])?;
    if lags {
        drill.world.coverage.record("witness repaired a replica");
    }
    drill.replace(GROUP, ReplicaId(lost as u64 + 1), member(SPARE, 4))?;
    drill.write(GROUP, 1)?;
    drill.check_converged(GROUP, &[survivor, SPARE])
}
