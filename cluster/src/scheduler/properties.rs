//! Checks that voluntary moves make nothing worse, in models whose copies take time.

use super::inventory::{bytes_of, voters_of};
use super::model::{Model, member};
use super::space::FREED_WITHIN;
use super::tests::{MIB, settled};
use super::*;
use crate::catalog::Report;
use crate::vitals::Space;
use raftyard_node::Configuration;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;

const SEEDS: u64 = 16;

/// A settled cluster with default settings, whose partitions have 100 to 256 MiB.
struct Lab {
    model: Model,
    rng: Rng,
    sizes: BTreeMap<GroupId, u64>,
}

impl Lab {
    fn new(seed: u64, nodes: u64, zones: u64, partitions: u32) -> Lab {
        println!("seed {seed}: {nodes} nodes, {zones} zones, {partitions} partitions");
        let mut rng = Rng::new(seed);
        let mut model = Model::new(nodes, zones, partitions, || (100 + rng.below(157)) * MIB);
        model.settle_or_fail();

        model.rate = (partitions <= 40).then(|| (32 << rng.below(4)) * MIB);
        model.copies.clear();
        model.leader_moves = 0;

        let sizes = model.catalog.entries.values().map(|entry| (entry.descriptor.group, bytes_of(entry))).collect();
        Lab { model, rng, sizes }
    }

    /// Clusters with 3 to 40 partitions, and a large cluster.
    fn of_all_sizes(nodes: u64, partitions_max: u32) -> impl Iterator<Item = Lab> {
        let partitions = (3..=40).chain([partitions_max]);
        (0..).zip(partitions).map(move |(seed, partitions)| Lab::new(seed, nodes, 0, partitions))
    }

    /// Runs rounds in which the reported sizes are off by up to 15%.
    fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            let group = GroupId(2 + self.rng.below(self.sizes.len() as u64));
            self.model.report(group, self.sizes[&group] * (85 + self.rng.below(31)) / 100, 0);
            self.model.round();
        }
    }

    fn finish(&mut self) {
        let has_finished = (0..200).any(|_| {
            self.run(40);
            self.model.scheduler.is_idle()
        });
        assert!(has_finished, "{:?}", self.model.scheduler.overview());
    }

    fn bytes_on(&self, id: u64) -> u64 {
        let hosted = self.model.catalog.entries.values().filter(|entry| voters_of(entry).contains(&NodeId(id)));
        hosted.map(|entry| self.sizes[&entry.descriptor.group]).sum()
    }

    #[track_caller]
    fn assert_copied_about(&self, minimum: u64) {
        let copied: u64 = self.model.copies.iter().filter_map(|(group, _)| self.sizes.get(group)).sum();
        assert!(copied * 10 <= minimum * 12, "{} MiB instead of {}", copied / MIB, minimum / MIB);
        assert_eq!(self.model.discarded, 0);
    }
}

impl Model {
    fn zones_min(&self) -> usize {
        let zone = |node: NodeId| &self.catalog.head.nodes[&node].spec.zone;
        let zones = |entry| voters_of(entry).into_iter().map(zone).collect::<BTreeSet<_>>().len();
        self.catalog.entries.values().map(zones).min().unwrap()
    }

    fn copies_to(&self, id: u64) -> Vec<GroupId> {
        let running = self.scheduler.board.operations.running.iter();
        running.filter(|(_, own)| own.added.contains(&NodeId(id))).map(|(group, _)| *group).collect()
    }

    fn entry(&self, group: GroupId) -> Entry {
        self.catalog.entries.get(group).unwrap().clone()
    }

    /// Moves the first two partitions to these nodes.
    fn place(&mut self, nodes: [[u64; 3]; 2]) {
        let wanted = nodes.map(|nodes| nodes.map(NodeId).to_vec());
        self.apply(Command::Assign(self.groups().into_iter().zip(wanted).collect()));
        self.round();
    }

