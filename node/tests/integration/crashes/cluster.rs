//! Starts and kills the node processes, and queries their state.

use crate::connection::Connection;
use crate::node::{self, Place, Settings};
use crate::ports;
use crate::processes::Processes;
use crate::relay::Relays;
use crate::verify::AppliedSequence;
use raftyard::{GroupId, NodeId};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Deadline for any condition that must eventually hold. It is generous, because it only determines when a hung test fails.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);
/// Polling interval.
pub(crate) const LOOK_AGAIN: Duration = Duration::from_millis(2);

/// Number of nodes in a cluster.
const NODES: usize = 3;
/// The indexes of all nodes.
pub(crate) const ALL: [usize; NODES] = [0, 1, 2];
/// Maximum core count in tests that vary the core count.
pub(crate) const CORES_MAX: u16 = 4;

/// How the nodes are set up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) cores: u16,
    /// The minimum election timeout. The maximum is twice as long.
    pub(crate) election_timeout: Duration,
    /// Whether the nodes connect to each other through relays that can be blocked.
    pub(crate) relayed: bool,
}

impl Default for Plan {
    fn default() -> Plan {
        // A short timeout keeps the rounds fast. Correctness does not depend on it.
        Plan { cores: 1, election_timeout: Duration::from_millis(200), relayed: false }
    }
}

/// Three node processes in one directory.
pub(crate) struct Cluster {
    settings: Vec<Settings>,
    relays: Arc<Relays>,
    processes: Processes,
    /// The node indexes of each group's members, starting with group 1.
    members: Vec<Vec<usize>>,
}

impl Cluster {
    /// Starts three nodes in a new directory.
    pub(crate) fn start(name: &str) -> Cluster {
        Cluster::start_as(name, Plan::default(), |_| {})
    }

    /// Starts three nodes according to `plan`. `prepare` is called with the new directory before any node starts.
    pub(crate) fn start_as(name: &str, plan: Plan, prepare: impl Fn(&Path)) -> Cluster {
        let processes = Processes::new(name, NODES);
        prepare(processes.root());
        let runs = if plan.relayed { 2 * NODES + NODES * NODES } else { 2 * NODES };
        let addresses = ports::free_runs(runs as u16, plan.cores.max(CORES_MAX)).expect("some free ports");
        let (listen, control, ways) = (&addresses[..NODES], &addresses[NODES..2 * NODES], &addresses[2 * NODES..]);
        let mut settings = node::settings_of_all(processes.root(), listen, control, plan);
        let mut relays = Relays::default();
        for (place, way) in ways.iter().enumerate() {
            let (from, to) = (place / NODES, place % NODES);
            if from != to {
                relays.add((from, to), plan.cores, *way, listen[to]);
                settings[from].listen[to] = *way;
            }
        }
        let mut cluster = Cluster { settings, relays: Arc::new(relays), processes, members: Vec::new() };
        cluster.start_nodes(&ALL);
        cluster
    }

    /// Starts stopped nodes, and waits until they serve.
    pub(crate) fn start_nodes(&mut self, places: &[usize]) {
        places.iter().for_each(|place| self.spawn_node(*place));
        places.iter().for_each(|place| self.wait_to_serve(*place));
    }

    /// Waits until a node that was just spawned serves.
    pub(crate) fn wait_to_serve(&mut self, place: usize) {
        self.wait_for(&format!("node {} to serve", place + 1), |cluster| {
            cluster.processes.check(place);
            Connection::open(cluster.settings[place].control).is_ok()
        });
    }

    /// Starts a stopped node. It may still be recovering when this returns.
    pub(crate) fn spawn_node(&mut self, place: usize) {
        self.processes.spawn(place, node::ENVIRONMENT, &self.settings[place].to_environment());
    }

    /// Removes the directories of all nodes. The nodes must be stopped.
    pub(crate) fn remove_directories(&mut self) {
        for place in ALL {
            let directory = self.directory(place);
            // The node may have been killed before it created the directory.
            if directory.exists() {
                std::fs::remove_dir_all(directory).expect("the directory is unused");
            }
        }
    }

    /// Sends SIGKILL to all the given nodes before waiting for any of them.
    pub(crate) fn kill(&mut self, places: &[usize]) {
        self.processes.kill(places);
    }

    /// The core count with which a node runs or will next be started.
    pub(crate) fn cores(&mut self, place: usize) -> &mut u16 {
        &mut self.settings[place].cores
    }

    /// Returns the addresses at which clients reach the nodes.
    pub(crate) fn control(&self) -> Vec<SocketAddr> {
        self.settings.iter().map(|settings| settings.control).collect()
    }

    /// The data directory of a node.
    pub(crate) fn directory(&self, place: usize) -> &Path {
        &self.settings[place].directory
    }

    /// Connects to a running node.
    pub(crate) fn connect(&self, place: usize) -> Connection {
        let connection = Connection::open(self.settings[place].control);
        connection.unwrap_or_else(|e| panic!("node {}: {e}\n{}", place + 1, self.log_of(place)))
    }

    /// Sends a request to a running node and returns the response.
    pub(crate) fn ask(&self, place: usize, request: &str) -> String {
        let answer = self.connect(place).ask(request);
        answer.unwrap_or_else(|e| panic!("node {} to {request}: {e}\n{}", place + 1, self.log_of(place)))
    }

    /// Returns a node's view of groups 1 to `groups`.
    pub(crate) fn places(&self, place: usize, groups: u64) -> Vec<Place> {
        node::parse_places(&self.ask(place, &format!("places {groups}")))
    }

    /// Returns the relays between the nodes.
    pub(crate) fn relays(&self) -> Arc<Relays> {
        Arc::clone(&self.relays)
    }

    /// Creates `groups` groups on all nodes. Ids are assigned sequentially from 1.
    pub(crate) fn create_groups(&mut self, groups: u64) {
        (0..groups).for_each(|_| self.create_group(&ALL));
    }

    /// Creates the next group, on these nodes.
    pub(crate) fn create_group(&mut self, places: &[usize]) {
        self.members.push(places.to_vec());
        let nodes = places.iter().map(|place| (place + 1).to_string()).collect::<Vec<_>>().join(",");
        for place in places {
            assert_eq!(self.ask(*place, &format!("create {} {nodes}", self.members.len())), "created");
        }
    }

    /// The groups that a node is a member of.
    pub(crate) fn groups_of(&self, place: usize) -> Vec<GroupId> {
        let groups = (1..).map(GroupId).zip(&self.members);
        groups.filter(|(_, members)| members.contains(&place)).map(|(group, _)| group).collect()
    }

    /// Returns the operations that each member of a group has applied.
    pub(crate) fn replicas(&self, group: GroupId) -> Vec<(NodeId, AppliedSequence)> {
        let dump = |place: usize| node::parse_dump(&self.ask(place, &format!("dump {group}")));
        let members = &self.members[group.0 as usize - 1];
        members.iter().map(|&place| (self.settings[place].node, dump(place))).collect()
    }

    /// Polls until the condition holds, and panics with the nodes' logs at the deadline.
    pub(crate) fn wait_for(&mut self, what: &str, mut holds: impl FnMut(&mut Cluster) -> bool) {
        let began = Instant::now();
        while !holds(self) {
            if began.elapsed() > WITHIN {
                panic!("waited {} s for {what}\n{}", WITHIN.as_secs(), self.processes.logs());
            }
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// Returns the tail of a node's log output.
    pub(crate) fn log_of(&self, place: usize) -> String {
        self.processes.log_of(place)
    }
}
