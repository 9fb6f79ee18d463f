//! Quarantine and checked copies with several faults, lasting faults and slow stores.

use crate::corruptible::{Fixture, KEY, corrupt, corruption, plain_error};
use crate::quarantine::{back_up, replace_node_3, verify};
use crate::simulated::{Driver, WaitOn};
use crate::{config, route, spec};
use futures_lite::future::{block_on, poll_once};
use raftyard_cluster::QuarantineReason::{Corrupt, Disputed, Unreadable};
use raftyard_cluster::{Descriptor, PartitionProblem, PartitionedNode};
use raftyard_node::NodeId;
use std::time::Duration;

#[test]
fn a_move_completes_if_a_checksum_takes_longer_than_the_request_timeout() {
    let mut config = config(3, "");
    config.partitions.request_timeout = Duration::from_secs(4);
    let mut fixture = Fixture::threaded(config);
    (1..=4).for_each(|id| fixture.store(id).faults().slow_checksum_steps = 4);

    replace_node_3(&mut fixture);
    fixture.wait_until("the old copy is deleted", || fixture.value_on(3).is_empty());
}

#[test]
fn a_replica_on_a_failing_disk_is_replaced_on_another_node() {
    let mut fixture = Fixture::simulated(3);
    fixture.start(4);
    fixture.node(1).add_node(spec(4)).wait_on(&fixture).unwrap();

    fixture.store(2).faults().is_permanent = true;
    fixture.store(2).faults().error = Some(corruption);
    assert_eq!(verify(&fixture, 1), [NodeId(2)]);

    fixture.wait_until("the spare node has a copy", || fixture.value_on(4) == "x");
}

#[test]
fn a_backup_does_not_keep_a_short_snapshot_that_the_only_other_replica_contradicts() {
    let mut fixture = Fixture::simulated(3);
    fixture.stop(3);
    fixture.store(1).faults().has_short_snapshots = true;

    let (backup, value) = back_up(&fixture);
    assert!(!backup.is_checked() && value == "x");
}

#[test]
fn a_replica_that_a_backup_has_outvoted_serves_no_reads() {
    let fixture = Fixture::simulated(3);
    (1..=3).for_each(|id| fixture.store(id).faults().lacks_checksums = true);
    corrupt(&fixture.store(1).inner, KEY);

    assert_eq!(back_up(&fixture).1, "x");
    assert_eq!(fixture.node(1).read(KEY, "").wait_on(&fixture).unwrap(), "x");
}

#[test]
fn a_disputed_replica_does_not_win_because_the_other_store_fails() {
    let fixture = Fixture::simulated(2);
    corrupt(&fixture.store(1).inner, KEY);
    verify(&fixture, 1);
    fixture.expect_quarantined(&[(1, Disputed), (2, Disputed)]);

    fixture.store(2).faults().error = Some(corruption);
    verify(&fixture, 1);

    let read = fixture.node(1).read(KEY, "").wait_on(&fixture);
    assert!(read.is_err(), "{read:?}");
}

#[test]
fn an_unreadable_leader_hands_over_although_a_follower_is_unreadable_too() {
    let fixture = Fixture::simulated(3);
    (1..=2).for_each(|id| fixture.store(id).faults().error = Some(plain_error));

    fixture.wait_until("the sound replica leads", || {
        assert_eq!(fixture.node(3).read(KEY, "").wait_on(&fixture).unwrap(), "x");
        fixture.node(3).leader_of(KEY.as_bytes()) == Some(NodeId(3))
    });
}

#[test]
fn a_partition_moves_although_checksums_fail_on_all_replicas() {
    let mut fixture = Fixture::simulated(3);
    (1..=4).for_each(|id| fixture.store(id).faults().fails_checksums = true);

    replace_node_3(&mut fixture);
    fixture.wait_until("the old copy is deleted", || fixture.value_on(3).is_empty());
}