    /// Returns the id of a new child of `parent`, and the reports of both halves.
    fn prepare_split(&mut self, parent: &Entry) -> (GroupId, Vec<Report>) {
        let child = GroupId(self.catalog.head.next_group);
        self.apply(Command::Allocate(1));

        let halves = parent.descriptor.split(&[&parent.descriptor.range.start[..], &[0]].concat().into(), child);
        let report = |descriptor| Report { descriptor, members: parent.members.clone(), usage: None };
        (child, vec![report(halves.0), report(halves.1)])
    }

    fn set_used(&mut self, id: u64, used: u64, capacity: u64) {
        self.host(id).space = Some(Space::new(capacity, capacity - used));
    }

    /// Adds a node without a zone, and runs until its first copies have started.
    fn start_filling(&mut self, id: u64, rate: u64) {
        self.rate = Some(rate);
        self.add_node(id, 0);
        self.run_grace();
        self.run(2);
    }
}

#[test]
fn a_fifth_node_gets_its_share_with_few_copies_and_leader_moves() {
    for mut lab in Lab::of_all_sizes(4, 2000) {
        lab.model.add_node(5, 0);
        lab.finish();

        let share = lab.sizes.values().sum::<u64>() * 3 / 5;
        lab.assert_copied_about(share.min(lab.bytes_on(5)));
        assert!(lab.bytes_on(5) + 300 * MIB >= share * 9 / 10 && lab.bytes_on(5) > 0);
        assert!(lab.model.leader_moves <= 2 + lab.sizes.len() as u64 / 2, "{}", lab.model.leader_moves);
    }
}

#[test]
fn a_new_node_gets_its_share_despite_interruptions_between_its_copies() {
    let interruptions: [fn(&mut Model); 4] = [
        |_| {},
        |model| model.host(1).is_working = false,
        |model| model.host(4).is_slow = true,
        |model| model.policy.is_paused = true,
    ];

    for (case, interrupt) in interruptions.into_iter().enumerate() {
        let mut model = settled(3, 0, 40);
        model.add_node(4, 0);

        for _ in 0..12 {
            model.run_grace();
            model.elect();
            interrupt(&mut model);
            model.run(2);

            model.hosts.values_mut().for_each(|host| *host = Host::new(host.id, None));
            model.policy.is_paused = false;
        }

        model.settle_or_fail();
        assert!(model.voters_on(4) >= 29, "case {case}: {}", model.voters_on(4));
        assert!(model.scheduler.handover().filling.is_empty(), "case {case}");
    }
}

#[test]
fn replacing_a_dead_node_copies_its_data_once_in_either_order() {
    for adds_first in [true, false] {
        for mut lab in Lab::of_all_sizes(5, 200) {
            let dead = 1 + lab.rng.below(5);
            let lost = lab.bytes_on(dead);
            lab.model.host(dead).is_working = false;
            lab.run(4);

            for adds in [adds_first, !adds_first] {
                match adds {
                    true => lab.model.add_node(6, 0),
                    false => lab.model.set_state(dead, NodeState::Leaving),
                }
                let pause = lab.rng.index(15);
                lab.run(pause);
            }
            lab.finish();

            assert_eq!(lab.model.voters_on(dead), 0);
            lab.assert_copied_about(lost);

            // A fifth of the leaders leave the dead node, and a fifth move to the new node.
            assert!(lab.model.leader_moves <= 3 + lab.sizes.len() as u64 * 3 / 5, "{}", lab.model.leader_moves);
        }
    }
}

#[test]
fn a_rolling_restart_moves_nothing() {
    for mut lab in Lab::of_all_sizes(4, 200) {
        lab.model.add_node(5, 0);
        lab.finish();
        lab.model.copies.clear();
        lab.model.leader_moves = 0;

        for id in 1..=5 {
            lab.model.host(id).is_in_maintenance = lab.rng.chance(50);
            lab.model.host(id).is_working = false;
            if id == 1 {
                lab.model.elect();
            }
            lab.run(70);

            *lab.model.host(id) = Host::new(NodeId(id), None);
            lab.run(20);
        }

        lab.assert_copied_about(0);
        assert_eq!(lab.model.leader_moves, 0);
    }
}

