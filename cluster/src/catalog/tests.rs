use super::*;
use crate::config::{ClusterConfig, NodeSpec};
use crate::controller::{View, merge_outcome};
use bytes::Bytes;
use raftyard_testkit::Rng;

const NODES: u16 = 5;

/// A catalog with a partition for the keys below 3, one for the keys from 3 to 5, and one for all other keys.
fn three_partitions() -> (Catalog, [Descriptor; 3]) {
    let node = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], id).into());
    let mut config = ClusterConfig::new((1..=NODES).map(node));
    config.initial_splits = vec![key(3), key(6)];
    let catalog = bootstrap(&config);
    let descriptors = [2, 3, 4].map(|group| catalog.entries.get(GroupId(group)).unwrap().descriptor.clone());
    (catalog, descriptors)
}

fn key(byte: u8) -> Bytes {
    vec![byte].into()
}

fn apply(catalog: &mut Catalog, command: Command) -> Result<u64, Rejection> {
    catalog.apply(command, &mut BTreeSet::new())
}

fn report(catalog: &mut Catalog, descriptor: Descriptor) {
    let report = Report { descriptor, members: catalog.head.members.clone(), usage: None };
    apply(catalog, Command::Report(vec![report])).unwrap();
}

#[test]
fn the_report_of_a_child_cancels_the_merge_of_its_parent() {
    let (mut catalog, [left, middle, _]) = three_partitions();
    apply(&mut catalog, Command::Merge(left.clone(), middle)).unwrap();
    report(&mut catalog, left.split(&key(1), GroupId(9)).1);
    assert_eq!(catalog.entries.get(left.group).unwrap().absorbs, None);
}

#[test]
fn a_merge_is_accepted_after_the_requests_on_either_side_of_it_are_cancelled() {
    for (earlier, wanted) in [(0, 1), (1, 0)] {
        let (mut catalog, partitions) = three_partitions();
        let merge = |index: usize| Command::Merge(partitions[index].clone(), partitions[index + 1].clone());
        let conflicts = |catalog: &Catalog| {
            Catalog::cancel_conflicts(&catalog.entries, &partitions[wanted], &partitions[wanted + 1])
        };

        apply(&mut catalog, merge(earlier)).unwrap();
        assert!(matches!(apply(&mut catalog, merge(wanted)), Err(Rejection::Conflict(_))));

        for command in conflicts(&catalog) {
            apply(&mut catalog, command).unwrap();
        }
        apply(&mut catalog, merge(wanted)).unwrap();
        assert!(conflicts(&catalog).is_empty(), "a repetition must not cancel its own request");
    }
}

#[test]
fn a_merge_across_a_reported_child_is_rejected() {
    let (mut catalog, [left, middle, _]) = three_partitions();
    report(&mut catalog, left.split(&key(1), GroupId(9)).1);
    assert_eq!(apply(&mut catalog, Command::Merge(left.clone(), middle)), Err(Rejection::Stale(left.group)));
}

#[test]
fn a_requested_merge_that_would_crowd_a_zone_is_rejected_before_anything_moves() {
    let (mut catalog, [left, middle, right]) = three_partitions();
    for id in [1, 2] {
        catalog.head.nodes.get_mut(&NodeId(id)).unwrap().spec.zone = "east".to_owned();
    }

    let placement = [(&left, [1, 2, 3]), (&middle, [2, 3, 4]), (&right, [1, 2, 5])];
    let assignments = placement.map(|(partition, nodes)| (partition.group, nodes.map(NodeId).to_vec()));
    apply(&mut catalog, Command::Assign(assignments.to_vec())).unwrap();

    let dry_run = |command: Command| command.dry_run(&catalog.head, &catalog.entries, None);
    assert!(matches!(dry_run(Command::Merge(left, middle.clone())), Err(Rejection::Invalid(_))));
    assert_eq!(dry_run(Command::Merge(middle, right)), Ok(()));
}

