//! Compaction on request. After a success the log must start at the requested index or later, and a refusal must be justified
//! by the indexes that it reports. The checks at each restart and at the end show that nothing needed was discarded.

use super::{Caller, Polled, any_replica, poll};
use crate::world::World;
use asyncband::oneshot;
use raftyard_raft::{DiskLoss, GroupId, LogIndex, Raft};
use raftyard_runtime::request::{CompactError, Request};
use raftyard_testkit::Rng;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Compactor(Option<Compaction>);

struct Compaction {
    group: GroupId,
    node: usize,
    index: LogIndex,
    receiver: oneshot::Receiver<Result<(), CompactError>>,
}

impl Caller for Compactor {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        if self.0.is_none()
            && let Some((group, node)) = any_replica(world, rng)
            && let Some(applied) = replica(world, node, group).map(Raft::applied)
        {
            // Some requests are above the applied index, and some are below the start of the log.
            let index = LogIndex((applied.0 + 2).saturating_sub(rng.below(10)));
            world.log(|_| format!("node {}: group {group} is asked to compact up to {index}", node + 1));
            let (reply, receiver) = oneshot::channel();
            world.request(node, Request::Compact { group, index, reply });
            self.0 = Some(Compaction { group, node, index, receiver });
        }
        rng.micros(20_000, 500_000)
    }

    fn collect(&mut self, world: &mut World) -> Result<(), String> {
        let Some(&Compaction { group, node, index, ref receiver }) = self.0.as_ref() else { return Ok(()) };
        let result = match poll(receiver) {
            Polled::Pending => return Ok(()),
            Polled::Ready(result) => Some(result),
            Polled::Dropped => None,
        };
        self.0 = None;
        let Some(result) = result else { return Ok(()) };
        // A replica whose disk lost data may have been reopened with an earlier log since the reply.
        let intact = replica(world, node, group).filter(|raft| raft.limit() == DiskLoss::None);
        let base = intact.filter(|_| !world.nodes[node].corrupted).map(|raft| raft.base().position.index);
        let is_justified = match result {
            Ok(()) => base.is_none_or(|base| base >= index),
            Err(CompactError::NotApplied { applied: limit, .. } | CompactError::NotDurable { durable: limit, .. }) => {
                index > limit
            }
            Err(CompactError::Compacted { base, .. }) => index < base,
            Err(_) => true,
        };
        if !is_justified {
            let node = node + 1;
            return Err(format!(
                "node {node} group {group}: compact({index}) returned {result:?}; the base is {base:?}"
            ));
        }
        world.coverage.record(if result.is_ok() { "compacted on request" } else { "compaction rejected" });
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        self.0
            .as_ref()
            .map(|Compaction { group, node, .. }| format!("a compaction of group {group} at node {}", node + 1))
    }
}

fn replica(world: &World, node: usize, group: GroupId) -> Option<&Raft> {
    world.nodes[node].core.as_ref()?.replica(group)
}