#[test]
fn no_voluntary_move_reduces_the_spread_over_zones() {
    for seed in 0..SEEDS {
        let Lab { mut model, mut rng, .. } = Lab::new(seed, 7, 3, 12);
        model.policy.settings.merge_after = Duration::from_secs(1);

        for _ in 0..20 {
            let id = 1 + rng.below(7);
            match rng.below(8) {
                0 if id > 5 => model.set_state(id, NodeState::Leaving),
                1 if id > 1 && model.catalog.head.is_staying(NodeId(id)) => model.set_state(id, NodeState::Drained),
                2 => model.host(id).is_working ^= true,
                3 => model.host(id).is_slow ^= true,
                4 => model.set_used(id, rng.below(100) << 27, 100 << 27),
                5 => model.apply(Command::Node(NodeChange::SetReplicas(3 + 2 * rng.index(2)))),
                6 => model.elect(),
                _ => (id..id + 3).for_each(|group| model.report(GroupId(group), MIB, 0)),
            }

            for _ in 0..rng.below(40) {
                model.round();
                assert_eq!(model.zones_min(), 3);
            }
        }
    }
}

#[test]
fn a_removal_waits_for_a_zone_mate_and_only_the_last_removal_gives_up_the_zone() {
    let mut model = settled(6, 3, 12);
    model.host(3).is_working = false;
    model.set_state(6, NodeState::Leaving);
    model.run(100);
    assert_eq!(model.zones_min(), 3);
    assert_eq!(model.count(OperationState::NoTarget), model.voters_on(6));

    model.host(3).is_working = true;
    model.set_state(3, NodeState::Drained);
    model.settle_or_fail();
    assert_eq!(model.voters_on(3), 12);

    model.set_state(3, NodeState::Leaving);
    model.settle_or_fail();
    assert_eq!((model.catalog.head.nodes.len(), model.zones_min()), (4, 2));
}

#[test]
fn a_removal_keeps_its_zone_while_the_replica_count_rises() {
    let mut model = settled(8, 3, 8);
    model.host(3).is_working = false;
    model.set_state(6, NodeState::Leaving);
    model.apply(Command::Node(NodeChange::SetReplicas(5)));
    model.run(100);
    assert_eq!(model.zones_min(), 3);

    model.host(3).is_working = true;
    model.set_state(3, NodeState::Drained);
    model.settle_or_fail();
    assert_eq!([3, 6].map(|id| model.voters_on(id)), [8, 0]);
    assert!(model.catalog.entries.values().all(|entry| voters_of(entry).len() == 5));
}

#[test]
fn a_merge_does_not_move_its_source_into_fewer_zones() {
    let mut model = settled(4, 3, 2);
    model.host(3).is_full = true;
    model.place([[1, 2, 4], [1, 2, 3]]);

    model.rate = Some(MIB);
    model.policy.settings.merge_after = Duration::from_secs(1);
    model.groups().into_iter().for_each(|group| model.report(group, 4 * MIB, 0));
    model.run(50);
    assert_eq!(model.groups().len(), 2);

    model.apply(Command::Merge(model.entry(GroupId(2)).descriptor, model.entry(GroupId(3)).descriptor));
    model.run(50);
    assert_eq!(model.voters_on(3), 1);
}

#[test]
fn a_merge_completes_before_its_partitions_are_spread_over_more_zones() {
    let mut model = settled(6, 3, 2);
    let set_full = |model: &mut Model, is_full| [3, 6].map(|id| model.host(id).is_full = is_full);
    set_full(&mut model, true);
    model.place([[1, 4, 2], [1, 4, 2]]);

    model.completes_merges = false;
    model.apply(Command::Merge(model.entry(GroupId(2)).descriptor, model.entry(GroupId(3)).descriptor));
    set_full(&mut model, false);
    model.run(3);
    assert_eq!(model.voters_on(3) + model.voters_on(6), 0);

    model.completes_merges = true;
    model.moving.insert(GroupId(2));
    model.settle_or_fail();
    assert_eq!(model.groups().len(), 1);
    assert_eq!(model.voters_on(3) + model.voters_on(6), 1);
}

