//! The nodes under test. One or three nodes run in this process, each with a separate directory.

use crate::value;
use bytes::Bytes;
use raftyard::entries::LogIndex;
use raftyard::errors::{CreateGroupError, OpenError};
use raftyard::settings::{Durability, NodeConfig, WriteMode};
use raftyard::{
    Commands, Configuration, GroupConfig, GroupHandle, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId,
    Responses, StateMachine,
};
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Number of groups with a replica on every node.
const SHARED_GROUPS: u64 = 12;
/// Number of groups whose only replica is on the first of several nodes. Their durability depends on that node's disk.
const SINGLE_REPLICA_GROUPS: u64 = 4;

/// How the nodes are started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) durability: Durability,
    pub(crate) segment_bytes: u64,
    pub(crate) write_mode: WriteMode,
    /// Maximum number of batches in flight.
    pub(crate) wal_depth: usize,
}

/// The index and value number of each command that a replica applied, in order. The number is `None` for a corrupt value.
pub(crate) type Sequence = Vec<(LogIndex, Option<u64>)>;

/// All nodes, starting with node 1.
pub(crate) struct Nodes(Vec<OpenNode>);

struct OpenNode {
    node: Node,
    sequences: Sequences,
}

type Sequences = Arc<Mutex<HashMap<GroupId, Arc<Mutex<Sequence>>>>>;

/// Records the commands that it applies. A read returns their count.
struct RecordingMachine {
    group: GroupId,
    sequence: Arc<Mutex<Sequence>>,
}

impl StateMachine for RecordingMachine {
    fn apply(&mut self, commands: Commands<'_>, _responses: &mut Responses) {
        let mut sequence = self.sequence.lock().expect("the lock is not poisoned");
        sequence.extend(commands.map(|command| (command.index, value::number_of(self.group, command.data))));
    }

    fn read(&mut self, _query: &Bytes) -> Bytes {
        let applied = self.sequence.lock().expect("the lock is not poisoned").len() as u64;
        Bytes::copy_from_slice(&applied.to_le_bytes())
    }
}

impl Nodes {
    /// Starts a node in each directory.
    pub(crate) fn open(directories: &[PathBuf], settings: Settings) -> Result<Nodes, OpenError> {
        let addresses = addresses(directories.len());
        let nodes = (1..).map(NodeId).zip(directories).map(|(id, directory)| {
            let sequences = Sequences::default();
            let machines = Arc::clone(&sequences);
            let builder = NodeBuilder::from_settings(config(id, directory, &addresses, settings), Default::default());
            let node = builder.open(move |group| {
                let sequence = Arc::new(Mutex::new(Sequence::new()));
                machines.lock().expect("the lock is not poisoned").insert(group, Arc::clone(&sequence));
                RecordingMachine { group, sequence }
            })?;
            Ok(OpenNode { node, sequences })
        });
        Ok(Nodes(nodes.collect::<Result<_, OpenError>>()?))
    }

    /// Creates the groups that don't exist yet.
    pub(crate) fn create_groups(&self) -> Result<(), CreateGroupError> {
        for group in self.groups() {
            let hosts = self.hosts_of(group) as u64;
            let members = (1..=hosts).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) });
            let configuration = Configuration::new(members.collect()).expect("distinct nodes");
            let preferred = group.0 % hosts;
            // The preferred leader campaigns immediately, so create its replica last, when the others can already vote.
            for node_index in (1..=hosts).map(|n| (preferred + n) % hosts) {
                let preferred_leader = Some(NodeId(preferred + 1));
                let config = GroupConfig { group, configuration: configuration.clone(), preferred_leader };
                match self.0[node_index as usize].node.create_group(config).wait() {
                    Ok(()) | Err(CreateGroupError::Exists(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// All groups.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        let single = if self.0.len() == 1 { 0 } else { SINGLE_REPLICA_GROUPS };
        (1..=SHARED_GROUPS + single).map(GroupId).collect()
    }

    /// Returns the number of replicas of a group. They are on the first nodes of the list.
    pub(crate) fn hosts_of(&self, group: GroupId) -> usize {
        if group.0 <= SHARED_GROUPS { self.0.len() } else { 1 }
    }

    /// Returns a handle to a group on the node with index `node_index`.
    pub(crate) fn group(&self, node_index: usize, group: GroupId) -> GroupHandle {
        self.0[node_index].node.group(group)
    }

    /// Returns the commands of a group that the node with index `node_index` has applied since startup, if it has a replica.
    pub(crate) fn sequence(&self, node_index: usize, group: GroupId) -> Option<Sequence> {
        let sequences = self.0[node_index].sequences.lock().expect("the lock is not poisoned");
        sequences.get(&group).map(|sequence| sequence.lock().expect("the lock is not poisoned").clone())
    }
}

/// A single node needs no fixed address, so the kernel chooses its port.
fn addresses(nodes: usize) -> BTreeMap<NodeId, SocketAddr> {
    if nodes == 1 {
        return BTreeMap::new();
    }
    let free = raftyard_testkit::free_addresses(nodes);
    (1..).map(NodeId).zip(free).collect()
}

fn config(node: NodeId, directory: &Path, addresses: &BTreeMap<NodeId, SocketAddr>, settings: Settings) -> NodeConfig {
    let config = NodeConfig {
        node,
        data_dir: directory.to_owned(),
        peers: addresses.clone(),
        pin: false,
        durability: settings.durability,
        write_mode: settings.write_mode,
        wal_depth: settings.wal_depth,
        // Short timeouts keep the rounds fast. Correctness does not depend on them.
        heartbeat_interval: Duration::from_millis(30),
        election_timeout_min: Duration::from_millis(200),
        election_timeout_max: Duration::from_millis(400),
        proposal_timeout: Duration::from_secs(2),
        ..NodeConfig::default()
    };
    let listen = addresses.get(&node).copied().unwrap_or(config.listen);
    NodeConfig { listen, ..config }.with_segment_bytes(settings.segment_bytes)
}
