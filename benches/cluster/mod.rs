//! The cluster harness of all benchmarks. It gives the nodes their ids, directories and addresses, and starts and stops them.
//!
//! A [`Cluster<Node>`] runs its nodes in this process. A [`Cluster<Process>`] runs each node in a child process, which can be
//! killed, measured or limited separately. Each benchmark chooses its own settings and state machines.

mod process;

pub use process::{Process, serve};

use raftyard::settings::NodeConfig;
use raftyard::{Configuration, GroupConfig, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// An error that ends a benchmark.
pub type Failure = Box<dyn std::error::Error>;

/// The id, the directory and the peers of one node. A child process receives them as flags.
#[derive(Debug, clap::Args)]
pub struct NodeArgs {
    /// The node's id, which starts at 1.
    #[arg(long)]
    pub id: u64,
    /// The node's data directory.
    #[arg(long)]
    pub dir: PathBuf,
    /// The listen addresses of all nodes, starting with node 1.
    #[arg(long, value_delimiter = ',')]
    pub listen: Vec<SocketAddr>,
}

impl NodeArgs {
    /// Returns the address of the node `id`.
    pub fn address(&self, id: u64) -> SocketAddr {
        self.listen[id as usize - 1]
    }

    /// Returns a builder for this node, which takes its other settings from `config`.
    pub fn builder(&self, config: NodeConfig) -> NodeBuilder {
        let config = NodeConfig {
            node: NodeId(self.id),
            data_dir: self.dir.clone(),
            listen: self.address(self.id),
            peers: (1..).map(NodeId).zip(self.listen.iter().copied()).collect(),
            // The nodes share a host.
            pin: false,
            ..config
        };

        NodeBuilder::from_settings(config, Default::default())
    }
}

/// The nodes of a benchmark and their temporary directory. The node at index 0 has the id 1.
pub struct Cluster<N> {
    /// A node is `None` while it is stopped. This field comes first, so that the nodes stop before their files disappear.
    nodes: Vec<Option<N>>,
    addresses: Vec<SocketAddr>,
    dir: TempDir,
}

impl<N> Cluster<N> {
    /// Creates a cluster of stopped nodes, with one node for each address. Its files are in a new directory in `parent`.
    pub fn new(parent: &Path, addresses: Vec<SocketAddr>) -> Result<Cluster<N>, Failure> {
        let dir = tempfile::Builder::new().prefix("raftyard-bench-").tempdir_in(parent)?;
        let nodes = addresses.iter().map(|_| None).collect();

        Ok(Cluster { nodes, addresses, dir })
    }

    /// Returns the listen addresses of all nodes, including stopped nodes.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the arguments of a node, which are the same at each start.
    pub fn args(&self, index: usize) -> NodeArgs {
        let id = index as u64 + 1;

        NodeArgs { id, dir: self.dir.path().join(format!("node-{id}")), listen: self.addresses.clone() }
    }

    /// Starts a stopped node with `open`.
    pub fn start(&mut self, index: usize, open: impl FnOnce(&NodeArgs) -> Result<N, Failure>) -> Result<(), Failure> {
        self.nodes[index] = Some(open(&self.args(index))?);
        Ok(())
    }

    /// Starts all nodes with `open`. They must be stopped.
    pub fn start_all(&mut self, open: impl Fn(&NodeArgs) -> Result<N, Failure>) -> Result<(), Failure> {
        (0..self.nodes.len()).try_for_each(|index| self.start(index, &open))
    }

    /// Returns a node, or an error if it is stopped.
    pub fn node(&self, index: usize) -> Result<&N, Failure> {
        self.nodes[index].as_ref().ok_or_else(|| stopped(index))
    }

    /// Returns the running nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &N> {
        self.nodes.iter().flatten()
    }
}

impl Cluster<Node> {
    /// Shuts a node down. Its peers see the connections close, as they would if it were killed.
    pub fn stop(&mut self, index: usize) -> Result<(), Failure> {
        let node = self.nodes[index].take().ok_or_else(|| stopped(index))?;
        Ok(node.shutdown()?)
    }

    /// Shuts all running nodes down, and deletes their files.
    pub fn shutdown(mut self) -> Result<(), Failure> {
        Ok(self.nodes.drain(..).flatten().try_for_each(Node::shutdown)?)
    }
}

/// Configures groups whose voters are on the nodes `voters`. Each replica has the id of its node.
pub fn group_configs(
    groups: impl IntoIterator<Item = u64>,
    voters: impl IntoIterator<Item = u64>,
    preferred_leader: impl Fn(GroupId) -> Option<NodeId>,
) -> Result<Vec<GroupConfig>, Failure> {
    let members = voters.into_iter().map(|id| Member { replica: ReplicaId(id), node: NodeId(id) });
    let configuration = Configuration::new(members.collect())?;

    let config =
        |group| GroupConfig { group, configuration: configuration.clone(), preferred_leader: preferred_leader(group) };
    Ok(groups.into_iter().map(GroupId).map(config).collect())
}

fn stopped(index: usize) -> Failure {
    format!("node {} is stopped", index + 1).into()
}