#[test]
fn only_a_restore_merges_into_a_partition_whose_repair_crowds_a_zone() {
    for is_restoring in [false, true] {
        let mut model = settled(6, 3, 2);
        model.policy.is_paused = true;
        model.policy.is_restoring = is_restoring;
        model.place([[1, 2, 6], [1, 2, 3]]);

        model.rate = Some(10 * MIB);
        model.host(3).is_full = true;
        model.set_down(NodeId(6), true);
        model.run(2);

        model.apply(Command::Merge(model.entry(GroupId(2)).descriptor, model.entry(GroupId(3)).descriptor));
        model.run(2);
        assert_eq!(model.entry(GroupId(2)).absorbs.is_some(), is_restoring);

        model.run(50);
        assert_eq!(model.groups().len(), if is_restoring { 1 } else { 2 });
    }
}

#[test]
fn a_node_is_filled_exactly_to_its_limit_whenever_its_store_shows_the_copies() {
    for seed in 0..SEEDS {
        let mut rng = Rng::new(seed);
        let shows_partial_copies = rng.chance(50);
        let delay = rng.index(2) * rng.index(100);
        let elected_at = 20 + rng.index(40);

        let mut model = settled(4, 0, 30);
        model.rate = Some(20 * MIB);
        model.add_node(5, 0);

        let mut history = vec![0; delay];
        for round in 0..400 {
            let partial: u64 = model.received.values().filter(|_| shows_partial_copies).sum();
            history.push(model.bytes_on(|node| node.0 == 5) + partial);
            model.set_used(5, history[round], 1000 * MIB);
            if round == elected_at {
                model.elect();
            }

            model.round();
            assert!(round < 100 || model.voters_on(5) == 8, "seed {seed}, round {round}: {}", model.voters_on(5));
        }
        assert_eq!(model.copies.iter().filter(|(_, node)| node.0 == 5).count(), 8, "seed {seed}");
    }
}

#[test]
fn space_that_is_freed_late_causes_no_further_moves() {
    for seed in 0..SEEDS / 4 {
        let mut rng = Rng::new(seed);
        let mut model = settled(4, 0, 48);
        model.rate = Some(20 * MIB);
        model.set_used(4, 3600 * MIB, 3800 * MIB);

        for rounds in [1 + rng.index(10), 1 + rng.index(1000), 300] {
            model.run(rounds);
            model.elect();
        }
        model.set_used(4, 3400 * MIB, 3800 * MIB);
        model.run(100);
        assert_eq!(model.copies.len(), 2, "seed {seed}");

        // The store owes nothing now, so new data is relieved at once.
        model.set_used(4, 3500 * MIB, 3800 * MIB);
        model.run(20);
        assert_eq!(model.copies.len(), 3, "seed {seed}");
    }
}

#[test]
fn space_that_is_never_freed_is_not_awaited_permanently() {
    let mut model = settled(4, 0, 48);
    model.policy.policy_interval = model.policy.poll_interval;
    model.set_used(4, 3600 * MIB, 3800 * MIB);

    for copies in [2, 4] {
        model.run(FREED_WITHIN as usize * 3 / 4);
        model.elect();
        assert_eq!(model.copies.len(), copies);
    }
}

#[test]
fn the_space_of_each_replica_is_awaited_from_its_own_departure() {
    for (used, elects, copies) in [(3500, false, 3), (3500, true, 3), (3700, false, 5)] {
        let mut model = settled(4, 0, 48);
        model.policy.policy_interval = model.policy.poll_interval;
        model.set_used(4, 3600 * MIB, 3800 * MIB);
        model.run(FREED_WITHIN as usize * 3 / 4);

        model.set_used(4, 3700 * MIB, 3800 * MIB);
        model.run(10);
        assert_eq!(model.copies.len(), 3);

        // The first two replicas are freed or become overdue, but the third replica still has time.
        model.set_used(4, used * MIB, 3800 * MIB);
        if elects {
            model.elect();
        }
        model.run(FREED_WITHIN as usize / 2);
        assert_eq!(model.copies.len(), copies, "{used} MiB, election: {elects}");
    }
}

