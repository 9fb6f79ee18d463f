//! The churn campaign runs storage engines under load. Nodes are killed, lose their disks and are replaced, and groups move
//! between nodes. After every round, the replicas of each group must be identical and contain each acknowledged operation
//! exactly once.

mod engine;
pub(crate) mod node;

use super::connection::Connection;
use super::kill_campaign::assert_consistent;
use super::load::{History, Load};
use super::node::parse_dump;
use super::{new_processes, spawn_node_process};
use node::position_of;
use raftyard::{GroupId, NodeId};
use raftyard_bench::verify::AppliedSequence;
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{Rng, free_port_ranges, wait_until};
use std::cell::Cell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Number of node positions.
pub(super) const POSITIONS: usize = 5;
/// Number of groups. Each group has three members.
const GROUPS: u64 = 10;
/// Number of disruptions between two comparisons of the replicas.
const FAULTS_PER_ROUND: u32 = 3;
/// Number of rounds before the campaign starts again with empty directories.
const ROUNDS_PER_DIRECTORY: u32 = 25;

/// Counts the events that the campaign is meant to exercise.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    kills: u32,
    disks_lost: u32,
    members_changed: u32,
    /// Membership changes that were requested just before a kill.
    changes_killed: u32,
    /// Snapshots installed by processes that survived to the end of the round.
    snapshots: u32,
    acknowledged: u64,
}

struct Churn {
    listen: Vec<SocketAddr>,
    control: Vec<SocketAddr>,
    /// The id of the node in each position.
    nodes: Vec<NodeId>,
    processes: ProcessCluster,
    /// The positions in which each group should have members, starting with group 1.
    wanted: Vec<Vec<usize>>,
    /// The highest replica id assigned in each group. Ids are never reused, even if the replica never became a member.
    replicas: Vec<Cell<u64>>,
    history: Arc<History>,
    rng: Rng,
    counts: Counts,
}

/// The members of a group, as reported by its leader.
struct Members {
    leader: usize,
    index: u64,
    highest: u64,
    members: Vec<(u64, NodeId)>,
}

/// Runs until `kills` nodes have been killed, and panics at the first violation. Each new set of directories uses the next
/// seed, starting at `seed`.
pub(crate) fn run(kills: u32, seed: u32) {
    let (started, mut counts) = (Instant::now(), Counts::default());
    for seed in seed.. {
        let mut churn = Churn::new(seed, counts);
        for round in 1..=ROUNDS_PER_DIRECTORY {
            churn.round();
            churn.compare(&format!("round {round}, seed {seed}"));
            println!("seed {seed}, round {round}, {:?}: {:?}", started.elapsed(), churn.counts);
            if churn.counts.kills >= kills {
                return;
            }
        }
        counts = churn.counts;
    }
}

impl Churn {
    fn new(seed: u32, counts: Counts) -> Churn {
        let addresses = free_port_ranges(2 * POSITIONS, 2);
        let (listen, control) = addresses.split_at(POSITIONS);
        let mut churn = Churn {
            listen: listen.to_vec(),
            control: control.to_vec(),
            nodes: (1..=POSITIONS as u64).map(NodeId).collect(),
            processes: new_processes(),
            wanted: (0..GROUPS as usize)
                .map(|group| (group..group + 3).map(|position| position % POSITIONS).collect())
                .collect(),
            replicas: (0..GROUPS).map(|_| Cell::new(0)).collect(),
            history: History::new(GROUPS, control.to_vec()),
            rng: Rng::new(seed.into()),
            counts,
        };
        (0..POSITIONS).for_each(|position| churn.spawn(position));
        (0..POSITIONS).for_each(|position| churn.wait_until_serving(position));
        for (group, positions) in (1..=GROUPS).zip(churn.wanted.clone()) {
            let nodes =
                positions.iter().map(|position| churn.nodes[*position].to_string()).collect::<Vec<_>>().join(",");
            for position in positions {
                assert_eq!(churn.call(position, &format!("create {group} {nodes}")), "done");
            }
        }
        churn
    }

    /// Applies a sequence of node failures and membership changes under load.
    fn round(&mut self) {
        let before = self.history.acknowledged();
        let load = Load::start(&self.history, self.rng.next_u64());
        for _ in 0..FAULTS_PER_ROUND {
            self.wait_for_progress(50);
            self.inject_fault();
        }
        self.wait_for_progress(50);
        (1..=GROUPS).for_each(|group| self.reach_wanted_members(group));
        load.stop();
        (1..=GROUPS).for_each(|group| self.clean_up(group));
        for group in (1..=GROUPS).map(GroupId) {
            self.wait_for(&format!("group {group} to serve again"), |churn| churn.history.serves(group));
        }
        let installed =
            (0..POSITIONS).map(|position| self.call(position, "snapshots 0").parse::<u32>().expect("a number"));
        self.counts.snapshots += installed.sum::<u32>();
        self.counts.acknowledged += self.history.acknowledged() - before;
    }

