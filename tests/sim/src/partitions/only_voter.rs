//! A schedule in which a node loses power just after its log has made it the only voter of a partition.

use super::CATALOG;
use crate::world::World;
use raftyard_raft::{GroupId, Raft};
use std::time::Duration;

const STEP: Duration = Duration::from_micros(100);

/// Returns whether the node's store had other voters than its log at the restart.
///
/// # Errors
///
/// Returns the first violation.
pub fn lose_power_as_new_only_voter(seed: u64) -> Result<bool, String> {
    let mut world = World::with_lost_majority(seed, false)?;
    world.partitions.shared.borrow_mut().is_over = true;
    world.end_storm()?;
    world.wait_for_identity()?;
    world.spawn_task(0, async |task| task.cluster.set_replicas(1).await);

    let end = world.now.after(Duration::from_secs(30));
    let (node, group) = loop {
        assert!(world.now < end, "no partition gets a single voter");
        world.run(world.now.after(STEP))?;

        if let Some(found) = (0..world.nodes.len()).find_map(|node| Some((node, lone_group(&world, node)?))) {
            break found;
        }
    };

    world.crash(node, true);
    let stored = world.stored_partitions(node).remove(&group);
    world.start(node)?;

    world.run(world.now.after(Duration::from_secs(3)))?;
    assert_eq!(world.failures(node), []);
    Ok(stored.is_some_and(|stored| stored.members.voters().count() > 1))
}

/// Returns a partition whose durable log has no other voter than this node.
fn lone_group(world: &World, node: usize) -> Option<GroupId> {
    let is_alone = |raft: &&Raft| {
        let voters = raft.configuration().voters().map(|voter| voter.replica);
        voters.eq([raft.replica()]) && raft.durable() >= raft.configuration_index()
    };

    let replicas = world.nodes[node].core.as_ref()?.replicas();
    replicas.filter(is_alone).map(Raft::group).find(|group| *group != CATALOG)
}
