//! Thousands of groups on one core: how they are created, and how many campaign at a time.

use crate::harness::{EIO, SingleCore, config, group_configs, try_response};
use raftyard_raft::{GroupId, NodeId, Role};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::mail::{CreateGroupError, NotCreated};
use raftyard_storage::sim::FaultTarget;
use std::time::Duration;

fn leading(sim: &SingleCore) -> usize {
    sim.core().replicas().filter(|raft| raft.role() == Role::Leader).count()
}

#[test]
fn a_bulk_creation_may_exceed_the_limit_of_concurrent_creations() {
    let mut sim = SingleCore::new(CoreConfig { creations_max: 10, ..config() });
    let mut configs = group_configs(1..=3_000, &[1]);
    configs.extend(group_configs([5, 0].into_iter(), &[1]));
    configs.extend(group_configs([4_000].into_iter(), &[7]));
    let response = sim.create_groups(configs);
    sim.settle();
    let rejected = response.try_recv().expect("one reply covers all groups").expect("the request was accepted");
    let (group, node) = (GroupId(4_000), NodeId(1));
    let expected = [
        NotCreated { group: GroupId(5), error: CreateGroupError::Exists(GroupId(5)) },
        NotCreated { group: GroupId(0), error: CreateGroupError::ZeroId },
        NotCreated { group, error: CreateGroupError::NotMember { group, node } },
    ];
    assert_eq!(rejected, expected);
    assert_eq!(leading(&sim), 3_000);
    sim.restart();
    assert_eq!(sim.core().replicas().count(), 3_000, "acknowledged creations are durable");
}

#[test]
fn many_creations_are_durable_with_few_writes() {
    let mut sim = SingleCore::new(config());
    let before = sim.disk_writes();
    let response = sim.create_groups(group_configs(1..=2_000, &[1, 2]));
    sim.settle();
    assert_eq!(response.try_recv().expect("the request has completed"), Ok(Vec::new()));
    assert!(sim.disk_writes() - before < 100, "{} writes", sim.disk_writes() - before);
}

#[test]
fn concurrent_proposals_to_many_groups_share_few_disk_writes() {
    let mut sim = SingleCore::new(config());
    let created = sim.create_groups(group_configs(1..=200, &[1]));
    sim.settle();
    assert_eq!(created.try_recv().expect("the request has completed"), Ok(Vec::new()));
    let before = sim.disk_writes();
    let written: Vec<_> = (1..=200).map(|group| sim.propose(group, b"x")).collect();
    sim.settle();
    assert!(written.iter().all(|response| try_response(response).expect("the request has completed").is_ok()));
    assert!(sim.disk_writes() - before < 5, "{} writes", sim.disk_writes() - before);
}

#[test]
fn a_bulk_creation_reports_a_failed_log_for_every_group() {
    let mut sim = SingleCore::new(config());
    sim.disk().inject_fault(FaultTarget::Write, 0, EIO);
    let response = sim.create_groups(group_configs(1..=3_000, &[1]));
    sim.settle();
    let rejected = response.try_recv().expect("the request has completed").expect("the reply lists every group");
    assert_eq!(rejected.len(), 3_000);
    assert!(rejected.iter().all(|rejected| rejected.error == CreateGroupError::WalFailed));
    let late = sim.create_groups(group_configs(1..=2, &[1]));
    sim.settle();
    assert_eq!(late.try_recv().expect("the request has completed"), Err(CreateGroupError::WalFailed));
}

#[test]
fn a_shutdown_during_a_bulk_creation_completes_and_replies() {
    let mut sim = SingleCore::new(config());
    let response = sim.create_groups(group_configs(1..=5_000, &[1]));
    sim.shut_down();
    let rejected = response
        .try_recv()
        .expect("the request has completed")
        .expect("the reply lists the groups that were not created");
    assert!(rejected.iter().all(|rejected| rejected.error == CreateGroupError::Stopped));
}

/// The peer is down, so no campaign succeeds. This is the worst case.
#[test]
fn groups_without_leaders_campaign_a_few_at_a_time() {
    const CAMPAIGNS_MAX: usize = 1024;
    let mut sim = SingleCore::new(config());
    let response = sim.create_groups(group_configs(1..=4_000, &[1, 2]));
    sim.settle();
    assert_eq!(response.try_recv().expect("the request has completed"), Ok(Vec::new()));
    let campaigns = |sim: &SingleCore| sim.core().replicas().filter(|raft| raft.role() == Role::PreCandidate).count();
    let mut before = campaigns(&sim);
    assert_eq!(before, 0, "the preferred leader waits until it can win, or for its deadline");
    for _ in 0..200 {
        sim.advance(Duration::from_millis(10));
        let now = campaigns(&sim);
        assert!(now <= before + CAMPAIGNS_MAX, "{} more campaign at once", now - before);
        before = now;
    }
    assert_eq!(before, 4_000, "each had its turn");
}

#[test]
fn slow_commands_of_all_groups_share_one_turn() {
    let mut sim = SingleCore::without_engines(config());
    let _created = sim.create_groups(group_configs(1..=5, &[1]));
    sim.settle();
    let mut waiting: Vec<_> = (1..=5).map(|group| sim.propose(group, b"takes 5 ms")).collect();
    let left = [(); 4].map(|()| {
        sim.turn();
        waiting.retain(|response| try_response(response).is_none());
        waiting.len()
    });
    assert_eq!(left, [5, 3, 1, 0]);
}

#[test]
fn slow_commands_do_not_delay_elections_or_fast_commands() {
    let mut sim = SingleCore::without_engines(config());
    let _created = sim.create_groups(group_configs(1..=100, &[1]));
    sim.settle();
    let slow: Vec<_> = (1..=100).map(|group| sim.propose(group, b"takes 5 ms")).collect();
    let _created = sim.create_groups(group_configs(101..=101, &[1]));
    (0..10).for_each(|_| _ = sim.turn());
    let quick = sim.propose(101, b"quick");
    (0..2).for_each(|_| _ = sim.turn());
    assert!(matches!(try_response(&quick), Some(Ok(_))));
    assert!(sim.applied(100).is_empty());
    sim.settle();
    assert!(slow.iter().all(|response| matches!(try_response(response), Some(Ok(_)))));
}

#[test]
fn groups_with_slow_commands_take_turns() {
    let mut sim = SingleCore::without_engines(config());
    let _created = sim.create_groups(group_configs(1..=3, &[1]));
    sim.settle();
    let _slow: Vec<_> = (0..60).map(|count| sim.propose(1 + count % 3, b"takes 5 ms")).collect();
    (0..10).for_each(|_| _ = sim.turn());
    let applied = [1, 2, 3].map(|group| sim.applied(group).len());
    assert!(applied.iter().all(|count| (4..=8).contains(count)), "{applied:?}");
}
