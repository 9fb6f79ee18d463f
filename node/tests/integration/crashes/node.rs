//! A node process whose state machine records the applied commands. It is controlled through a line protocol on a loopback port.
//!
//! Each connection has a thread that serves its requests sequentially. Each request and each response is one line.
//!
//! | request | response |
//! |---|---|
//! | `create GROUP NODE,NODE,..` | `created`, or `failed REASON` |
//! | `propose GROUP ID` | `applied INDEX`, `redirect NODE` (0: no known leader), `rejected REASON`, `unknown REASON` |
//! | `views GROUPS` | `views VIEW VIEW ..` of groups 1 to GROUPS: `LEADER:TERM:CORE` (LEADER 0: no known leader), or `none` |
//! | `transfer GROUP NODE` | `transferred`, or `failed REASON`: the leader transfers leadership to NODE |
//! | `move GROUP STEP` | `moved`, or `failed REASON`: this node's replica moves STEP cores forward |
//! | `dump GROUP` | `dump DIGEST INDEX:ID INDEX:ID ..` |

use super::cluster::Layout;
use super::connection;
use raftyard::cores::CoreId;
use raftyard::entries::LogIndex;
use raftyard::errors::{CreateGroupError, NotProposed, ProposeError, Unavailable};
use raftyard::machine::{Base, SnapshotSink, SnapshotSource};
use raftyard::settings::NodeConfig;
use raftyard::{
    Bytes, Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId, Responses,
    StateMachine,
};
use raftyard_bench::verify::{AppliedOperation, AppliedSequence, OperationId};
use raftyard_testkit::Rng;
use std::collections::HashMap;
use std::fmt::Write as _;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The variable that configures a node process:
/// `NODE;DIRECTORY;CONTROL ADDRESS;ADDRESS OF NODE 1,ADDRESS OF NODE 2,..;CORES;ELECTION_MS`.
pub(crate) const ENVIRONMENT: &str = "RAFTYARD_KILL_NODE";

/// The settings of a node process.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) node: NodeId,
    pub(crate) directory: PathBuf,
    pub(crate) control: SocketAddr,
    /// The replication addresses at which this node reaches all nodes, starting with node 1.
    pub(crate) listen: Vec<SocketAddr>,
    pub(crate) cores: u16,
    /// The minimum election timeout.
    pub(crate) election_timeout: Duration,
}

/// One node's view of a group's leader, term and core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupView {
    /// Zero if no leader is known.
    pub(crate) leader: NodeId,
    pub(crate) term: u64,
    /// The core that hosts the group on the queried node.
    pub(crate) core: u16,
}

impl Settings {
    pub(crate) fn from_environment() -> Option<Settings> {
        let text = std::env::var(ENVIRONMENT).ok()?;
        let mut parts = text.split(';');
        let mut part = || parts.next().expect("six parts");
        Some(Settings {
            node: NodeId(part().parse().expect("a node id")),
            directory: part().into(),
            control: part().parse().expect("an address"),
            listen: part().split(',').map(|address| address.parse().expect("an address")).collect(),
            cores: part().parse().expect("a number"),
            election_timeout: Duration::from_millis(part().parse().expect("a number")),
        })
    }

    pub(crate) fn to_environment(&self) -> String {
        let listen = self.listen.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let (directory, election_ms) = (self.directory.display(), self.election_timeout.as_millis());
        format!("{};{directory};{};{listen};{};{election_ms}", self.node, self.control, self.cores)
    }

    fn config(&self) -> NodeConfig {
        let addresses = (1..).map(NodeId).zip(self.listen.iter().copied());
        NodeConfig {
            node: self.node,
            cluster: 1,
            data_dir: self.directory.clone(),
            listen: self.listen[self.node.0 as usize - 1],
            peers: addresses.filter(|(node, _)| *node != self.node).collect(),
            cores: self.cores,
            pin: false,
            heartbeat_interval: self.election_timeout / 7,
            election_timeout_min: self.election_timeout,
            election_timeout_max: self.election_timeout * 2,
            proposal_timeout: Duration::from_secs(2),
            // Small, so that logs are compacted and restarted nodes need snapshots.
            retain_bytes: 64 << 10,
            retain_entries: 200,
            ..NodeConfig::default()
        }
        // Small, so that a campaign uses many segments.
        .with_segment_bytes(1 << 20)
    }
}

