//! Members that are listed on placeholders, and that each replica binds to their nodes later.

use crate::harness::{SimCluster, group_on_core, member, try_response};
use bytes::Bytes;
use raftyard_raft::{Configuration, LogPosition, Member, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::Request;
use std::time::Duration;

const ELECTIONS: Duration = Duration::from_millis(800);

fn unbound(id: u64) -> Member {
    Member { replica: ReplicaId(id), node: NodeId(id).placeholder() }
}

fn unbound_trio() -> SimCluster {
    let mut cluster = SimCluster::new(3);
    let configuration = Configuration::new((1..=3).map(unbound).collect()).expect("distinct nodes");
    let config = GroupConfig { group: group_on_core(0), configuration, preferred_leader: None };

    for node in cluster.nodes() {
        let created =
            cluster.request((node, CoreId(0)), |reply| Request::CreateGroup { config: config.clone(), reply });
        cluster.advance(Duration::from_millis(20));
        assert_eq!(created.try_recv(), Ok(Ok(())));
    }
    cluster
}

fn bind(cluster: &mut SimCluster, on: u64, member: Member) {
    let group = group_on_core(0);
    drop(cluster.request((NodeId(on), CoreId(0)), |reply| Request::BindMember { group, member, reply }));
}

fn connect(cluster: &mut SimCluster, nodes: &[u64]) {
    for &on in nodes {
        nodes.iter().for_each(|&id| bind(cluster, on, member(id)));
    }
    cluster.advance(ELECTIONS);
}

/// Proposes a command on every node, and returns the position at which it was acknowledged.
fn write(cluster: &mut SimCluster) -> Option<LogPosition> {
    let proposals: Vec<_> = cluster.nodes().map(|node| cluster.propose(node, group_on_core(0))).collect();
    cluster.advance(Duration::from_millis(50));

    let applied = proposals.iter().find_map(|proposal| try_response(proposal)?.ok())?;
    Some(LogPosition { index: applied.index, term: applied.term })
}

fn node_of(cluster: &SimCluster, on: u64, replica: u64) -> Option<NodeId> {
    cluster.raft(NodeId(on), group_on_core(0))?.configuration().node_of(ReplicaId(replica))
}

#[test]
fn member_counts_only_after_both_sides_have_bound_each_other() {
    let mut cluster = unbound_trio();
    (1..=3).for_each(|id| bind(&mut cluster, 1, member(id)));
    cluster.advance(ELECTIONS);
    assert_eq!(write(&mut cluster), None);

    connect(&mut cluster, &[1, 2]);
    let first = write(&mut cluster).expect("two members are a majority");
    assert_eq!(cluster.last_index(NodeId(3), group_on_core(0)), 0);

    // A binding needs no leader.
    cluster.isolate(NodeId(2));
    cluster.advance(ELECTIONS);
    connect(&mut cluster, &[1, 3]);
    assert!(write(&mut cluster).is_some_and(|second| second.index > first.index));
}

#[test]
fn member_is_bound_once_and_only_to_a_node_of_its_placeholder() {
    let mut cluster = unbound_trio();

    for node in [3, 2, 5 << 32 | 2] {
        bind(&mut cluster, 1, Member { replica: ReplicaId(2), node: NodeId(node) });
    }
    assert_eq!(node_of(&cluster, 1, 2), Some(NodeId(2)));
}

#[test]
fn binding_survives_a_change_by_a_leader_that_lacks_it() {
    let mut cluster = unbound_trio();
    connect(&mut cluster, &[1, 2]);

    let group = group_on_core(0);
    let (leader, _) = cluster.leader(group).expect("two members are a majority");
    let follower = 3 - leader.0;
    bind(&mut cluster, follower, member(3));

    let changes = vec![MemberChange::AddLearner(unbound(4))];
    let change = |reply| Request::ChangeMembership { group, changes, context: Bytes::new(), reply };
    let _changed = cluster.request((leader, CoreId(0)), change);
    cluster.advance(Duration::from_millis(50));

    assert_eq!(node_of(&cluster, follower, 4), Some(unbound(4).node));
    assert_eq!(node_of(&cluster, follower, 3), Some(NodeId(3)));
}

#[test]
fn acknowledged_writes_survive_random_bindings_and_restarts() {
    for seed in 0..4 {
        let mut cluster = unbound_trio();
        let mut acknowledged = Vec::new();

        for step in 0..60 {
            let random = xxhash_rust::xxh3::xxh3_64(&[seed, step]).to_le_bytes().map(u64::from);
            let node = random[0] % 3 + 1;

            if random[1] % 8 == 0 {
                cluster.kill(NodeId(node));
                cluster.start(NodeId(node));
            } else {
                bind(&mut cluster, node, member(random[2] % 3 + 1));
            }
            acknowledged.extend(write(&mut cluster));
        }
        assert!(!acknowledged.is_empty(), "seed {seed}");

        connect(&mut cluster, &[1, 2, 3]);
        for node in cluster.nodes() {
            let raft = cluster.raft(node, group_on_core(0)).expect("the replica runs");
            let has = |write: &LogPosition| raft.base_at(write.index).is_some_and(|base| base.position == *write);
            assert!(acknowledged.iter().all(has), "seed {seed}, node {node}");
        }
    }
}
