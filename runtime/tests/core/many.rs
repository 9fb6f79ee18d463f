//! Thousands of groups on one core: how they are created, and how many campaign at a time.

use crate::rig::{Rig, config};
use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId, Role};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::mail::{CreateGroupError, NotCreated};
use raftyard_storage::sim::FaultTarget;
use std::time::Duration;

fn groups(ids: impl Iterator<Item = u64>, nodes: &[u64]) -> Vec<GroupConfig> {
    let members = nodes.iter().map(|&n| Member { replica: ReplicaId(n), node: NodeId(n) }).collect();
    let configuration = Configuration::new(members).expect("distinct nodes");
    let preferred_leader = Some(NodeId(1));
    ids.map(|id| GroupConfig { group: GroupId(id), configuration: configuration.clone(), preferred_leader }).collect()
}

fn leading(rig: &Rig) -> usize {
    rig.core().replicas().filter(|raft| raft.role() == Role::Leader).count()
}

#[test]
fn a_bulk_creation_may_exceed_the_limit_of_concurrent_creations() {
    let mut rig = Rig::new(CoreConfig { creations_max: 10, ..config() });
    let mut configs = groups(1..=3_000, &[1]);
    configs.extend(groups([5, 0].into_iter(), &[1]));
    configs.extend(groups([4_000].into_iter(), &[7]));
    let answer = rig.create_groups(configs);
    rig.settle();
    let refused = answer.try_recv().expect("one reply covers all groups").expect("the request was accepted");
    let (group, node) = (GroupId(4_000), NodeId(1));
    let expected = [
        NotCreated { group: GroupId(5), error: CreateGroupError::Exists(GroupId(5)) },
        NotCreated { group: GroupId(0), error: CreateGroupError::ZeroId },
        NotCreated { group, error: CreateGroupError::NotMember { group, node } },
    ];
    assert_eq!(refused, expected);
    assert_eq!(leading(&rig), 3_000);
    rig.restart();
    assert_eq!(rig.core().replicas().count(), 3_000, "acknowledged creations are durable");
}

#[test]
fn many_creations_are_durable_with_few_writes() {
    let mut rig = Rig::new(config());
    let before = rig.writes;
    let answer = rig.create_groups(groups(1..=2_000, &[1, 2]));
    rig.settle();
    assert_eq!(answer.try_recv().expect("answered"), Ok(Vec::new()));
    assert!(rig.writes - before < 100, "{} writes", rig.writes - before);
}

#[test]
fn concurrent_proposals_to_many_groups_share_few_disk_writes() {
    let mut rig = Rig::new(config());
    let created = rig.create_groups(groups(1..=200, &[1]));
    rig.settle();
    assert_eq!(created.try_recv().expect("answered"), Ok(Vec::new()));
    let before = rig.writes;
    let written: Vec<_> = (1..=200).map(|group| rig.propose(group, b"x")).collect();
    rig.settle();
    assert!(written.iter().all(|answer| rig.answer(answer).expect("answered").is_ok()));
    assert!(rig.writes - before < 5, "{} writes", rig.writes - before);
}

#[test]
fn a_bulk_creation_reports_a_failed_log_for_every_group() {
    let mut rig = Rig::new(config());
    rig.disk.inject_fault(FaultTarget::Write, 0, 5);
    let answer = rig.create_groups(groups(1..=3_000, &[1]));
    rig.settle();
    let refused = answer.try_recv().expect("answered").expect("the reply lists every group");
    assert_eq!(refused.len(), 3_000);
    assert!(refused.iter().all(|refused| refused.error == CreateGroupError::WalFailed));
    let late = rig.create_groups(groups(1..=2, &[1]));
    rig.settle();
    assert_eq!(late.try_recv().expect("answered"), Err(CreateGroupError::WalFailed));
}

#[test]
fn a_shutdown_during_a_bulk_creation_completes_and_replies() {
    let mut rig = Rig::new(config());
    let answer = rig.create_groups(groups(1..=5_000, &[1]));
    rig.shut_down();
    let refused = answer.try_recv().expect("answered").expect("the reply lists the groups that were not created");
    assert!(refused.iter().all(|refused| refused.error == CreateGroupError::Stopped));
}

/// The peer is down, so no campaign succeeds. This is the worst case.
#[test]
fn groups_without_leaders_campaign_a_few_at_a_time() {
    const MOST_AT_ONCE: usize = 1024;
    let mut rig = Rig::new(config());
    let answer = rig.create_groups(groups(1..=4_000, &[1, 2]));
    rig.settle();
    assert_eq!(answer.try_recv().expect("answered"), Ok(Vec::new()));
    let campaigns = |rig: &Rig| rig.core().replicas().filter(|raft| raft.role() == Role::PreCandidate).count();
    let mut before = campaigns(&rig);
    assert_eq!(before, 0, "the preferred leader waits until it can win, or for its deadline");
    for _ in 0..200 {
        rig.pass(Duration::from_millis(10));
        let now = campaigns(&rig);
        assert!(now <= before + MOST_AT_ONCE, "{} more campaign at once", now - before);
        before = now;
    }
    assert_eq!(before, 4_000, "each had its turn");
}

#[test]
fn slow_commands_of_all_groups_share_one_turn() {
    let mut rig = Rig::without_engines(config());
    let _created = rig.create_groups(groups(1..=5, &[1]));
    rig.settle();
    let mut waiting: Vec<_> = (1..=5).map(|group| rig.propose(group, b"takes 5 ms")).collect();
    let left = [(); 4].map(|()| {
        rig.turn();
        waiting.retain(|answer| rig.answer(answer).is_none());
        waiting.len()
    });
    assert_eq!(left, [5, 3, 1, 0]);
}

#[test]
fn slow_commands_do_not_delay_elections_or_fast_commands() {
    let mut rig = Rig::without_engines(config());
    let _created = rig.create_groups(groups(1..=100, &[1]));
    rig.settle();
    let slow: Vec<_> = (1..=100).map(|group| rig.propose(group, b"takes 5 ms")).collect();
    let _created = rig.create_groups(groups(101..=101, &[1]));
    (0..10).for_each(|_| _ = rig.turn());
    let quick = rig.propose(101, b"quick");
    (0..2).for_each(|_| _ = rig.turn());
    assert!(matches!(rig.answer(&quick), Some(Ok(_))));
    assert!(rig.applied(100).is_empty());
    rig.settle();
    assert!(slow.iter().all(|answer| matches!(rig.answer(answer), Some(Ok(_)))));
}

#[test]
fn groups_with_slow_commands_take_turns() {
    let mut rig = Rig::without_engines(config());
    let _created = rig.create_groups(groups(1..=3, &[1]));
    rig.settle();
    let _slow: Vec<_> = (0..60).map(|count| rig.propose(1 + count % 3, b"takes 5 ms")).collect();
    (0..10).for_each(|_| _ = rig.turn());
    let applied = [1, 2, 3].map(|group| rig.applied(group).len());
    assert!(applied.iter().all(|count| (4..=8).contains(count)), "{applied:?}");
}