/// Builds the command of an operation: its id, followed by bytes derived from the id, so that a reader can verify them. Sizes
/// range from 8 bytes to more than a block.
pub(crate) fn command_of(id: OperationId) -> Vec<u8> {
    let mut rng = Rng::new(id.0);
    let bytes = match rng.below(20) {
        0 => 4096 + rng.below(4096),
        1..=4 => rng.below(1500),
        _ => rng.below(150),
    };
    let mut command = vec![0; 8 + bytes as usize];
    rng.fill(&mut command);
    command[..8].copy_from_slice(&id.0.to_le_bytes());
    command
}

type Sequences = Arc<Mutex<HashMap<GroupId, Arc<Mutex<AppliedSequence>>>>>;

struct RecordingMachine(Arc<Mutex<AppliedSequence>>);

impl StateMachine for RecordingMachine {
    fn apply(&mut self, commands: Commands<'_>, _responses: &mut Responses) {
        let mut sequence = self.0.lock().expect("the lock is not poisoned");
        for command in commands {
            sequence.push(command.index, command.data);
        }
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Source(self.0.lock().expect("the lock is not poisoned").encode().into())))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Sink(Arc::clone(&self.0), Vec::new())))
    }
}

struct Source(Bytes);

impl SnapshotSource for Source {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let len = self.0.len().min(bytes_max);
        Ok((len > 0).then(|| self.0.split_to(len)))
    }
}

struct Sink(Arc<Mutex<AppliedSequence>>, Vec<u8>);

impl SnapshotSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.1.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        let sequence = AppliedSequence::decode(&self.1).ok_or(io::ErrorKind::InvalidData)?;
        *self.0.lock().expect("the lock is not poisoned") = sequence;
        Ok(Box::new(RecordingMachine(self.0)))
    }
}

struct Server {
    node: Node,
    sequences: Sequences,
}

/// Serves until the process is killed or its parent exits.
pub(crate) fn run(settings: Settings) -> ! {
    std::thread::spawn(exit_with_parent);
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let sequences = Sequences::default();
    let machines = Arc::clone(&sequences);
    let opened = NodeBuilder::from_settings(settings.config(), Default::default()).open(move |group| {
        let sequence = Arc::new(Mutex::new(AppliedSequence::default()));
        machines.lock().expect("the lock is not poisoned").insert(group, Arc::clone(&sequence));
        RecordingMachine(sequence)
    });
    let node = opened.unwrap_or_else(|error| {
        eprintln!("node {} does not start: {error}", settings.node);
        std::process::exit(1)
    });
    let server = Server { node, sequences };
    connection::serve(settings.control, move |request| server.respond(request))
}

/// Exits when the parent process does. The parent holds the other end of stdin.
pub(crate) fn exit_with_parent() {
    let _ = std::io::stdin().read(&mut [0]);
    std::process::exit(2);
}

impl Server {
    fn respond(&self, request: &str) -> String {
        let words = request.split(' ').collect::<Vec<_>>();
        let number = |index: usize| words[index].parse::<u64>().expect("a number");
        let group = GroupId(number(1));
        match words[0] {
            "create" => self.create(group, words[2]),
            "propose" => self.propose(group, OperationId(number(2))),
            "views" => self.views(number(1)),
            "transfer" => match self.node.group(group).transfer_leadership(NodeId(number(2))).wait() {
                Ok(()) => "transferred".to_owned(),
                Err(error) => format!("failed {error}"),
            },
            "move" => {
                let core = (u64::from(self.node.core_of(group).0) + number(2)) % u64::from(self.node.cores());
                match self.node.move_group(group, CoreId(core as u16)).wait() {
                    Ok(()) => "moved".to_owned(),
                    Err(error) => format!("failed {error}"),
                }
            }
            "dump" => self.dump(group),
            other => panic!("{other}?"),
        }
    }

    fn create(&self, group: GroupId, nodes: &str) -> String {
        let nodes = nodes.split(',').map(|node| NodeId(node.parse().expect("a node id"))).collect::<Vec<_>>();
        let members = nodes.iter().map(|&node| Member { replica: ReplicaId(node.0), node });
        let config = GroupConfig {
            group,
            configuration: Configuration::new(members.collect()).expect("distinct nodes"),
            preferred_leader: (nodes.len() > 1).then(|| preferred_leader(group, nodes.len())),
        };
        match self.node.create_group(config).wait() {
            Ok(()) | Err(CreateGroupError::Exists(_)) => "created".to_owned(),
            Err(error) => format!("failed {error}"),
        }
    }

