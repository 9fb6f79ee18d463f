use super::inventory::voters_of;
use super::model::Model;
use super::*;
use crate::catalog::controls::Boundaries;
use crate::vitals::Space;
use raftyard_testkit::Rng;

pub(super) const MIB: u64 = 1 << 20;
const ROUNDS_MAX: usize = 5000;

/// A settled cluster whose partitions have 100 MiB each.
pub(super) fn settled(nodes: u64, zones: u64, partitions: u32) -> Model {
    let mut model = Model::new(nodes, zones, partitions, || 100 * MIB);
    model.settle_or_fail();
    (model.copies, model.leader_moves) = (Vec::new(), 0);
    model
}

impl Model {
    #[track_caller]
    pub(super) fn settle_or_fail(&mut self) {
        assert!(self.settle(ROUNDS_MAX), "the cluster has not settled: {:?}", self.scheduler.overview());
    }

    pub(super) fn run(&mut self, rounds: usize) {
        (0..rounds).for_each(|_| _ = self.round());
    }

    pub(super) fn host(&mut self, id: u64) -> &mut Host {
        self.hosts.get_mut(&NodeId(id)).unwrap()
    }

    pub(super) fn voters_on(&self, id: u64) -> usize {
        self.catalog.entries.values().filter(|entry| voters_of(entry).contains(&NodeId(id))).count()
    }

    fn leaders(&self) -> Vec<u64> {
        self.catalog.entries.values().map(|entry| entry.wanted[0].0).collect()
    }

    pub(super) fn count(&self, state: OperationState) -> usize {
        self.scheduler.overview().counts.iter().find(|(own, _)| *own == state).unwrap().1
    }

    pub(super) fn set_state(&mut self, id: u64, state: NodeState) {
        self.apply(Command::Node(NodeChange::SetState(NodeId(id), state)));
    }

    /// Runs up to the first round that may move data after a node was added or removed.
    pub(super) fn run_grace(&mut self) {
        self.round();
        while self.scheduler.board.awaits_replacement() {
            self.round();
        }
    }

    /// Replaces the scheduler, as an election in the catalog does.
    pub(super) fn elect(&mut self) {
        self.scheduler =
            Scheduler::new(Facts::new(Vec::new(), self.policy.clone()), &self.scheduler.handover(), self.now);
    }
}