    fn inject_fault(&mut self) {
        match self.rng.below(4) {
            0 => {
                let victims = self.choose_victims();
                self.kill(&victims);
                self.sleep_up_to(300);
                self.restart(&victims);
            }
            1 => self.lose_disk(),
            2 => self.move_members(),
            _ => {
                self.request_member_moves();
                self.sleep_up_to(10);
                let victims = self.choose_victims();
                self.kill(&victims);
                self.restart(&victims);
            }
        }
    }

    /// Usually selects one node, which leaves every group a majority. Sometimes selects two nodes or all nodes.
    fn choose_victims(&mut self) -> Vec<usize> {
        let first = self.rng.index(POSITIONS);
        match self.rng.below(6) {
            0 => (0..POSITIONS).collect(),
            1 => vec![first, (first + 1) % POSITIONS],
            _ => vec![first],
        }
    }

    /// Removes a node permanently. A new node takes its position, and the affected groups add new members on that node.
    fn lose_disk(&mut self) {
        let position = self.rng.index(POSITIONS);
        self.kill(&[position]);
        std::fs::remove_dir_all(self.directory(position)).expect("the directory is unused");
        self.nodes[position].0 += POSITIONS as u64;
        self.counts.disks_lost += 1;
        self.restart(&[position]);
        // Repair the groups before the next disk is lost. Otherwise a group could lose a majority of its members.
        (1..=GROUPS).for_each(|group| self.reach_wanted_members(group));
    }

    /// Selects some groups, and plans to replace one member of each with a member on another node.
    fn choose_members(&mut self) -> Vec<u64> {
        let groups = [(); 3].map(|()| self.rng.below(GROUPS) + 1);
        for group in groups {
            let wanted = &mut self.wanted[group as usize - 1];
            let free = (0..POSITIONS).filter(|position| !wanted.contains(position)).collect::<Vec<_>>();
            let to = free[self.rng.index(free.len())];
            wanted[self.rng.index(3)] = to;
        }
        groups.to_vec()
    }

    fn move_members(&mut self) {
        self.choose_members().into_iter().for_each(|group| self.reach_wanted_members(group));
    }

    fn request_member_moves(&mut self) {
        for group in self.choose_members() {
            if let Some(members) = self.members(group)
                && let Some(change) = self.next_change(group, &members)
            {
                self.connect(members.leader).send(&change).expect("the node is running");
                self.counts.changes_killed += 1;
            }
        }
    }

    /// Returns the group's members, if any node reports that it is the leader.
    fn members(&self, group: u64) -> Option<Members> {
        let mut responses = (0..POSITIONS).map(|position| (position, self.call(position, &format!("members {group}"))));
        let (leader, response) = responses.find(|(_, response)| response.starts_with("members"))?;
        let mut words = response.split(' ').skip(1);
        let mut number = || words.next().expect("two numbers").parse().expect("a number");
        let (index, highest) = (number(), number());
        let members = words.map(|member| {
            let (replica, node) = member.split_once(':').expect("a replica and its node");
            (replica.parse().expect("a number"), NodeId(node.parse().expect("a number")))
        });
        let members = members.collect();
        Some(Members { leader, index, highest, members })
    }

    /// Returns the next request for the group's leader, or `None` if the group has the desired members or is waiting for a
    /// replica.
    fn next_change(&self, group: u64, now: &Members) -> Option<String> {
        let wanted: Vec<NodeId> =
            self.wanted[group as usize - 1].iter().map(|position| self.nodes[*position]).collect();
        let missing = wanted.iter().find(|node| now.members.iter().all(|(_, of)| of != *node));
        let left_over = now.members.iter().find(|(_, node)| !wanted.contains(node)).map_or(0, |(replica, _)| *replica);
        let (mut added, node) = (0, missing.copied().unwrap_or_default());
        if missing.is_some() {
            let position = position_of(node);
            let has = self.call(position, &format!("has {group}"));
            let highest = &self.replicas[group as usize - 1];
            highest.set(highest.get().max(now.highest));
            added = has.strip_prefix("has ").map_or(highest.get() + 1, |replica| replica.parse().expect("a number"));
            highest.set(highest.get().max(added));
            if added <= now.highest {
                // Another member was added in the meantime, so this replica id can no longer be used.
                self.call(position, &format!("leave {group}"));
                return None;
            }
            if has == "none" && self.call(position, &format!("join {group} {added}")) != "done" {
                return None;
            }
        }
        (added > 0 || left_over > 0).then(|| format!("change {group} {} {added}:{node} {left_over}", now.index))
    }

