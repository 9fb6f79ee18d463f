//! Injects transient faults while every group is under load: part of the cluster stalls or is partitioned, and then recovers.
//! The affected groups must change leaders, all other groups must keep theirs, and no acknowledged write may be lost.
//!
//! Times are reported but not asserted. The check that leaders were kept is skipped if the host itself stalled, because it is
//! correct to replace a leader that does not get to run.

use crate::campaign;
use crate::cluster::{Cluster, Plan};
use crate::load::Record;
use crate::node::{self, Place};
use crate::random::Random;
use crate::steady::{Steady, Times};
use raftyard::{GroupId, NodeId};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Number of operations that every group must acknowledge before, during and after the fault.
const MORE: u64 = 5;
/// Multiplied by the number of groups, this is a client's pause after each operation. It keeps the total load roughly constant.
const PAUSE_A_GROUP: Duration = Duration::from_micros(400);

/// A fault to inject.
pub(crate) struct Trouble<'a> {
    pub(crate) name: &'a str,
    pub(crate) begin: &'a dyn Fn(),
    pub(crate) end: &'a dyn Fn(),
    /// Returns whether a group with this leader and core must change leaders.
    pub(crate) concerns: &'a dyn Fn(&Place) -> bool,
    /// The index of a node that the fault does not affect.
    pub(crate) witness: usize,
}

/// A cluster into which faults are injected one at a time.
pub(crate) struct Course {
    cluster: Cluster,
    plan: Plan,
    record: Arc<Record>,
    /// How long the load is observed before the fault. This is also the minimum duration of the fault.
    watched: Duration,
    random: Random,
}

impl Course {
    pub(crate) fn start(mut cluster: Cluster, plan: Plan, groups: u64, watched: Duration) -> Course {
        cluster.create_groups(groups);
        let record = Record::new(groups, cluster.control());
        println!(
            "{groups} groups on three nodes; election time-out {:?} to {:?}; times without an acknowledgement, and of an \
             operation, in ms: p50/p99/max",
            plan.election_timeout,
            plan.election_timeout * 2
        );
        println!(
            "| {:<44} | {:>9} | {:>5} | {:>14} | {:>14} | {:>6} | {:>5} | {:>14} | {:>14} | {:>14} |",
            "trouble",
            "concerned",
            "moved",
            "served after",
            "unserved",
            "others",
            "moved",
            "unserved",
            "op before",
            "op during"
        );
        Course { cluster, plan, record, watched, random: Random::new(crate::number("RAFTYARD_STALL_SEED", 1).into()) }
    }

    /// Observes the healthy cluster, injects one fault, ends the fault, and compares all replicas.
    pub(crate) fn run(&mut self, trouble: &Trouble<'_>) {
        self.spread_leaders(trouble.witness);
        let steady = Steady::start(&self.record, PAUSE_A_GROUP * self.record.groups as u32);
        self.wait_for_more(&steady, trouble.name);
        let calm = Instant::now();
        // The random delay lets the fault hit any offset in a segment, and any step of preparing the next segment.
        std::thread::sleep(self.watched + Duration::from_millis(self.random.below(300).into()));
        let before = self.cluster.places(trouble.witness, self.record.groups);
        let concerned = |place: &Place| (trouble.concerns)(place);

        let standstill = Standstill::watch();
        let began = Instant::now();
        let trouble_ends = AtEnd(trouble.end);
        (trouble.begin)();
        let told = steady.acknowledged();
        let record = Arc::clone(&self.record);
        self.cluster.wait_for(&format!("all groups to serve; {}", trouble.name), |cluster| {
            let now = steady.acknowledged();
            if now.iter().zip(&told).any(|(now, told)| *now < told + MORE) {
                return false;
            }
            let places = cluster.places(trouble.witness, record.groups);
            let moved = |now: &Place, before: &Place| now.leader != NodeId(0) && now.leader != before.leader;
            before.iter().zip(&places).all(|(before, now)| !concerned(before) || moved(now, before))
        });
        let served = began.elapsed();
        std::thread::sleep(self.watched.saturating_sub(served));
        let after = self.cluster.places(trouble.witness, self.record.groups);
        let ended = Instant::now();
        let stood = standstill.longest();
        drop(trouble_ends);

        self.wait_for_more(&steady, "the trouble to be over");
        let times = steady.stop();
        campaign::compare(&mut self.cluster, &self.record, trouble.name);

        let (hit, others): (Vec<usize>, Vec<usize>) = (0..before.len()).partition(|&group| concerned(&before[group]));
        let moved = |groups: &[usize]| groups.iter().filter(|&&group| before[group].term != after[group].term).count();
        let spans = Spans { calm: (calm, began), trouble: (began, ended) };
        report(trouble.name, served, [(&hit, moved(&hit)), (&others, moved(&others))], &times, &spans);
        let stood_still = stood >= self.plan.election_timeout / 4;
        if stood_still {
            println!("this machine stood still for {stood:?}: who kept its leader is not judged");
        }
        assert!(
            stood_still || moved(&others) == 0,
            "{}: {} leaders elsewhere were replaced",
            trouble.name,
            moved(&others)
        );
    }

