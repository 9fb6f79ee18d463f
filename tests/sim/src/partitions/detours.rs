//! Divides the nodes into two sides that only one node connects, and checks that both sides serve the same keys as it.

use super::KEYS;
use super::workload::Task;
use crate::world::World;
use std::time::Duration;

/// How often a node may fail while the connecting node succeeds. The first failures find the cut links.
const FAILURES_MAX: usize = 5;

impl World {
    pub(super) fn check_detours(&mut self, bridge: usize, others: &[usize]) -> Result<(), String> {
        // A repair would replace the voters that are cut off, and so hide a missing detour.
        self.set_down_after(bridge, Duration::from_secs(3600))?;

        let (left, right) = others.split_at(others.len() / 2);
        for one in left {
            self.net.blocked.extend(right.iter().flat_map(|other| [(*one, *other), (*other, *one)]));
        }
        self.coverage.record("one node connected two sides");
        self.log(|_| format!("only node {} connects two sides", bridge + 1));
        self.run(self.now.after(Duration::from_secs(2)))?;

        for key in 1..=KEYS {
            others.iter().try_for_each(|node| self.check_serves_like(*node, bridge, key))?;
        }

        self.unblock();
        self.set_down_after(bridge, self.shape.cluster.as_ref().expect("the nodes run a cluster").down_after)
    }

    fn check_serves_like(&mut self, node: usize, bridge: usize, key: u8) -> Result<(), String> {
        let is_write = self.rng.chance(50);
        let mut succeeds = |node| {
            let result = self.run_task(node, async move |mut task: Task| task.request(key, is_write).await);
            result.map(|has_succeeded| has_succeeded == Some(true))
        };

        // A partition with two voters on each side has no leader.
        for _ in 0..FAILURES_MAX {
            if succeeds(node)? || !succeeds(bridge)? {
                return Ok(());
            }
        }
        Err(format!("node {} cannot serve key {key}, although it reaches node {}, which can", node + 1, bridge + 1))
    }

    fn set_down_after(&mut self, node: usize, down_after: Duration) -> Result<(), String> {
        for _ in 0..FAILURES_MAX {
            let change = async move |task: Task| {
                task.cluster.change_settings(move |settings| settings.down_after = down_after).await.is_ok()
            };
            if self.run_task(node, change)? == Some(true) {
                return Ok(());
            }
        }
        Err(format!("node {} cannot change a setting", node + 1))
    }
}