/// Checks the decision for a partition on the nodes 1, 2 and 3, which has 100 MiB. Node `n` is in zone `n % zones`.
#[test]
fn a_partition_gets_the_nodes_that_its_situation_calls_for() {
    use OperationReason::{Drain, Repair, Surplus};
    use OperationState::{MemberFailed, NoMajority, NoTarget, Outage};
    type Outcome = Option<(OperationReason, Result<&'static [u64], OperationState>)>;
    type Case = (&'static str, u64, u64, fn(&mut Model), Outcome);
    fn down(model: &mut Model) {
        model.set_down(NodeId(3), true);
    }
    fn down_and(model: &mut Model, change: fn(&mut Host)) {
        down(model);
        change(model.host(4));
    }
    let cases: [Case; 17] = [
        ("all healthy", 5, 0, |_| {}, None),
        ("briefly silent", 5, 0, |model| model.host(3).is_working = false, None),
        ("slow", 5, 0, |model| model.host(3).is_slow = true, None),
        ("down", 5, 0, down, Some((Repair, Ok(&[1, 2, 4])))),
        ("broken replica", 5, 0, |model| model.host(3).broken = [GroupId(2)].into(), Some((Repair, Ok(&[1, 2, 4])))),
        ("same zone", 6, 3, down, Some((Repair, Ok(&[1, 2, 6])))),
        ("no spare node", 3, 0, down, Some((Repair, Err(NoTarget)))),
        ("full spare", 5, 0, |model| down_and(model, |host| host.is_full = true), Some((Repair, Ok(&[1, 2, 5])))),
        (
            "spare without space",
            4,
            0,
            |model| down_and(model, |host| host.space = Some(Space::new(1000 * MIB, 240 * MIB))),
            Some((Repair, Err(NoTarget))),
        ),
        (
            "spare in maintenance",
            4,
            0,
            |model| down_and(model, |host| host.is_in_maintenance = true),
            Some((Repair, Err(NoTarget))),
        ),
        (
            "spare cut off",
            5,
            0,
            |model| down_and(model, |host| host.cut_from = [NodeId(1)].into()),
            Some((Repair, Ok(&[1, 2, 5]))),
        ),
        (
            "only a drained spare",
            4,
            0,
            |model| (down(model), model.set_state(4, NodeState::Drained)).0,
            Some((Repair, Ok(&[1, 2, 4]))),
        ),
        ("two down", 7, 0, |model| (down(model), model.set_down(NodeId(2), true)).0, Some((Repair, Err(NoMajority)))),
        ("outage", 5, 0, |model| (down(model), model.policy.is_outage = true).0, Some((Repair, Err(Outage)))),
        ("leaving", 4, 0, |model| model.set_state(3, NodeState::Leaving), Some((Drain, Ok(&[1, 2, 4])))),
        (
            "leaving while another is silent",
            4,
            0,
            |model| (model.set_state(3, NodeState::Leaving), model.host(2).is_working = false).0,
            Some((Drain, Err(MemberFailed))),
        ),
        (
            "fewer replicas",
            3,
            0,
            |model| model.apply(Command::Node(NodeChange::SetReplicas(1))),
            Some((Surplus, Ok(&[3]))),
        ),
    ];
    for (name, nodes, zones, change, expected) in cases {
        let mut model = settled(nodes, zones, 1);
        change(&mut model);
        model.round();
        while model.count(OperationState::Queued) > 0 {
            model.round();
        }
        let mut wanted: Vec<u64> =
            model.catalog.entries.get(GroupId(2)).unwrap().wanted.iter().map(|node| node.0).collect();
        wanted.sort_unstable();
        let operation = model.scheduler.overview().operations.into_iter().find(|own| own.group == GroupId(2));
        let outcome = operation
            .map(|own| (own.reason, (own.state == OperationState::Running).then_some(&wanted[..]).ok_or(own.state)));
        assert_eq!(outcome, expected, "{name}");
    }
}

/// Three nodes with four partitions. Node 3 has failed on a full volume, whose reserve is 100 MiB.
fn with_full_node(outdated_mib: u64) -> Model {
    let mut model = settled(3, 0, 4);
    model.set_down(NodeId(3), true);
    model.host(3).space = Some(Space::new(1000 * MIB, 10 * MIB));
    model.host(3).outdated_bytes = outdated_mib * MIB;
    model
}

#[test]
fn a_full_node_without_a_replacement_gets_new_copies_once_its_data_has_shrunk() {
    let mut model = with_full_node(100);
    model.run(500);
    assert_eq!(model.voters_on(3), 4, "the current data would not fit");

    model.host(3).outdated_bytes = 500 * MIB;
    model.run(5);
    assert_eq!([1, 2, 3].map(|id| model.voters_on(id)), [4, 4, 0]);
    assert_eq!(model.catalog.head.wanted.len(), 3);

    model.set_down(NodeId(3), false);
    model.host(3).outdated_bytes = 0;
    model.run(500);
    assert!(model.copies.is_empty(), "the store has not freed its space");

    model.host(3).space = Some(Space::new(1000 * MIB, 910 * MIB));
    model.settle_or_fail();
    assert_eq!(model.voters_on(3), 4);
    assert_eq!(model.copies.len(), 4);
}

#[test]
fn an_outdated_replica_stays_unless_discarding_it_is_safe_and_needed() {
    type Case = (&'static str, fn(&mut Model));
    let cases: [Case; 4] = [
        ("another voter has stopped", |model| model.host(2).is_working = false),
        ("in maintenance", |model| model.host(3).is_in_maintenance = true),
        ("not given up yet", |model| model.host(3).is_down = false),
        ("a copy fits beside it", |model| model.host(3).space = Some(Space::new(1000 * MIB, 300 * MIB))),
    ];

    for (name, change) in cases {
        let mut model = with_full_node(500);
        change(&mut model);
        model.run(50);
        assert!(model.catalog.entries.values().all(|entry| entry.wanted.len() == 3), "{name}");
    }
}

#[test]
fn an_outdated_replica_that_resumes_before_its_removal_keeps_its_vote() {
    let mut model = with_full_node(500);
    model.round();
    assert!(model.catalog.entries.values().all(|entry| entry.wanted.len() == 2));

    // The leaders have not taken their steps yet.
    model.moving.clear();
    model.set_down(NodeId(3), false);
    model.run(5);
    assert_eq!(model.voters_on(3), 4);
    assert!(model.catalog.entries.values().all(|entry| entry.wanted.len() == 3));
}

#[test]
fn the_most_endangered_partitions_are_repaired_first_and_balancing_waits() {
    let mut model = settled(9, 0, 180);
    model.apply(Command::Node(NodeChange::SetReplicas(5)));
    model.settle_or_fail();
    let dead = [NodeId(8), NodeId(9)];
    let lost = |model: &Model, group| {
        voters_of(model.catalog.entries.get(group).unwrap()).iter().filter(|node| dead.contains(node)).count()
    };
    let losses: std::collections::BTreeMap<GroupId, usize> =
        model.groups().into_iter().map(|group| (group, lost(&model, group))).collect();
    model.add_node(10, 0);
    // All repairs now compete for one node.
    (1..=7).for_each(|id| model.host(id).is_full = true);
    dead.into_iter().for_each(|node| model.set_down(node, true));
    model.copies.clear();
    model.round();
    let overview = model.scheduler.overview();
    let running = overview.operations.iter().filter(|own| own.state == OperationState::Running && own.group != CATALOG);
    assert_eq!(running.map(|own| losses[&own.group]).collect::<Vec<_>>(), [2; 8]);
    (1..=7).for_each(|id| model.host(id).is_full = false);
    (11..=12).for_each(|id| model.add_node(id, 0));
    model.settle_or_fail();
    let repairs: usize = losses.values().sum();
    let copies = model.copies.iter().filter(|(group, _)| *group != CATALOG);
    assert!(copies.take(repairs).all(|(group, _)| losses[group] > 0));
    assert_eq!(model.voters_on(8) + model.voters_on(9), 0);
}

#[test]
fn copies_to_a_node_that_never_completes_them_fail_and_go_elsewhere() {
    let mut model = settled(5, 0, 100);
    model.stuck.insert(NodeId(5));
    model.set_down(NodeId(4), true);
    model.run(50);
    assert!(model.voters_on(4) > 0 && model.count(OperationState::Running) > 0);
    model.run(3000);
    assert_eq!(model.voters_on(4), 0);
}

#[test]
fn nothing_moves_during_an_outage_or_after_it() {
    let mut model = settled(9, 0, 45);
    model.policy.is_outage = true;
    (4..=9).for_each(|id| model.set_down(NodeId(id), true));
    model.run(100);
    assert!(model.count(OperationState::Outage) > 0 && model.count(OperationState::NoMajority) > 0);
    (4..=9).for_each(|id| model.set_down(NodeId(id), false));
    model.policy.is_outage = false;
    model.settle_or_fail();
    assert_eq!((model.copies.len(), model.leader_moves), (0, 0));
}

#[test]
fn a_new_scheduler_forgets_the_wishes_whose_copies_have_not_started() {
    let mut model = settled(4, 0, 4);
    model.stuck.insert(NodeId(4));
    let entry = model.catalog.entries.values().find(|entry| !entry.wanted.contains(&NodeId(4))).unwrap().clone();
    model.apply(Command::Assign(vec![(entry.descriptor.group, vec![entry.wanted[0], entry.wanted[1], NodeId(4)])]));
    model.elect();
    model.round();
    assert_eq!(model.catalog.entries.get(entry.descriptor.group).unwrap().wanted, entry.wanted);
}

#[test]
fn a_new_node_gets_its_share_with_few_copies_and_leads_only_afterwards() {
    for zones in [0, 3] {
        let mut model = settled(6, zones, 420);
        model.add_node(7, zones);
        model.run_grace();
        while model.count(OperationState::Running) > 0 && model.scheduler.board.operations.is_receiving(NodeId(7)) {
            assert!(!model.leaders().contains(&7));
            model.round();
        }
        model.settle_or_fail();
        let share = if zones == 0 { 180 } else { 140 };
        assert!((share * 95 / 100..=share).contains(&model.voters_on(7)), "{}", model.voters_on(7));
        assert_eq!(model.copies.len(), model.voters_on(7));
        assert!(model.leaders().iter().filter(|id| **id == 7).count() >= 50, "{:?}", model.leaders());
    }
}

#[test]
fn a_paused_balancer_moves_nothing_but_still_repairs() {
    let mut model = settled(4, 0, 40);
    model.policy.is_paused = true;
    model.add_node(5, 0);
    model.settle_or_fail();
    assert_eq!(model.voters_on(5), 0);
    model.set_down(NodeId(4), true);
    model.settle_or_fail();
    assert_eq!(model.voters_on(4), 0);
}

#[test]
fn a_node_is_not_filled_beyond_the_threshold_and_gives_up_replicas_above_it() {
    let mut model = settled(4, 0, 80);
    model.add_node(5, 0);
    model.host(5).space = Some(Space::new(1000 * MIB, 1000 * MIB));
    model.run(100);
    assert_eq!(model.voters_on(5), 8);
    model.host(5).space = Some(Space::new(1000 * MIB, 200 * MIB));
    model.run(400);
    assert_eq!(model.voters_on(5), 8);
    model.host(5).space = Some(Space::new(1000 * MIB, 50 * MIB));
    model.run(40);
    assert_eq!(model.voters_on(5), 7);
}

#[test]
fn a_passing_hot_spot_moves_nothing_and_a_lasting_one_moves_only_leaders() {
    let mut model = settled(6, 0, 60);
    let hot: Vec<GroupId> = model.groups().into_iter().step_by(6).take(4).collect();
    let set_load = |model: &mut Model, load| hot.iter().for_each(|group| model.report(*group, 100 * MIB, load));
    set_load(&mut model, 15_000);
    model.run(80);
    set_load(&mut model, 0);
    model.run(200);
    assert_eq!((model.copies.len(), model.leader_moves), (0, 0));
    set_load(&mut model, 15_000);
    model.run(200);
    assert!(model.copies.is_empty() && model.leader_moves > 0);
}

#[test]
fn neighbours_get_different_leaders() {
    let mut model = settled(3, 0, 30);
    let in_runs =
        |(index, group): (u64, GroupId)| (group, (0..3).map(|step| NodeId(1 + (index / 10 + step) % 3)).collect());
    model.apply(Command::Assign((0..).zip(model.groups()).map(in_runs).collect()));
    model.settle_or_fail();
    let leaders = model.leaders();
    assert!(leaders.windows(2).filter(|pair| pair[0] == pair[1]).count() <= 2, "{leaders:?}");
}

#[test]
fn leaders_leave_the_ends_of_a_cut_link_and_a_drained_node() {
    let mut model = settled(3, 0, 9);
    model.host(2).cut_from = [NodeId(3)].into();
    model.settle_or_fail();
    assert_eq!(model.leaders(), [1; 9]);
    model.host(2).cut_from.clear();
    model.set_state(1, NodeState::Drained);
    model.settle_or_fail();
    assert!(!model.leaders().contains(&1) && model.copies.is_empty());
}

#[test]
fn a_drained_node_that_has_stopped_delays_neither_the_balance_nor_the_review() {
    let mut model = settled(4, 0, 40);
    model.host(3).is_working = false;
    model.set_state(3, NodeState::Drained);
    model.add_node(5, 0);
    model.settle_or_fail();
    assert!(model.catalog.head.unreviewed.is_none());
    assert_eq!([1, 2, 3, 4, 5].map(|id| model.voters_on(id)), [30, 30, 0, 30, 30]);
}

#[test]
fn empty_partitions_merge_within_one_period_except_at_kept_boundaries() {
    let mut model = Model::new(3, 0, 128, || 0);
    model.policy.settings.merge_after = Duration::from_secs(100);
    model.policy.kept = Boundaries::new([GroupId(50)]);
    model.run(390);
    assert_eq!(model.groups().len(), 128);
    model.run(100);
    assert_eq!(model.groups(), [GroupId(2), GroupId(50)]);
}

#[test]
fn a_merge_that_does_not_complete_is_given_up_and_retried_later() {
    let mut model = Model::new(3, 0, 2, || 0);
    model.policy.settings.merge_after = Duration::from_secs(1);
    model.stuck.insert(NodeId(3));
    let is_merging = |model: &Model| model.catalog.entries.get(GroupId(2)).unwrap().absorbs.is_some();
    model.run(10);
    assert!(is_merging(&model));
    assert!((0..300).any(|_| model.round() && !is_merging(&model)));
    model.stuck.clear();
    model.run(50);
    assert_eq!(model.groups().len(), 1);
}

#[test]
fn random_changes_end_in_a_stable_placement_with_all_copies() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let (mut nodes, zones) = (4 + rng.below(5), [0, 2, 3][rng.index(3)]);
        let mut model = Model::new(nodes, zones, 1 + rng.below(80) as u32, || rng.below(250) * MIB);
        for _ in 0..12 {
            let (id, groups) = (1 + rng.below(nodes), model.groups());
            match rng.below(7) {
                0 => {
                    nodes += 1;
                    model.add_node(nodes, zones);
                }
                1 | 2 if model.catalog.head.knows(NodeId(id)) => model.set_down(NodeId(id), rng.chance(50)),
                3 if id > 3 && model.catalog.head.is_staying(NodeId(id)) => {
                    model.set_state(id, [NodeState::Drained, NodeState::Active, NodeState::Leaving][rng.index(3)]);
                }
                4 => model.elect(),
                _ => model.report(groups[rng.index(groups.len())], rng.below(250) * MIB, rng.below(30_000)),
            }
            model.run(rng.index(6));
        }
        (1..=nodes).for_each(|id| model.set_down(NodeId(id), false));
        model.run(300);
        assert!(model.settle(ROUNDS_MAX), "seed {seed}: {:?}", model.scheduler.overview());
        let head = &model.catalog.head;
        assert!(head.unreviewed.is_none() && head.nodes.keys().all(|node| head.is_staying(*node)), "seed {seed}");
        let is_active = |node: &NodeId| head.nodes[node].state == NodeState::Active;
        for Entry { wanted, .. } in model.catalog.entries.values() {
            let spread: BTreeSet<&str> = wanted.iter().map(|node| head.nodes[node].spec.zone.as_str()).collect();
            assert!(wanted.len() == 3 && wanted.iter().all(is_active), "seed {seed}: {wanted:?}");
            assert!(zones == 0 || spread.len() == zones as usize, "seed {seed}: {wanted:?}");
        }
        assert!(model.catalog.entries.values().all(is_placed), "seed {seed}");
        let before = (model.copies.len(), model.leader_moves);
        model.run(200);
        assert_eq!((model.copies.len(), model.leader_moves), before, "seed {seed}");
    }
}

/// Requests the merge of an empty partition with a source that has this usage. The merge stays pending, and the
/// placement must not change after the first review.
fn assert_stable_during_merge(mut model: Model, bytes: u64, load: u64) {
    let [target, source] = [2, 3].map(|id| model.catalog.entries.get(GroupId(id)).unwrap().descriptor.clone());
    model.completes_merges = false;
    model.apply(Command::Merge(target, source));
    model.report(GroupId(3), bytes, load);
    model.round();

    let placement =
        |model: &Model| model.catalog.entries.values().map(|entry| entry.wanted.clone()).collect::<Vec<_>>();
    let reviewed = placement(&model);
    let until = model.now + model.policy.policy_interval * 4;

    while model.now < until {
        model.round();
        assert_eq!(placement(&model), reviewed, "at {:?}", model.now);
    }
    assert_eq!(model.catalog.entries.get(GroupId(2)).unwrap().absorbs, Some(GroupId(3)));
}

#[test]
fn replicas_do_not_oscillate_while_a_merge_is_requested() {
    let model = Model::new(4, 0, 2, || 0);
    let bytes = model.policy.settings.split_bytes / 2;
    assert_stable_during_merge(model, bytes, 0);
}

#[test]
fn leaders_do_not_oscillate_while_a_merge_is_requested() {
    let mut model = Model::new(3, 0, 2, || 0);
    model.policy.settings.split_load = 1000;
    assert_stable_during_merge(model, 0, 500);
}

#[test]
fn the_source_of_a_stuck_merge_is_repaired() {
    let mut model = Model::new(7, 0, 5, || 100 * MIB);
    let [left, right] = [5, 6].map(|id| model.catalog.entries.get(GroupId(id)).unwrap().descriptor.clone());
    model.apply(Command::Merge(left, right));
    (4..=5).for_each(|id| model.set_down(NodeId(id), true));
    model.run(50);
    assert!(!voters_of(model.catalog.entries.get(GroupId(6)).unwrap()).contains(&NodeId(5)));
}

#[test]
fn the_source_of_a_merge_is_repaired_if_a_node_of_the_target_is_full() {
    let mut model = Model::new(7, 0, 5, || 100 * MIB);
    let [left, right] = [5, 6].map(|id| model.catalog.entries.get(GroupId(id)).unwrap().descriptor.clone());
    model.apply(Command::Merge(left, right));
    model.stuck.insert(NodeId(4));
    model.host(4).is_full = true;
    model.set_down(NodeId(7), true);
    assert_eq!(model.voters_on(7), 1);
    model.run(50);
    assert_eq!(model.voters_on(7), 0);
}

#[test]
fn another_voter_sends_if_the_leader_is_cut_from_the_only_spare() {
    let mut model = settled(4, 0, 1);
    model.host(4).cut_from = [NodeId(1)].into();
    model.set_down(NodeId(3), true);
    model.round();
    assert_eq!(model.catalog.entries.get(GroupId(2)).unwrap().wanted, [2, 1, 4].map(NodeId));
}

#[test]
fn elections_do_not_keep_a_repair_on_a_stuck_target() {
    let mut model = settled(5, 0, 1);
    model.stuck.insert(NodeId(4));
    model.set_down(NodeId(3), true);
    for _ in 0..8 {
        model.run(200);
        model.elect();
    }
    assert_eq!(model.voters_on(3), 0);
}

#[test]
fn elections_do_not_prevent_merges() {
    let mut model = Model::new(3, 0, 2, || 0);
    model.policy.settings.merge_after = Duration::from_secs(100);
    for partitions in [2, 1] {
        model.run(300);
        model.elect();
        assert_eq!(model.groups().len(), partitions);
    }
}

#[test]
fn a_full_zone_does_not_stop_the_balancer() {
    let mut model = settled(4, 2, 40);
    model.add_node(5, 3);
    model.host(5).space = Some(Space::new(1000 * MIB, 0));
    model.add_node(6, 2);
    model.run(100);
    assert!(model.voters_on(6) > 0);
}

#[test]
fn small_changes_of_the_free_space_cause_no_review() {
    let facts = |free| {
        let host = Host { space: Some(Space::new(1000, free)), ..Host::new(NodeId(1), None) };
        Facts::new(vec![host], Model::new(1, 0, 1, || 0).policy)
    };
    assert!(!facts(501).differ_from(&facts(509)) && facts(501).differ_from(&facts(511)));
}

#[test]
fn failed_merges_do_not_lengthen_a_repair() {
    let mut model = settled(5, 0, 1);
    for _ in 0..6 {
        model.scheduler.board.back_off(GroupId(2), OperationReason::Merge);
        model.run(300);
    }
    model.stuck.insert(NodeId(4));
    model.set_down(NodeId(3), true);
    model.run(1000);
    assert_eq!(model.voters_on(3), 0);
}

#[test]
fn a_repair_gives_no_leader_to_a_node_that_is_being_filled() {
    let mut model = settled(6, 0, 420);
    model.add_node(7, 0);
    model.run_grace();
    model.run(12);
    model.set_down(NodeId(1), true);
    for _ in 0..5 {
        model.round();
        assert!(model.scheduler.board.operations.is_receiving(NodeId(7)) && !model.leaders().contains(&7));
    }
}

#[test]
fn a_lost_assignment_is_repeated_at_once() {
    let mut model = settled(4, 0, 1);
    model.host(4).space = Some(Space::new(1000 * MIB, 300 * MIB));
    model.set_down(NodeId(3), true);
    model.round();
    model.apply(Command::Assign(vec![(GroupId(2), [1, 2, 3].map(NodeId).to_vec())]));
    model.run(20);
    assert_eq!(model.voters_on(3), 0);
}

#[test]
fn a_review_of_the_leaders_does_not_visit_the_partitions_of_balanced_nodes() {
    let mut model = settled(32, 0, 20_000);
    let hot: Vec<GroupId> = model.groups().into_iter().step_by(32).take(4).collect();
    hot.into_iter().for_each(|group| model.report(group, 100 * MIB, 15_000));
    for _ in 0..200 {
        model.round();
        assert!(!model.scheduler.leaders.is_reviewing(), "the review needs more than one round");
    }
    assert!(model.leader_moves > 0);
}

#[test]
fn the_review_of_many_leaders_continues_until_no_move_helps() {
    let mut model = settled(3, 0, 3000);
    for state in [NodeState::Drained, NodeState::Active] {
        model.set_state(1, state);
        model.settle_or_fail();
    }
    let moves = model.leader_moves;
    model.elect();
    model.settle_or_fail();
    assert_eq!(model.leader_moves, moves);
    assert_eq!(model.leaders().windows(2).filter(|pair| pair[0] == pair[1]).count(), 0);
}

#[test]
fn repairs_without_a_target_stay_parked_while_their_senders_are_busy() {
    let mut model = settled(8, 0, 4000);
    let groups = model.groups();
    model.policy.is_paused = true;
    groups[..3000].iter().for_each(|group| model.report(*group, 1 << 40, 0));
    (1..=8).for_each(|id| model.host(id).space = Some(Space { capacity: 1 << 40, free: 1 << 39 }));
    model.run(400);
    model.set_down(NodeId(3), true);
    model.round();
    let is_affected = |group: &&GroupId| model.catalog.entries.get(**group).unwrap().wanted.contains(&NodeId(3));
    let parked = groups[..3000].iter().filter(is_affected).count();
    // The copies take longer than one round, and an unrelated change queues the parked repairs again.
    model.stuck.extend((1..=8).map(NodeId));
    model.host(8).is_slow = true;
    model.run(3);
    assert_eq!(model.count(OperationState::NoTarget), parked);
}
