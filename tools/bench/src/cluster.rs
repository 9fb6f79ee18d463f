//! The cluster under test: all its nodes in this process, on loopback sockets and real files.

use super::cpus::NodeCpus;
use super::data_dir::DataDir;
use super::ledger::Ledger;
use super::options::{BenchArgs, DurabilityArg, PathArg, ReadModeArg};
#[cfg(feature = "cluster")]
use super::partitions::{self, RecordingPartitions};
use super::ports;
use super::storage::{RecordingEngine, RecordingStore};
#[cfg(feature = "cluster")]
use raftyard_cluster::{ClusterStatus, OpenError};
#[cfg(not(feature = "cluster"))]
use raftyard_node::errors::OpenError;
use raftyard_node::errors::{CoreLost, CreateGroupError};
use raftyard_node::settings::{Durability, NodeConfig, NodeOptions};
use raftyard_node::status::{GroupStatus, Trace};
use raftyard_node::{Configuration, GroupConfig, GroupHandle, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId};
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::progress::Progress;
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of creations and status queries in flight. This is enough to fill a core's batches, but fits in any
/// mailbox.
const IN_FLIGHT_MAX: usize = 256;
/// Maximum time to wait for all groups to elect a leader.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(60);
/// The polling interval while groups have no leader or replicas are lagging.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The polling interval while a `Cluster` starts. Each poll lists all partitions.
#[cfg(feature = "cluster")]
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// The nodes, and a handle to every replica.
pub(super) struct Cluster {
    nodes: Vec<Host>,
    groups: u32,
    /// Indexed by node, then by group. Partitions have no handles.
    handles: Vec<GroupHandle>,
}

enum Host {
    Groups(Node),
    #[cfg(feature = "cluster")]
    Partitions(raftyard_cluster::Cluster),
}

impl Host {
    fn node(&self) -> &Node {
        match self {
            Host::Groups(node) => node,
            #[cfg(feature = "cluster")]
            Host::Partitions(cluster) => cluster.node(),
        }
    }

    fn shutdown(self) -> Result<(), CoreLost> {
        match self {
            Host::Groups(node) => node.shutdown(),
            #[cfg(feature = "cluster")]
            Host::Partitions(cluster) => cluster.shutdown(),
        }
    }
}

impl Drop for Cluster {
    /// Stops the nodes before their directories are removed, even after a failed run.
    fn drop(&mut self) {
        self.nodes.drain(..).for_each(|node| drop(node.shutdown()));
    }
}

/// The reason why the cluster cannot serve.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    /// No range of consecutive free ports was found.
    #[error("no free ports on 127.0.0.1: {0}")]
    Ports(std::io::Error),
    /// The certificates could not be created.
    #[cfg(feature = "tls")]
    #[error("--tls: {0}")]
    Certificates(#[from] raftyard_server::CertsError),
    /// A node failed to start.
    #[error("node {node} failed to start: {source}")]
    Open {
        /// The node.
        node: NodeId,
        /// The cause.
        source: OpenError,
    },
    /// A group was not created.
    #[error("cannot create group {group} on node {node}: {source}")]
    Create {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
        /// The cause.
        source: CreateGroupError,
    },
    /// Some groups did not elect a leader in time.
    #[error("{leaderless} of {groups} groups have no leader after {} s", ELECTION_WAIT_MAX.as_secs())]
    NoLeader {
        /// The number of groups without a leader.
        leaderless: usize,
        /// The total number of groups.
        groups: u32,
    },
    /// A `Cluster` did not place and measure its partitions in time.
    #[cfg(feature = "cluster")]
    #[error("the partitions did not settle, and have made no progress for {} s; lower --groups", ELECTION_WAIT_MAX.as_secs())]
    Unsettled,
    /// A core stopped unexpectedly.
    #[error("node {node}: {source}")]
    CoreLost {
        /// The core's node.
        node: NodeId,
        /// The cause.
        source: CoreLost,
    },
    /// The process received a signal.
    #[error("interrupted")]
    Interrupted,
}

