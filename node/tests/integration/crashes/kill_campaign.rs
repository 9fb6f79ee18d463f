//! The kill campaign. Each round applies load, moves groups between cores, kills nodes, and restarts them, possibly with a
//! different core count. It then waits until all groups serve and compares the replicas.

use super::cluster::{ALL, CORES_MAX, Layout, NodeProcesses};
use super::connection::Connection;
use super::load::{History, Load};
use super::node;
use raftyard::settings::IoDriver;
use raftyard::{GroupId, NodeId};
use raftyard_bench::verify::{self, AppliedSequence, GroupReplicas, Outcome};
use raftyard_testkit::Rng;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Number of groups that are replicated on all nodes. Each node leads several, and each group still gets a history that is long
/// enough to be worth comparing.
const GROUPS: u64 = 8;
/// Number of single-replica groups per node. If the node loses their data, no other node can hide the loss by repairing it.
const SINGLE_REPLICA_GROUPS: u64 = 4;
/// The usual core count of a node.
const CORES: u16 = 3;
/// Number of rounds before the campaign starts again with empty directories.
const ROUNDS_PER_DIRECTORY: u32 = 20;
/// Number of times that the first startup on empty directories is killed. The rounds use the last set of directories.
const FIRST_STARTS: u32 = 4;
/// In a campaign of at least this many rounds, every event in `Counts` must have occurred.
const ROUNDS_FOR_FULL_COVERAGE: u32 = 200;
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
enum Direction {
    Forward,
    Backward,
}

struct Campaign {
    cluster: NodeProcesses,
    history: Arc<History>,
    rng: Rng,
    /// The core count with which each node last served.
    last_core_counts: [u16; ALL.len()],
    /// Duration of the most recent startup.
    startup_time: Duration,
    counts: Counts,
}

/// Runs the campaign and panics at the first violation. Each new set of directories uses the next seed, starting at `seed`.
/// Passing that seed as the first one repeats its rounds, as closely as real processes allow.
pub(crate) fn run(rounds: u32, seed: u32, drivers: &'static [IoDriver]) {
    let started = Instant::now();
    let mut counts = Counts::default();
    for (first, seed) in (1..=rounds).step_by(ROUNDS_PER_DIRECTORY as usize).zip(seed..) {
        println!("new directories, seed {seed}");
        let mut campaign = Campaign::new(seed, counts, drivers);
        for (round, victims) in (first..=rounds).zip(VICTIMS.into_iter().cycle()).take(ROUNDS_PER_DIRECTORY as usize) {
            let started = Instant::now();
            campaign.kill_under_load(victims);
            wait_until_all_serve(&mut campaign.cluster, &campaign.history);
            compare(&mut campaign.cluster, &campaign.history, &format!("round {round}, seed {seed}"));
            campaign.report(&format!("round {round} of {rounds}, {:?}", started.elapsed()), victims);
        }
        counts = campaign.counts;
    }
    println!("{rounds} rounds in {:?}: {counts:?}", started.elapsed());
    let Counts { moves, moves_killed, cores_changed, starts_killed, changes_killed } = counts;
    let least = [moves, moves_killed, cores_changed, starts_killed, changes_killed].into_iter().min();
    assert!(rounds < ROUNDS_FOR_FULL_COVERAGE || least > Some(0), "an event never occurred: {counts:?}");
}

