//! Leader balancing: leadership returns to the preferred nodes gradually, and only after they have been healthy for a
//! while.

use crate::harness::{SimCluster, fail_replica, three_replicas_in};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{GroupId, MemberChange, NodeId, ReplicaId, Term};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::CoreStatus;
use raftyard_runtime::request::{NotProposed, ProposeError, Request};
use std::collections::BTreeMap;
use std::time::Duration;

const GROUPS: u64 = 600;
/// How long a node must be in contact, and a leader must have led, before a transfer: five election timeouts.
const HEALTHY_AFTER: Duration = Duration::from_secs(1);

fn leaders(cluster: &SimCluster) -> BTreeMap<u64, NodeId> {
    let leaders = (1..=GROUPS).filter_map(|group| Some((group, cluster.leader(GroupId(group))?.0)));
    leaders.collect()
}

/// The number of groups whose leader differs from `before`.
fn changed(cluster: &SimCluster, before: &BTreeMap<u64, NodeId>) -> usize {
    leaders(cluster).iter().filter(|(group, node)| before[*group] != **node).count()
}

fn led_by(cluster: &SimCluster, node: u64) -> usize {
    leaders(cluster).values().filter(|leader| leader.0 == node).count()
}

fn cluster_with_groups(handovers_per_second: u32) -> SimCluster {
    with_groups(SimCluster::with_balancing(3, handovers_per_second))
}

fn with_groups(mut cluster: SimCluster) -> SimCluster {
    (1..=GROUPS).map(GroupId).for_each(|group| cluster.create_group(group));
    cluster.advance(Duration::from_millis(500));
    assert_eq!(leaders(&cluster).len() as u64, GROUPS);
    cluster
}

/// Returns the status of each core of a node.
fn statuses(cluster: &mut SimCluster, node: NodeId) -> Vec<CoreStatus> {
    let addrs: Vec<_> = cluster.cores.keys().copied().filter(|addr| addr.0 == node).collect();
    let results = addrs.into_iter().map(|addr| {
        let (reply, response) = oneshot::channel();
        cluster.input(addr, Input::Mail(Request::Load { reply }));
        cluster.advance(Duration::from_millis(1));
        response.try_recv().expect("the reply arrives in the same turn").expect("the core is running").remove(0)
    });
    results.collect()
}

#[test]
fn a_restarted_node_gradually_regains_the_groups_that_it_led() {
    let mut cluster = cluster_with_groups(50);
    let before = leaders(&cluster);
    cluster.kill(NodeId(1));
    cluster.advance(Duration::from_secs(2));
    assert_eq!(leaders(&cluster).len() as u64, GROUPS, "the others took over");
    let for_others = |cluster: &mut SimCluster| -> usize {
        [2, 3].iter().flat_map(|&node| statuses(cluster, NodeId(node))).map(|status| status.leads_for_others).sum()
    };
    let displaced = for_others(&mut cluster);
    assert_eq!(displaced, before.values().filter(|node| node.0 == 1).count());
    cluster.start(NodeId(1));
    cluster.advance(HEALTHY_AFTER - Duration::from_millis(50));
    assert_eq!(led_by(&cluster, 1), 0, "the node has not been healthy for long enough");
    cluster.advance(Duration::from_millis(1_050));
    let soon = led_by(&cluster, 1);
    // Two nodes with two cores each transfer fifty groups per second and core.
    assert!((50..=220).contains(&soon), "{soon} groups returned within a second");
    cluster.advance(Duration::from_secs(2));
    assert_eq!(changed(&cluster, &before), 0);
    assert_eq!(for_others(&mut cluster), 0);
    let leads: usize =
        [1, 2, 3].iter().flat_map(|&n| statuses(&mut cluster, NodeId(n))).map(|status| status.leads).sum();
    assert_eq!(leads as u64, GROUPS);
}