impl Cluster {
    /// Opens all nodes of a fresh cluster, one after the other.
    pub(super) fn open(
        args: &BenchArgs,
        pin: bool,
        data: &DataDir,
        ledger: &Arc<Ledger>,
        trace: Option<&Trace>,
        interrupt: &Interrupt,
    ) -> Result<Cluster, ClusterError> {
        let listen = ports::free_runs(args.nodes, args.cores_per_node).map_err(ClusterError::Ports)?;
        let addresses = (1..).map(NodeId).zip(listen).collect::<BTreeMap<_, _>>();
        let mut options = NodeOptions::default();
        options.trace = trace.cloned();
        options.retain_bytes_per_core = args.retain_bytes_per_core();
        options.busy_poll = Duration::from_micros(args.busy_poll_us.into());
        options.io_driver = args.io_driver;
        #[cfg(feature = "tls")]
        if args.tls {
            options.tls = Some(raftyard_server::ephemeral_node_tls(args.seed)?);
        }
        let mut nodes = Vec::with_capacity(addresses.len());
        for (&node, &listen) in &addresses {
            if interrupt.is_set() {
                return Err(ClusterError::Interrupted);
            }
            let config = NodeConfig {
                node,
                cluster: args.seed,
                data_dir: data.of_node(node.0),
                listen,
                peers: addresses.iter().filter(|(peer, _)| **peer != node).map(|(p, a)| (*p, *a)).collect(),
                cores: args.cores_per_node,
                pin,
                leases: args.read_mode == ReadModeArg::Lease || NodeConfig::default().leases,
                retain_bytes: args.retain_bytes.unwrap_or(NodeConfig::default().retain_bytes),
                durability: match args.durability {
                    DurabilityArg::Sync | DurabilityArg::Unknown => Durability::Sync,
                    DurabilityArg::None => Durability::None,
                },
                ..NodeConfig::default()
            };
            let cpus = pin.then(|| NodeCpus::of(args, nodes.len()));
            nodes.push(
                open_node(config, cpus, options.clone(), args, Arc::clone(ledger))
                    .map_err(|source| ClusterError::Open { node, source })?,
            );
        }
        let groups = (1..=if args.path.has_partitions() { 0 } else { args.groups.into() }).map(GroupId);
        let handles = nodes.iter().flat_map(|host| groups.clone().map(|group| host.node().group(group))).collect();
        Ok(Cluster { nodes, groups: args.groups, handles })
    }

    /// Creates every group on every node. The preferred leaders are spread evenly and are created last, because they
    /// campaign immediately and the other voters must exist by then. The groups are created in small batches, so that
    /// the other replicas do not time out and campaign first.
    pub(super) fn create_groups(&self, progress: &mut Progress, interrupt: &Interrupt) -> Result<(), ClusterError> {
        progress.phase("creating groups", self.groups.into());
        for first in (0..self.groups).step_by(IN_FLIGHT_MAX) {
            if interrupt.is_set() {
                return Err(ClusterError::Interrupted);
            }
            let end = self.groups.min(first + IN_FLIGHT_MAX as u32);
            self.create_replicas(first..end, false)?;
            self.create_replicas(first..end, true)?;
            let now = Instant::now();
            if progress.is_due(now) {
                progress.draw(now, end.into(), format!("{end}"));
            }
        }
        Ok(())
    }

    /// Creates the preferred leaders of these groups, or all their other replicas.
    fn create_replicas(&self, groups: Range<u32>, leaders: bool) -> Result<(), ClusterError> {
        let replicas = groups.flat_map(|group| (0..self.nodes.len()).map(move |node| (group, node)));
        let in_flight = replicas
            .filter(|&(group, node)| (usize::from(self.preferred(group)) == node) == leaders)
            .map(|(group, node)| (group, node, self.nodes[node].node().create_group(self.config_of(group))))
            .collect::<Vec<_>>();
        in_flight.into_iter().try_for_each(|(group, node, creation)| self.finish_creation(group, node, creation))
    }

