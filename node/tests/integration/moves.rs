//! Moves groups between the cores of real nodes under write load. No proposal may be rejected, lost or applied twice. The tests
//! print the pause that a move causes (`cargo test -p raftyard-node --release --test integration moves:: -- --nocapture`).

use crate::support::echo::echo_cluster;
use raftyard::cores::{CoreId, default_core_of};
use raftyard::errors::{ControlError, NotProposed, ProposeError};
use raftyard::requests::MemberChange;
use raftyard::{GroupConfig, GroupHandle, GroupId, Member, Node, NodeId, ReplicaId};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::eventually;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const GROUP: GroupId = GroupId(1);

/// Starts nodes with two cores each.
fn start(size: u64) -> Cluster {
    echo_cluster(size)
        .with_default_timeouts()
        .with_config(|config| (config.cores, config.heartbeat_interval) = (2, Duration::from_millis(50)))
        .started()
}

/// Starts nodes that all have a replica of [`GROUP`].
fn start_with_group(size: u64) -> Cluster {
    let (cluster, config) = (start(size), group_config(GROUP, &Vec::from_iter(1..=size), &[]));
    cluster.create_group(&GroupConfig { preferred_leader: Some(NodeId(1)), ..config });
    cluster
}

/// Decodes the number of preceding commands from a response.
fn count_in(response: &[u8]) -> u64 {
    u64::from_le_bytes(*response.first_chunk().expect("eight bytes"))
}

/// Applies exactly one command on node 1, and returns the number of preceding commands.
fn propose(cluster: &Cluster, group: GroupId) -> u64 {
    eventually("a leader", || match cluster.group(1, group).propose("x").wait() {
        Ok(applied) => Some(count_in(&applied.response)),
        Err(ProposeError::NotProposed(NotProposed::NotLeader { .. })) => None,
        Err(error) => panic!("{error}"),
    })
}

#[test]
fn statuses_list_a_moving_group_exactly_once() {
    let cluster = start_with_group(1);
    let node = cluster.node(1);
    std::thread::scope(|scope| {
        let mover = scope.spawn(|| {
            (0..100).for_each(|round| node.move_group(GROUP, CoreId(round % 2)).wait().expect("the group moves"));
        });
        while !mover.is_finished() {
            assert_eq!(node.statuses().wait().expect("the node is running").len(), 1);
        }
    });
}

/// Proposes commands sequentially until `stop` is set. Records the time and value of each response.
fn load(handles: &[GroupHandle], stop: &AtomicBool, responses: &Mutex<Vec<(Instant, u64)>>) {
    let mut leader = 0;
    while !stop.load(Ordering::Relaxed) {
        match handles[leader].propose(vec![7; 100]).wait() {
            Ok(applied) => {
                let count = count_in(&applied.response);
                responses.lock().expect("the lock is not poisoned").push((Instant::now(), count));
            }
            Err(ProposeError::NotProposed(NotProposed::NotLeader { .. })) => leader = (leader + 1) % handles.len(),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Moves each node's replica back and forth between two cores. Returns the start and end time of each move.
fn moves(nodes: &[&Node], rounds: usize) -> Vec<(Instant, Instant)> {
    let mut moved = Vec::new();
    for round in 0..rounds {
        let node = nodes[round % nodes.len()];
        let to = CoreId(1 - node.core_of(GROUP).0);
        let started = Instant::now();
        node.move_group(GROUP, to).wait().expect("moved");
        moved.push((started, Instant::now()));
        assert_eq!(node.core_of(GROUP), to);
        std::thread::sleep(Duration::from_millis(5));
    }
    moved
}

fn under_load(cluster: &Cluster, rounds: usize) {
    let nodes: Vec<&Node> = cluster.nodes().collect();
    let handles: Vec<_> = nodes.iter().map(|node| node.group(GROUP)).collect();
    let (stop, responses) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    let moved = std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| load(&handles, &stop, &responses));
        }
        // Wait until there is a leader and the load is running.
        while responses.lock().expect("the lock is not poisoned").len() < 100 {
            std::thread::sleep(Duration::from_millis(1));
        }
        let moved = moves(&nodes, rounds);
        stop.store(true, Ordering::Relaxed);
        moved
    });
    let mut responses = responses.into_inner().expect("the lock is not poisoned");
    responses.sort_unstable();
    let mut counts: Vec<u64> = responses.iter().map(|(_, count)| *count).collect();
    counts.sort_unstable();
    assert!(counts.iter().copied().eq(0..counts.len() as u64), "each command was applied once");
    // The pause of a move is the longest gap between responses that overlaps the move.
    let gaps: Vec<_> = responses.windows(2).map(|pair| (pair[0].0, pair[1].0)).collect();
    let pause = |(started, ended): &(Instant, Instant)| {
        let overlapping = gaps.iter().filter(|(from, to)| from <= ended && to >= started);
        overlapping.map(|(from, to)| to.duration_since(*from)).max().unwrap_or_default()
    };
    let mut pauses: Vec<Duration> = moved.iter().map(pause).collect();
    pauses.sort_unstable();
    let mut usual: Vec<Duration> = gaps.iter().map(|(from, to)| to.duration_since(*from)).collect();
    usual.sort_unstable();
    println!(
        "{} nodes, {} moves, {} responses: a pause of {:?} (p50), {:?} (max); normal gap between responses {:?} (p50), {:?} (p99)",
        nodes.len(),
        moved.len(),
        responses.len(),
        pauses[pauses.len() / 2],
        pauses[pauses.len() - 1],
        usual[usual.len() / 2],
        usual[usual.len() * 99 / 100],
    );
}