#[test]
fn a_stopped_node_blocks_only_the_moves_of_its_partitions() {
    let mut model = settled(6, 0, 36);
    model.start_filling(7, 20 * MIB);
    let blocked = model.copies_to(7)[0];
    let stopped = model.entry(blocked).wanted[1].0;
    model.host(stopped).is_working = false;
    model.host(7).is_busy = true;
    model.run(1000);
    assert!(model.voters_on(7) >= 8 && model.copies_to(7).contains(&blocked));

    let full = (stopped + 2) % 6 + 1;
    let before = model.voters_on(full);
    model.set_used(full, 3950 * MIB, 4000 * MIB);
    model.run(50);
    assert!(model.voters_on(full) < before);

    model.host(stopped).is_working = true;
    model.settle_or_fail();
    assert_eq!(model.discarded, 0);
}

#[test]
fn a_long_queue_for_a_stalled_node_does_not_block_another_zone() {
    let mut model = settled(6, 3, 2400);
    let place = |(index, group)| (group, if index < 1200 { [1, 2, 3] } else { [4, 5, 6] }.map(NodeId).to_vec());
    model.apply(Command::Assign(model.groups().into_iter().enumerate().map(place).collect()));
    model.round();

    model.stuck.insert(NodeId(4));
    [1, 5].into_iter().for_each(|id| model.set_state(id, NodeState::Drained));
    model.add_node(9, 3);
    model.run(20);
    assert!(model.voters_on(5) < 1195 && model.voters_on(9) > 0);
}

#[test]
fn voluntary_copies_are_few_and_leave_the_whole_budget_to_repairs() {
    for (is_busy, copies) in [(false, 3), (true, 1)] {
        let mut model = settled(3, 0, 40);
        model.rate = Some(MIB);
        model.add_node(4, 0);
        model.host(4).is_busy = is_busy;
        model.run(250);
        assert_eq!((model.voters_on(4), model.copies_to(4).len()), (2, copies));

        model.set_down(NodeId(3), true);
        model.run(5);
        assert!(model.copies_to(4).len() >= 8 && model.discarded == 0);
    }
}

#[test]
fn a_higher_replica_count_leaves_the_budget_of_repairs_to_repairs() {
    let mut model = settled(6, 0, 60);
    let copies_max = |model: &Model| (1..=6).map(|id| model.copies_to(id).len()).max().unwrap();

    model.rate = Some(MIB);
    model.hosts.values_mut().for_each(|host| host.is_busy = true);
    model.apply(Command::Node(NodeChange::SetReplicas(5)));
    model.run(10);
    assert_eq!(copies_max(&model), 1);

    model.set_down(NodeId(6), true);
    model.run(5);
    assert!(copies_max(&model) >= 8);

    model.rate = Some(100 * MIB);
    model.settle_or_fail();
    assert_eq!([1, 2, 3, 4, 5].map(|id| model.voters_on(id)), [60; 5]);
}

#[test]
fn a_slow_copy_survives_load_elections_restarts_and_splits() {
    for seed in 0..SEEDS / 4 {
        let mut rng = Rng::new(seed);
        let mut model = settled(3, 0, 4);
        model.start_filling(4, MIB / 10);
        let parent = model.entry(model.copies_to(4)[0]);

        let (child, mut reports) = model.prepare_split(&parent);
        reports.rotate_left(rng.index(2));

        model.apply(Command::ReportWithMoves(reports));
        [parent.descriptor.group, child].into_iter().for_each(|group| model.report(group, 50 * MIB, 0));
        model.moving.insert(child);

        for _ in 0..20 {
            let id = 1 + rng.below(4);
            match rng.below(5) {
                0 => model.host(id).is_busy = true,
                1 => model.host(id).is_slow = true,
                2 => model.host(id).is_in_maintenance = true,
                3 => [id, 1 + rng.below(4)].into_iter().for_each(|id| model.host(id).is_working = false),
                _ => model.elect(),
            }
            model.run(50);

            model.hosts.values_mut().for_each(|host| *host = Host::new(host.id, None));
            model.run(50);
        }

        model.settle_or_fail();
        assert!(model.copies.contains(&(child, NodeId(4))) && model.discarded == 0, "seed {seed}");
    }
}

