//! The load. One client sends occasional requests until the work has finished, and many others may saturate the stores.

use super::LoadPlan;
use super::work::Work;
use crate::partitions::workload::Task;
use crate::world::World;
use raftyard_testkit::Rng;
use std::time::Duration;

/// The number of writes of each client of a heavy load.
const WRITES_PER_CLIENT: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Traffic {
    Light,
    /// Many clients write to all keys without a pause.
    Bulk,
    /// Many clients write to two keys without a pause.
    HotSpot,
}

impl Traffic {
    pub(super) fn random(work: Work, rng: &mut Rng) -> Traffic {
        match work {
            // A cluster serves no requests during a restore.
            Work::Restore => Traffic::Light,
            _ if work != Work::None && rng.chance(60) => Traffic::Light,
            _ if rng.chance(50) => Traffic::Bulk,
            _ => Traffic::HotSpot,
        }
    }

    /// Chooses the time for applying one command. A command of a heavy load stands for many real commands.
    pub(super) fn choose_command_time(self, rng: &mut Rng) -> Duration {
        if self == Traffic::Light { rng.micros(0, 10_000) } else { rng.micros(20_000, 200_000) }
    }
}

impl World {
    pub(super) fn start_clients(&mut self, LoadPlan { traffic, operator, .. }: LoadPlan) {
        self.coverage.record(match traffic {
            Traffic::Light => "light load",
            Traffic::Bulk => "bulk load",
            Traffic::HotSpot => "hot spot",
        });

        self.spawn_task(operator, Task::request_occasionally);
        if traffic == Traffic::Light {
            return;
        }

        let hot_keys = [1, 6].map(|first| first + self.rng.below(5) as u8);
        for client in 0..12 + self.rng.index(36) {
            let hot_key = (traffic == Traffic::HotSpot).then_some(hot_keys[client % 2]);

            self.partitions.shared.borrow_mut().bulk_writers += 1;
            self.spawn_task(operator, async move |task: Task| task.write_in_bulk(hot_key).await);
        }
    }
}

impl Task {
    async fn request_occasionally(mut self) {
        while self.pause(100_000, 1_500_000).await {
            let key = self.any_key();
            let is_write = self.rng.chance(80);

            if self.shared.borrow().backup.is_none() {
                self.request(key, is_write).await;
            }
        }
    }

    async fn write_in_bulk(mut self, hot_key: Option<u8>) {
        for _ in 0..WRITES_PER_CLIENT {
            let key = hot_key.unwrap_or_else(|| self.any_key());
            self.request(key, true).await;
        }

        self.shared.borrow_mut().bulk_writers -= 1;
    }
}
