//! The creation of groups, individually and in bulk.

use crate::harness::{EIO, SingleCore, config, group_config, group_configs};
use raftyard_raft::{Base, Configuration, GroupId, Instant, LogIndex, LogPosition, NodeId, Role, Term};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::group::{Commands, Responses, StateMachine};
use raftyard_runtime::request::{CreateGroupError, Request};
use raftyard_storage::sim::FaultTarget;
use std::sync::Arc;

#[test]
fn a_group_can_be_created_only_once_and_needs_a_local_member() {
    let mut sim = SingleCore::new(config());
    assert_eq!(sim.create_group(1, 1), Ok(()));
    assert_eq!(sim.create_group(1, 1), Err(CreateGroupError::Exists(GroupId(1))));
    assert_eq!(sim.create_group(0, 1), Err(CreateGroupError::ZeroId));
    let elsewhere = sim.create_group(2, 7);
    assert!(matches!(elsewhere, Err(CreateGroupError::NotMember { .. })), "{elsewhere:?}");
}

#[test]
fn a_state_machine_that_cannot_be_opened_leaves_no_group_behind() {
    let mut sim = SingleCore::new(config());
    sim.machines.claim_index(5);
    let rejected = sim.create_group(1, 1);
    assert!(matches!(rejected, Err(CreateGroupError::Machine { .. })), "{rejected:?}");
    sim.machines.claim_index(0);
    sim.create_group(1, 1).expect("the failed attempt left nothing behind");
    sim.restart();
    assert!(sim.status(1).is_some());
}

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
        (GroupId(5), CreateGroupError::Exists(GroupId(5))),
        (GroupId(0), CreateGroupError::ZeroId),
        (group, CreateGroupError::NotMember { group, node }),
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
fn a_bulk_creation_reports_a_failed_log_for_every_group() {
    let mut sim = SingleCore::new(config());
    sim.disk().inject_fault(FaultTarget::Write, 0, EIO);
    let response = sim.create_groups(group_configs(1..=3_000, &[1]));
    sim.settle();
    let rejected = response.try_recv().expect("the request has completed").expect("the reply lists every group");
    assert_eq!(rejected.len(), 3_000);
    assert!(rejected.iter().all(|(_, error)| *error == CreateGroupError::WalFailed));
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
    assert!(rejected.iter().all(|(_, error)| *error == CreateGroupError::Stopped));
}

#[test]
fn concurrent_bulk_creations_each_get_their_own_result() {
    let mut sim = SingleCore::new(config());
    let first = sim.create_groups(vec![group_config(1, &[1]), group_config(2, &[1])]);
    let second = sim.create_groups(vec![group_config(2, &[1]), group_config(3, &[1])]);
    sim.settle();
    let [first, second] = [first, second].map(|response| {
        let rejected = response.try_recv().expect("the call has completed").expect("the call was accepted");
        rejected.into_iter().map(|(_, error)| error).collect::<Vec<_>>()
    });
    assert_eq!((first, second), (vec![], vec![CreateGroupError::Exists(GroupId(2))]));
}

#[test]
fn engines_that_are_being_opened_count_against_the_limit_of_creations() {
    let mut sim = SingleCore::with_engines(CoreConfig { creations_max: 2, ..config() });
    sim.hold_jobs = true;
    let _opening = sim.create_groups(vec![group_config(1, &[1]), group_config(2, &[1])]);
    sim.settle();
    assert_eq!(sim.create_group(3, 1), Err(CreateGroupError::Overloaded));
}

/// An empty state machine that reports index zero together with a term, which is not a valid log position.
struct EmptyWithTerm;

impl StateMachine for EmptyWithTerm {
    fn durable(&self) -> Option<Base> {
        let position = LogPosition { index: LogIndex(0), term: Term(5) };
        Some(Base { position, ..Base::initial(Arc::new(Configuration::joining())) })
    }

    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {
        unreachable!("the test proposes nothing");
    }
}

/// The creation is durable before the replica is opened, so opening it must not fail.
#[test]
fn invalid_position_of_an_empty_state_machine_does_not_panic_the_core() {
    let mut sim = SingleCore::with_machines(config(), |_: GroupId| EmptyWithTerm, Instant(0));
    assert_eq!(sim.call(|reply| Request::CreateGroup { config: group_config(1, &[1]), reply }), Ok(()));
}

#[test]
fn an_adopted_group_does_not_start_empty_if_its_data_is_lost_right_after_the_adoption() {
    let mut sim = SingleCore::new(config());
    let position = LogPosition { index: LogIndex(5), term: Term(1) };
    sim.machines.enable_storage();
    sim.machines.claim_index(5);

    sim.hold_disk = true;
    let adopted = sim.request(|reply| Request::AdoptGroup { config: Box::new(group_config(1, &[1])), position, reply });
    let result = (0..100).find_map(|_| {
        sim.complete_io();
        sim.settle();
        adopted.try_recv().ok()
    });
    assert_eq!(result, Some(Ok(())));

    sim.machines.claim_index(0);
    sim.restart();
    sim.hold_disk = false;
    let failure = sim.status(1).expect("the group exists").failure.expect("the replica lacks its data");
    assert!(failure.reason.contains("the log starts after 5"), "{failure:?}");
}
