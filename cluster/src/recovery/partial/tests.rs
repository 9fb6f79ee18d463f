//! The states that schedules rarely reach. Nodes 1 to 3 survive, and nodes 4 and 5 are lost.

use super::*;
use crate::catalog::Entry;
use crate::partition::{Attempt, Members, Phase, Record};
use crate::range::{Descriptor, KeyRange};
use raftyard_node::entries::{LogIndex, Term};
use raftyard_node::{Configuration, GroupId, Member, NodeId, ReplicaId};
use std::sync::Arc;

const LIVE: [u64; 3] = [1, 2, 3];
const LOST: [u64; 3] = [1, 4, 5];
const MERGE: Attempt = Attempt { target: GroupId(2), index: LogIndex(5), source: GroupId(3), generation: 1 };

fn members(nodes: [u64; 3]) -> Members {
    let voters = nodes.map(|id| Member { replica: ReplicaId(id), node: NodeId(id) });
    Members::initial(Configuration::new(voters.into()).unwrap())
}

/// The right neighbour has the next id.
fn record(group: u64, range: &'static str, generation: u64, nodes: [u64; 3]) -> Record {
    let (start, end) = range.split_once("..").unwrap();
    let range = KeyRange { start: start.into(), end: (!end.is_empty()).then(|| end.into()) };
    let next = range.end.is_some().then_some(GroupId(group + 1));

    Record::new(Descriptor { group: GroupId(group), range, generation, next }, members(nodes), 1)
}

/// A higher generation has a longer log.
fn census<const N: usize>(copies: [(u64, Record); N]) -> Census {
    let survivors = LIVE.map(|node| (NodeId(node), Vec::new())).into();
    let mut census = Census { survivors, entries: Vec::new(), hosts: vec![NodeId(3)], micros: 0 };

    for (node, record) in copies {
        let group = record.group();
        let applied = LogIndex(10 * record.descriptor.generation);
        let replayed = (Term(2), applied);

        let log = LogReport { replica: ReplicaId(node), members: None, last: Some(replayed), leads: false };
        let copy =
            StoredCopy { record: Arc::new(record), applied, replayed, commands_skipped: 0, is_quarantined: false };
        let report = ReplicaReport { group, copy: Some(copy), log: Some(log), is_busy: false };
        census.survivors.get_mut(&NodeId(node)).unwrap().push(report);
    }
    census
}

fn entry(Record { descriptor, members, .. }: Record) -> Entry {
    Entry { descriptor, members, wanted: Vec::new(), usage: None, absorbs: None, version: 1 }
}

fn first_report(census: &mut Census, node: u64) -> &mut ReplicaReport {
    &mut census.survivors.get_mut(&NodeId(node)).unwrap()[0]
}

/// Assesses a cluster that does not change between two censuses.
fn assess(census: &Census) -> Assessment {
    Assessment::new(census, census)
}

/// The replacements, in their order.
fn replaced(census: &Census) -> Vec<String> {
    let assessment = assess(census);
    assert_eq!(assessment.obstacle, None);

    let parts = assessment.replacements.iter().flat_map(|replacement| &replacement.parts);
    parts.map(|part| format!("{} on {}", part.range, part.nodes[0]).replace('"', "")).collect()
}

#[test]
fn an_old_parent_leaves_the_keys_of_a_live_child_alone() {
    let census = census([(1, record(2, "..", 1, LOST)), (2, record(3, "h..p", 3, LIVE))]);
    assert_eq!(replaced(&census), ["..h on 1", "p.. on 1"]);
}

#[test]
fn an_old_copy_is_used_before_another_replacement_makes_it_obsolete() {
    let census = census([(1, record(2, "..m", 2, LOST)), (2, record(2, "..", 1, [2, 4, 5]))]);
    assert_eq!(replaced(&census), ["m.. on 2", "..m on 1"]);
}

#[test]
fn the_members_in_the_longest_log_decide_whether_a_group_is_lost() {
    let mut census = census([1, 2].map(|node| (node, record(2, "..", 1, [1, 2, 4]))));
    assert!(replaced(&census).is_empty());

    let log = first_report(&mut census, 1).log.as_mut().unwrap();
    log.members = Some(members(LOST));
    log.last = Some((Term(2), LogIndex(11)));
    assert_eq!(replaced(&census), [".. on 1"]);

    first_report(&mut census, 1).is_busy = true;
    assert!(assess(&census).obstacle.is_some());
}

