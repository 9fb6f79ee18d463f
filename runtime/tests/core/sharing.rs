//! Fairness between a greedy group and the other groups on its core.

use super::rig::{Answer, Rig, config, engines};
use super::{not_proposed, overload};
use crate::house::House;
use crate::nodes::group_of;
use raftyard_raft::{GroupId, LogIndex, NodeId};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::mail::{Limit, NotProposed};
use std::time::Duration;

fn rig(config: CoreConfig) -> Rig {
    let mut rig = Rig::new(config);
    for group in 1..=3 {
        rig.create_group(group, 1).expect("a new group");
    }
    rig.settle();
    rig
}

fn answered(rig: &Rig, answers: &[Answer]) -> usize {
    answers.iter().filter(|answer| rig.answer(answer).is_some()).count()
}

#[test]
fn other_groups_overtake_a_greedy_group_whose_order_is_preserved() {
    let mut rig = rig(CoreConfig { turn_share: 10, ..config() });
    let greedy: Vec<_> = (0..100u8).map(|n| rig.propose(1, &[n])).collect();
    let light = rig.propose(2, b"one");
    // One turn writes the proposal, and the second turn replies. An engine's result needs a third turn.
    let turns = 2 + usize::from(engines());
    for _ in 0..turns {
        rig.turn();
    }
    assert!(rig.answer(&light).is_some(), "it is in the first batch");
    assert!(
        greedy.iter().skip(10 * turns).all(|answer| rig.answer(answer).is_none()),
        "the others have not had their turn"
    );
    rig.settle();
    let applied: Vec<u8> = rig.applied(1).iter().map(|command| command[0]).collect();
    assert_eq!(applied, (0..100).collect::<Vec<_>>());
    assert_eq!(rig.core().counters().proposals_deferred, 90);
}

#[test]
fn a_greedy_group_leaves_proposal_slots_for_other_groups() {
    let mut rig = rig(CoreConfig { proposals_max: 90, ..config() });
    rig.hold_disk = true;
    let greedy: Vec<_> = (0..100).map(|_| rig.propose(1, b"x")).collect();
    let light: Vec<_> = (0..5).map(|_| rig.propose(2, b"x")).collect();
    rig.settle();
    let (taken, refused) = greedy.split_at(80);
    assert!(refused.iter().all(|answer| overload(&rig.answer(answer).expect("refused")).limit == Limit::Proposals));
    assert_eq!((answered(&rig, taken), answered(&rig, &light)), (0, 0));
    assert_eq!(rig.load().proposals, 85);
    rig.hold_disk = false;
    rig.settle();
    assert_eq!((answered(&rig, taken), answered(&rig, &light), rig.load().proposals), (80, 5, 0));
}

/// While a write is in flight, many turns add to the same batch.
#[test]
fn a_greedy_group_gets_only_its_share_of_a_batch() {
    let mut rig = rig(CoreConfig { turn_share: 10, ..config() });
    rig.hold_disk = true;
    let greedy: Vec<_> = (0..30).map(|_| rig.propose(1, &[7; 500])).collect();
    rig.settle();
    let light = rig.propose(2, b"one");
    rig.settle();
    rig.hold_disk = false;
    while rig.answer(&light).is_none() {
        rig.turn();
    }
    let before = answered(&rig, &greedy);
    assert!((5..15).contains(&before), "{before} of the greedy one's were written with it or before it");
    rig.settle();
    assert_eq!(rig.applied(1).len(), 30);
}

type End = fn(&mut Rig);

#[test]
fn deferred_proposals_get_a_reply_on_timeout_removal_and_shutdown() {
    let ends: [(&str, End); 3] = [
        ("time passes", |rig| rig.pass(Duration::from_millis(1_300))),
        ("the group is removed", |rig| drop(rig.remove_anyway(1))),
        ("the node stops", |rig| drop(rig.begin_shutdown())),
    ];
    for (what, end) in ends {
        let mut rig = rig(CoreConfig { turn_share: 1, ..config() });
        // No turn runs between these proposals, so nine of them are deferred.
        let answers: Vec<_> = (0..10).map(|_| rig.propose(1, b"x")).collect();
        end(&mut rig);
        rig.settle();
        assert_eq!(answered(&rig, &answers), 10, "{what}");
    }
    let mut rig = rig(CoreConfig { turn_share: 1, ..config() });
    let answers: Vec<_> = (0..10).map(|_| rig.propose(1, b"x")).collect();
    drop(rig.remove_anyway(1));
    rig.settle();
    assert_eq!(rig.answer(&answers[9]), not_proposed(NotProposed::NoSuchGroup));
}

#[test]
fn a_failed_group_rejects_its_deferred_proposals() {
    let mut rig = rig(CoreConfig { turn_share: 1, ..config() });
    drop(rig.propose(1, b"panic"));
    let answers: Vec<_> = (0..10).map(|_| rig.propose(1, b"x")).collect();
    rig.settle();
    assert_eq!(answered(&rig, &answers), 10);
}

/// A member with a stalled disk may need entries that the other members have already applied.
#[test]
fn fully_replicated_entries_leave_memory_at_once_and_others_gradually() {
    let mut house = House::new(3, 0);
    let group = group_of(0);
    house.create(group);
    house.pass(Duration::from_secs(1));
    let (leader, _) = house.leader(group).expect("somebody leads");
    let last = |house: &House| house.cores[&(leader, CoreId(0))].0.replica(group).expect("here").last().index;
    let in_memory = |house: &House| {
        let replica = house.cores[&(leader, CoreId(0))].0.replica(group).expect("here");
        last(house).next().0 - replica.first_in_memory().0
    };
    assert_eq!(in_memory(&house), 0, "all members have all entries");

    house.stalled = (1..=3).map(|node| (NodeId(node), CoreId(0))).find(|(node, _)| *node != leader);
    while last(&house) < LogIndex(70_000) {
        for _ in 0..1000 {
            drop(house.propose(leader, group));
        }
        let before = in_memory(&house);
        house.pass(Duration::from_millis(5));
        assert!(in_memory(&house) + 2_000 > before, "no turn evicts many entries at once");
    }
    assert!((65_000..67_000).contains(&in_memory(&house)), "{}", in_memory(&house));
    house.go_on();
    house.pass(Duration::from_secs(2));
    assert_eq!(in_memory(&house), 0, "all members have caught up");
}

#[test]
fn the_busiest_groups_are_reported() {
    let mut rig = rig(config());
    for _ in 0..10 {
        drop(rig.propose(2, &[7; 1000]));
        drop(rig.propose(3, b"x"));
        rig.settle();
    }
    let load = rig.load();
    let busiest: Vec<_> = load.busiest.iter().map(|load| load.group).take(2).collect();
    assert_eq!((load.groups, busiest), (3, vec![GroupId(2), GroupId(3)]));
    assert!((10_000..12_000).contains(&load.busiest[0].bytes), "{load:?}");
}
