//! Generates writes inside a node's process, and counts their outcomes. The writes do not use the links to reach the leader.

use crate::options::{MIB, Rig, SMALL_VALUE_BYTES};
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hdrhistogram::Histogram;
use raftyard::errors::{NotProposed, ProposeError};
use raftyard::requests::Applied;
use raftyard::settings::NodeConfig;
use raftyard::{Bytes, GroupHandle, GroupId, Node};
use raftyard_benches::clock::nanos;
use raftyard_testkit::Rng;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The group whose latency and elections are measured. The busy groups have the ids from 1.
pub(crate) const SMALL_GROUP: u64 = 1_000_000;

/// The generator sleeps this long between two bursts, and so leaves the CPUs to the nodes.
const TICK: Duration = Duration::from_millis(1);
/// Maximum number of proposals in one burst.
const BURST_MAX: u64 = 4096;
/// Delay before a retry if the rejection contains no hint.
const RETRY_AFTER: Duration = Duration::from_millis(10);
/// Upper bound of the latency histogram, far above the proposal timeout.
const LATENCY_NANOS_MAX: u64 = 60_000_000_000;

/// The number of busy groups and the size of their values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    pub(crate) groups: u64,
    pub(crate) value_bytes: u64,
}

impl Workload {
    pub(crate) fn at(self, pace: Pace) -> Load {
        Load { groups: 1..=self.groups, value_bytes: self.value_bytes, pace, retries: false }
    }

    /// Returns a load that needs twice the leader's link, because the leader sends each value to two followers.
    pub(crate) fn saturating(self, rig: &Rig) -> Load {
        self.at(Pace::PerSecond(rig.link_bytes_per_second() / self.value_bytes as f64))
    }

    /// Returns a low, a medium and a high number of writes in flight. All are within the default limits of one group.
    pub(crate) fn concurrencies(self) -> [u64; 3] {
        [(2, 1024), (4, 4096), (12, 7000)].map(|(mib, writes_max)| (mib * MIB / self.value_bytes).clamp(1, writes_max))
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}, ", self.groups, if self.groups == 1 { "group" } else { "groups" })?;
        match self.value_bytes {
            bytes if bytes.is_multiple_of(MIB) => write!(f, "{} MiB", bytes / MIB),
            bytes => write!(f, "{bytes} B"),
        }
    }
}

/// A stream of writes to random groups.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    groups: RangeInclusive<u64>,
    value_bytes: u64,
    pace: Pace,
    /// Whether to retry a rejected write until the proposal timeout. Its latency then counts from the first attempt.
    retries: bool,
}

impl Load {
    /// Returns a low rate of small writes to the small group.
    pub(crate) fn light() -> Load {
        let groups = SMALL_GROUP..=SMALL_GROUP;
        Load { groups, value_bytes: SMALL_VALUE_BYTES, pace: Pace::PerSecond(50.0), retries: true }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Pace {
    /// A closed loop with this many writes in flight.
    InFlight(u64),
    /// An open loop, which ignores the responses.
    PerSecond(f64),
}

/// The writes that completed in a window. The latencies are those of the successful writes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcomes {
    pub(crate) seconds: f64,
    /// The number of writes that started in the window.
    pub(crate) offered: u64,
    pub(crate) applied: u64,
    pub(crate) rejected: u64,
    pub(crate) unknown: u64,
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
}

impl Outcomes {
    pub(crate) fn applied_per_second(&self) -> f64 {
        self.applied as f64 / self.seconds
    }