#[test]
fn a_lost_source_waits_until_its_live_target_has_ended_the_merge() {
    let source = record(3, "m..", 1, LOST).with_phase(Phase::Frozen(MERGE));
    let with_target = |phase| census([(1, record(2, "..m", 1, LIVE).with_phase(phase)), (1, source.clone())]);

    assert!(assess(&with_target(Phase::Merging(MERGE))).obstacle.is_some());
    assert_eq!(replaced(&with_target(Phase::Aborting(MERGE))), ["m.. on 1"]);
}

#[test]
fn the_live_neighbour_of_a_replaced_source_is_relinked_once() {
    let target = record(2, "..m", 1, LIVE).with_phase(Phase::Aborting(MERGE));

    let relinked = target.relink(1, GroupId(9)).unwrap();
    assert_eq!((relinked.phase, relinked.descriptor.next), (Phase::Serving, Some(GroupId(9))));
    assert!(relinked.relink(1, GroupId(8)).is_err());
    assert!(target.with_phase(Phase::Frozen(MERGE)).relink(1, GroupId(9)).is_err());
}

#[test]
fn a_live_source_of_a_lost_target_thaws_unless_the_merge_is_known_to_have_committed() {
    let source = record(3, "m..", 1, LIVE).with_phase(Phase::Frozen(MERGE));
    let merged = record(2, "..", 2, LOST);
    let mut census = census([(1, record(2, "..m", 1, LOST)), (2, source.clone())]);

    let assessment = assess(&census);
    let thawed = source.thaw(assessment.thaws[0].0, assessment.generation).unwrap();
    assert!(thawed.is_serving() && !merged.descriptor.supersedes(&thawed.descriptor));
    assert_eq!(replaced(&census), ["..m on 1"]);

    for proof in [merged, record(4, "t..", 3, LOST)] {
        census.entries = vec![entry(proof)];
        assert!(assess(&census).thaws.is_empty());
        assert_eq!(replaced(&census), ["m.. on 2", "..m on 1"]);
    }
}

#[test]
fn a_lagging_replica_of_a_live_parent_is_used_only_if_no_other_replica_can_create_the_child() {
    let lagging = record(2, "..", 1, LIVE);
    let current = record(2, "..m", 2, LIVE);

    let single = census([(1, current.clone()), (2, lagging.clone())]);
    assert_eq!(replaced(&single), ["m.. on 2"]);
    assert!(!assess(&single).replacements[0].source.as_ref().unwrap().has_ended);

    let mut unapplied = census([(2, lagging.clone())]);
    unapplied.entries.push(entry(current.clone()));
    for census in [unapplied, census([(1, current), (2, lagging.clone()), (3, lagging)])] {
        assert!(assess(&census).obstacle.is_some());
    }
}

#[test]
fn the_only_sound_copy_of_a_live_parent_is_not_given_to_its_child() {
    let mut census = census([(1, record(2, "..m", 2, LIVE)), (2, record(2, "..", 1, LIVE))]);
    first_report(&mut census, 1).copy.as_mut().unwrap().is_quarantined = true;

    assert!(assess(&census).obstacle.is_some());
}

#[test]
fn a_quarantined_copy_is_the_last_choice() {
    let mut census = census([(1, record(2, "..", 2, LOST)), (2, record(2, "..m", 1, [2, 4, 5]))]);
    first_report(&mut census, 1).copy.as_mut().unwrap().is_quarantined = true;
    assert_eq!(replaced(&census), ["m.. on 1", "..m on 2"]);

    let assessment = assess(&census);
    let doubts = assessment.choices().map(|choice| (choice.differs, choice.has_newer_quarantined_copy));
    assert!(doubts.eq([(true, false), (false, true)]));

    let sources = assessment.replacements.iter().flat_map(|replacement| &replacement.source);
    assert!(sources.map(|source| source.is_quarantined).eq([true, false]));
}

#[test]
fn a_partition_that_moves_past_two_censuses_is_not_replaced() {
    let [mut first, mut second] = [census([]), census([])];
    first.entries.push(entry(record(2, "..", 1, LIVE)));
    second.entries.clone_from(&first.entries);
    second.entries[0].members.index = LogIndex(7);

    let assessment = Assessment::new(&first, &second);
    assert!(!assessment.has_work());
    assert!(assessment.changing.contains(&KeyRange::default()));
}