    fn finish_creation(
        &self,
        group: u32,
        node: usize,
        creation: raftyard_node::requests::CreateGroup,
    ) -> Result<(), ClusterError> {
        let mut result = creation.wait();
        while matches!(result, Err(CreateGroupError::Overloaded)) {
            std::thread::sleep(POLL_INTERVAL);
            result = self.nodes[node].node().create_group(self.config_of(group)).wait();
        }
        let (group, node) = (GroupId(u64::from(group) + 1), NodeId(node as u64 + 1));
        result.map_err(|source| ClusterError::Create { group, node, source })
    }

    fn preferred(&self, group: u32) -> u16 {
        (group as usize % self.nodes.len()) as u16
    }

    fn config_of(&self, group: u32) -> GroupConfig {
        let member = |n| Member { replica: ReplicaId(n), node: NodeId(n) };
        let voters = (1..=self.nodes.len() as u64).map(member).collect();
        GroupConfig {
            group: GroupId(u64::from(group) + 1),
            configuration: Configuration::new(voters).expect("distinct nodes, fewer than a group may have"),
            preferred_leader: Some(NodeId(u64::from(self.preferred(group)) + 1)),
        }
    }

    /// Waits until every group has a leader. Returns the zero-based node index of each group's leader.
    pub(super) fn wait_for_leaders(
        &self,
        progress: &mut Progress,
        interrupt: &Interrupt,
    ) -> Result<Vec<u16>, ClusterError> {
        progress.phase("waiting for leaders", u64::from(self.groups));
        let started_at = Instant::now();
        let mut leaders = vec![None; self.groups as usize];
        loop {
            let leaderless = (0..self.groups).filter(|group| leaders[*group as usize].is_none()).collect::<Vec<_>>();
            for groups in leaderless.chunks(IN_FLIGHT_MAX) {
                let asked = groups.iter().map(|group| self.handle(self.preferred(*group), *group).status());
                for (group, status) in groups.iter().zip(asked.collect::<Vec<_>>()) {
                    leaders[*group as usize] = status.wait().ok().and_then(|s| s.leader).map(|n| (n.0 - 1) as u16);
                }
            }
            let known = leaders.iter().flatten().count();
            let now = Instant::now();
            progress.draw(now, known as u64, format!("{known}"));
            if let Some(leaders) = leaders.iter().copied().collect() {
                return Ok(leaders);
            }
            if interrupt.is_set() {
                return Err(ClusterError::Interrupted);
            }
            if now.duration_since(started_at) > ELECTION_WAIT_MAX {
                return Err(ClusterError::NoLeader { leaderless: leaders.len() - known, groups: self.groups });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until every partition is in place and has been measured by its leader.
    #[cfg(feature = "cluster")]
    pub(super) fn wait_for_partitions(
        &self,
        progress: &mut Progress,
        interrupt: &Interrupt,
    ) -> Result<ClusterStatus, ClusterError> {
        progress.phase("waiting for partitions", u64::from(self.groups));
        let (mut ready_max, mut since) = (0, Instant::now());
        while since.elapsed() < ELECTION_WAIT_MAX {
            if interrupt.is_set() {
                return Err(ClusterError::Interrupted);
            }
            if let Ok(status) = self.partitions(0).status().wait() {
                let ready = status.partitions.iter().filter(|partition| partition.usage.is_some()).count();
                if status.is_settled && status.identity.is_some() && ready == self.groups as usize {
                    return Ok(status);
                }
                if ready > ready_max {
                    (ready_max, since) = (ready, Instant::now());
                }
                progress.draw(Instant::now(), ready as u64, format!("{ready}"));
            }
            std::thread::sleep(STATUS_INTERVAL);
        }
        Err(ClusterError::Unsettled)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().map(Host::node)
    }

    /// Returns the `Cluster` of a node, whose index is zero-based.
    #[cfg(feature = "cluster")]
    pub(super) fn partitions(&self, node: u16) -> &raftyard_cluster::Cluster {
        match &self.nodes[usize::from(node)] {
            Host::Partitions(cluster) => cluster,
            Host::Groups(_) => unreachable!("only the paths with partitions send requests by key"),
        }
    }

    /// Returns the handle of a group's replica on a node. Both indexes are zero-based.
    pub(super) fn handle(&self, node: u16, group: u32) -> &GroupHandle {
        &self.handles[usize::from(node) * self.groups as usize + group as usize]
    }

    /// Waits until every replica has applied its whole log, and all logs of a group have the same length. Only then is
    /// the state final, because a command may be applied long after its caller got an unknown outcome. Stops waiting if
    /// no replica has applied anything for `patience`. The verification then checks whatever was applied.
    pub(super) fn wait_for_replicas(&self, patience: Duration, interrupt: &Interrupt) {
        let (mut applied, mut since) = (None, Instant::now());
        while since.elapsed() < patience && !interrupt.is_set() {
            let statuses = self.nodes().map(|node| node.statuses().wait().unwrap_or_default()).collect::<Vec<_>>();
            if self.have_applied_all(&statuses) {
                return;
            }
            let now = statuses.iter().flatten().map(|status| status.applied_index.0).sum::<u64>();
            if applied.replace(now) != Some(now) {
                since = Instant::now();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether `statuses`, indexed by node, covers all replicas, and no replica has entries left to apply or receive.
    /// The statuses may be from different moments. That is safe because proposals have stopped, so any entry that could
    /// still be applied is already in one of these logs.
    fn have_applied_all(&self, statuses: &[Vec<GroupStatus>]) -> bool {
        let catalogs = usize::from(!matches!(self.nodes.first(), Some(Host::Groups(_))));
        let mut ends = FxHashMap::default();
        statuses.iter().all(|replicas| replicas.len() == self.groups as usize + catalogs)
            && statuses.iter().flatten().all(|replica| {
                let end = *ends.entry(replica.group).or_insert(replica.last_index);
                (replica.last_index, replica.applied_index) == (end, end)
            })
    }

    /// Shuts down all nodes in order. No proposal is in flight at this point.
    pub(super) fn shutdown(mut self) -> Result<(), ClusterError> {
        while !self.nodes.is_empty() {
            let node = self.nodes.remove(0);
            let id = node.node().id();
            node.shutdown().map_err(|source| ClusterError::CoreLost { node: id, source })?;
        }
        Ok(())
    }
}

/// Opens one node, pinned to dedicated CPUs. A node uses the first CPUs in the opening thread's affinity mask, which
/// would otherwise be the same for all nodes in this process.
fn open_node(
    config: NodeConfig,
    cpus: Option<NodeCpus>,
    options: NodeOptions,
    args: &BenchArgs,
    ledger: Arc<Ledger>,
) -> Result<Host, OpenError> {
    let node = config.node;
    let open = || {
        cpus.iter().for_each(NodeCpus::pin_this_thread);
        let builder = NodeBuilder::from_settings(config, options);
        let opened = match args.path {
            PathArg::Machine => builder.open(move |group| ledger.machine(node, group)),
            PathArg::Engine => builder.open_engines(move |group| Ok(RecordingEngine(ledger.machine(node, group)))),
            PathArg::Store => builder.open_store(Arc::new(RecordingStore { ledger, node })),
            #[cfg(feature = "cluster")]
            PathArg::Cluster | PathArg::Forwarded => {
                let config = partitions::config(args, builder.config());
                let store = RecordingPartitions::new(ledger, node);
                return raftyard_cluster::Cluster::open(builder, config, store).map(Host::Partitions);
            }
            #[cfg(not(feature = "cluster"))]
            PathArg::Cluster | PathArg::Forwarded => unreachable!("this build rejects the paths with partitions"),
        };
        Ok(Host::Groups(opened?))
    };
    std::thread::scope(|scope| scope.spawn(open).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_node::errors::ProposeError;
    use raftyard_node::machine::StateMachineFactory;
    use raftyard_node::{Commands, Responses, StateMachine};
    use std::net::SocketAddr;
    use std::sync::Barrier;

    const SERVES: GroupId = GroupId(1);
    const HOLDS_UP: GroupId = GroupId(2);

    /// Opens a node's state machines. On the second node, the second group's state machine stalls the core between two
    /// waits on the barrier.
    struct Machines(NodeId, Arc<Ledger>, Arc<Barrier>);

    struct BlockingMachine(Option<Arc<Barrier>>);

    impl StateMachineFactory for Machines {
        fn open(&self, group: GroupId) -> Box<dyn StateMachine> {
            match group {
                SERVES => Box::new(self.1.machine(self.0, group)),
                _ => Box::new(BlockingMachine((self.0 == NodeId(2)).then(|| Arc::clone(&self.2)))),
            }
        }
    }

    impl StateMachine for BlockingMachine {
        fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
            for barrier in commands.flat_map(|_| [&self.0; 2]).flatten() {
                barrier.wait();
            }
        }
    }

    /// The second node stalls while its leader receives commands, until their callers have timed out.
    #[test]
    fn replicas_are_compared_only_after_applying_timed_out_commands() {
        let program = std::env::current_exe().expect("this program");
        let beside = program.parent().expect("a target folder, which is on a disk");
        let scratch = tempfile::tempdir_in(beside).expect("a directory");
        let (ledger, barrier) = (Ledger::new(2, 1, None), Arc::new(Barrier::new(2)));
        let listen = ports::free_runs(2, 1).expect("free ports");
        let peers = (1..).map(NodeId).zip(listen).collect::<BTreeMap<_, _>>();
        let open = |(&node, &listen): (&NodeId, &SocketAddr)| {
            let data_dir = scratch.path().join(node.to_string());
            let config =
                NodeConfig { node, data_dir, listen, peers: peers.clone(), pin: false, ..NodeConfig::default() };
            NodeBuilder::from_settings(config, NodeOptions::default())
                .open(Machines(node, Arc::clone(&ledger), Arc::clone(&barrier)))
                .expect("it starts")
        };
        let nodes = peers.iter().map(open).collect::<Vec<_>>();
        let handles = nodes.iter().flat_map(|node| [SERVES, HOLDS_UP].map(|group| node.group(group))).collect();
        let cluster = Cluster { nodes: nodes.into_iter().map(Host::Groups).collect(), groups: 2, handles };
        let (mut progress, interrupt) = (Progress::new(), Interrupt::listen().expect("signals"));
        cluster.create_groups(&mut progress, &interrupt).expect("created");
        let leaders = cluster.wait_for_leaders(&mut progress, &interrupt).expect("elected");

        let served_by_first = || cluster.handle(0, 0).status().wait().is_ok_and(|it| it.leader == Some(NodeId(1)));
        while !served_by_first() {
            std::thread::sleep(POLL_INTERVAL);
        }
        drop(cluster.handle(leaders[1], 1).propose("stand still"));
        barrier.wait();
        let late = [(); 10].map(|()| cluster.handle(0, 0).propose(vec![0; 8]));
        for answer in late.map(|answer| answer.wait()) {
            assert!(matches!(answer, Err(ProposeError::Unknown(_))), "{answer:?}");
        }
        barrier.wait();
        cluster.wait_for_replicas(ELECTION_WAIT_MAX, &interrupt);
        let applied = ledger.take().iter().map(|sequence| sequence.operations.len()).collect::<Vec<_>>();
        assert_eq!(applied, [10, 10]);
        cluster.shutdown().expect("no core was lost");
    }
}
