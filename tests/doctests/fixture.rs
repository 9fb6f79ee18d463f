// Setup code that the examples in the API documentation include in their hidden lines.

use raftyard::testing::TestCluster;
use raftyard::{
    Bytes, Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReadMode, ReplicaId, Responses,
    StateMachine,
};
use std::time::{Duration, Instant};

/// Counts its commands.
#[derive(Default)]
pub struct Counter(u64);

impl StateMachine for Counter {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for _ in commands {
            self.0 += 1;
            responses.push(self.0.to_string().into());
        }
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.0.to_string().into()
    }
}

pub fn open(cluster: &TestCluster, node: NodeId) -> Node {
    cluster.open(node, |_| Counter::default())
}

/// Returns a cluster of one node, which has no groups.
pub fn node() -> (TestCluster, Node) {
    let cluster = TestCluster::new(1);
    let node = open(&cluster, NodeId(1));
    (cluster, node)
}

/// Returns a cluster of two nodes. Only node 1 is running. It is the only member of group 1, and is ready to serve it.
pub fn leader() -> (TestCluster, Node) {
    let cluster = TestCluster::new(2);
    let node = open(&cluster, NodeId(1));
    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]).expect("one voter");
    let config = GroupConfig { group: GroupId(1), configuration, preferred_leader: None };
    node.create_group(config).wait().expect("the group is created");
    let started = Instant::now();
    while node.group(GroupId(1)).read(ReadMode::Index, "").wait().is_err() {
        assert!(started.elapsed() < Duration::from_secs(30), "the group has no leader");
        std::thread::sleep(Duration::from_millis(1));
    }
    (cluster, node)
}
