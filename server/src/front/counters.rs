//! Counts connections and requests, for `INFO` and the metrics. Each thread that serves clients has separate counters.

use crate::reply::Reply;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

/// How a request can end.
pub(crate) const OUTCOMES: [&str; 5] = ["ok", "moved", "unavailable", "unknown", "error"];
/// The upper bounds of the latency buckets, in microseconds. They are the same as for log writes.
pub(crate) const LATENCY_BOUNDS_US: [u64; 15] = raftyard_node::health::WriteLatency::BOUNDS_MICROS;
/// Threads beyond this number share their counters.
const SHARDS: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(super) connections: AtomicUsize,
    pub(super) accepted: AtomicU64,
    pub(super) rejected: AtomicU64,
    pub(super) in_flight_bytes: AtomicUsize,
    pub(super) reply_bytes: AtomicUsize,
    /// Reads, then writes.
    shards: [[Shard; 2]; SHARDS],
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard {
    outcomes: [AtomicU64; OUTCOMES.len()],
    latency: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
    latency_sum_us: AtomicU64,
}

/// The counters at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) connections: u64,
    pub(crate) accepted: u64,
    /// Connections that were refused because of `connections_max`.
    pub(crate) rejected: u64,
    /// The size of in-flight requests on connections that exceed their allowance.
    pub(crate) in_flight_bytes: u64,
    /// The same for replies that clients have not read.
    pub(crate) reply_bytes: u64,
    pub(crate) reads: Requests,
    pub(crate) writes: Requests,
}

/// Requests for keys since the start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Requests {
    /// In the order of [`OUTCOMES`].
    pub(crate) outcomes: [u64; OUTCOMES.len()],
    /// By [`LATENCY_BOUNDS_US`], not cumulative. The last bucket has no bound.
    pub(crate) latency: [u64; LATENCY_BOUNDS_US.len() + 1],
    pub(crate) latency_sum_us: u64,
}

impl Counters {
    /// The bytes of unread replies that count against their pool.
    pub(crate) fn unread_reply_bytes(&self) -> usize {
        self.reply_bytes.load(Relaxed)
    }

    /// Counts a completed request. `core` is `None` for the node's port.
    pub(crate) fn record(&self, core: Option<u16>, writes: bool, reply: &Reply, latency: Duration) {
        let shard = &self.shards[core.map_or(0, |core| usize::from(core) + 1) % SHARDS][usize::from(writes)];
        let latency_us = latency.as_micros() as u64;
        shard.outcomes[outcome(reply)].fetch_add(1, Relaxed);
        shard.latency[LATENCY_BOUNDS_US.partition_point(|bound| *bound < latency_us)].fetch_add(1, Relaxed);
        shard.latency_sum_us.fetch_add(latency_us, Relaxed);
    }

    pub(crate) fn totals(&self) -> Totals {
        Totals {
            connections: self.connections.load(Relaxed) as u64,
            accepted: self.accepted.load(Relaxed),
            rejected: self.rejected.load(Relaxed),
            in_flight_bytes: self.in_flight_bytes.load(Relaxed) as u64,
            reply_bytes: self.reply_bytes.load(Relaxed) as u64,
            reads: self.requests(false),
            writes: self.requests(true),
        }
    }

    fn requests(&self, writes: bool) -> Requests {
        let shards = || self.shards.iter().map(|shard| &shard[usize::from(writes)]);
        Requests {
            outcomes: std::array::from_fn(|index| shards().map(|shard| shard.outcomes[index].load(Relaxed)).sum()),
            latency: std::array::from_fn(|index| shards().map(|shard| shard.latency[index].load(Relaxed)).sum()),
            latency_sum_us: shards().map(|shard| shard.latency_sum_us.load(Relaxed)).sum(),
        }
    }
}

/// The index of a reply in [`OUTCOMES`].
fn outcome(reply: &Reply) -> usize {
    let Reply::Error(text) = reply else { return 0 };
    match text.split(' ').next() {
        Some("MOVED") => 1,
        Some("CLUSTERDOWN" | "TRYAGAIN" | "LOADING") => 2,
        Some("UNKNOWN") => 3,
        _ => 4,
    }
}