#[test]
fn a_flapping_node_waits_longer_for_its_groups_each_time() {
    // Simulating the default pause would take longer than any other test.
    const PAUSE: Duration = Duration::from_secs(10);
    assert_eq!(CoreConfig::default().handover_pause, Duration::from_secs(60));
    let mut cluster = with_groups(SimCluster::with_config(3, |config| {
        (config.leader_handovers_per_second, config.handover_pause) = (1_000, PAUSE)
    }));
    cluster.advance(HEALTHY_AFTER);
    let all = led_by(&cluster, 1);
    for backoff in [HEALTHY_AFTER, PAUSE, PAUSE * 2] {
        cluster.kill(NodeId(1));
        cluster.advance(Duration::from_millis(500));
        cluster.start(NodeId(1));
        // Subtract the time that the node was down and needed to reconnect.
        cluster.advance(backoff - Duration::from_millis(600));
        assert_eq!(led_by(&cluster, 1), 0, "the node must wait for {backoff:?}");
        cluster.advance(Duration::from_secs(2));
        assert_eq!(led_by(&cluster, 1), all, "the node has waited for {backoff:?}");
    }
}

#[test]
fn the_groups_of_a_node_that_stays_down_are_spread_over_the_other_nodes() {
    let mut cluster = cluster_with_groups(1_000);
    cluster.kill(NodeId(2));
    cluster.advance(Duration::from_secs(1));
    let elected = leaders(&cluster);
    cluster.advance(Duration::from_secs(5));
    assert_eq!(changed(&cluster, &elected), 0, "the node may return soon");
    // Node 1 leads all groups until node 3 is healthy again.
    cluster.kill(NodeId(3));
    cluster.start(NodeId(3));
    cluster.advance(Duration::from_secs(5));
    let own = led_by(&cluster, 3) as u64;
    assert!((GROUPS * 3 / 10..GROUPS * 4 / 10).contains(&own), "node 3 leads {own}");
    cluster.advance(Duration::from_secs(30));
    let share = led_by(&cluster, 3) as u64;
    assert!((GROUPS * 4 / 10..GROUPS * 6 / 10).contains(&share), "node 3 leads {share}");
}

#[test]
fn leaders_do_not_move_if_balancing_is_disabled() {
    let mut cluster = cluster_with_groups(0);
    cluster.kill(NodeId(1));
    cluster.advance(Duration::from_secs(1));
    let elected = leaders(&cluster);
    cluster.start(NodeId(1));
    cluster.advance(Duration::from_secs(5));
    assert_eq!(changed(&cluster, &elected), 0);
}

#[test]
fn the_preferred_leader_persists_across_restarts() {
    let mut cluster = SimCluster::with_balancing(3, 50);
    let group = GroupId(1);
    cluster.create_group(group);
    cluster.advance(Duration::from_millis(500));
    let (node, _) = cluster.leader(group).expect("the group has a leader");
    let preferred = NodeId(node.0 % 3 + 1);
    let changes = vec![MemberChange::PreferLeader(ReplicaId(preferred.0))];
    let (reply, changed) = oneshot::channel();
    let request = Request::ChangeMembership { group, changes, context: Bytes::new(), reply };
    cluster.input((node, core_of(group, 2)), Input::Mail(request));
    cluster.advance(HEALTHY_AFTER + Duration::from_millis(100));
    assert!(changed.try_recv().expect("the request has completed").is_ok());
    assert_eq!(cluster.leader(group).map(|(leader, _)| leader), Some(preferred));
    // The preference is not set again after the restart.
    (1..=3).for_each(|node| cluster.kill(NodeId(node)));
    [node.0, 6 - node.0 - preferred.0, preferred.0].into_iter().for_each(|node| {
        cluster.start(NodeId(node));
        cluster.advance(Duration::from_secs(1));
    });
    assert_ne!(
        cluster.leader(group).map(|(leader, _)| leader),
        Some(preferred),
        "the other nodes do not wait for the preferred leader"
    );
    cluster.advance(HEALTHY_AFTER + Duration::from_millis(100));
    assert_eq!(cluster.leader(group).map(|(leader, _)| leader), Some(preferred));
}

