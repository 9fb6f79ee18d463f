//! The kill campaign. Each round applies load, moves groups between cores, kills nodes, and restarts them, possibly with a
//! different core count. It then waits until all groups serve and compares the replicas.

use crate::cluster::{ALL, CORES_MAX, Cluster, Plan};
use crate::connection::Connection;
use crate::load::{Load, Record};
use crate::node;
use crate::random::Random;
use crate::verify::{self, AppliedSequence, GroupReplicas, Outcome};
use raftyard::{GroupId, NodeId};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Number of groups that are replicated on all nodes. Each node leads several, and each group still gets a history that is long
/// enough to be worth comparing.
const GROUPS: u64 = 8;
/// Number of single-replica groups per node. If the node loses their data, no other node can hide the loss by repairing it.
const GROUPS_ALONE: u64 = 4;
/// The usual core count of a node.
const CORES: u16 = 3;
/// Number of rounds before the campaign starts again with empty directories.
const ROUNDS_A_DIRECTORY: u32 = 20;
/// Number of times that the first startup on empty directories is killed. The rounds use the last set of directories.
const FIRST_STARTS: u32 = 4;
/// In a campaign of at least this many rounds, every event in `Counts` must have occurred.
const ROUNDS_MANY: u32 = 200;
/// The nodes to kill in successive rounds: each single node, each pair, and all three.
const VICTIMS: [&[usize]; 7] = [&[0], &[1], &[2], &[0, 1], &[1, 2], &[2, 0], &[0, 1, 2]];

/// Counts the events that the campaign is meant to exercise.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    /// Replicas that moved to another core of their node under load.
    moves: u64,
    /// Moves that were in progress when the node was killed.
    moves_killed: u64,
    /// Restarts with a different core count.
    cores_changed: u64,
    /// Nodes that were killed during startup.
    starts_killed: u64,
    /// Nodes that were killed during a startup with a different core count.
    changes_killed: u64,
}

/// The direction in which groups rotate through the cores of a node. Moves that a kill may interrupt go forward, and all other
/// moves go backward. As a result, an interrupted move is retried after the kill, and groups arrive at cores that were the
/// source or the target of an interrupted move.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    On,
    Back,
}

struct Campaign {
    cluster: Cluster,
    record: Arc<Record>,
    random: Random,
    /// The core count with which each node last served.
    served_with: [u16; ALL.len()],
    /// Duration of the most recent startup.
    start_took: Duration,
    counts: Counts,
}

/// Runs the campaign and panics at the first violation. Each new set of directories uses the next seed, starting at `seed`.
/// Passing that seed as the first one repeats its rounds, as closely as real processes allow.
pub(crate) fn run(rounds: u32, seed: u32) {
    let began = Instant::now();
    let mut counts = Counts::default();
    for (first, seed) in (1..=rounds).step_by(ROUNDS_A_DIRECTORY as usize).zip(seed..) {
        println!("new directories, seed {seed}");
        let mut campaign = Campaign::begin(seed, counts);
        for (round, victims) in (first..=rounds).zip(VICTIMS.into_iter().cycle()).take(ROUNDS_A_DIRECTORY as usize) {
            let began = Instant::now();
            campaign.kill_under_load(victims);
            serve_again(&mut campaign.cluster, &campaign.record);
            compare(&mut campaign.cluster, &campaign.record, &format!("round {round}, seed {seed}"));
            campaign.report(&format!("round {round} of {rounds}, {:?}", began.elapsed()), victims);
        }
        counts = campaign.counts;
    }
    println!("{rounds} rounds in {:?}: {counts:?}", began.elapsed());
    let Counts { moves, moves_killed, cores_changed, starts_killed, changes_killed } = counts;
    let least = [moves, moves_killed, cores_changed, starts_killed, changes_killed].into_iter().min();
    assert!(rounds < ROUNDS_MANY || least > Some(0), "something never happened: {counts:?}");
}

