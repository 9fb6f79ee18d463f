//! An in-process cluster whose state machines report when they applied each command.

use crate::Failure;
use crate::Options;
use raftyard::settings::NodeConfig;
use raftyard::{Configuration, GroupConfig, GroupHandle, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId};
use raftyard_benches::clock::Clock;
use raftyard_testkit::{TIMEOUT, free_addresses, poll_within};
use std::collections::BTreeMap;
use tempfile::TempDir;

pub(crate) struct Testbed {
    /// `None` while a node is down.
    nodes: Vec<Option<Node>>,
    /// The configuration of each node, for restarts.
    configs: Vec<NodeConfig>,
    /// Indexed by group, then by node.
    handles: Vec<Vec<GroupHandle>>,
    /// For each group, the index of its initial leader.
    pub(crate) leaders: Vec<usize>,
    _dir: TempDir,
}

impl Testbed {
    /// Opens single-core nodes with the limits of `config`, and creates all groups.
    pub(crate) fn open(options: &Options, config: &NodeConfig) -> Result<Testbed, Failure> {
        Testbed::open_with(options, config, |config| {
            Ok(NodeBuilder::from_settings(config, Default::default()).open(|_| Clock)?)
        })
    }

    /// Like `open`, but the caller opens each node and so chooses the state machines.
    pub(crate) fn open_with(
        options: &Options,
        config: &NodeConfig,
        open: impl Fn(NodeConfig) -> Result<Node, Failure>,
    ) -> Result<Testbed, Failure> {
        let dir = tempfile::Builder::new().prefix("raftyard-pressure-").tempdir_in(&options.dir)?;
        let peers: BTreeMap<_, _> = (1..).map(NodeId).zip(free_addresses(options.nodes as usize)).collect();
        let configs = peers.iter().map(|(&node, &listen)| {
            let data_dir = dir.path().join(format!("node-{node}"));
            let config = NodeConfig { node, data_dir, listen, peers: peers.clone(), pin: false, ..config.clone() };
            config.with_segment_bytes(options.segment_mib << 20)
        });
        let configs: Vec<NodeConfig> = configs.collect();
        let nodes: Vec<Node> = configs.iter().cloned().map(open).collect::<Result<_, _>>()?;
        let members = (1..=options.nodes).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) }).collect();
        let configuration = Configuration::new(members)?;
        let group = |id| GroupConfig {
            group: GroupId(id),
            configuration: configuration.clone(),
            preferred_leader: Some(NodeId(id % options.nodes + 1)),
        };
        let created: Vec<_> =
            nodes.iter().map(|node| node.create_groups((1..=options.groups).map(group).collect())).collect();
        created.into_iter().try_for_each(|created| created.wait())?;
        let handles = (1..=options.groups).map(GroupId);
        let handles = handles.map(|group| nodes.iter().map(|node| node.group(group)).collect()).collect();
        let nodes = nodes.into_iter().map(Some).collect();
        let mut testbed = Testbed { nodes, configs, handles, leaders: Vec::new(), _dir: dir };
        let leaders = poll_within(TIMEOUT, || testbed.find_leaders().transpose());
        testbed.leaders = leaders.ok_or("some groups have no leader")??;
        Ok(testbed)
    }

    /// Returns the index of each group's leader, or `None` if a group has no leader yet.
    fn find_leaders(&self) -> Result<Option<Vec<usize>>, Failure> {
        let mut leaders = vec![None; self.handles.len()];
        for status in self.nodes().next().ok_or("no node is up")?.statuses().wait()? {
            leaders[status.group.0 as usize - 1] = status.leader.map(|node| node.0 as usize - 1);
        }
        Ok(leaders.into_iter().collect())
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    /// Number of nodes, including stopped nodes.
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Shuts a node down. Its peers see the connections close, as they would if it were killed.
    pub(crate) fn stop(&mut self, node: usize) -> Result<(), Failure> {
        Ok(self.nodes[node].take().ok_or("the node is down")?.shutdown()?)
    }

    pub(crate) fn start(&mut self, node: usize) -> Result<(), Failure> {
        let opened = NodeBuilder::from_settings(self.configs[node].clone(), Default::default()).open(|_| Clock)?;
        for (handles, group) in self.handles.iter_mut().zip(1..) {
            handles[node] = opened.group(GroupId(group));
        }
        self.nodes[node] = Some(opened);
        Ok(())
    }

    /// Returns the number of groups with a leader, and how many of those leaders are not the preferred leader.
    pub(crate) fn led(&self) -> Result<(usize, usize), Failure> {
        let (mut led, mut for_others) = (0, 0);
        for node in self.nodes() {
            for core in node.load().wait()? {
                led += core.leads;
                for_others += core.leads_for_others;
            }
        }
        Ok((led, for_others))
    }

    /// Returns a node's handle to a group. Both indexes start at 0.
    pub(crate) fn handle(&self, group: usize, node: usize) -> &GroupHandle {
        &self.handles[group][node]
    }

    pub(crate) fn shutdown(self) -> Result<(), Failure> {
        for node in self.nodes.into_iter().flatten() {
            node.shutdown()?;
        }
        Ok(())
    }
}
