//! The churn campaign runs storage engines under load. Nodes are killed, lose their disks and are replaced, and groups move
//! between nodes. After every round, the replicas of each group must be identical and contain each acknowledged operation
//! exactly once.

mod engine;
pub(crate) mod node;

use crate::campaign::judge;
use crate::connection::Connection;
use crate::load::{Load, Record};
use crate::node::parse_dump;
use crate::ports;
use crate::processes::Processes;
use crate::random::Random;
use crate::verify::AppliedSequence;
use node::place_of;
use raftyard::{GroupId, NodeId};
use std::cell::Cell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Number of node slots.
pub(super) const PLACES: usize = 5;
/// Number of groups. Each group has three members.
const GROUPS: u64 = 10;
/// Number of disruptions between two comparisons of the replicas.
const TROUBLES_A_ROUND: u32 = 3;
/// Number of rounds before the campaign starts again with empty directories.
const ROUNDS_A_DIRECTORY: u32 = 25;
/// Deadline for any condition that must eventually hold.
const WITHIN: Duration = Duration::from_secs(60);
/// Polling interval.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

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
    /// The id of the node in each slot.
    nodes: Vec<NodeId>,
    processes: Processes,
    /// The slots in which each group should have members, starting with group 1.
    wanted: Vec<Vec<usize>>,
    /// The highest replica id assigned in each group. Ids are never reused, even if the replica never became a member.
    replicas: Vec<Cell<u64>>,
    record: Arc<Record>,
    random: Random,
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
    let (began, mut counts) = (Instant::now(), Counts::default());
    for seed in seed.. {
        let mut churn = Churn::begin(seed, counts);
        for round in 1..=ROUNDS_A_DIRECTORY {
            churn.round();
            churn.compare(&format!("round {round}, seed {seed}"));
            println!("seed {seed}, round {round}, {:?}: {:?}", began.elapsed(), churn.counts);
            if churn.counts.kills >= kills {
                return;
            }
        }
        counts = churn.counts;
    }
}

impl Churn {
    fn begin(seed: u32, counts: Counts) -> Churn {
        let addresses = ports::free_runs(2 * PLACES as u16, 2).expect("some free ports");
        let (listen, control) = addresses.split_at(PLACES);
        let mut churn = Churn {
            listen: listen.to_vec(),
            control: control.to_vec(),
            nodes: (1..=PLACES as u64).map(NodeId).collect(),
            processes: Processes::new("churn", PLACES),
            wanted: (0..GROUPS as usize)
                .map(|group| (group..group + 3).map(|place| place % PLACES).collect())
                .collect(),
            replicas: (0..GROUPS).map(|_| Cell::new(0)).collect(),
            record: Record::new(GROUPS, control.to_vec()),
            random: Random::new(seed.into()),
            counts,
        };
        (0..PLACES).for_each(|place| churn.spawn(place));
        (0..PLACES).for_each(|place| churn.wait_to_serve(place));
        for (group, places) in (1..=GROUPS).zip(churn.wanted.clone()) {
            let nodes = places.iter().map(|place| churn.nodes[*place].to_string()).collect::<Vec<_>>().join(",");
            for place in places {
                assert_eq!(churn.ask(place, &format!("create {group} {nodes}")), "done");
            }
        }
        churn
    }

    /// Applies a sequence of node failures and membership changes under load.
    fn round(&mut self) {
        let before = self.record.acknowledged();
        let load = Load::start(&self.record, self.random.next());
        for _ in 0..TROUBLES_A_ROUND {
            self.wait_for_more(50);
            self.trouble();
        }
        self.wait_for_more(50);
        (1..=GROUPS).for_each(|group| self.settle(group));
        load.stop();
        (1..=GROUPS).for_each(|group| self.clean_up(group));
        for group in (1..=GROUPS).map(GroupId) {
            self.wait_for(&format!("group {group} to serve again"), |churn| churn.record.serves(group));
        }
        let installed = (0..PLACES).map(|place| self.ask(place, "snapshots 0").parse::<u32>().expect("a number"));
        self.counts.snapshots += installed.sum::<u32>();
        self.counts.acknowledged += self.record.acknowledged() - before;
    }

