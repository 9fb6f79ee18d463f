//! The budget for the entries that all groups of a core retain.

use super::cluster::SnapshotCluster;
use super::{KIB, SECOND, has_caught_up, log_length, three_voters};
use raftyard_raft::{GroupId, LogIndex, Role};
use raftyard_runtime::request::Request;

/// Holds about 16 of the entries of 1 KiB that these tests write, or the index of 512 records.
const BUDGET: u64 = 16 << 10;

fn length(cluster: &SnapshotCluster, group: u64) -> u64 {
    cluster.raft(1, group).last().index.0 - cluster.raft(1, group).base().position.index.0
}

/// One node that leads groups 1 to 4.
fn four_groups(group_retention: Option<u64>, in_memory: bool) -> SnapshotCluster {
    let mut cluster = SnapshotCluster::new(1, move |_, setup| {
        (setup.config.retain_bytes_per_core, setup.group_retention) = (Some(BUDGET), group_retention);
    });
    for group in 1..=4 {
        cluster.engine(1, group).get().in_memory = in_memory;
        cluster.create(1, group, &[1], &[]);
        cluster.advance_until(SECOND, |cluster| cluster.raft(1, group).role() == Role::Leader);
    }
    cluster
}

fn write(cluster: &mut SnapshotCluster, group: u64, count: usize) {
    (0..count).for_each(|_| cluster.write(1, group, KIB));
}

#[test]
fn a_core_retains_its_newest_entries_whichever_groups_they_belong_to() {
    for in_memory in [false, true] {
        let mut cluster = four_groups(None, in_memory);
        (0..100).for_each(|n| write(&mut cluster, 1 + n % 4, 1));
        let total: u64 = (1..=4).map(|group| length(&cluster, group)).sum();
        assert!((7..=20).contains(&total), "{total} entries");
        write(&mut cluster, 1, 40);
        let lengths = [1, 2, 3, 4].map(|group| length(&cluster, group));
        assert!((7..=20).contains(&lengths[0]) && lengths[1..] == [0; 3], "{lengths:?}");
    }
}

#[test]
fn a_new_group_does_not_inherit_the_expired_entries_of_a_removed_group() {
    let mut cluster = four_groups(None, false);
    write(&mut cluster, 1, 200);
    let removed = cluster.request(1, |reply| Request::RemoveGroup { group: GroupId(1), anyway: true, reply });
    cluster.wait(&removed, SECOND).expect("the group exists");
    cluster.create(1, 5, &[1], &[]);
    cluster.advance_until(SECOND, |cluster| cluster.raft(1, 5).role() == Role::Leader);
    (0..5).for_each(|_| cluster.write(1, 5, 1));
    let compacted = cluster.request(1, |reply| Request::Compact { group: GroupId(5), index: LogIndex(2), reply });
    cluster.wait(&compacted, SECOND).expect("the entries are applied");
    assert_eq!(cluster.raft(1, 5).base().position.index, LogIndex(2));
}

#[test]
fn a_group_with_its_own_retention_is_exempt_from_the_budget() {
    let mut cluster = four_groups(Some(1000), false);
    write(&mut cluster, 1, 60);
    assert!(length(&cluster, 1) >= 60);
}

#[test]
fn the_budget_does_not_justify_a_snapshot_that_is_larger_than_the_gain() {
    let mut cluster = four_groups(None, true);
    cluster.engine(1, 1).get().snapshot_bytes = 100 * KIB;
    write(&mut cluster, 1, 150);
    assert_eq!(cluster.engine(1, 1).get().snapshots, 1, "only the size of the first snapshot is unknown");
}

#[test]
fn no_member_discards_the_entries_that_a_lagging_member_needs() {
    for witness in [false, true] {
        let mut cluster = three_voters(SnapshotCluster::new(3, move |node, setup| {
            (setup.config.retain_bytes_per_core, setup.witness) = (Some(BUDGET), witness && node == 3);
        }));
        let are_short = |cluster: &SnapshotCluster| (1..=3).all(|node| log_length(cluster, node) <= 24);
        write(&mut cluster, 1, 60);
        assert!(are_short(&cluster));
        cluster.isolate(2);
        write(&mut cluster, 1, 100);
        assert!(log_length(&cluster, 1) >= 100 && log_length(&cluster, 3) >= 100);
        cluster.reconnect_all();
        cluster.advance_until(SECOND * 4, |cluster| has_caught_up(cluster, 1, 1, 2));
        assert_eq!(cluster.installed(2), 0);
        write(&mut cluster, 1, 60);
        assert!(are_short(&cluster));
    }
}

#[test]
fn a_lagging_member_does_not_make_the_index_outgrow_the_budget() {
    // The index of 128 records takes the whole budget.
    let mut cluster =
        three_voters(SnapshotCluster::new(3, move |_, setup| setup.config.retain_bytes_per_core = Some(BUDGET / 4)));
    cluster.isolate(2);
    for _ in 0..200 {
        write(&mut cluster, 1, 1);
        assert!(log_length(&cluster, 1) <= 140 && log_length(&cluster, 3) <= 140);
    }
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 4, |cluster| has_caught_up(cluster, 1, 1, 2));
    assert_eq!(cluster.installed(2), 1);
}

#[test]
fn the_index_limit_applies_without_a_budget() {
    // The index of 128 records reaches the limit.
    let mut cluster =
        three_voters(SnapshotCluster::new(3, move |_, setup| setup.config.wal_index_bytes_max = Some(BUDGET / 4)));
    let longest = |cluster: &mut SnapshotCluster| {
        let lengths = (0..200).map(|_| {
            write(cluster, 1, 1);
            log_length(cluster, 1)
        });
        lengths.max().expect("there were writes")
    };
    let healthy = longest(&mut cluster);
    assert!((50..=76).contains(&healthy), "{healthy} entries, but compaction starts at half of the limit");
    cluster.isolate(2);
    let lagging = longest(&mut cluster);
    assert!((110..=140).contains(&lagging), "{lagging} entries, but a lagging member may use the whole limit");
}
