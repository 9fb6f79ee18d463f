//! Consistency checks and calls between nodes while one of their connections is saturated.

use crate::harness::{SimCluster, config, group_configs, groups_on_core};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{GroupId, NodeId, Role};
use raftyard_runtime::call::{CallError, ForwardError, NotHandled, Target};
use raftyard_runtime::consistency::{ChecksumOutcome, ConsistencyReport};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::request::{ControlError, Request};
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

const LEADER: NodeId = NodeId(1);
const FOLLOWER: NodeId = NodeId(2);
const CORE: CoreId = CoreId(0);
/// The purpose with which a bulk connection is dialled.
const BULK: Purpose = Purpose::Snapshots;
/// This is too large for the window of a message connection.
const LARGE: Bytes = Bytes::from_static(&[7; 64 << 10]);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);
const STEP: Duration = Duration::from_millis(2);

type PendingCheck = oneshot::Receiver<Result<ConsistencyReport, ControlError>>;

/// Returns three nodes and their groups. `LEADER` leads all groups, and has bulk connections to its followers.
fn cluster_with_bulk_connections<const GROUPS: usize>() -> (SimCluster, [GroupId; GROUPS]) {
    let mut cluster = SimCluster::with_config(3, |config| {
        (config.entry_bytes_max, config.raft.uncommitted_bytes_max) = (LARGE.len(), 16 * LARGE.len());
        (config.log_bytes_max, config.heartbeat_interval) = (64 * LARGE.len(), HEARTBEAT_INTERVAL);
    });
    let groups = groups_on_core(CORE.0, GROUPS);
    for node in cluster.nodes() {
        let configs = group_configs(groups.iter().map(|group| group.0), &[1, 2, 3]);
        drop(cluster.request((node, CORE), |reply| Request::CreateGroups { configs, reply }));
    }
    cluster.advance(Duration::from_millis(500));
    write_large(&mut cluster, groups[0]);
    (cluster, std::array::from_fn(|index| groups[index]))
}

#[track_caller]
fn write_large(cluster: &mut SimCluster, group: GroupId) {
    let response = cluster.request((LEADER, CORE), |reply| Request::Propose { group, data: LARGE, reply });
    cluster.advance(STEP);
    assert!(matches!(response.try_recv(), Ok(Ok(_))));
}

fn verify(cluster: &mut SimCluster, group: GroupId) -> PendingCheck {
    let timeout = Duration::from_secs(1);
    let check = cluster.request((LEADER, CORE), |reply| Request::Verify { group, timeout, reply });
    cluster.advance(STEP);
    check
}

/// The harness's state machines have no checksums. A replica reports that only once it has stopped at the requested index.
#[track_caller]
fn assert_all_replicas_were_checked(check: &PendingCheck) {
    let report = check.try_recv().expect("the check has completed").expect("the leader has started the check");
    let outcomes: Vec<_> = report.replicas.iter().map(|replica| replica.outcome).collect();
    assert_eq!(outcomes, [ChecksumOutcome::NotOffered; 3]);
}

#[test]
fn checksum_request_does_not_wait_for_a_saturated_bulk_connection() {
    let (mut cluster, [busy, quiet]) = cluster_with_bulk_connections();
    cluster.network.saturated = Some((LEADER, FOLLOWER, BULK));
    (0..4).for_each(|_| write_large(&mut cluster, busy));
    assert!(cluster.network.has_unsent());
    assert_all_replicas_were_checked(&verify(&mut cluster, quiet));
}

#[test]
fn appends_on_the_bulk_connection_do_not_overtake_a_checksum_request() {
    let (mut cluster, [group, _]) = cluster_with_bulk_connections();
    cluster.network.saturated = Some((LEADER, FOLLOWER, Purpose::Messages));
    let check = verify(&mut cluster, group);
    (0..2).for_each(|_| write_large(&mut cluster, group));
    assert_eq!(cluster.last_index(FOLLOWER, group), cluster.last_index(LEADER, group));
    cluster.end_saturation();
    cluster.advance(STEP);
    assert_all_replicas_were_checked(&check);
}