impl Campaign {
    fn new(seed: u32, counts: Counts, drivers: &'static [IoDriver]) -> Campaign {
        let started = Instant::now();
        let cluster = NodeProcesses::start_with(Layout { cores: CORES, drivers, ..Layout::default() }, |_| {});
        let startup_time = started.elapsed();
        let history = History::new(GROUPS + SINGLE_REPLICA_GROUPS * ALL.len() as u64, cluster.control());
        let rng = Rng::new(seed.into());
        let last_core_counts = [CORES; ALL.len()];
        let mut campaign = Campaign { cluster, history, rng, last_core_counts, startup_time, counts };
        campaign.kill_first_starts();
        campaign.cluster.create_groups(GROUPS);
        for index in ALL.repeat(SINGLE_REPLICA_GROUPS as usize) {
            campaign.cluster.create_group(&[index]);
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
        let load = Load::start(&self.history, self.rng.next_u64());
        let more = 100 + self.rng.below(500);
        self.wait_for_progress(more);
        let started = Instant::now();
        let moves = self.start_moves(&ALL, 3, Direction::Backward);
        self.finish_moves(moves);
        let took = started.elapsed();

        let one_in = 1 + self.rng.below(2);
        let moves = self.start_moves(victims, one_in, Direction::Forward);
        self.sleep_up_to(took);
        self.cluster.kill(victims);
        self.finish_moves(moves);
        if let [victim] = victims {
            // The other two nodes form a majority. They must keep serving while the third is down, even when their groups move.
            let others = ALL.into_iter().filter(|index| index != victim).collect::<Vec<_>>();
            let moves = self.start_moves(&others, 3, Direction::Backward);
            self.finish_moves(moves);
            let more = 100 + self.rng.below(300);
            self.wait_for_progress(more);
        }
        if self.rng.below(3) == 0 {
            self.start_and_kill(victims);
        }
        self.start(victims);
        self.wait_for_progress(100);
        load.stop();
    }

    /// Asks the nodes to move groups to an adjacent core, all concurrently. Each group is selected with probability
    /// `1 / one_in`.
    fn start_moves(&mut self, indexes: &[usize], one_in: u64, direction: Direction) -> Vec<Connection> {
        let mut moves = Vec::new();
        for &index in indexes {
            let others = *self.cluster.cores(index) - 1;
            let step = if direction == Direction::Forward { 1 } else { others };
            for group in self.cluster.groups_of(index) {
                if others > 0 && self.rng.below(one_in) == 0 {
                    let mut node = self.cluster.connect(index);
                    node.send(&format!("move {group} {step}")).expect("the node is running");
                    moves.push(node);
                }
            }
        }
        moves
    }

    fn finish_moves(&mut self, moves: Vec<Connection>) {
        for mut node in moves {
            match node.receive() {
                Ok(response) => self.counts.moves += u64::from(response == "moved"),
                Err(_) => self.counts.moves_killed += 1,
            }
        }
    }

    /// Chooses the core count for the next startup, which is usually `CORES`.
    fn choose_cores(&mut self, indexes: &[usize]) {
        for &index in indexes {
            let another = self.rng.below(8) == 0;
            let cores = 1 + self.rng.below(CORES_MAX.into()) as u16;
            *self.cluster.cores(index) = if another { cores } else { CORES };
        }
    }

    fn start(&mut self, indexes: &[usize]) {
        self.choose_cores(indexes);
        let started = Instant::now();
        self.cluster.start_nodes(indexes);
        self.startup_time = started.elapsed();
        for &index in indexes {
            let cores = *self.cluster.cores(index);
            let before = std::mem::replace(&mut self.last_core_counts[index], cores);
            self.counts.cores_changed += u64::from(cores != before);
        }
    }

    /// Kills nodes at a random point of their startup: during recovery, while opening, or while redistributing groups to cores.
    fn start_and_kill(&mut self, indexes: &[usize]) {
        self.choose_cores(indexes);
        indexes.iter().for_each(|index| self.cluster.spawn_node(*index));
        self.sleep_up_to(self.startup_time);
        self.cluster.kill(indexes);
        self.counts.starts_killed += indexes.len() as u64;
        for &index in indexes {
            self.counts.changes_killed += u64::from(*self.cluster.cores(index) != self.last_core_counts[index]);
        }
    }

    fn sleep_up_to(&mut self, longest: Duration) {
        let longest = u64::try_from(longest.as_micros()).expect("well below an hour").max(1);
        std::thread::sleep(Duration::from_micros(self.rng.below(longest)));
    }

    fn wait_for_progress(&mut self, more: u64) {
        let enough = self.history.acknowledged() + more;
        let history = &self.history;
        self.cluster.wait_for("operations to be acknowledged", |_| history.acknowledged() >= enough);
    }

    fn report(&mut self, round: &str, victims: &[usize]) {
        let operations = self.history.operations();
        let unknown = operations.iter().filter(|operation| operation.outcome == Outcome::Unknown).count();
        let victims = victims.iter().map(|index| (index + 1).to_string()).collect::<Vec<_>>().join(", ");
        println!(
            "{round}: killed {victims}; cores {:?}; {} acknowledged, {unknown} unknown since the directory was made",
            self.last_core_counts,
            self.history.acknowledged()
        );
    }
}

/// Waits until every group has acknowledged one operation.
fn wait_until_all_serve(cluster: &mut NodeProcesses, history: &History) {
    for group in (1..=history.groups).map(GroupId) {
        cluster.wait_for(&format!("group {group} to serve again"), |_| history.serves(group));
    }
}

/// Waits until the replicas of each group have applied the same number of operations, and then checks their contents.
pub(crate) fn compare(cluster: &mut NodeProcesses, history: &History, when: &str) {
    let mut groups = Vec::new();
    for group in (1..=history.groups).map(GroupId) {
        let mut replicas = Vec::new();
        cluster.wait_for(&format!("the replicas of group {group} to have equal lengths"), |cluster| {
            replicas = cluster.replicas(group);
            replicas.iter().all(|(_, sequence)| sequence.operations.len() == replicas[0].1.operations.len())
        });
        groups.push((group, replicas));
    }
    assert_consistent(&groups, history, when);
}

/// Panics unless the replicas of each group are identical, contain each acknowledged operation exactly once, and contain only
/// bytes that were proposed.
pub(crate) fn assert_consistent(groups: &[(GroupId, Vec<(NodeId, AppliedSequence)>)], history: &History, when: &str) {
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
    let verdict = verify::verify(&history.operations(), &borrowed.collect::<Vec<_>>());
    let faults = verdict.listed.iter().map(|fault| format!("{fault}\n")).collect::<String>();
    let consistent = verdict.replicas_equal() && verdict.acknowledged_applied_once();
    assert!(consistent, "{when}: {} and {} faults\n{faults}", verdict.unequal, verdict.broken);
}

/// A node that restarts with an empty directory must not be accepted under its old identity. It could vote a second time in a
/// term, and so cause the loss of acknowledged writes.
pub(crate) fn wipe_a_directory() {
    let mut cluster = NodeProcesses::start();
    cluster.create_groups(GROUPS);
    let history = History::new(GROUPS, cluster.control());
    wait_until_all_serve(&mut cluster, &history);

    cluster.kill(&[2]);
    std::fs::remove_dir_all(cluster.directory(2)).expect("its directory is there");
    cluster.start_nodes(&[2]);

    cluster.wait_for("the wiped node to be rejected", |cluster| {
        let logged = |index: usize| cluster.log_tail(index).contains("emptied or replaced");
        ALL.into_iter().all(logged)
    });
    assert_eq!(cluster.call(2, "views 1"), "views none", "it holds no replica");
    wait_until_all_serve(&mut cluster, &history);
}
