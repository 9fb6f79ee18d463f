//! Starts and kills the node processes, and queries their state.

use super::connection::Connection;
use super::node::{self, GroupView, Settings};
use super::relay::Relays;
use super::{new_processes, spawn_node_process};
use raftyard::settings::IoDriver;
use raftyard::{GroupId, NodeId};
use raftyard_bench::verify::AppliedSequence;
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{free_port_ranges, wait_until};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Number of nodes in a cluster.
const NODES: usize = 3;
/// The indexes of all nodes.
pub(crate) const ALL: [usize; NODES] = [0, 1, 2];
/// Maximum core count in tests that vary the core count.
pub(crate) const CORES_MAX: u16 = 4;

/// How the nodes are set up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(crate) cores: u16,
    /// The minimum election timeout. The maximum is twice as long.
    pub(crate) election_timeout: Duration,
    /// Whether the nodes connect to each other through relays that can be blocked.
    pub(crate) relayed: bool,
    /// The nodes start with different drivers from this list, and take the next one at each restart. If the list is
    /// empty, they use the driver of this process.
    pub(crate) drivers: &'static [IoDriver],
}

impl Default for Layout {
    fn default() -> Layout {
        // A short timeout keeps the rounds fast. Correctness does not depend on it.
        Layout { cores: 1, election_timeout: Duration::from_millis(200), relayed: false, drivers: &[] }
    }
}

/// Three node processes in one directory.
pub(crate) struct NodeProcesses {
    settings: Vec<Settings>,
    relays: Arc<Relays>,
    processes: ProcessCluster,
    /// The node indexes of each group's members, starting with group 1.
    members: Vec<Vec<usize>>,
    drivers: &'static [IoDriver],
    /// How often each node has been started.
    starts: [usize; NODES],
}

impl NodeProcesses {
    /// Starts three nodes in a new directory.
    pub(crate) fn start() -> NodeProcesses {
        NodeProcesses::start_with(Layout::default(), |_| {})
    }

    /// Starts three nodes according to `layout`. `prepare` is called with the new directory before any node starts.
    pub(crate) fn start_with(layout: Layout, prepare: impl Fn(&Path)) -> NodeProcesses {
        let processes = new_processes();
        prepare(processes.dir());
        let ranges = if layout.relayed { 2 * NODES + NODES * NODES } else { 2 * NODES };
        let addresses = free_port_ranges(ranges, layout.cores.max(CORES_MAX));
        let (listen, control, relay_addresses) =
            (&addresses[..NODES], &addresses[NODES..2 * NODES], &addresses[2 * NODES..]);
        let mut settings = node::settings_of_all(processes.dir(), listen, control, layout);
        let mut relays = Relays::default();
        for (index, relay) in relay_addresses.iter().enumerate() {
            let (from, to) = (index / NODES, index % NODES);
            if from != to {
                relays.add((from, to), layout.cores, *relay, listen[to]);
                settings[from].listen[to] = *relay;
            }
        }
        let mut cluster = NodeProcesses {
            settings,
            relays: Arc::new(relays),
            processes,
            members: Vec::new(),
            drivers: layout.drivers,
            starts: [0; NODES],
        };
        cluster.start_nodes(&ALL);
        cluster
    }

    /// Starts stopped nodes, and waits until they serve.
    pub(crate) fn start_nodes(&mut self, indexes: &[usize]) {
        indexes.iter().for_each(|index| self.spawn_node(*index));
        indexes.iter().for_each(|index| self.wait_until_serving(*index));
    }

    /// Waits until a node that was just spawned serves.
    pub(crate) fn wait_until_serving(&mut self, index: usize) {
        self.wait_for(&format!("node {} to serve", index + 1), |cluster| {
            cluster.processes.assert_running(index);
            Connection::open(cluster.settings[index].control).is_ok()
        });
    }

    /// Starts a stopped node. It may still be recovering when this returns.
    pub(crate) fn spawn_node(&mut self, index: usize) {
        let settings = self.settings[index].to_environment();
        let mut variables = vec![(node::ENVIRONMENT, settings.as_str())];

        let driver = self.drivers.iter().cycle().nth(index + self.starts[index]);
        variables.extend(driver.map(|driver| (IoDriver::VARIABLE, driver.name())));
        self.starts[index] += 1;

        spawn_node_process(&mut self.processes, index, &variables);
    }

    /// Removes the directories of all nodes. The nodes must be stopped.
    pub(crate) fn remove_directories(&mut self) {
        for index in ALL {
            let directory = self.directory(index);
            // The node may have been killed before it created the directory.
            if directory.exists() {
                std::fs::remove_dir_all(directory).expect("the directory is unused");
            }
        }
    }

    /// Sends SIGKILL to all the given nodes before waiting for any of them.
    pub(crate) fn kill(&mut self, indexes: &[usize]) {
        self.processes.kill_together(indexes);
    }

    /// The core count with which a node runs or will next be started.
    pub(crate) fn cores(&mut self, index: usize) -> &mut u16 {
        &mut self.settings[index].cores
    }

    /// Returns the addresses at which clients reach the nodes.
    pub(crate) fn control(&self) -> Vec<SocketAddr> {
        self.settings.iter().map(|settings| settings.control).collect()
    }

    /// The data directory of a node.
    pub(crate) fn directory(&self, index: usize) -> &Path {
        &self.settings[index].directory
    }

    /// Connects to a running node.
    pub(crate) fn connect(&self, index: usize) -> Connection {
        let connection = Connection::open(self.settings[index].control);
        connection.unwrap_or_else(|e| panic!("node {}: {e}\n{}", index + 1, self.log_tail(index)))
    }

    /// Sends a request to a running node and returns the response.
    pub(crate) fn call(&self, index: usize, request: &str) -> String {
        let response = self.connect(index).call(request);
        response.unwrap_or_else(|e| panic!("node {} to {request}: {e}\n{}", index + 1, self.log_tail(index)))
    }

    /// Returns a node's view of groups 1 to `groups`.
    pub(crate) fn views(&self, index: usize, groups: u64) -> Vec<GroupView> {
        node::parse_views(&self.call(index, &format!("views {groups}")))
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
    pub(crate) fn create_group(&mut self, indexes: &[usize]) {
        self.members.push(indexes.to_vec());
        let nodes = indexes.iter().map(|index| (index + 1).to_string()).collect::<Vec<_>>().join(",");
        for index in indexes {
            assert_eq!(self.call(*index, &format!("create {} {nodes}", self.members.len())), "created");
        }
    }

    /// The groups that a node is a member of.
    pub(crate) fn groups_of(&self, index: usize) -> Vec<GroupId> {
        let groups = (1..).map(GroupId).zip(&self.members);
        groups.filter(|(_, members)| members.contains(&index)).map(|(group, _)| group).collect()
    }

    /// Returns the operations that each member of a group has applied.
    pub(crate) fn replicas(&self, group: GroupId) -> Vec<(NodeId, AppliedSequence)> {
        let dump = |index: usize| node::parse_dump(&self.call(index, &format!("dump {group}")));
        let members = &self.members[group.0 as usize - 1];
        members.iter().map(|&index| (self.settings[index].node, dump(index))).collect()
    }

    /// Polls until the condition holds, and panics with the nodes' logs at the deadline.
    pub(crate) fn wait_for(&mut self, description: &str, mut holds: impl FnMut(&mut NodeProcesses) -> bool) {
        // If this fails, dropping the processes prints their logs.
        wait_until(description, || holds(self));
    }

    /// Returns the tail of a node's log output.
    pub(crate) fn log_tail(&self, index: usize) -> String {
        self.processes.log_tail(index)
    }
}