#[test]
fn requests_that_wait_for_a_saturated_link_are_rejected_well_before_their_timeout() {
    let (mut cluster, [group, _]) = cluster_with_bulk_connections();
    cluster.network.saturated = Some((FOLLOWER, LEADER, BULK));
    let forward = |cluster: &mut SimCluster| {
        let request = |reply| Request::forward_proposal(group, Target::Leader, LARGE, reply);
        let response = cluster.request((FOLLOWER, CORE), request);
        cluster.advance(STEP);
        response
    };
    let _in_send_buffers = [(); 4].map(|()| forward(&mut cluster));
    let proposal = forward(&mut cluster);
    let call = cluster.request((FOLLOWER, CORE), |reply| Request::call(LEADER, LARGE, None, reply));

    let timeout = config().proposal_timeout;
    cluster.advance(timeout / 10);
    assert!(proposal.try_recv().is_err(), "a short burst is absorbed");
    cluster.advance(timeout / 5);
    let result = proposal.try_recv();
    assert!(matches!(result, Ok(Err(ForwardError::NotHandled(NotHandled::QueueFull { .. })))), "{result:?}");
    assert!(call.try_recv().is_err(), "a call may wait for longer, because it does not wait again at a leader");
    cluster.advance(timeout / 4);
    let result = call.try_recv();
    assert!(matches!(result, Ok(Err(CallError::NotHandled(NotHandled::QueueFull { .. })))), "{result:?}");
}

/// Proposes one large entry in each group, which only `FOLLOWER` can acknowledge. Runs `each_timeout` once per election timeout, and
/// returns the number of groups that lose their leader.
fn leaders_lost_on_a_saturated_link(each_timeout: impl Fn(&mut SimCluster)) -> usize {
    let (mut cluster, groups) = cluster_with_bulk_connections::<12>();
    groups.iter().for_each(|group| write_large(&mut cluster, *group));
    let terms = groups.map(|group| cluster.raft(LEADER, group).expect("the replica runs").term());
    cluster.kill(NodeId(3));
    cluster.network.saturated = Some((LEADER, FOLLOWER, BULK));
    for group in groups {
        drop(cluster.request((LEADER, CORE), |reply| Request::Propose { group, data: LARGE, reply }));
    }
    for _ in 0..8 {
        cluster.advance(config().raft.election_timeout_max);
        assert!(cluster.network.has_unsent());
        each_timeout(&mut cluster);
    }
    let states = groups.map(|group| cluster.raft(LEADER, group).map(|raft| (raft.role(), raft.term())));
    states.into_iter().zip(terms).filter(|(state, term)| *state != Some((Role::Leader, *term))).count()
}

#[test]
fn leaders_stay_while_a_slow_link_delivers_the_appends_of_other_groups() {
    assert_eq!(leaders_lost_on_a_saturated_link(SimCluster::complete_one_send), 0);
}

#[test]
fn leaders_step_down_if_a_link_delivers_heartbeats_but_no_large_appends() {
    assert_eq!(leaders_lost_on_a_saturated_link(|_| {}), 12);
}

#[test]
fn groups_that_wait_for_a_saturated_link_send_few_heartbeats() {
    let (mut cluster, groups) = cluster_with_bulk_connections::<12>();
    cluster.network.saturated = Some((LEADER, FOLLOWER, BULK));
    let bytes_per_group_and_interval = |cluster: &mut SimCluster| {
        cluster.advance(HEARTBEAT_INTERVAL * 30);
        let before = cluster.network.bytes_sent;
        cluster.advance(HEARTBEAT_INTERVAL * 20);
        (cluster.network.bytes_sent - before) / 20 / groups.len()
    };
    let idle = bytes_per_group_and_interval(&mut cluster);
    groups.iter().for_each(|group| write_large(&mut cluster, *group));
    let waiting = bytes_per_group_and_interval(&mut cluster);
    // A heartbeat to each follower and the two replies have several hundred bytes.
    assert!(waiting < idle + 60, "{waiting} bytes instead of {idle}");
}
