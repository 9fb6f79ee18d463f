//! The clients and the stamps of this process's exactly-once commands.

use crate::lock::{Sharded, lock};
use crate::partition::ClientId;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// One in this many commands looks for the oldest unfinished command.
const SEARCH_INTERVAL: u64 = 16;
/// Each advance makes the partitions visit their sessions, so it must cover this fraction of the open stamps.
const ADVANCE_FRACTION: u64 = 4;
/// Each startup adds this much to the stamps, which equals more than four years of the clock. The highest rank leaves
/// half of the stamps unused.
const STAMPS_PER_RANK: u64 = 1 << 47;

/// Lends a client to each command in flight. Clients are reused, so that the sessions stay few even while an old
/// command is unfinished.
pub(super) struct Clients {
    nonce: u64,
    created: AtomicU32,
    /// The highest stamp that was used or has expired.
    stamp: AtomicU64,
    /// No command in flight has a lower stamp.
    finished_below: AtomicU64,
    shards: Sharded<Shard>,
}

/// The clients that one thread has taken.
#[derive(Default)]
struct Shard {
    pool: Mutex<Pool>,
    /// A lower bound of the stamps in flight, or zero if there are none.
    oldest: AtomicU64,
}

#[derive(Default)]
struct Pool {
    idle: Vec<u32>,
    /// The first stamp of each command in flight.
    unfinished: BTreeSet<u64>,
}

/// A client that is lent to one command.
pub(super) struct Client<'a> {
    pub(super) id: ClientId,
    pub(super) stamp: u64,
    /// Whether no attempt of the command can still be in flight. Any other client is never used again, so that its
    /// session stays until an eviction raises the horizon.
    pub(super) is_reusable: bool,
    first_stamp: u64,
    shard: &'a Shard,
}

impl Clients {
    /// The stamps start above those of the node's earlier processes, even if the time of day has been set back. Safety
    /// does not depend on this. But a partition rejects a lower stamp, and the command then fails as unknown if one of
    /// its attempts is in doubt.
    pub(super) fn new(nonce: u64, startup_rank: u16, timestamp: u64) -> Clients {
        let stamp = u64::from(startup_rank) * STAMPS_PER_RANK + timestamp;

        Clients {
            nonce,
            created: AtomicU32::new(0),
            stamp: AtomicU64::new(stamp),
            finished_below: AtomicU64::new(stamp + 1),
            shards: Sharded::default(),
        }
    }

    pub(super) fn take(&self) -> Client<'_> {
        let shard = self.shards.own();
        let mut pool = lock(&shard.pool);
        let number = pool.idle.pop().unwrap_or_else(|| self.created.fetch_add(1, Ordering::Relaxed).wrapping_add(1));

        // The bound is published first, so that every thread with a later stamp sees it.
        if pool.unfinished.is_empty() {
            shard.oldest.store(self.stamp.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        }
        let stamp = self.next_stamp();
        pool.unfinished.insert(stamp);
        drop(pool);

        if stamp.is_multiple_of(SEARCH_INTERVAL) {
            self.advance(stamp);
        }
        Client { id: (self.nonce, number), stamp, is_reusable: false, first_stamp: stamp, shard }
    }

    /// Gives a command a stamp above `after`. None of its attempts may have been applied or be in flight.
    pub(super) fn renew(&self, client: &mut Client<'_>, after: u64) {
        self.stamp.fetch_max(after, Ordering::AcqRel);
        client.stamp = self.next_stamp();
    }

    pub(super) fn finished_below(&self) -> u64 {
        self.finished_below.load(Ordering::Relaxed)
    }

    fn next_stamp(&self) -> u64 {
        self.stamp.fetch_add(1, Ordering::AcqRel) + 1
    }

    fn advance(&self, newest: u64) {
        let bounds = self.shards.iter().map(|shard| shard.oldest.load(Ordering::Relaxed));
        let oldest = bounds.filter(|bound| *bound != 0).fold(newest, u64::min);

        let known = self.finished_below();
        if oldest > known + newest.saturating_sub(known) / ADVANCE_FRACTION {
            self.finished_below.fetch_max(oldest, Ordering::Relaxed);
        }
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        let mut pool = lock(&self.shard.pool);
        if self.is_reusable {
            pool.idle.push(self.id.1);
        }

        pool.unfinished.remove(&self.first_stamp);
        self.shard.oldest.store(pool.unfinished.first().copied().unwrap_or(0), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_of_another_thread_counts_as_finished_only_when_it_has_ended() {
        let clients = Clients::new(0, 0, 1000);
        let run_commands = || (0..100).for_each(|_| drop(clients.take()));

        run_commands();
        let slow = std::thread::scope(|scope| scope.spawn(|| clients.take()).join().unwrap());
        run_commands();
        assert!((1080..=slow.stamp).contains(&clients.finished_below()));

        drop(slow);
        run_commands();
        assert!(clients.finished_below() > 1280);
    }
}
