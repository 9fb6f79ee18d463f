//! Copies of disks that are started on other hosts.

use super::drill::node_id;
use super::{Drill, GROUP, NODES, Scenario, ensure};
use raftyard_raft::Raft;
use std::time::Duration;

/// The disks of some or all nodes are copied, and the copies start repeatedly beside their originals, whose addresses
/// they dial. No original may accept a copy, stop or discard its replica, and no acknowledged write may be lost.
pub(super) const BESIDE_ORIGINALS: Scenario =
    Scenario { name: "copies beside their originals", prepare: |_, _| {}, run: beside_originals };

fn beside_originals(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;

    let (first, count) = (drill.rng.index(NODES.len()), 1 + drill.rng.index(NODES.len()));
    let copies: Vec<usize> = (first..first + count).map(|node| drill.world.clone_node(node % NODES.len())).collect();

    // Without further writes, the first start of a copy looks like a restart of its original.
    if drill.rng.chance(50) {
        drill.write(GROUP, 20)?;
    }

    // A copy that is reported as outdated starts again with a higher number than its original has.
    for _ in 0..3 {
        copies.iter().try_for_each(|copy| drill.revive(*copy))?;
        drill.write_under_faults(GROUP)?;
        drill.advance(Duration::from_millis(300))?;

        for &copy in &copies {
            ensure(drill.world.nodes[copy].known_by.is_empty(), || format!("the copy {} is accepted", copy + 1))?;
            drill.kill(copy);
        }
    }

    drill.world.net.open().into_iter().for_each(|connection| drill.world.reset(connection));
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &NODES)?;

    NODES.into_iter().try_for_each(|node| {
        let replica = drill.replica(node, GROUP).map(Raft::replica);
        ensure(replica.is_some_and(|replica| replica.0 == node_id(node).0), || {
            format!("node {} has discarded its replica", node + 1)
        })
    })
}