impl Campaign {
    fn begin(seed: u32, counts: Counts) -> Campaign {
        let began = Instant::now();
        let cluster = Cluster::start_as("campaign", Plan { cores: CORES, ..Plan::default() }, |_| {});
        let start_took = began.elapsed();
        let record = Record::new(GROUPS + GROUPS_ALONE * ALL.len() as u64, cluster.control());
        let random = Random::new(seed.into());
        let served_with = [CORES; ALL.len()];
        let mut campaign = Campaign { cluster, record, random, served_with, start_took, counts };
        campaign.kill_first_starts();
        campaign.cluster.create_groups(GROUPS);
        for place in ALL.repeat(GROUPS_ALONE as usize) {
            campaign.cluster.create_group(&[place]);
        }
        campaign
    }

    /// Kills all nodes during their first startup on empty directories, before anything is acknowledged. Partly created files
    /// must not prevent the next startup.
    fn kill_first_starts(&mut self) {
        for _ in 0..FIRST_STARTS {
            self.cluster.kill(&ALL);
            self.cluster.remove_directories();
            self.start_and_kill(&ALL);
            self.start(&ALL);
        }
    }

    /// Kills the victims while operations and moves are in flight, and restarts them under load.
    fn kill_under_load(&mut self, victims: &[usize]) {
        let load = Load::start(&self.record, self.random.next());
        let more = 100 + self.random.below(500);
        self.wait_for_more(more);
        let began = Instant::now();
        let moves = self.begin_moves(&ALL, 3, Way::Back);
        self.end_moves(moves);
        let took = began.elapsed();

        let one_in = 1 + self.random.below(2);
        let moves = self.begin_moves(victims, one_in, Way::On);
        self.sleep_below(took);
        self.cluster.kill(victims);
        self.end_moves(moves);
        if let [victim] = victims {
            // The other two nodes form a majority. They must keep serving while the third is down, even when their groups move.
            let others = ALL.into_iter().filter(|place| place != victim).collect::<Vec<_>>();
            let moves = self.begin_moves(&others, 3, Way::Back);
            self.end_moves(moves);
            let more = 100 + self.random.below(300);
            self.wait_for_more(more);
        }
        if self.random.below(3) == 0 {
            self.start_and_kill(victims);
        }
        self.start(victims);
        self.wait_for_more(100);
        load.stop();
    }

    /// Asks the nodes to move groups to an adjacent core, all concurrently. Each group is selected with probability
    /// `1 / one_in`.
    fn begin_moves(&mut self, places: &[usize], one_in: u32, way: Way) -> Vec<Connection> {
        let mut moves = Vec::new();
        for &place in places {
            let others = *self.cluster.cores(place) - 1;
            let step = if way == Way::On { 1 } else { others };
            for group in self.cluster.groups_of(place) {
                if others > 0 && self.random.below(one_in) == 0 {
                    let mut node = self.cluster.connect(place);
                    node.send(&format!("move {group} {step}")).expect("the node runs");
                    moves.push(node);
                }
            }
        }
        moves
    }

    fn end_moves(&mut self, moves: Vec<Connection>) {
        for mut node in moves {
            match node.receive() {
                Ok(answer) => self.counts.moves += u64::from(answer == "moved"),
                Err(_) => self.counts.moves_killed += 1,
            }
        }
    }

    /// Chooses the core count for the next startup, which is usually `CORES`.
    fn choose_cores(&mut self, places: &[usize]) {
        for &place in places {
            let another = self.random.below(8) == 0;
            let cores = 1 + self.random.below(CORES_MAX.into()) as u16;
            *self.cluster.cores(place) = if another { cores } else { CORES };
        }
    }

    fn start(&mut self, places: &[usize]) {
        self.choose_cores(places);
        let began = Instant::now();
        self.cluster.start_nodes(places);
        self.start_took = began.elapsed();
        for &place in places {
            let cores = *self.cluster.cores(place);
            let before = std::mem::replace(&mut self.served_with[place], cores);
            self.counts.cores_changed += u64::from(cores != before);
        }
    }

    /// Kills nodes at a random point of their startup: during recovery, while opening, or while redistributing groups to cores.
    fn start_and_kill(&mut self, places: &[usize]) {
        self.choose_cores(places);
        places.iter().for_each(|place| self.cluster.spawn_node(*place));
        self.sleep_below(self.start_took);
        self.cluster.kill(places);
        self.counts.starts_killed += places.len() as u64;
        for &place in places {
            self.counts.changes_killed += u64::from(*self.cluster.cores(place) != self.served_with[place]);
        }
    }