    /// Changes a group's membership until it matches `wanted`.
    fn reach_wanted_members(&mut self, group: u64) {
        let mut changed = 0;
        self.wait_for(&format!("the members of group {group}"), |churn| {
            let Some(members) = churn.members(group) else { return false };
            let wanted = &churn.wanted[group as usize - 1];
            let is_wanted = |(_, node): &(u64, NodeId)| wanted.iter().any(|position| churn.nodes[*position] == *node);
            if members.members.len() == wanted.len() && members.members.iter().all(is_wanted) {
                return true;
            }
            if let Some(change) = churn.next_change(group, &members) {
                changed += u32::from(churn.call(members.leader, &change) == "done");
            }
            false
        });
        self.counts.members_changed += changed;
    }

    /// Removes the replicas that are no longer members of the group.
    fn clean_up(&self, group: u64) {
        for position in (0..POSITIONS).filter(|position| !self.wanted[group as usize - 1].contains(position)) {
            self.wait_for(&format!("node {} to remove group {group}", self.nodes[position]), |churn| {
                churn.call(position, &format!("has {group}")) == "none"
                    || churn.call(position, &format!("leave {group}")) == "done"
            });
        }
    }

    /// Waits until the members of each group have applied the same number of operations, and then checks their contents.
    fn compare(&self, when: &str) {
        let mut groups = Vec::new();
        for group in 1..=GROUPS {
            let mut replicas: Vec<(NodeId, AppliedSequence)> = Vec::new();
            let positions = &self.wanted[group as usize - 1];

            self.wait_for(&format!("the replicas of group {group} to have equal lengths"), |churn| {
                let dump = |position: &usize| {
                    (churn.nodes[*position], parse_dump(&churn.call(*position, &format!("dump {group}"))))
                };
                replicas = positions.iter().map(dump).collect();
                replicas.iter().all(|(_, sequence)| sequence.operations.len() == replicas[0].1.operations.len())
            });
            groups.push((GroupId(group), replicas));
        }
        assert_consistent(&groups, &self.history, when);
    }

    fn wait_for_progress(&self, more: u64) {
        let enough = self.history.acknowledged() + more;
        self.wait_for("operations to be acknowledged", |churn| churn.history.acknowledged() >= enough);
    }

    fn wait_for(&self, description: &str, mut holds: impl FnMut(&Churn) -> bool) {
        // If this fails, dropping the processes prints their logs.
        wait_until(description, || holds(self));
    }

    fn sleep_up_to(&mut self, milliseconds: u64) {
        std::thread::sleep(Duration::from_micros(self.rng.below(milliseconds * 1000)));
    }

    fn kill(&mut self, positions: &[usize]) {
        self.processes.kill_together(positions);
        self.counts.kills += positions.len() as u32;
    }

    fn restart(&mut self, positions: &[usize]) {
        positions.iter().for_each(|position| self.spawn(*position));
        positions.iter().for_each(|position| self.wait_until_serving(*position));
    }

    fn spawn(&mut self, position: usize) {
        let listen = self.listen.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let directory = self.directory(position);
        let settings = format!("{};{};{};{listen}", self.nodes[position], directory.display(), self.control[position]);
        spawn_node_process(&mut self.processes, position, &[(node::ENVIRONMENT, &settings)]);
    }

    fn wait_until_serving(&self, position: usize) {
        self.wait_for(&format!("node {} to serve", self.nodes[position]), |churn| {
            Connection::open(churn.control[position]).is_ok()
        });
    }

    fn connect(&self, position: usize) -> Connection {
        Connection::open(self.control[position])
            .unwrap_or_else(|e| panic!("node {}: {e}\n{}", self.nodes[position], self.processes.log_tails()))
    }

    fn call(&self, position: usize, request: &str) -> String {
        let response = self.connect(position).call(request);
        response.unwrap_or_else(|e| {
            panic!("node {} to {request}: {e}\n{}", self.nodes[position], self.processes.log_tails())
        })
    }

    fn directory(&self, position: usize) -> PathBuf {
        self.processes.dir().join(format!("node-{}", self.nodes[position]))
    }
}