    fn propose(&self, group: GroupId, id: OperationId) -> String {
        match self.node.group(group).propose(command_of(id)).wait() {
            Ok(applied) => format!("applied {}", applied.index),
            Err(ProposeError::NotProposed(NotProposed::NotLeader { leader })) => {
                format!("redirect {}", leader.unwrap_or_default())
            }
            Err(ProposeError::NotProposed(error)) => format!("rejected {error}"),
            Err(ProposeError::Unknown(error)) => format!("unknown {error}"),
        }
    }

    fn views(&self, groups: u64) -> String {
        // Send all requests before waiting, so that the core handles them in one turn.
        let requests = (1..=groups).map(GroupId).map(|group| (group, self.node.group(group).status()));
        let mut text = "views".to_owned();
        for (group, status) in requests.collect::<Vec<_>>() {
            match status.wait() {
                Err(Unavailable::NoSuchGroup) => text.push_str(" none"),
                Err(error) => panic!("group {group} has no status: {error}"),
                Ok(status) => {
                    let (leader, core) = (status.leader.unwrap_or_default(), self.node.core_of(group).0);
                    write!(text, " {leader}:{}:{core}", status.term).expect("writing to a string cannot fail");
                }
            }
        }
        text
    }

    fn dump(&self, group: GroupId) -> String {
        let sequence = self.sequences.lock().expect("the lock is not poisoned").get(&group).cloned();
        let sequence = sequence.unwrap_or_default();
        let sequence = sequence.lock().expect("the lock is not poisoned");
        dump_of(&sequence)
    }
}

/// Returns the initial leader of a group that is replicated on all nodes.
pub(crate) fn preferred_leader(group: GroupId, nodes: usize) -> NodeId {
    NodeId(group.0 % nodes as u64 + 1)
}

/// Parses the output of [`Server::views`]. All groups must exist.
pub(crate) fn parse_views(text: &str) -> Vec<GroupView> {
    let view = |word: &str| {
        let mut numbers = word.split(':').map(|number| number.parse::<u64>().expect("a number"));
        let mut next = || numbers.next().expect("a leader, a term and a core");
        GroupView { leader: NodeId(next()), term: next(), core: next() as u16 }
    };
    text.split(' ').skip(1).map(view).collect()
}

/// Formats a replica's applied operations as one line.
pub(crate) fn dump_of(sequence: &AppliedSequence) -> String {
    let mut text = format!("dump {}", sequence.digest);
    for operation in &sequence.operations {
        write!(text, " {}:{}", operation.index, operation.id.0).expect("writing to a string cannot fail");
    }
    text
}

/// Parses the output of [`dump_of`].
pub(crate) fn parse_dump(text: &str) -> AppliedSequence {
    let mut words = text.split(' ').skip(1);
    let number = |text: &str| text.parse::<u64>().expect("a number");
    let digest = number(words.next().expect("a digest"));
    let operations = words.map(|word| {
        let (index, id) = word.split_once(':').expect("an index and an id");
        AppliedOperation { index: LogIndex(number(index)), id: OperationId(number(id)) }
    });
    AppliedSequence { operations: operations.collect(), digest }
}

/// Computes the expected digest of these operations. It shows that the replicas match the proposals, and not just each other.
pub(crate) fn digest_of(sequence: &AppliedSequence) -> u64 {
    let mut expected = AppliedSequence::default();
    for operation in &sequence.operations {
        expected.push(operation.index, &command_of(operation.id));
    }
    expected.digest
}

/// Builds the settings of every node in a cluster.
pub(crate) fn settings_of_all(
    root: &std::path::Path,
    listen: &[SocketAddr],
    control: &[SocketAddr],
    layout: Layout,
) -> Vec<Settings> {
    let nodes = (1..).map(NodeId).zip(control);
    let settings = |(node, control): (NodeId, &SocketAddr)| Settings {
        node,
        directory: root.join(format!("node-{node}")),
        control: *control,
        listen: listen.to_vec(),
        cores: layout.cores,
        election_timeout: layout.election_timeout,
    };
    nodes.map(settings).collect::<Vec<_>>()
}