#[test]
fn a_busy_group_is_transferred_after_a_delay_despite_its_proposals() {
    let mut cluster = SimCluster::with_balancing(3, 50);
    let group = GroupId(1);
    cluster.create_group(group);
    cluster.advance(Duration::from_millis(500));
    let (first, _) = cluster.leader(group).expect("the group has a leader");
    let to = NodeId(first.0 % 3 + 1);
    cluster.transfer(first, group, to);
    cluster.advance(Duration::from_millis(5));
    let start = cluster.now;
    loop {
        let response = cluster.propose(to, group);
        cluster.advance(Duration::from_millis(1));
        match response.try_recv().expect("the request has completed") {
            Ok(_) => assert!(cluster.now.since(start) < HEALTHY_AFTER * 7, "the leadership was never transferred"),
            Err(rejected) => {
                assert_eq!(rejected, ProposeError::NotProposed(NotProposed::NotLeader { leader: Some(first) }));
                break;
            }
        }
    }
    assert!(cluster.now.since(start) > HEALTHY_AFTER * 5);
    assert_eq!(cluster.leader(group).map(|(leader, _)| leader), Some(first));
}

#[test]
fn a_proposal_during_a_transfer_learns_the_new_leader() {
    let mut cluster = SimCluster::new(3);
    let group = GroupId(1);
    cluster.create_group(group);
    cluster.advance(Duration::from_millis(500));
    let (node, _) = cluster.leader(group).expect("the group has a leader");
    let before = cluster.propose(node, group);
    let to = NodeId(node.0 % 3 + 1);
    let transferred = cluster.transfer(node, group, to);
    let during = cluster.propose(node, group);
    cluster.advance(Duration::from_millis(1));
    assert_eq!(transferred.try_recv(), Ok(Ok(())));
    assert!(before.try_recv().expect("the request has completed").is_ok(), "the next leader commits it");
    let rejected = ProposeError::NotProposed(NotProposed::NotLeader { leader: Some(to) });
    assert_eq!(during.try_recv(), Ok(Err(rejected)));
    // The target of the transfer is down, so the current leader continues.
    cluster.kill(to);
    let third = NodeId(6 - node.0 - to.0);
    cluster.advance(Duration::from_secs(1));
    let (leader, _) = cluster.leader(group).expect("two are a majority");
    assert!(leader == node || leader == third);
    let addr = (leader, core_of(group, 2));
    cluster.transfer(leader, group, to);
    let response = cluster.propose(leader, group);
    cluster.advance(Duration::from_millis(150));
    assert!(
        response.try_recv().is_err() && !cluster.cores[&addr].has_work(),
        "the proposal waits without keeping the core busy"
    );
    cluster.advance(Duration::from_millis(100));
    assert!(response.try_recv().expect("the request has completed").is_ok());
}

#[test]
fn balancing_reverts_a_manual_transfer_only_after_a_delay() {
    let mut cluster = cluster_with_groups(50);
    let group = GroupId(1);
    let (node, term) = cluster.leader(group).expect("the group has a leader");
    let to = NodeId(node.0 % 3 + 1);
    cluster.transfer(node, group, to);
    cluster.advance(HEALTHY_AFTER - Duration::from_millis(50));
    assert_eq!(cluster.leader(group), Some((to, Term(term.0 + 1))));
    cluster.advance(Duration::from_millis(100));
    assert_eq!(cluster.leader(group), Some((node, Term(term.0 + 2))));
}

/// The preferred leader's node is healthy, but its replica has failed.
#[test]
pub(crate) fn leadership_is_not_transferred_to_a_failed_replica() {
    let cluster =
        SimCluster::with_config(3, |config| (config.retain_entries, config.leader_handovers_per_second) = (100, 100));
    let (mut cluster, group, [first, next, _]) = three_replicas_in(cluster, 0);
    cluster.transfer(first, group, next);
    cluster.advance(Duration::from_millis(100));
    assert_eq!(cluster.leader(group).map(|(node, _)| node), Some(next));
    fail_replica(&mut cluster, first, group);
    // A group that is never idle is transferred after thirty election timeouts.
    cluster.advance(Duration::from_secs(10));
    let failed = cluster.cores[&(next, core_of(group, 2))].counters().handovers_failed;
    assert_eq!((failed, cluster.leader(group).map(|(node, _)| node)), (0, Some(next)));
}