#[test]
fn a_group_of_one_node_moves_under_load() {
    let cluster = start_with_group(1);
    under_load(&cluster, 60);
    let none = cluster.node(1).move_group(GROUP, CoreId(2)).wait();
    assert_eq!(none, Err(ControlError::NoSuchCore { core: CoreId(2), cores: 2 }));
}

#[test]
fn the_replicas_of_three_nodes_move_under_load() {
    under_load(&start_with_group(3), 60);
}

#[test]
fn core_assignment_survives_a_restart() {
    let mut cluster = start_with_group(1);
    let to = CoreId(1 - cluster.node(1).core_of(GROUP).0);
    for count in 0..10 {
        assert_eq!(propose(&cluster, GROUP), count);
    }
    cluster.node(1).move_group(GROUP, to).wait().expect("moved");
    cluster.stop(1);
    cluster.start(1);
    assert_eq!(propose(&cluster, GROUP), 10);
    assert_eq!(cluster.node(1).core_of(GROUP), to);
}

/// After a restart with more or fewer cores, the groups are redistributed and keep their state.
#[test]
fn groups_are_redistributed_when_the_core_count_changes() {
    const GROUPS: u64 = 40;
    let mut cluster = start(1);
    let groups = || (1..=GROUPS).map(GroupId);
    cluster.create_groups(&Vec::from_iter(groups().map(|group| group_config(group, &[1], &[]))));
    for (round, cores) in (0..).zip([2, 1, 2, 2]) {
        if round > 0 {
            cluster.config_mut(1).cores = cores;
            cluster.start(1);
        }
        for group in groups() {
            assert_eq!(propose(&cluster, group), round, "group {group} in round {round}");
        }
        let used_cores: BTreeSet<CoreId> = groups().map(|group| cluster.node(1).core_of(group)).collect();
        assert_eq!(used_cores.len(), usize::from(cores));
        cluster.stop(1);
    }
}

/// The log of the previous core keeps the record of the removal. A new replica on that core would never hear from its leader.
#[test]
fn a_removed_group_can_be_joined_again_after_the_number_of_cores_has_changed() {
    let group = (1..).map(GroupId).find(|group| default_core_of(*group, 2) != default_core_of(*group, 3));
    let (mut cluster, group) = (start(2), group.expect("most groups move"));
    cluster.create_group(&group_config(group, &[1], &[2]));
    propose(&cluster, group);
    cluster.node(2).remove_group_anyway(group).wait().expect("the replica is removed");
    cluster.stop(2);
    cluster.config_mut(2).cores = 3;
    cluster.start(2);

    assert!(cluster.node(2).join_group(group, ReplicaId(2)).wait().is_err(), "the id is used up");
    cluster.node(2).join_group(group, ReplicaId(3)).wait().expect("the id is new");
    let changes = [
        MemberChange::Remove(ReplicaId(2)),
        MemberChange::AddLearner(Member { replica: ReplicaId(3), node: NodeId(2) }),
    ];
    // The leader may be making the same change by itself, because node 2 has asked it to replace the old replica.
    eventually("the new replica is a member", || {
        let _ = cluster.group(1, group).change_membership(changes.into(), "").wait();
        cluster.group(1, group).status().wait().ok()?.configuration.node_of(ReplicaId(3))
    });
    eventually("contact with the leader", || cluster.group(2, group).status().wait().ok()?.leader);
    assert_eq!(cluster.node(2).core_of(group), default_core_of(group, 3));
}

#[test]
fn a_group_that_was_moved_and_removed_returns_to_its_default_core_with_its_id_used_up() {
    let mut cluster = start_with_group(1);
    let home = cluster.node(1).core_of(GROUP);
    cluster.node(1).move_group(GROUP, CoreId(1 - home.0)).wait().expect("the group moves");
    cluster.node(1).remove_group_anyway(GROUP).wait().expect("the replica is removed");
    for replica in [1, 2].map(ReplicaId) {
        cluster.stop(1);
        cluster.start(1);
        assert_eq!(cluster.node(1).join_group(GROUP, replica).wait().is_ok(), replica == ReplicaId(2));
        assert_eq!(cluster.node(1).core_of(GROUP), home);
    }
}

#[test]
fn alignment_applies_to_new_groups_and_stored_groups_stay_on_their_cores() {
    let mut cluster = start(2);
    let stored = [1, 2, 3, 4].map(GroupId);
    let new = [5, 6, 7, 8].map(GroupId);
    cluster.create_groups(&stored.map(|group| group_config(group, &[1], &[2])));

    cluster.stop(2);
    cluster.options_mut(2).placement_cores = Some(3);
    cluster.start(2);
    cluster.create_groups(&new.map(|group| group_config(group, &[1], &[2])));

    // A learner does not campaign, so its leader has to find it.
    for group in stored.into_iter().chain(new) {
        eventually("contact with the leader", || cluster.group(2, group).status().wait().ok()?.leader);
    }

    let is_on_default_core = |group: &GroupId| cluster.node(2).core_of(*group) == default_core_of(*group, 2);
    assert!(stored.iter().all(is_on_default_core));
    assert!(!new.iter().all(is_on_default_core));
}
