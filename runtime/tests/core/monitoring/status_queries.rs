//! Status queries that cover all groups of a core.

use crate::harness::{SimCluster, SingleCore, config, three_replicas, with_lagging_follower};
use asyncband::oneshot;
use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::{GroupConfig, RoleName};
use raftyard_runtime::request::{Limit, Request, StatusFilter, Unavailable};
use std::time::Duration;

const GROUPS: u64 = 3_000;

fn with_many_groups() -> SingleCore {
    let mut sim = SingleCore::new(config());
    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]).expect("valid");
    let group = |id| GroupConfig { group: GroupId(id), configuration: configuration.clone(), preferred_leader: None };
    let created = sim.create_groups((1..=GROUPS).map(group).collect());
    sim.settle();
    assert_eq!(created.try_recv().expect("the request has completed"), Ok(Vec::new()));
    sim
}

#[test]
fn a_status_query_lists_each_group_once_and_omits_removed_groups() {
    let mut sim = with_many_groups();
    drop(sim.force_remove(17));
    // The query must also work while the disk is stalled, because that is when operators need it.
    sim.hold_disk = true;
    let response = sim.query_statuses(StatusFilter::Everybody);
    sim.settle();
    let mut groups: Vec<u64> = response
        .try_recv()
        .expect("the request has completed")
        .expect("the core is running")
        .iter()
        .map(|status| status.group.0)
        .collect();
    groups.sort_unstable();
    assert_eq!(groups, (1..=GROUPS).filter(|&id| id != 17).collect::<Vec<_>>());
}

#[test]
fn unhealthy_groups_are_found_among_many_healthy_groups() {
    let mut sim = with_many_groups();
    let healthy = sim.query_statuses(StatusFilter::Unhealthy);
    sim.settle();
    assert_eq!(healthy.try_recv().expect("the request has completed"), Ok(Vec::new()));
    drop(sim.propose(2_900, b"panic"));
    // The other voter never starts, so this group has no leader.
    sim.create_group_with(GROUPS + 1, &[1, 2]).expect("a new group");
    sim.settle();
    let unhealthy = sim.query_statuses(StatusFilter::Unhealthy);
    sim.settle();
    let unhealthy = unhealthy.try_recv().expect("the request has completed").expect("the core is running");
    let found: Vec<_> = unhealthy.iter().map(|status| (status.group.0, status.role == RoleName::Failed)).collect();
    assert_eq!(found, [(2_900, true), (GROUPS + 1, false)]);
}

#[test]
fn excess_concurrent_status_queries_are_rejected() {
    let mut sim = with_many_groups();
    let responses: Vec<_> = (0..20).map(|_| sim.query_statuses(StatusFilter::Everybody)).collect();
    sim.settle();
    let responses: Vec<_> =
        responses.iter().map(|response| response.try_recv().expect("the request has completed")).collect();
    let is_rejected = |response: &&Result<_, Unavailable>| matches!(response, Err(Unavailable::Overloaded(overload)) if overload.limit == Limit::Surveys);
    let rejected = responses.iter().filter(is_rejected).count();
    assert_eq!((responses.iter().filter(|response| response.is_ok()).count(), rejected), (16, 4));
}

/// The member needs entries that the others have compacted, and its snapshot takes a while.
#[test]
fn a_member_is_reported_as_pending_until_it_has_its_snapshot() {
    let (mut cluster, group, [leader, absent, _]) = with_lagging_follower(1_000);
    let unhealthy = |cluster: &mut SimCluster| {
        let (reply, response) = oneshot::channel();
        cluster.input(
            cluster.core_hosting(leader, group),
            Input::Mail(Request::StatusQuery { only: StatusFilter::Unhealthy, reply }),
        );
        cluster.advance(Duration::from_millis(1));
        response.try_recv().expect("the reply arrives in the same turn").expect("the core is running")
    };
    cluster.start(absent);
    cluster.advance(Duration::from_millis(500));
    let statuses = unhealthy(&mut cluster);
    let pending: Vec<_> = statuses.iter().flat_map(|status| status.pending_replicas()).map(|peer| peer.node).collect();
    assert_eq!((statuses.len(), pending), (1, vec![absent]), "{statuses:?}");
    assert_eq!((statuses[0].down_replicas().count(), statuses[0].unreachable().count()), (0, 0), "{statuses:?}");
    cluster.advance(Duration::from_secs(2));
    assert_eq!(unhealthy(&mut cluster), []);
}

#[test]
fn apply_status_waits_no_longer_than_an_election_timeout() {
    let (mut cluster, group, [leader, silent, _]) = three_replicas();
    // The timeout then ends between two heartbeats.
    cluster.advance(Duration::from_millis(10));
    cluster.frozen.insert(silent);
    let status = cluster.request(cluster.core_hosting(leader, group), |reply| Request::ApplyStatus { group, reply });
    cluster.advance(Duration::from_millis(98));
    assert!(status.try_recv().is_err(), "the request waits for the silent node");
    cluster.advance(Duration::from_millis(4));
    assert!(status.try_recv().is_ok());
}
