use super::*;
use std::ops::Range;

const GROUP: GroupId = GroupId(2);
const FOLLOWER: NodeId = NodeId(3);

/// Applies entries, each with its index as the hash of its writes. The entries in `failing` fail.
fn apply(trails: &Trails, indexes: Range<u64>, failing: &[u64]) {
    let mut effects = Effects::default();
    for index in indexes {
        let effect = if failing.contains(&index) { FAILED } else { effect_of_writes(index) };
        effects.push(EntryEffect { group: GROUP, index: LogIndex(index), effect });
    }

    trails.add(&effects);
}

/// Sends small messages until the leader, which has applied up to `applied`, compares no more.
fn exchange(follower: &Trails, leader: &Trails, applied: u64) -> Option<u64> {
    let mut groups = follower.uncompared().into();

    loop {
        let sent = follower.excerpts(&mut groups, 40);
        let (ends, _) = leader.compare(FOLLOWER, &sent, &[LogIndex(applied)]);

        if !follower.note_compared(&sent, &ends) || groups.is_empty() {
            return leader.difference(GROUP).map(|difference| difference.index.0);
        }
    }
}

#[test]
fn the_first_entry_that_differs_is_found_however_the_entries_were_batched() {
    let [leader, follower] = [(); 2].map(|()| Trails::default());
    apply(&leader, 2..100, &[]);
    for indexes in [40..100, 2..7, 7..40] {
        apply(&follower, indexes, &[61, 80]);
    }

    assert_eq!(exchange(&follower, &leader, 99), Some(61));
    assert!(follower.uncompared().is_empty() && leader.uncompared().is_empty());
}

#[test]
fn entries_that_the_leader_has_not_applied_are_compared_later() {
    let [leader, follower] = [(); 2].map(|()| Trails::default());
    apply(&leader, 2..10, &[]);
    apply(&follower, 2..20, &[15]);
    assert_eq!(exchange(&follower, &leader, 9), None);

    apply(&leader, 10..20, &[]);
    assert_eq!(exchange(&follower, &leader, 19), Some(15));
}

#[test]
fn entries_that_only_one_replica_knows_are_not_a_difference() {
    let [leader, follower] = [(); 2].map(|()| Trails::default());
    for indexes in [5..10, 30..40] {
        apply(&leader, indexes, &[]);
    }
    apply(&follower, 2..50, &[3, 20, 45]);

    assert_eq!(exchange(&follower, &leader, 49), None);
    assert!(follower.uncompared().is_empty());
}

#[test]
fn a_replayed_entry_is_compared_again() {
    let [leader, follower] = [(); 2].map(|()| Trails::default());
    apply(&leader, 2..10, &[]);
    apply(&follower, 2..10, &[]);
    assert_eq!(exchange(&follower, &leader, 9), None);

    apply(&follower, 5..10, &[6]);
    assert_eq!(exchange(&follower, &leader, 9), Some(6));
}

#[test]
fn a_replica_that_becomes_leader_before_its_report_is_compared() {
    let [leader, follower, successor] = [(); 3].map(|()| Trails::default());
    apply(&leader, 2..10, &[]);
    apply(&follower, 2..10, &[]);
    apply(&successor, 2..10, &[6]);
    assert_eq!(exchange(&follower, &leader, 9), None);

    follower.note_new_leader(GROUP);
    assert_eq!(exchange(&follower, &successor, 9), Some(6));
}

#[test]
fn equal_data_clears_only_the_differences_from_before_its_comparison() {
    let [leader, follower] = [(); 2].map(|()| Trails::default());
    apply(&leader, 2..30, &[]);
    apply(&follower, 2..12, &[10]);
    assert_eq!(exchange(&follower, &leader, 29), Some(10));

    leader.note_data_comparison(GROUP);
    apply(&follower, 12..30, &[20]);
    assert_eq!(exchange(&follower, &leader, 29), Some(10));
    leader.note_equal_data(GROUP);
    assert_eq!(exchange(&follower, &leader, 29), Some(20));

    leader.note_data_comparison(GROUP);
    leader.note_equal_data(GROUP);
    assert_eq!(leader.difference(GROUP), None);
}

#[test]
fn a_failure_is_forgotten_at_the_second_shortening() {
    let trails = Trails::default();
    apply(&trails, 2..10, &[4]);
    assert!(!trails.has_failed(GROUP, LogIndex(5)));

    trails.shorten();
    assert!(trails.has_failed(GROUP, LogIndex(4)));

    trails.shorten();
    assert!(!trails.has_failed(GROUP, LogIndex(4)) && trails.uncompared().is_empty());
}

#[test]
fn the_trails_stay_bounded_without_a_leader() {
    const BATCH: u64 = 100_000;
    let trails = Trails::default();

    for start in (0..20).map(|number| number * BATCH) {
        apply(&trails, start..start + BATCH, &[]);
        assert!(trails.current().trails[&GROUP].effects.len() <= 2 * (HASHES_MAX + BATCH as usize));
    }
}