    /// Transfers leadership until each node leads a third of the groups again.
    fn spread_leaders(&mut self, witness: usize) {
        let groups = self.record.groups;
        self.cluster.wait_for("every node to lead its share", |cluster| {
            let places = cluster.places(witness, groups);
            let strays = (1..).map(GroupId).zip(places).filter(|(group, place)| {
                let preferred = node::preferred_leader(*group, 3);
                if place.leader != preferred && place.leader != NodeId(0) {
                    cluster.ask(place.leader.0 as usize - 1, &format!("give {group} {preferred}"));
                }
                place.leader != preferred
            });
            strays.count() == 0
        });
    }

    fn wait_for_more(&mut self, steady: &Steady, what: &str) {
        let told = steady.acknowledged();
        self.cluster.wait_for(&format!("every group to serve; {what}"), |_| {
            steady.acknowledged().iter().zip(&told).all(|(now, told)| *now >= told + MORE)
        });
    }
}

/// Ends the fault even if the test panics, because a process cannot be killed while its disk is stalled.
struct AtEnd<'a>(&'a dyn Fn());

impl Drop for AtEnd<'_> {
    fn drop(&mut self) {
        (self.0)();
    }
}

struct Spans {
    calm: (Instant, Instant),
    trouble: (Instant, Instant),
}

fn report(name: &str, served: Duration, [hit, others]: [(&[usize], usize); 2], times: &Times, spans: &Spans) {
    let ids = |groups: &[usize]| groups.iter().map(|group| GroupId(*group as u64 + 1)).collect::<Vec<_>>();
    let (hit_ids, other_ids) = (ids(hit.0), ids(others.0));
    println!(
        "| {name:<44} | {:>9} | {:>5} | {:>14} | {:>14} | {:>6} | {:>5} | {:>14} | {:>14} | {:>14} |",
        hit.0.len(),
        hit.1,
        served.as_millis(),
        quantiles(&times.gaps(&hit_ids, spans.trouble)),
        others.0.len(),
        others.1,
        quantiles(&times.gaps(&other_ids, spans.trouble)),
        quantiles(&times.took(&other_ids, spans.calm)),
        quantiles(&times.took(&other_ids, spans.trouble)),
    );
}

fn quantiles(times: &[Duration]) -> String {
    let at = |hundredths: usize| times[(times.len() * hundredths / 100).min(times.len() - 1)].as_millis();
    if times.is_empty() { "-".to_owned() } else { format!("{}/{}/{}", at(50), at(99), at(100)) }
}

/// Detects CPU and disk stalls of the host. Disk stalls matter because a core with a stalled disk transfers leadership away.
struct Standstill {
    longest_us: Arc<AtomicU64>,
    over: Arc<AtomicBool>,
}

impl Standstill {
    fn watch() -> Standstill {
        let standstill = Standstill { longest_us: Arc::default(), over: Arc::default() };
        let mut last = Instant::now();
        standstill.note(move || {
            std::thread::sleep(Duration::from_millis(5));
            let before = std::mem::replace(&mut last, Instant::now());
            last.duration_since(before)
        });
        let file = tempfile::tempfile_in(".").expect("a file on the disk of the tests");
        standstill.note(move || {
            std::thread::sleep(Duration::from_millis(20));
            let began = Instant::now();
            file.write_all_at(&[0; 4096], 0).and_then(|()| file.sync_data()).expect("a small write");
            began.elapsed()
        });
        standstill
    }

    /// Calls `measure` repeatedly on a separate thread, and records the maximum.
    fn note(&self, mut measure: impl FnMut() -> Duration + Send + 'static) {
        let (longest, over) = (Arc::clone(&self.longest_us), Arc::clone(&self.over));
        std::thread::spawn(move || {
            while !over.load(Ordering::Relaxed) {
                longest.fetch_max(measure().as_micros() as u64, Ordering::Relaxed);
            }
        });
    }

    fn longest(self) -> Duration {
        self.over.store(true, Ordering::Relaxed);
        Duration::from_micros(self.longest_us.load(Ordering::Relaxed))
    }
}