#[test]
fn a_lost_range_is_replaced_although_each_census_misses_the_child_of_a_split() {
    let lost = record(2, "..h", 1, LOST);
    let first = census([(1, lost.clone()), (1, record(3, "h..m", 2, LIVE))]);
    let second = census([(1, lost), (1, record(3, "h..m", 2, LIVE)), (1, record(4, "m..t", 3, LIVE))]);

    let assessment = Assessment::new(&first, &second);
    assert_eq!(assessment.obstacle, None);
    assert!(assessment.choices().map(|choice| choice.range.to_string()).eq([r#""".."h""#]));
    assert!(assessment.changing.iter().map(|range| &range.start).eq(["m", "t"]));
}

#[test]
fn the_children_of_two_splits_at_the_same_key_are_not_mistaken_for_one_lost_partition() {
    let mut split_again = record(2, "..m", 4, LIVE);
    split_again.descriptor.next = Some(GroupId(9));

    let mut first = census([(1, record(2, "..m", 2, LIVE))]);
    let mut second = census([(1, split_again)]);
    assert!(!Assessment::new(&first, &second).has_work());

    // The catalog has heard of neither split.
    first.entries.push(entry(record(2, "..", 1, LIVE)));
    second.entries.clone_from(&first.entries);
    assert!(!Assessment::new(&first, &second).has_work());
}

#[test]
fn the_merge_of_two_live_partitions_is_no_obstacle() {
    let target = record(2, "..m", 1, LIVE).with_phase(Phase::Merging(MERGE));
    let mut census = census([(1, target), (2, record(3, "m..t", 1, LIVE)), (1, record(4, "t..", 1, LOST))]);
    census.entries.push(entry(record(2, "..t", 2, LIVE)));

    // The source has been merged away on node 2, where it still leads.
    let source = first_report(&mut census, 2);
    source.copy = None;
    source.log.as_mut().unwrap().leads = true;
    assert_eq!(replaced(&census), ["t.. on 1"]);

    first_report(&mut census, 2).is_busy = true;
    assert!(assess(&census).obstacle.is_some(), "a snapshot without a known range may have the lost keys");
}

#[test]
fn a_frozen_source_does_not_thaw_while_its_target_moves_past_the_censuses() {
    let source = record(3, "m..", 1, LIVE).with_phase(Phase::Frozen(MERGE));
    let [mut first, mut second] = [census([(1, source.clone())]), census([(1, source)])];
    first.entries.push(entry(record(2, "..m", 1, LIVE)));
    second.entries.clone_from(&first.entries);
    second.entries[0].members.index = LogIndex(7);

    assert!(Assessment::new(&first, &second).obstacle.is_some());
}

#[test]
fn the_lost_child_of_a_moving_target_does_not_thaw_its_source() {
    let censuses = [0, 7].map(|index| {
        let source = record(3, "m..t", 3, LIVE).with_phase(Phase::Frozen(MERGE));
        let mut census = census([(2, source), (1, record(2, "..", 1, LOST)), (1, record(4, "t..", 2, LOST))]);

        census.entries.push(entry(record(2, "..m", 3, LIVE)));
        census.entries[0].members.index = LogIndex(index);
        census
    });

    assert!(Assessment::new(&censuses[0], &censuses[1]).obstacle.is_some());
}

#[test]
fn a_lost_source_is_not_replaced_beside_a_merging_target_that_both_censuses_have_missed() {
    let target = record(2, "..m", 1, LIVE);
    let censuses = [0, 7].map(|index| {
        let mut census = census([(1, record(3, "m..", 1, LOST).with_phase(Phase::Frozen(MERGE)))]);

        census.entries.push(entry(target.clone()));
        census.entries[0].members.index = LogIndex(index);
        census
    });
    let assessment = Assessment::new(&censuses[0], &censuses[1]);

    assert!(assessment.conflicts_with(&target.with_phase(Phase::Merging(MERGE))));
    assert!(assessment.conflicts_with(&record(2, "..", 2, LIVE)));
    assert!(!assessment.conflicts_with(&target.with_phase(Phase::Aborting(MERGE))));
}
