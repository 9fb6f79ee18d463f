//! Injects transient faults while every group is under load: part of the cluster stalls or is partitioned, and then recovers.
//! The affected groups must change leaders, all other groups must keep theirs, and no acknowledged write may be lost.
//!
//! Times are reported but not asserted. The check that leaders were kept is skipped if the host itself stalled, because it is
//! correct to replace a leader that does not get to run.

use super::cluster::{Layout, NodeProcesses};
use super::kill_campaign;
use super::load::History;
use super::node::{self, GroupView};
use super::steady_load::{SteadyLoad, Timings};
use raftyard::{GroupId, NodeId};
use raftyard_testkit::Rng;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Number of operations that every group must acknowledge before, during and after the fault.
const OPERATIONS_PER_PHASE: u64 = 5;
/// Multiplied by the number of groups, this is a client's pause after each operation. It keeps the total load roughly constant.
const PAUSE_PER_GROUP: Duration = Duration::from_micros(400);

/// A fault to inject.
pub(crate) struct Fault<'a> {
    pub(crate) name: &'a str,
    pub(crate) inject: &'a dyn Fn(),
    pub(crate) end: &'a dyn Fn(),
    /// Returns whether a group with this leader and core must change leaders.
    pub(crate) affects: &'a dyn Fn(&GroupView) -> bool,
    /// The index of a node that the fault does not affect.
    pub(crate) observer: usize,
}

/// A cluster into which faults are injected one at a time.
pub(crate) struct FaultInjector {
    cluster: NodeProcesses,
    layout: Layout,
    history: Arc<History>,
    /// How long the load is observed before the fault. This is also the minimum duration of the fault.
    observation: Duration,
    rng: Rng,
}

impl FaultInjector {
    pub(crate) fn start(
        mut cluster: NodeProcesses,
        layout: Layout,
        groups: u64,
        observation: Duration,
    ) -> FaultInjector {
        cluster.create_groups(groups);
        let history = History::new(groups, cluster.control());
        println!(
            "{groups} groups on three nodes; election timeout {:?} to {:?}; times without an acknowledgement, and of an \
             operation, in ms: p50/p99/max",
            layout.election_timeout,
            layout.election_timeout * 2
        );
        println!(
            "| {:<44} | {:>9} | {:>5} | {:>14} | {:>14} | {:>6} | {:>5} | {:>14} | {:>14} | {:>14} |",
            "fault",
            "affected",
            "moved",
            "served after",
            "unserved",
            "others",
            "moved",
            "unserved",
            "op before",
            "op during"
        );
        FaultInjector {
            cluster,
            layout,
            history,
            observation,
            rng: Rng::new(super::number_from_env("RAFTYARD_STALL_SEED", 1).into()),
        }
    }

    /// Observes the healthy cluster, injects one fault, ends the fault, and compares all replicas.
    pub(crate) fn run(&mut self, fault: &Fault<'_>) {
        self.spread_leaders(fault.observer);
        let load = SteadyLoad::start(&self.history, PAUSE_PER_GROUP * self.history.groups as u32);
        self.wait_for_progress(&load, fault.name);
        let normal = Instant::now();
        // The random delay lets the fault hit any offset in a segment, and any step of preparing the next segment.
        std::thread::sleep(self.observation + Duration::from_millis(self.rng.below(300)));
        let before = self.cluster.views(fault.observer, self.history.groups);
        let is_affected = |view: &GroupView| (fault.affects)(view);

        let monitor = HostStallMonitor::watch();
        let started = Instant::now();
        let end_fault = EndOnDrop(fault.end);
        (fault.inject)();
        let baseline = load.acknowledged();
        let history = Arc::clone(&self.history);
        self.cluster.wait_for(&format!("all groups to serve; {}", fault.name), |cluster| {
            let now = load.acknowledged();
            if now.iter().zip(&baseline).any(|(now, baseline)| *now < baseline + OPERATIONS_PER_PHASE) {
                return false;
            }
            let views = cluster.views(fault.observer, history.groups);
            let moved = |now: &GroupView, before: &GroupView| now.leader != NodeId(0) && now.leader != before.leader;
            before.iter().zip(&views).all(|(before, now)| !is_affected(before) || moved(now, before))
        });
        let served = started.elapsed();
        std::thread::sleep(self.observation.saturating_sub(served));
        let after = self.cluster.views(fault.observer, self.history.groups);
        let ended = Instant::now();
        let stall = monitor.longest();
        drop(end_fault);

        self.wait_for_progress(&load, "recovery from the fault");
        let times = load.stop();
        kill_campaign::compare(&mut self.cluster, &self.history, fault.name);

        let (affected, others): (Vec<usize>, Vec<usize>) =
            (0..before.len()).partition(|&group| is_affected(&before[group]));
        let moved = |groups: &[usize]| groups.iter().filter(|&&group| before[group].term != after[group].term).count();
        let spans = Spans { normal: (normal, started), fault: (started, ended) };
        report(fault.name, served, [(&affected, moved(&affected)), (&others, moved(&others))], &times, &spans);
        let host_stalled = stall >= self.layout.election_timeout / 4;
        if host_stalled {
            println!("the host stalled for {stall:?}, so leader changes in other groups are tolerated");
        }
        assert!(
            host_stalled || moved(&others) == 0,
            "{}: {} unaffected groups changed leaders",
            fault.name,
            moved(&others)
        );
    }

