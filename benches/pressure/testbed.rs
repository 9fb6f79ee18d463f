//! The groups of an in-process cluster, whose state machines report when they applied each command.

use crate::Failure;
use crate::Options;
use raftyard::settings::NodeConfig;
use raftyard::{GroupHandle, GroupId, Node, NodeBuilder, NodeId};
use raftyard_benches::clock::Clock;
use raftyard_benches::cluster::{Cluster, group_configs};
use raftyard_testkit::{TIMEOUT, free_addresses, poll_within};
use std::path::Path;

pub(crate) struct Testbed {
    cluster: Cluster<Node>,
    /// The settings that all nodes share, for restarts.
    config: NodeConfig,
    /// Indexed by group, then by node.
    handles: Vec<Vec<GroupHandle>>,
    /// For each group, the index of its initial leader.
    pub(crate) leaders: Vec<usize>,
}

impl Testbed {
    /// Opens single-core nodes with the limits of `config`, and creates all groups.
    pub(crate) fn open(options: &Options, config: &NodeConfig) -> Result<Testbed, Failure> {
        Testbed::open_with(options, config, |builder, _| Ok(builder.open(|_| Clock)?))
    }

    /// Like `open`, but the caller opens each node and so chooses the state machines. `open` also receives the node's
    /// data directory.
    pub(crate) fn open_with(
        options: &Options,
        config: &NodeConfig,
        open: impl Fn(NodeBuilder, &Path) -> Result<Node, Failure>,
    ) -> Result<Testbed, Failure> {
        let config = config.clone().with_segment_bytes(options.segment_mib << 20);
        let mut cluster = Cluster::new(&options.dir, free_addresses(options.nodes as usize))?;
        cluster.start_all(|args| open(args.builder(config.clone()), &args.dir))?;

        let preferred_leader = |group: GroupId| Some(NodeId(group.0 % options.nodes + 1));
        let groups = group_configs(1..=options.groups, 1..=options.nodes, preferred_leader)?;
        let created: Vec<_> = cluster.nodes().map(|node| node.create_groups(groups.clone())).collect();
        created.into_iter().try_for_each(|created| created.wait())?;

        let handles_of = |group| cluster.nodes().map(|node| node.group(GroupId(group))).collect();
        let handles = (1..=options.groups).map(handles_of).collect();
        let mut testbed = Testbed { cluster, config, handles, leaders: Vec::new() };

        let leaders = poll_within(TIMEOUT, || testbed.find_leaders().transpose());
        testbed.leaders = leaders.ok_or("some groups have no leader")??;
        Ok(testbed)
    }

    /// Returns the index of each group's leader, or `None` if a group has no leader yet.
    fn find_leaders(&self) -> Result<Option<Vec<usize>>, Failure> {
        let mut leaders = vec![None; self.handles.len()];
        for status in self.cluster.node(0)?.statuses().wait()? {
            leaders[status.group.0 as usize - 1] = status.leader.map(|node| node.0 as usize - 1);
        }
        Ok(leaders.into_iter().collect())
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.cluster.nodes()
    }

    /// Number of nodes, including stopped nodes.
    pub(crate) fn len(&self) -> usize {
        self.cluster.addresses().len()
    }

    pub(crate) fn stop(&mut self, node: usize) -> Result<(), Failure> {
        self.cluster.stop(node)
    }

    pub(crate) fn start(&mut self, node: usize) -> Result<(), Failure> {
        self.cluster.start(node, |args| Ok(args.builder(self.config.clone()).open(|_| Clock)?))?;

        let opened = self.cluster.node(node)?;
        for (handles, group) in self.handles.iter_mut().zip(1..) {
            handles[node] = opened.group(GroupId(group));
        }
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
        self.cluster.shutdown()
    }
}