    pub(crate) fn failed(&self) -> u64 {
        self.rejected + self.unknown
    }
}

/// A thread that generates a load.
pub(crate) struct Generator {
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
}

struct Shared {
    stop: AtomicBool,
    tally: Mutex<Tally>,
}

impl Shared {
    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Generator {
    pub(crate) fn start(node: &Node, load: Load) -> Generator {
        let groups: Vec<_> = load.groups.clone().map(|group| node.group(GroupId(group))).collect();
        let shared = Arc::new(Shared { stop: AtomicBool::new(false), tally: Mutex::new(Tally::new()) });
        let thread = std::thread::spawn({
            let shared = Arc::clone(&shared);
            move || generate(&groups, &load, &shared)
        });
        Generator { shared, thread }
    }

    /// Returns the outcomes since the previous call, and starts a new window.
    pub(crate) fn take_outcomes(&self) -> Outcomes {
        let Tally { started, counts, latencies } = std::mem::replace(&mut *self.shared.tally(), Tally::new());
        let quantile = |quantile| (!latencies.is_empty()).then(|| latencies.value_at_quantile(quantile) as f64 / 1e6);
        Outcomes { seconds: started.elapsed().as_secs_f64(), p50_ms: quantile(0.5), p99_ms: quantile(0.99), ..counts }
    }

    /// Stops the load. The node may still apply the writes that are in flight.
    pub(crate) fn stop(self) {
        self.shared.stop.store(true, Relaxed);
        self.thread.join().expect("the generator does not panic");
    }
}

#[derive(Clone, Copy)]
struct Write {
    /// An index into the load's groups.
    group: usize,
    /// The time of the first attempt, from `nanos`.
    started: u64,
}

fn generate(groups: &[GroupHandle], load: &Load, shared: &Shared) {
    let value = Bytes::from(vec![7; load.value_bytes as usize]);
    let propose = |write: Write| groups[write.group].propose(value.clone()).map(move |result| (write, result));
    let timeout = NodeConfig::default().proposal_timeout;
    let (mut rng, started, mut offered) = (Rng::new(1), Instant::now(), 0);
    // Responses arrive in any order: a rejection overtakes the accepted writes.
    let mut in_flight = FuturesUnordered::new();
    let mut retries: Vec<(Instant, Write)> = Vec::new();
    while !shared.stop.load(Relaxed) {
        let mut tally = shared.tally();
        while let Some(Some((write, result))) = in_flight.next().now_or_never() {
            let Write { started: first_attempt, .. } = write;
            match &result {
                Err(ProposeError::NotProposed(reason))
                    if load.retries && Duration::from_nanos(nanos() - first_attempt) < timeout =>
                {
                    retries.push((Instant::now() + retry_after(reason), write));
                }
                _ => tally.count(write, &result),
            }
        }
        let due = match load.pace {
            Pace::InFlight(writes) => writes.saturating_sub(in_flight.len() as u64),
            Pace::PerSecond(rate) => ((rate * started.elapsed().as_secs_f64()) as u64).saturating_sub(offered),
        };
        let burst = due.min(BURST_MAX);
        offered += burst;
        tally.counts.offered += burst;
        drop(tally);
        let now = Instant::now();
        in_flight.extend(retries.extract_if(.., |(due, _)| *due <= now).map(|(_, write)| propose(write)));
        in_flight.extend((0..burst).map(|_| propose(Write { group: rng.index(groups.len()), started: nanos() })));
        std::thread::sleep(TICK);
    }
}

fn retry_after(reason: &NotProposed) -> Duration {
    match reason {
        NotProposed::Overloaded(overload) => overload.retry_after,
        _ => RETRY_AFTER,
    }
}

/// The outcomes of the current window.
struct Tally {
    started: Instant,
    counts: Outcomes,
    latencies: Histogram<u64>,
}

impl Tally {
    fn new() -> Tally {
        let latencies = Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, 3).expect("valid bounds");
        Tally { started: Instant::now(), counts: Outcomes::default(), latencies }
    }

    fn count(&mut self, write: Write, result: &Result<Applied, ProposeError>) {
        match result {
            Ok(applied) => {
                let at = u64::from_le_bytes(applied.response[..].try_into().expect("the response is a timestamp"));
                self.counts.applied += 1;
                self.latencies.saturating_record(at.saturating_sub(write.started).max(1));
            }
            Err(ProposeError::NotProposed(_)) => self.counts.rejected += 1,
            Err(ProposeError::Unknown(_)) => self.counts.unknown += 1,
        }
    }
}