/// A merge starts only when both partitions are on the same nodes, so it would otherwise stay pending permanently.
#[test]
fn a_requested_merge_keeps_its_partitions_together_in_any_order_of_reports() {
    for seed in 0..2000 {
        let (mut rng, (mut catalog, current)) = (Rng::new(seed), three_partitions());
        let (mut current, mut unreported) = (current.to_vec(), Vec::new());
        for child in (10..90).map(GroupId) {
            let listed = catalog.entries.values().nth(rng.index(catalog.entries.len())).unwrap().descriptor.clone();
            match rng.below(5) {
                0 => unreported.extend(split_or_merge(&mut current, child, &mut rng)),
                1 => {
                    if let Some(right) = listed.next.and_then(|next| catalog.entries.get(next)).cloned() {
                        let _ = apply(&mut catalog, Command::Merge(listed, right.descriptor));
                    }
                }
                2 | 3 if !unreported.is_empty() => {
                    report(&mut catalog, unreported.swap_remove(rng.index(unreported.len())));
                }
                _ => {
                    let node = NodeId(1 + rng.below(NODES.into()));
                    apply(&mut catalog, Command::Assign(vec![(listed.group, vec![node])])).unwrap();
                }
            }
        }
        unreported.into_iter().for_each(|descriptor| report(&mut catalog, descriptor));
        for target in catalog.entries.values().filter(|entry| entry.absorbs.is_some()) {
            assert_eq!(target.absorbs, target.descriptor.next, "seed {seed}");
            let source = catalog.entries.get(target.absorbs.unwrap()).unwrap();
            assert_eq!((&source.wanted, source.absorbs), (&target.wanted, None), "seed {seed}");
        }
    }
}

/// Changes a random partition, and returns the new descriptors.
fn split_or_merge(current: &mut Vec<Descriptor>, child: GroupId, rng: &mut Rng) -> Vec<Descriptor> {
    let key = key(rng.below(9) as u8);
    let index = current.iter().position(|descriptor| descriptor.range.contains(&key)).unwrap();
    let (replaced, new) = if current[index].range.can_split_at(&key) {
        let (left, right) = current[index].split(&key, child);
        (index..=index, vec![left, right])
    } else {
        (index - 1..=index, vec![current[index - 1].merge(&current[index])])
    };
    current.splice(replaced, new.clone());
    new
}

fn view_of(catalog: &Catalog) -> View {
    let mut view = View::default();
    (view.entries, view.version) = (catalog.entries.clone(), catalog.head.version);
    view
}

#[test]
fn a_partial_poll_does_not_show_a_merge_as_cancelled() {
    let (mut catalog, [left, middle, right]) = three_partitions();
    let mut view = view_of(&catalog);
    let version = apply(&mut catalog, Command::Merge(left.clone(), middle.clone())).unwrap();
    let moves = [right.group, left.group].map(|group| (group, vec![NodeId(5)]));
    apply(&mut catalog, Command::Assign(moves.into())).unwrap();
    let (page, complete_to) = catalog.changes_after(view.version, 1);
    page.into_iter().for_each(|entry| drop(view.entries.insert(entry)));
    (view.version, view.head) = (complete_to, Some(catalog.head.clone()));
    assert_eq!(merge_outcome(&view, &left, &middle, version), None);
}

#[test]
fn a_merge_is_cancelled_if_a_child_of_the_target_absorbs_the_source() {
    let (mut catalog, [left, middle, _]) = three_partitions();
    let version = apply(&mut catalog, Command::Merge(left.clone(), middle.clone())).unwrap();
    let outcome = |catalog: &Catalog| merge_outcome(&view_of(catalog), &left, &middle, version);
    let (parent, child) = left.split(&key(1), GroupId(9));
    report(&mut catalog, child.merge(&middle));
    assert_eq!(outcome(&catalog), None);
    report(&mut catalog, parent);
    assert_eq!(outcome(&catalog), Some(Err(Rejection::Conflict(middle.group).into())));
}

#[test]
fn a_report_keeps_an_unsent_measurement_of_the_same_range() {
    let (catalog, [left, ..]) = three_partitions();
    let usage = Some(Usage { bytes: 7, load: 0 });
    let older = Report { descriptor: left.clone(), members: catalog.head.members, usage };
    for (descriptor, expected) in [(left.clone(), usage), (left.split(&key(1), GroupId(9)).0, None)] {
        let mut newer = Report { descriptor, usage: None, ..older.clone() };
        newer.inherit_usage(&older);
        assert_eq!(newer.usage, expected);
    }
}

#[test]
fn a_node_without_an_identity_follows_only_the_catalog_that_it_knows() {
    let (own, voter) = (three_partitions().0.head, NodeId(1));
    let stranger = NodeSpec::new(NodeId(9), ([127, 0, 0, 1], 9).into());
    let foreign = bootstrap(&ClusterConfig::new([stranger.clone()])).head;
    assert!(View::default().can_follow(stranger.id, Some(&foreign)), "the settings have named that node");
    let (mut member, mut greeted) = (View::default(), View::default());
    member.head = Some(own.clone());
    assert_eq!([&foreign, &own, &foreign].map(|head| greeted.introduce(NodeId(5), head)), [true, true, false]);
    for view in [member, greeted] {
        assert!(view.can_follow(voter, Some(&own)) && view.can_follow(voter, None));
        assert!(!view.can_follow(stranger.id, Some(&foreign)));
        assert!(!view.can_follow(stranger.id, None), "the two catalogs have the same version");
    }
}