    fn trouble(&mut self) {
        match self.random.below(4) {
            0 => {
                let victims = self.choose_victims();
                self.kill(&victims);
                self.sleep_below(300);
                self.restart(&victims);
            }
            1 => self.lose_disk(),
            2 => self.move_members(),
            _ => {
                self.begin_to_move_members();
                self.sleep_below(10);
                let victims = self.choose_victims();
                self.kill(&victims);
                self.restart(&victims);
            }
        }
    }

    /// Usually selects one node, which leaves every group a majority. Sometimes selects two nodes or all nodes.
    fn choose_victims(&mut self) -> Vec<usize> {
        let first = self.random.below(PLACES as u32) as usize;
        match self.random.below(6) {
            0 => (0..PLACES).collect(),
            1 => vec![first, (first + 1) % PLACES],
            _ => vec![first],
        }
    }

    /// Removes a node permanently. A new node takes its slot, and the affected groups add new members on that node.
    fn lose_disk(&mut self) {
        let place = self.random.below(PLACES as u32) as usize;
        self.kill(&[place]);
        std::fs::remove_dir_all(self.directory(place)).expect("the directory is unused");
        self.nodes[place].0 += PLACES as u64;
        self.counts.disks_lost += 1;
        self.restart(&[place]);
        // Repair the groups before the next disk is lost. Otherwise a group could lose a majority of its members.
        (1..=GROUPS).for_each(|group| self.settle(group));
    }

    /// Selects some groups, and plans to replace one member of each with a member on another node.
    fn choose_members(&mut self) -> Vec<u64> {
        let groups = [(); 3].map(|()| u64::from(self.random.below(GROUPS as u32)) + 1);
        for group in groups {
            let wanted = &mut self.wanted[group as usize - 1];
            let free = (0..PLACES).filter(|place| !wanted.contains(place)).collect::<Vec<_>>();
            let to = free[self.random.below(free.len() as u32) as usize];
            wanted[self.random.below(3) as usize] = to;
        }
        groups.to_vec()
    }

    fn move_members(&mut self) {
        self.choose_members().into_iter().for_each(|group| self.settle(group));
    }

    fn begin_to_move_members(&mut self) {
        for group in self.choose_members() {
            if let Some(members) = self.members(group)
                && let Some(change) = self.next_change(group, &members)
            {
                self.connect(members.leader).send(&change).expect("the node runs");
                self.counts.changes_killed += 1;
            }
        }
    }

    /// Returns the group's members, if any node reports that it is the leader.
    fn members(&self, group: u64) -> Option<Members> {
        let mut answers = (0..PLACES).map(|place| (place, self.ask(place, &format!("members {group}"))));
        let (leader, answer) = answers.find(|(_, answer)| answer.starts_with("members"))?;
        let mut words = answer.split(' ').skip(1);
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
        let wanted: Vec<NodeId> = self.wanted[group as usize - 1].iter().map(|place| self.nodes[*place]).collect();
        let lacking = wanted.iter().find(|node| now.members.iter().all(|(_, of)| of != *node));
        let left_over = now.members.iter().find(|(_, node)| !wanted.contains(node)).map_or(0, |(replica, _)| *replica);
        let (mut added, node) = (0, lacking.copied().unwrap_or_default());
        if lacking.is_some() {
            let place = place_of(node);
            let has = self.ask(place, &format!("has {group}"));
            let highest = &self.replicas[group as usize - 1];
            highest.set(highest.get().max(now.highest));
            added = has.strip_prefix("has ").map_or(highest.get() + 1, |replica| replica.parse().expect("a number"));
            highest.set(highest.get().max(added));
            if added <= now.highest {
                // Another member was added in the meantime, so this replica id can no longer be used.
                self.ask(place, &format!("leave {group}"));
                return None;
            }
            if has == "none" && self.ask(place, &format!("join {group} {added}")) != "done" {
                return None;
            }
        }
        (added > 0 || left_over > 0).then(|| format!("change {group} {} {added}:{node} {left_over}", now.index))
    }

