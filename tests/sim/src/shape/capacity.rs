//! The finite speed of links, disks and engines. Without a limit, an operation takes only its random latency.

use raftyard_raft::Instant;
use raftyard_testkit::Rng;
use std::time::Duration;

/// The speed of a resource, in bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(pub(crate) u64);

/// The limits that apply to every node of a world.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capacity {
    pub(crate) link: Option<LinkCapacity>,
    /// The rate of each disk. The reads and writes of all cores share one queue.
    pub(crate) disk: Option<Rate>,
    /// The rate at which each engine applies commands.
    pub(crate) engine: Option<Rate>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkCapacity {
    pub(crate) rate: Rate,
    /// Whether all traffic that leaves a node shares one link. Otherwise each direction of each pair of nodes has a link.
    pub(crate) is_per_node: bool,
    /// The size of the kernel's send buffer of each connection.
    pub(crate) kernel_buffer_bytes: usize,
}

impl Rate {
    /// A random rate between two numbers of KiB per second.
    pub(crate) fn between(rng: &mut Rng, kib_min: u64, kib_max: u64) -> Rate {
        Rate((kib_min + rng.below(kib_max - kib_min + 1)) << 10)
    }

    pub(crate) fn time_for(self, bytes: u64) -> Duration {
        Duration::from_nanos(bytes * 1_000_000_000 / self.0)
    }

    pub(crate) fn bytes_in(self, time: Duration) -> u64 {
        self.0 * time.as_micros() as u64 / 1_000_000
    }

    /// Appends `bytes` to a queue that is busy until `busy_until`, and returns the time until they have been served.
    pub(crate) fn enqueue(self, busy_until: &mut Instant, now: Instant, bytes: u64) -> Duration {
        *busy_until = now.max(*busy_until).after(self.time_for(bytes));
        busy_until.since(now)
    }
}