#[test]
fn a_move_keeps_a_restarting_replica_if_the_copy_agrees_only_with_its_source() {
    let mut fixture = Fixture::simulated(3);
    fixture.start(4);
    fixture.node(1).add_node(spec(4)).wait_on(&fixture).unwrap();
    fixture.stop(3);

    fixture.store(2).faults().error = Some(corruption);
    verify(&fixture, 1);
    fixture.expect_quarantined(&[(2, Corrupt)]);

    corrupt(&fixture.store(1).inner, KEY);
    fixture.node(1).drain_node(NodeId(3)).wait_on(&fixture).unwrap();
    fixture.wait_until("the new replica has a copy", || !fixture.value_on(4).is_empty());

    // Each comparison wakes the leader, which may then take the next step of the move.
    let group = fixture.node(1).node().group(route(fixture.node(1), KEY).group());
    for _ in 0..50 {
        verify(&fixture, 1);
        assert!(group.status().wait_on(&fixture).unwrap().configuration.member_on(NodeId(3)).is_some());
    }
}

#[test]
fn a_comparison_in_flight_does_not_undo_the_decision_of_the_operator() {
    let fixture = Fixture::threaded(config(2, ""));
    let node = fixture.node(1);
    let partition = route(node, KEY);
    corrupt(&fixture.store(2).inner, KEY);
    verify(&fixture, 1);

    // After this failure, only the operator can release node 1.
    fixture.store(2).faults().error = Some(corruption);
    verify(&fixture, 1);

    fixture.store(1).faults().slow_checksum_steps = 2;
    let verification = node.verify(&partition).start();
    fixture.wait_until("a comparison has started", || fixture.store(1).faults().slow_checksums_started > 0);
    fixture.store(1).faults().slow_checksum_steps = 0;

    node.trust_replica(&partition, NodeId(1)).wait_on(&fixture).unwrap();
    verification.wait_on(&fixture).unwrap();
    fixture.expect_repaired(&[1, 2], "x");
}

/// Node 1 is disputed, its opponent has stopped, and node 3 needs a snapshot.
fn blocked_partition(mut fixture: Fixture) -> (Fixture, Descriptor) {
    let partition = route(fixture.node(1), KEY);
    fixture.stop(3);
    corrupt(&fixture.store(2).inner, KEY);
    verify(&fixture, 1);
    fixture.expect_quarantined(&[(1, Disputed), (2, Disputed)]);

    let group = fixture.node(1).node().group(partition.group());
    let applied = group.status().wait_on(&fixture).unwrap().applied_index;
    fixture.wait_until("the log is compacted", || group.compact(applied).wait_on(&fixture).is_ok());
    fixture.stop(2);
    fixture.start(3);

    fixture.wait_until("the status asks for a decision", || {
        let partition = fixture.node(1).status().wait_on(&fixture).unwrap().partitions.remove(0);
        partition.unavailable.len() == 2 && partition.problem == Some(PartitionProblem::NoSoundCopy)
    });
    (fixture, partition)
}

#[test]
fn the_operator_can_decide_although_the_majority_waits_for_a_snapshot() {
    let (mut fixture, partition) = blocked_partition(Fixture::simulated(3));

    fixture.node(3).trust_replica(&partition, NodeId(1)).wait_on(&fixture).unwrap();
    assert_eq!(fixture.node(3).propose_exactly_once(KEY, "y").wait_on(&fixture).unwrap(), "xy");

    fixture.start(2);
    fixture.expect_repaired(&[1, 2, 3], "xy");
}

#[test]
fn a_decision_outlasts_a_caller_that_gives_up_during_the_snapshot() {
    let (mut fixture, partition) = blocked_partition(Fixture::threaded(config(3, "")));
    let node = fixture.node(1);
    fixture.store(3).faults().stalls_restores = true;

    let mut decision = node.trust_replica(&partition, NodeId(1));
    fixture.wait_until("the quarantine has ended", || {
        assert!(block_on(poll_once(&mut decision)).is_none());
        node.node().quarantined_partitions().is_empty()
    });
    drop(decision);

    fixture.store(3).faults().stalls_restores = false;
    assert_eq!(node.propose_exactly_once(KEY, "y").wait_on(&fixture).unwrap(), "xy");
    fixture.start(2);
    fixture.expect_repaired(&[1, 2, 3], "xy");
}

#[test]
fn an_unreadable_replica_is_found_although_the_other_voters_are_disputed() {
    let mut fixture = Fixture::simulated(3);
    fixture.stop(3);
    corrupt(&fixture.store(2).inner, KEY);
    verify(&fixture, 1);

    fixture.store(3).faults().error = Some(plain_error);
    fixture.start(3);
    fixture.expect_quarantined(&[(1, Disputed), (2, Disputed), (3, Unreadable)]);
}