    /// Changes a group's membership until it matches `wanted`.
    fn settle(&mut self, group: u64) {
        let mut changed = 0;
        self.wait_for(&format!("the members of group {group}"), |churn| {
            let Some(members) = churn.members(group) else { return false };
            let wanted = &churn.wanted[group as usize - 1];
            let is_wanted = |(_, node): &(u64, NodeId)| wanted.iter().any(|place| churn.nodes[*place] == *node);
            if members.members.len() == wanted.len() && members.members.iter().all(is_wanted) {
                return true;
            }
            if let Some(change) = churn.next_change(group, &members) {
                changed += u32::from(churn.ask(members.leader, &change) == "done");
            }
            false
        });
        self.counts.members_changed += changed;
    }

    /// Removes the replicas that are no longer members of the group.
    fn clean_up(&self, group: u64) {
        for place in (0..PLACES).filter(|place| !self.wanted[group as usize - 1].contains(place)) {
            self.wait_for(&format!("node {} to be rid of group {group}", self.nodes[place]), |churn| {
                churn.ask(place, &format!("has {group}")) == "none"
                    || churn.ask(place, &format!("leave {group}")) == "done"
            });
        }
    }

    /// Waits until the members of each group have applied the same number of operations, and then checks their contents.
    fn compare(&self, when: &str) {
        let mut groups = Vec::new();
        for group in 1..=GROUPS {
            let mut replicas: Vec<(NodeId, AppliedSequence)> = Vec::new();
            let places = &self.wanted[group as usize - 1];
            let looked = std::cell::RefCell::new(&mut replicas);
            self.wait_for(&format!("the replicas of group {group} to hold as much"), |churn| {
                let dump =
                    |place: &usize| (churn.nodes[*place], parse_dump(&churn.ask(*place, &format!("dump {group}"))));
                let mut replicas = looked.borrow_mut();
                **replicas = places.iter().map(dump).collect();
                replicas.iter().all(|(_, sequence)| sequence.operations.len() == replicas[0].1.operations.len())
            });
            groups.push((GroupId(group), replicas));
        }
        judge(&groups, &self.record, when);
    }

    fn wait_for_more(&self, more: u64) {
        let enough = self.record.acknowledged() + more;
        self.wait_for("operations to be acknowledged", |churn| churn.record.acknowledged() >= enough);
    }

    fn wait_for(&self, what: &str, mut holds: impl FnMut(&Churn) -> bool) {
        let began = Instant::now();
        while !holds(self) {
            assert!(began.elapsed() < WITHIN, "waited {} s for {what}\n{}", WITHIN.as_secs(), self.processes.logs());
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    fn sleep_below(&mut self, milliseconds: u32) {
        std::thread::sleep(Duration::from_micros(self.random.below(milliseconds * 1000).into()));
    }

    fn kill(&mut self, places: &[usize]) {
        self.processes.kill(places);
        self.counts.kills += places.len() as u32;
    }

    fn restart(&mut self, places: &[usize]) {
        places.iter().for_each(|place| self.spawn(*place));
        places.iter().for_each(|place| self.wait_to_serve(*place));
    }

    fn spawn(&mut self, place: usize) {
        let listen = self.listen.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let directory = self.directory(place);
        let settings = format!("{};{};{};{listen}", self.nodes[place], directory.display(), self.control[place]);
        self.processes.spawn(place, node::ENVIRONMENT, &settings);
    }

    fn wait_to_serve(&self, place: usize) {
        self.wait_for(&format!("node {} to serve", self.nodes[place]), |churn| {
            Connection::open(churn.control[place]).is_ok()
        });
    }

    fn connect(&self, place: usize) -> Connection {
        Connection::open(self.control[place])
            .unwrap_or_else(|e| panic!("node {}: {e}\n{}", self.nodes[place], self.processes.logs()))
    }

    fn ask(&self, place: usize, request: &str) -> String {
        let answer = self.connect(place).ask(request);
        answer.unwrap_or_else(|e| panic!("node {} to {request}: {e}\n{}", self.nodes[place], self.processes.logs()))
    }

    fn directory(&self, place: usize) -> PathBuf {
        self.processes.root().join(format!("node-{}", self.nodes[place]))
    }
}
