//! Fairness between the groups of a core, when a group is greedy or its commands are slow.

use crate::harness::{
    PendingProposal, SingleCore, config, group_configs, not_proposed, overload, try_response, uses_engines,
};
use raftyard_raft::GroupId;
use raftyard_runtime::CoreConfig;
use raftyard_runtime::request::{Limit, NotProposed};
use std::time::Duration;

type Interruption = fn(&mut SingleCore);

fn with_groups(config: CoreConfig) -> SingleCore {
    let mut sim = SingleCore::new(config);
    for group in 1..=3 {
        sim.create_group(group, 1).expect("a new group");
    }
    sim.settle();
    sim
}

fn completed(responses: &[PendingProposal]) -> usize {
    responses.iter().filter(|response| try_response(response).is_some()).count()
}

#[test]
fn other_groups_overtake_a_greedy_group_whose_order_is_preserved() {
    let mut sim = with_groups(CoreConfig { turn_share: 10, ..config() });
    let greedy: Vec<_> = (0..100u8).map(|n| sim.propose(1, &[n])).collect();
    let light = sim.propose(2, b"one");
    // One turn writes the proposal, and the second turn replies. An engine's result needs a third turn.
    let turns = 2 + usize::from(uses_engines());
    for _ in 0..turns {
        sim.turn();
    }
    assert!(try_response(&light).is_some(), "the light proposal is in the first batch");
    assert!(
        greedy.iter().skip(10 * turns).all(|response| try_response(response).is_none()),
        "the others have not had their turn"
    );
    sim.settle();
    let applied: Vec<u8> = sim.applied(1).iter().map(|command| command[0]).collect();
    assert_eq!(applied, (0..100).collect::<Vec<_>>());
    assert_eq!(sim.core().counters().proposals_deferred, 90);
}

#[test]
fn a_greedy_group_leaves_capacity_for_other_groups() {
    let mut sim = with_groups(CoreConfig { proposals_max: 90, ..config() });
    sim.hold_disk = true;
    let greedy: Vec<_> = (0..100).map(|_| sim.propose(1, b"x")).collect();
    let light: Vec<_> = (0..5).map(|_| sim.propose(2, b"x")).collect();
    sim.settle();
    let (accepted, rejected) = greedy.split_at(80);
    assert!(
        rejected.iter().all(|response| overload(&try_response(response).expect("refused")).limit == Limit::Proposals)
    );
    assert_eq!((completed(accepted), completed(&light)), (0, 0));
    assert_eq!(sim.core_status().proposals, 85);
    sim.hold_disk = false;
    sim.settle();
    assert_eq!((completed(accepted), completed(&light), sim.core_status().proposals), (80, 5, 0));
}

/// While a write is in flight, many turns add to the same batch.
#[test]
fn a_greedy_group_gets_only_its_share_of_a_batch() {
    let mut sim = with_groups(CoreConfig { turn_share: 10, ..config() });
    sim.hold_disk = true;
    let greedy: Vec<_> = (0..30).map(|_| sim.propose(1, &[7; 500])).collect();
    sim.settle();
    let light = sim.propose(2, b"one");
    sim.settle();
    sim.hold_disk = false;
    while try_response(&light).is_none() {
        sim.turn();
    }
    let before = completed(&greedy);
    assert!((5..15).contains(&before), "{before} greedy proposals completed no later than the light proposal");
    sim.settle();
    assert_eq!(sim.applied(1).len(), 30);
}

#[test]
fn deferred_proposals_get_a_reply_on_timeout_removal_and_shutdown() {
    let interruptions: [(&str, Interruption); 3] = [
        ("time passes", |sim| sim.advance(Duration::from_millis(1_300))),
        ("the group is removed", |sim| drop(sim.force_remove(1))),
        ("the node stops", |sim| drop(sim.request_shutdown())),
    ];
    for (name, interrupt) in interruptions {
        let mut sim = with_groups(CoreConfig { turn_share: 1, ..config() });
        // No turn runs between these proposals, so nine of them are deferred.
        let responses: Vec<_> = (0..10).map(|_| sim.propose(1, b"x")).collect();
        interrupt(&mut sim);
        sim.settle();
        assert_eq!(completed(&responses), 10, "{name}");
    }
    let mut sim = with_groups(CoreConfig { turn_share: 1, ..config() });
    let responses: Vec<_> = (0..10).map(|_| sim.propose(1, b"x")).collect();
    drop(sim.force_remove(1));
    sim.settle();
    assert_eq!(try_response(&responses[9]), not_proposed(NotProposed::NoSuchGroup));
}

#[test]
fn a_failed_group_rejects_its_deferred_proposals() {
    let mut sim = with_groups(CoreConfig { turn_share: 1, ..config() });
    drop(sim.propose(1, b"panic"));
    let responses: Vec<_> = (0..10).map(|_| sim.propose(1, b"x")).collect();
    sim.settle();
    assert_eq!(completed(&responses), 10);
}

#[test]
fn the_busiest_groups_are_reported() {
    let mut sim = with_groups(config());
    for _ in 0..10 {
        drop(sim.propose(2, &[7; 1000]));
        drop(sim.propose(3, b"x"));
        sim.settle();
    }
    let load = sim.core_status();
    let busiest: Vec<_> = load.busiest.iter().map(|load| load.group).take(2).collect();
    assert_eq!((load.groups, busiest), (3, vec![GroupId(2), GroupId(3)]));
    assert!((10_000..12_000).contains(&load.busiest[0].bytes), "{load:?}");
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