    fn sleep_below(&mut self, longest: Duration) {
        let longest = u32::try_from(longest.as_micros()).expect("well below an hour").max(1);
        std::thread::sleep(Duration::from_micros(self.random.below(longest).into()));
    }

    fn wait_for_more(&mut self, more: u32) {
        let enough = self.record.acknowledged() + u64::from(more);
        let record = &self.record;
        self.cluster.wait_for("operations to be acknowledged", |_| record.acknowledged() >= enough);
    }

    fn report(&mut self, round: &str, victims: &[usize]) {
        let operations = self.record.operations();
        let unknown = operations.iter().filter(|operation| operation.outcome == Outcome::Unknown).count();
        let victims = victims.iter().map(|place| (place + 1).to_string()).collect::<Vec<_>>().join(", ");
        println!(
            "{round}: killed {victims}; cores {:?}; {} acknowledged, {unknown} unknown since the directory was made",
            self.served_with,
            self.record.acknowledged()
        );
    }
}

/// Waits until every group has acknowledged one operation.
fn serve_again(cluster: &mut Cluster, record: &Record) {
    for group in (1..=record.groups).map(GroupId) {
        cluster.wait_for(&format!("group {group} to serve again"), |_| record.serves(group));
    }
}

/// Waits until the replicas of each group have applied the same number of operations, and then checks their contents.
pub(crate) fn compare(cluster: &mut Cluster, record: &Record, when: &str) {
    let mut groups = Vec::new();
    for group in (1..=record.groups).map(GroupId) {
        let mut replicas = Vec::new();
        cluster.wait_for(&format!("the replicas of group {group} to hold as much"), |cluster| {
            replicas = cluster.replicas(group);
            replicas.iter().all(|(_, sequence)| sequence.operations.len() == replicas[0].1.operations.len())
        });
        groups.push((group, replicas));
    }
    judge(&groups, record, when);
}

/// Panics unless the replicas of each group are identical, contain each acknowledged operation exactly once, and contain only
/// bytes that were proposed.
pub(crate) fn judge(groups: &[(GroupId, Vec<(NodeId, AppliedSequence)>)], record: &Record, when: &str) {
    for (group, replicas) in groups {
        // Checking the first replica is enough, because the replicas are compared below.
        let (node, sequence) = &replicas[0];
        let expected = node::digest_of(sequence);
        assert_eq!(sequence.digest, expected, "group {group}, node {node}: bytes that were never proposed");
    }
    let borrowed = groups.iter().map(|(group, replicas)| GroupReplicas {
        group: *group,
        replicas: replicas.iter().map(|(node, sequence)| (*node, sequence)).collect(),
    });
    let verdict = verify::verify(&record.operations(), &borrowed.collect::<Vec<_>>());
    let told = verdict.told.iter().map(|fault| format!("{fault}\n")).collect::<String>();
    let kept = verdict.replicas_equal() && verdict.acknowledged_applied_once();
    assert!(kept, "{when}: {} and {} faults\n{told}", verdict.unequal, verdict.broken);
}

/// A node that restarts with an empty directory must not be accepted under its old identity. It could vote a second time in a
/// term, and so cause the loss of acknowledged writes.
pub(crate) fn empty_a_directory() {
    let mut cluster = Cluster::start("emptied");
    cluster.create_groups(GROUPS);
    let record = Record::new(GROUPS, cluster.control());
    serve_again(&mut cluster, &record);

    cluster.kill(&[2]);
    std::fs::remove_dir_all(cluster.directory(2)).expect("its directory is there");
    cluster.start_nodes(&[2]);

    cluster.wait_for("the emptied node to be refused", |cluster| {
        let told = |place: usize| cluster.log_of(place).contains("emptied or replaced");
        told(0) && told(1) && told(2)
    });
    assert_eq!(cluster.ask(2, "places 1"), "places none", "it holds no replica");
    serve_again(&mut cluster, &record);
}