#[test]
fn a_repair_keeps_the_copy_of_a_voluntary_move_and_then_restores_the_spread() {
    let mut model = settled(6, 3, 1);
    model.rate = Some(10 * MIB);
    model.set_state(1, NodeState::Drained);
    model.run(4);
    assert!(model.received[&(GroupId(2), NodeId(4))] > 0);

    model.set_down(NodeId(2), true);
    model.settle_or_fail();
    assert_eq!((model.discarded, model.zones_min(), model.copied_bytes), (0, 3, 200 * MIB));
}

#[test]
fn a_move_that_completes_despite_its_cancellation_is_not_reversed() {
    let mut model = settled(4, 0, 1);
    let Entry { descriptor, mut members, .. } = model.entry(GroupId(2));
    let voters = [1, 2, 4].map(|id| member(NodeId(id)));
    members.configuration = Configuration::new(voters.into()).unwrap().into();
    members.index = members.index.next();

    model.apply(Command::ReportWithMoves(vec![Report { descriptor, members, usage: None }]));
    assert_eq!(model.entry(GroupId(2)).wanted, [1, 2, 4].map(NodeId));
}

#[test]
fn a_move_that_would_crowd_a_zone_is_not_resumed() {
    let mut model = settled(4, 3, 1);
    model.rate = Some(10 * MIB);
    model.set_state(2, NodeState::Drained);

    model.apply(Command::Assign(vec![(GroupId(2), [1, 3, 4].map(NodeId).to_vec())]));
    model.run(30);
    assert_eq!(model.zones_min(), 3);
}

/// The logs of earlier releases have this command, and it must keep its effect.
#[test]
fn a_report_of_format_2_passes_on_no_move() {
    let mut model = settled(3, 0, 4);
    model.start_filling(4, MIB);
    let parent = model.entry(model.copies_to(4)[0]);

    let (child, reports) = model.prepare_split(&parent);
    model.apply(Command::Report(reports));
    assert!(!model.entry(child).wanted.contains(&NodeId(4)));
}

#[test]
fn a_copy_fails_when_its_progress_has_ended() {
    let mut model = settled(3, 0, 2);
    model.start_filling(4, MIB / 20);
    model.run(1000);

    model.stuck.insert(NodeId(4));
    for discarded in [0, 1] {
        model.run(400);
        model.elect();
        assert_eq!(model.discarded, discarded);
    }
}

#[test]
fn the_copies_of_merges_are_paced_and_may_be_slow() {
    let mut model = Model::new(4, 0, 8, || 15 * MIB);
    model.rate = Some(MIB / 40);
    model.policy.settings.merge_after = Duration::from_secs(1);
    model.hosts.values_mut().for_each(|host| host.is_busy = true);

    for _ in 0..2000 {
        model.round();
        assert!((1..=4).all(|id| model.copies_to(id).len() <= 1));
    }
    assert!(model.groups().len() <= 5 && model.discarded == 0);
}

#[test]
fn a_fourth_node_gets_its_share_of_ascending_keys_with_few_copies() {
    let mut model = settled(4, 0, 1);
    model.rate = Some(20 * MIB);

    let mut last = GroupId(2);
    for _ in 0..30 {
        model.report(last, 260 * MIB, 0);
        model.run(5);

        let (child, reports) = model.prepare_split(&model.entry(last));
        model.apply(Command::ReportWithMoves(reports));
        model.report(last, 140 * MIB, 0);
        model.run(10);

        last = child;
        assert!(model.entry(last).wanted.iter().all(|node| node.0 <= 3), "the last partition moves");
    }

    model.report(last, 140 * MIB, 0);
    model.settle_or_fail();
    assert!(model.copied_bytes <= model.bytes_on(|node| node.0 > 3) * 6 / 5);
}
