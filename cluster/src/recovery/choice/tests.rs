use super::Condition::{Lost, Majority, Minority};
use super::*;
use crate::range::Descriptor;
use crate::recovery::survivor::{Details, Inventory};
use raftyard_raft::{Configuration, Member, ReplicaId};

fn members(nodes: [u64; 3]) -> Members {
    let voters = nodes.map(|node| Member { replica: ReplicaId(node), node: NodeId(node) });
    Members::initial(Configuration::new(voters.to_vec()).unwrap())
}

fn whole() -> Descriptor {
    Descriptor { group: GroupId(2), range: KeyRange::default(), generation: 1, next: None }
}

fn halves() -> (Descriptor, Descriptor) {
    whole().split(&"m".into(), GroupId(3))
}

/// One copy of a partition on nodes 1 to 3, with the index that its replay reaches and its log's last index.
fn copy(node: u64, descriptor: Descriptor, applied: u64, last: u64) -> Survivor {
    let replicas = vec![StoredReplica { descriptor, members: members([1, 2, 3]), applied: LogIndex(applied) }];
    let end = LogEnd { term: Term(1), skipped: last - applied, last: (Term(1), LogIndex(last)), members: None };

    Survivor(
        Inventory { new_id: NodeId(node + 10), old_id: NodeId(node), used_ids: BTreeSet::new(), replicas },
        Details { has_log: true, ends: vec![end], ..Details::default() },
        vec![Evidence { member: Some(ReplicaId(node)), ..Evidence::default() }],
    )
}

fn frozen(mut survivor: Survivor) -> Survivor {
    survivor.2[0].may_be_merged = true;
    survivor
}

fn quarantined(mut survivor: Survivor) -> Survivor {
    survivor.2[0].is_quarantined = true;
    survivor
}

fn choose(survivors: &[Survivor]) -> Vec<Choice> {
    choose_copies(survivors, &[NodeSpec::new(NodeId(12), ([127, 0, 0, 1], 1).into())], 3)
}

fn losses(survivors: &[Survivor]) -> Vec<(Condition, u64)> {
    choose(survivors).iter().map(|choice| (choice.condition, choice.commands_skipped)).collect()
}

#[test]
fn skipped_commands_count_if_their_log_ends_after_the_chosen_copy() {
    assert_eq!(losses(&[copy(2, whole(), 9, 30), copy(3, whole(), 15, 15)]), [(Majority, 21)]);
    assert_eq!(losses(&[copy(2, whole(), 9, 15), copy(3, whole(), 15, 15)]), [(Majority, 0)]);
}

#[test]
fn a_majority_must_also_hold_among_the_members_that_only_a_log_lists() {
    for (logged, condition) in [([1, 2, 4], Minority), ([2, 3, 4], Majority)] {
        let mut newest = copy(2, whole(), 20, 20);
        newest.1.ends[0].members = Some(members(logged));

        assert_eq!(losses(&[newest, copy(3, whole(), 15, 15)]), [(condition, 0)]);
    }
}

#[test]
fn a_damaged_log_or_another_replica_on_a_voters_node_completes_no_majority() {
    for member in [None, Some(ReplicaId(7))] {
        let mut doubtful = copy(3, whole(), 15, 15);
        doubtful.2[0].member = member;

        assert_eq!(losses(&[copy(2, whole(), 20, 20), doubtful]), [(Minority, 0)]);
    }
}

#[test]
fn a_frozen_source_is_only_as_complete_as_its_target() {
    let (target, source) = halves();
    let with_target = |target: &Descriptor, nodes: &[u64], last| {
        let sources = [2, 3].map(|node| frozen(copy(node, source.clone(), 5, 5)));
        let targets = nodes.iter().map(|node| copy(*node, target.clone(), 9, last));
        losses(&targets.chain(sources).collect::<Vec<_>>())
    };

    assert_eq!(with_target(&target, &[2, 3], 9), [(Majority, 0); 2]);
    assert_eq!(with_target(&target, &[2, 3], 11), [(Majority, 2); 2]);
    assert_eq!(with_target(&target, &[2], 9), [(Minority, 0); 2]);
    assert_eq!(with_target(&target, &[], 9), [(Lost, 0), (Minority, 0)]);

    let (split_again, _) = target.merge(&source).split(&"m".into(), GroupId(4));
    assert_eq!(with_target(&split_again, &[2, 3], 9), [(Majority, 0), (Minority, 0)]);
}

#[test]
fn an_older_sound_copy_is_preferred_and_the_later_writes_are_listed() {
    let survivors = [quarantined(copy(2, whole(), 20, 20)), copy(3, whole(), 15, 15)];
    let choice = choose(&survivors).remove(0);
    assert_eq!(choice.nodes, [NodeId(13)]);
    assert!(choice.has_newer_quarantined_copy && !choice.differs);
    assert_eq!(losses(&survivors), [(Minority, 5)]);

    assert_eq!(losses(&[quarantined(copy(2, whole(), 15, 15)), copy(3, whole(), 15, 15)]), [(Majority, 0)]);
}

#[test]
fn a_quarantined_copy_contributes_only_the_keys_that_have_no_other_copy() {
    let (left, right) = halves();
    let merged = quarantined(copy(1, left.merge(&right), 20, 20));
    let choices = choose(&[merged, copy(2, right.clone(), 5, 5), copy(3, right, 5, 5)]);

    assert_eq!(choices[0].nodes, [NodeId(11)]);
    assert!(choices[0].differs && choices[0].range == left.range);
    assert!(choices[1].has_newer_quarantined_copy && !choices[1].differs);
    assert_eq!(choices[1].condition, Minority);
}

#[test]
fn a_copy_is_quarantined_by_an_entry_that_only_another_log_has() {
    for (index, chosen) in [(18, 13), (14, 12)] {
        let mut informed = copy(3, whole(), 9, 20);
        informed.2[0].quarantines.insert(NodeId(2), LogIndex(index));

        assert_eq!(choose(&[copy(2, whole(), 15, 15), informed])[0].nodes, [NodeId(chosen)]);
    }
}
