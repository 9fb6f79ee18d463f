//! An in-process cluster with one group of counting state machines.

pub(crate) use crate::waiting::eventually;
use raftyard::{
    Base, Commands, Configuration, GroupConfig, GroupHandle, GroupId, Member, Node, NodeConfig, NodeId, ReadError,
    ReadMode, ReplicaId, Responses, SnapshotSink, SnapshotSource, StateMachine,
};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

pub(crate) const GROUP: GroupId = GroupId(7);

/// The membership changes that a state machine has seen: number of voters, number of learners, and context.
pub(crate) type Told = Arc<Mutex<Vec<(usize, usize, String)>>>;

/// Counts commands. A read returns the query followed by the count.
struct Count {
    applied: u64,
    told: Told,
}

impl StateMachine for Count {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for _ in commands {
            self.applied += 1;
            responses.push(self.applied.to_le_bytes().to_vec().into());
        }
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        let padding = vec![7; SNAPSHOT_BYTES];
        Some(Box::new(Picture([&self.applied.to_le_bytes()[..], &padding].concat().into())))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Staging { bytes: Vec::new(), told: Arc::clone(&self.told) }))
    }

    fn read(&mut self, query: &raftyard::Bytes) -> raftyard::Bytes {
        [query, &self.applied.to_le_bytes()[..]].concat().into()
    }

    fn apply_membership(&mut self, _: raftyard::LogIndex, members: &Configuration, context: &raftyard::Bytes) {
        let context = String::from_utf8_lossy(context).into_owned();
        let told = (members.voters().count(), members.learners().count(), context);
        self.told.lock().expect("no panic while it is held").push(told);
    }
}

/// Large enough to fill the transfer's window of chunks several times.
const SNAPSHOT_BYTES: usize = 1_000_000;

struct Picture(raftyard::Bytes);

impl SnapshotSource for Picture {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<raftyard::Bytes>> {
        let len = self.0.len().min(bytes_max);
        Ok((len > 0).then(|| self.0.split_to(len)))
    }
}

struct Staging {
    bytes: Vec<u8>,
    told: Told,
}

impl SnapshotSink for Staging {
    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(piece);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        assert_eq!(self.bytes.len(), 8 + SNAPSHOT_BYTES, "a snapshot comes whole");
        let applied = u64::from_le_bytes(self.bytes[..8].try_into().expect("8 bytes"));
        Ok(Box::new(Count { applied, told: self.told }))
    }
}

pub(crate) struct Cluster {
    addresses: BTreeMap<NodeId, SocketAddr>,
    pub(crate) dir: TempDir,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    pub(crate) told: Told,
    leases: bool,
    /// Number of entries that a log retains for lagging followers.
    retain_entries: u64,
    cores: u16,
}

impl Cluster {
    pub(crate) fn new(count: u64, leases: bool) -> Cluster {
        Cluster::retaining(count, leases, NodeConfig::default().retain_entries)
    }

    pub(crate) fn retaining(count: u64, leases: bool, retain_entries: u64) -> Cluster {
        Cluster::start(count, leases, retain_entries, 1)
    }

    /// Starts nodes between whose cores a group can move.
    pub(crate) fn with_two_cores(count: u64) -> Cluster {
        Cluster::start(count, false, NodeConfig::default().retain_entries, 2)
    }

    fn start(count: u64, leases: bool, retain_entries: u64, cores: u16) -> Cluster {
        let addresses = addresses(count);
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
        let mut cluster =
            Cluster { addresses, dir, nodes: BTreeMap::new(), told: Told::default(), leases, retain_entries, cores };
        for node in (1..=count).map(NodeId) {
            cluster.open(node);
        }
        cluster
    }

    pub(crate) fn open(&mut self, node: NodeId) {
        let config = NodeConfig {
            node,
            data_dir: self.dir.path().join(format!("node-{node}")),
            listen: self.addresses[&node],
            peers: self.addresses.clone(),
            cores: self.cores,
            pin: false,
            election_timeout_min: Duration::from_millis(400),
            election_timeout_max: Duration::from_millis(800),
            heartbeat_interval: Duration::from_millis(50),
            leases: self.leases,
            retain_entries: self.retain_entries,
            ..NodeConfig::default()
        };
        // Only the state machine of node 1 records membership changes in `self.told`.
        let told = Arc::clone(&self.told);
        let machines =
            move |_| Count { applied: 0, told: if node.0 == 1 { Arc::clone(&told) } else { Told::default() } };
        let opened = Node::open(config.with_segment_bytes(1 << 20), machines).expect("the node starts");
        self.nodes.insert(node, opened);
    }

    pub(crate) fn create(&self, members: u64) {
        let configuration = Configuration::new((1..=members).map(member).collect()).expect("valid members");
        for node in self.nodes.values().take(members as usize) {
            let configuration = configuration.clone();
            let config = GroupConfig { group: GROUP, configuration, preferred_leader: Some(NodeId(1)) };
            node.create_group(config).wait().expect("created");
        }
    }

    pub(crate) fn group(&self, node: u64) -> GroupHandle {
        self.nodes[&NodeId(node)].group(GROUP)
    }

    /// Waits until a leader has committed a command, and returns its node id.
    pub(crate) fn leader(&self) -> u64 {
        eventually("a leader", || {
            self.nodes.keys().map(|node| node.0).find(|&node| self.group(node).propose("x").wait().is_ok())
        })
    }
}

/// Returns free addresses for nodes 1 to `count`.
pub(crate) fn addresses(count: u64) -> BTreeMap<NodeId, SocketAddr> {
    (1..).map(NodeId).zip(crate::ports::free_runs(count as u16, 2).expect("free ports")).collect()
}

pub(crate) fn member(id: u64) -> Member {
    Member { replica: ReplicaId(id), node: NodeId(id) }
}

/// Checks that a read response echoes the query, and returns the count.
fn count(response: &raftyard::Bytes, query: &[u8]) -> u64 {
    let (echo, count) = response.split_at(query.len());
    assert_eq!(echo, query);
    u64::from_le_bytes(count.try_into().expect("8 bytes"))
}

/// Reads the count. Retries while the leader has no commit in its term or no lease, or while a follower knows no leader.
pub(crate) fn read(group: &GroupHandle, mode: ReadMode) -> u64 {
    eventually("answer to a read", || match group.read(mode, "how many").wait() {
        Ok(answer) => Some(count(&answer.response, b"how many")),
        Err(ReadError::NoLease | ReadError::NoCommitYet | ReadError::LeaderChanged) => None,
        Err(ReadError::NotLeader { leader: None }) if mode == ReadMode::Follower => None,
        Err(error) => panic!("{mode:?}: {error}"),
    })
}