    /// Transfers leadership until each node leads a third of the groups again.
    fn spread_leaders(&mut self, observer: usize) {
        let groups = self.history.groups;
        self.cluster.wait_for("every node to lead its share", |cluster| {
            let views = cluster.views(observer, groups);
            let misplaced = (1..).map(GroupId).zip(views).filter(|(group, view)| {
                let preferred = node::preferred_leader(*group, 3);
                if view.leader != preferred && view.leader != NodeId(0) {
                    cluster.call(view.leader.0 as usize - 1, &format!("transfer {group} {preferred}"));
                }
                view.leader != preferred
            });
            misplaced.count() == 0
        });
    }

    fn wait_for_progress(&mut self, load: &SteadyLoad, what: &str) {
        let baseline = load.acknowledged();
        self.cluster.wait_for(&format!("every group to serve; {what}"), |_| {
            load.acknowledged().iter().zip(&baseline).all(|(now, baseline)| *now >= baseline + OPERATIONS_PER_PHASE)
        });
    }
}

/// Ends the fault even if the test panics, because a process cannot be killed while its disk is stalled.
struct EndOnDrop<'a>(&'a dyn Fn());

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        (self.0)();
    }
}

struct Spans {
    normal: (Instant, Instant),
    fault: (Instant, Instant),
}

fn report(name: &str, served: Duration, [affected, others]: [(&[usize], usize); 2], times: &Timings, spans: &Spans) {
    let ids = |groups: &[usize]| groups.iter().map(|group| GroupId(*group as u64 + 1)).collect::<Vec<_>>();
    let (affected_ids, other_ids) = (ids(affected.0), ids(others.0));
    println!(
        "| {name:<44} | {:>9} | {:>5} | {:>14} | {:>14} | {:>6} | {:>5} | {:>14} | {:>14} | {:>14} |",
        affected.0.len(),
        affected.1,
        served.as_millis(),
        quantiles(&times.gaps(&affected_ids, spans.fault)),
        others.0.len(),
        others.1,
        quantiles(&times.gaps(&other_ids, spans.fault)),
        quantiles(&times.latencies(&other_ids, spans.normal)),
        quantiles(&times.latencies(&other_ids, spans.fault)),
    );
}

fn quantiles(times: &[Duration]) -> String {
    let at = |hundredths: usize| times[(times.len() * hundredths / 100).min(times.len() - 1)].as_millis();
    if times.is_empty() { "-".to_owned() } else { format!("{}/{}/{}", at(50), at(99), at(100)) }
}

/// Detects CPU and disk stalls of the host. Disk stalls matter because a core with a stalled disk transfers leadership away.
struct HostStallMonitor {
    longest_us: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

impl HostStallMonitor {
    fn watch() -> HostStallMonitor {
        let monitor = HostStallMonitor { longest_us: Arc::default(), stop: Arc::default() };
        let mut last = Instant::now();
        monitor.sample(move || {
            std::thread::sleep(Duration::from_millis(5));
            let before = std::mem::replace(&mut last, Instant::now());
            last.duration_since(before)
        });
        let file = tempfile::tempfile_in(env!("CARGO_TARGET_TMPDIR")).expect("a file on the disk of the tests");
        monitor.sample(move || {
            std::thread::sleep(Duration::from_millis(20));
            let started = Instant::now();
            file.write_all_at(&[0; 4096], 0).and_then(|()| file.sync_data()).expect("a small write");
            started.elapsed()
        });
        monitor
    }

    /// Calls `measure` repeatedly on a separate thread, and records the maximum.
    fn sample(&self, mut measure: impl FnMut() -> Duration + Send + 'static) {
        let (longest, stop) = (Arc::clone(&self.longest_us), Arc::clone(&self.stop));
        std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                longest.fetch_max(measure().as_micros() as u64, Ordering::Relaxed);
            }
        });
    }

    fn longest(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        Duration::from_micros(self.longest_us.load(Ordering::Relaxed))
    }
}
