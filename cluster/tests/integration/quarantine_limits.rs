//! Quarantine and checked copies with several faults, lasting faults and slow stores.

use crate::corruptible::{Fixture, KEY, corrupt, corruption, plain_error};
use crate::quarantine::{back_up, replace_node_3, verify};
use crate::simulated::{Driver, WaitOn};
use crate::{config, route, spec};
use futures_lite::future::{block_on, poll_once};
use raftyard_cluster::QuarantineReason::{Corrupt, Disputed, Unreadable};
use raftyard_cluster::{Descriptor, PartitionProblem, PartitionedNode, ProblemKind, SharedSettings};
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
fn a_backup_avoids_an_outvoted_snapshot_but_quarantines_nothing_without_checksums() {
    let fixture = Fixture::simulated(3);
    (1..=3).for_each(|id| fixture.store(id).faults().lacks_checksums = true);
    fixture.store(1).faults().has_short_snapshots = true;

    let (backup, value) = back_up(&fixture);
    assert!(backup.is_checked() && value == "x");
    assert_eq!(fixture.node(1).status().wait_on(&fixture).unwrap().partitions[0].quarantined, []);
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
fn a_read_waits_for_the_only_sound_replica_while_that_replica_has_no_leader() {
    let fixture = Fixture::simulated(3);
    let simulation = fixture.simulation();
    (1..=2).for_each(|id| fixture.store(id).faults().error = Some(plain_error));

    // Node 1 stalls just after it has failed on the query, and node 2 cannot vote for a successor.
    let mut read = fixture.node(3).read(KEY, "");
    fixture.wait_until("the leader has failed on the query", || {
        assert!(block_on(poll_once(&mut read)).is_none());
        fixture.store(1).faults().queries > 0
    });
    simulation.run_for(Duration::from_millis(1));
    (1..=2).for_each(|id| simulation.stall(id, Duration::from_secs(8)));

    assert_eq!(read.wait_on(&fixture).unwrap(), "x");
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

/// Stops node 3, and splits the partition so that this node needs a snapshot that skips the split.
fn split_without_node_3(fixture: &mut Fixture) -> (Descriptor, Descriptor) {
    fixture.stop(3);
    let fixture = &*fixture;
    let (parent, child) = fixture.node(1).split(&route(fixture.node(1), KEY), "m").wait_on(fixture).unwrap();

    for id in [1, 2] {
        let group = fixture.node(id).node().group(parent.group());
        fixture.wait_until("the split", || fixture.node(id).local_partitions().len() == 2);

        let applied = group.status().wait_on(fixture).unwrap().applied_index;
        fixture.wait_until("the log is compacted", || group.compact(applied).wait_on(fixture).is_ok());
    }
    (parent, child)
}

#[test]
fn a_snapshot_that_skips_a_split_keeps_the_last_sound_copy_of_a_child_that_has_stayed() {
    let mut fixture = Fixture::simulated(3);
    let (parent, child) = split_without_node_3(&mut fixture);

    let set_error = |fixture: &Fixture, error| [1, 2].map(|id| fixture.store(id).faults().error = error);
    set_error(&fixture, Some(corruption));
    fixture.node(1).read(KEY, "").wait_on(&fixture).unwrap_err();
    fixture.expect_quarantined(&[(1, Corrupt), (2, Corrupt)]);

    fixture.start(3);
    fixture.simulation().run_for(Duration::from_secs(10));
    assert_eq!(fixture.value_on(3), "x");

    set_error(&fixture, None);
    fixture.node(1).trust_replica(&child, NodeId(1)).wait_on(&fixture).unwrap();
    fixture.wait_until("node 3 has the snapshot", || fixture.node(3).local_partitions().contains(&parent));
}

#[test]
fn a_snapshot_that_skips_a_split_keeps_the_last_sound_copy_of_a_child_that_has_moved() {
    let mut fixture = Fixture::simulated(3);
    let (parent, child) = split_without_node_3(&mut fixture);

    // Node 3 returns when only the child has been repaired.
    fixture.store(4).faults().rejects_other_snapshots = true;
    fixture.start(4);
    fixture.node(1).add_node(spec(4)).wait_on(&fixture).unwrap();

    let shorten = |settings: &mut SharedSettings| settings.down_after = Duration::from_secs(2);
    fixture.node(1).change_settings(shorten).wait_on(&fixture).unwrap();
    fixture.wait_until("the child has moved", || {
        let status = fixture.node(1).status().wait_on(&fixture);
        status.is_ok_and(|status| status.partitions.last().unwrap().members.member_on(NodeId(3)).is_none())
    });

    let set_error = |fixture: &Fixture, error| [1, 2, 4].map(|id| fixture.store(id).faults().error = error);
    set_error(&fixture, Some(corruption));
    fixture.node(1).read(KEY, "").wait_on(&fixture).unwrap_err();
    fixture.expect_quarantined(&[(1, Corrupt), (2, Corrupt), (4, Corrupt)]);

    fixture.start(3);
    fixture.simulation().run_for(Duration::from_secs(5));
    assert_eq!(fixture.value_on(3), "x");

    set_error(&fixture, None);
    fixture.node(1).trust_replica(&child, NodeId(1)).wait_on(&fixture).unwrap();
    fixture.wait_until("node 3 has the snapshot", || fixture.node(3).local_partitions().contains(&parent));
}

/// Stops a follower, and makes sure that it needs a snapshot of node 1.
fn leave_behind(fixture: &mut Fixture, id: u64) {
    fixture.stop(id);
    if id == 3 {
        fixture.start(2);
    }
    fixture.node(1).propose_exactly_once("a", "y").wait_on(fixture).unwrap();

    let group = fixture.node(1).node().group(route(fixture.node(1), KEY).group());
    let applied = group.status().wait_on(fixture).unwrap().applied_index;
    fixture.wait_until("the log is compacted", || group.compact(applied).wait_on(fixture).is_ok());
}

fn problem_kinds(fixture: &Fixture) -> Vec<ProblemKind> {
    let status = fixture.node(1).status().wait_on(fixture).unwrap();
    status.problems.iter().map(|problem| problem.kind).collect()
}

#[test]
fn a_partition_whose_voters_have_all_copied_one_replica_is_unchecked_until_the_operator_trusts_it() {
    let mut fixture = Fixture::simulated(3);
    corrupt(&fixture.store(1).inner, KEY);
    leave_behind(&mut fixture, 2);
    leave_behind(&mut fixture, 3);
    fixture.start(3);
    fixture.wait_until("the wrong data has spread", || fixture.value_on(3) == "xcorrupt");

    // Neither a comparison nor a restart hides the doubt.
    verify(&fixture, 1);
    fixture.stop(2);
    fixture.start(2);
    fixture.simulation().run_for(Duration::from_secs(5));
    assert_eq!(problem_kinds(&fixture), [ProblemKind::Unchecked]);

    let node = fixture.node(1);
    let partition = route(node, KEY);
    let before = fixture.store(1).faults().checksums;
    fixture.simulation().run_for(Duration::from_secs(15));
    assert_eq!(fixture.store(1).faults().checksums, before, "the leader keeps comparing");

    node.trust_replica(&partition, NodeId(2)).wait_on(&fixture).unwrap();
    assert_eq!(problem_kinds(&fixture), []);
}

#[test]
fn the_status_awaits_no_comparison_of_a_copy_if_the_other_copy_is_quarantined() {
    let mut fixture = Fixture::simulated(3);
    leave_behind(&mut fixture, 2);
    leave_behind(&mut fixture, 3);
    fixture.start(3);
    fixture.wait_until("the partition is unchecked", || problem_kinds(&fixture) == [ProblemKind::Unchecked]);

    fixture.hold_replacements(2);
    fixture.store(2).faults().error = Some(corruption);
    assert_eq!(verify(&fixture, 1), [NodeId(2)]);
    fixture.simulation().run_for(Duration::from_secs(2));

    let partition = fixture.node(1).status().wait_on(&fixture).unwrap().partitions.remove(0);
    assert_eq!((partition.problem, partition.catching_up), (Some(PartitionProblem::Differs), Vec::new()));
}

/// If a move removed the trusted replica during such a quarantine, the partition would have no sound copy.
#[test]
fn trusting_a_replica_of_a_serving_partition_never_quarantines_the_equal_replicas() {
    let mut fixture = Fixture::simulated(3);
    leave_behind(&mut fixture, 2);
    leave_behind(&mut fixture, 3);
    fixture.start(3);
    fixture.wait_until("the partition is unchecked", || problem_kinds(&fixture) == [ProblemKind::Unchecked]);
    (1..=3).for_each(|id| fixture.simulation().slow_down_batches(id, Duration::from_millis(50)));

    let node = fixture.node(1);
    let mut decision = node.trust_replica(&route(node, KEY), NodeId(2));
    let result = fixture.eventually("the decision is made", || {
        assert!([1, 3].iter().all(|id| fixture.node(*id).node().quarantined_partitions().is_empty()));
        block_on(poll_once(&mut decision))
    });

    result.unwrap();
    assert_eq!(problem_kinds(&fixture), []);
}

#[test]
fn the_last_independent_follower_may_not_stop_until_a_copy_has_been_compared() {
    let mut fixture = Fixture::simulated(3);
    leave_behind(&mut fixture, 2);
    fixture.store(3).faults().fails_checksums = true;
    fixture.hold_replacements(3);
    fixture.start(2);

    fixture.wait_until("the copy waits for its comparison", || {
        let partition = fixture.node(1).status().wait_on(&fixture).unwrap().partitions.remove(0);
        fixture.store(2).inner.pairs()[&b"a"[..]] == "xy" && partition.unavailable.is_empty()
    });
    assert!(fixture.node(1).status().wait_on(&fixture).unwrap().may_stop(NodeId(3)).is_err());

    fixture.store(3).faults().fails_checksums = false;
    fixture.settled(fixture.node(1), "the comparison", |status| status.may_stop(NodeId(3)).is_ok());
}

#[test]
fn a_copy_is_compared_although_its_store_has_installed_it_before_its_core_knows() {
    let mut fixture = Fixture::simulated(3);
    fixture.stop(3);
    fixture.erase_store(3);
    fixture.store(3).faults().installation_delay = Duration::from_millis(100);
    fixture.start(3);

    fixture.expect_repaired(&[1, 2, 3], "x");
    assert!(fixture.store(3).faults().checksums > 0);
}

#[test]
fn the_status_and_a_backup_name_the_entry_on_which_all_replicas_have_stopped() {
    let fixture = Fixture::simulated(3);
    let node = fixture.node(1);
    let group = node.node().group(route(node, KEY).group());
    let entry = group.status().wait_on(&fixture).unwrap().last_index.next();

    (1..=3).for_each(|id| fixture.store(id).faults().error = Some(plain_error));
    node.propose(KEY, "y").wait_on(&fixture).unwrap_err();
    fixture.simulation().run_for(Duration::from_secs(5));

    // The replicas keep restarting, and the report must not depend on the moment.
    let expected =
        format!("Partition 2 has stopped on entry {entry} on nodes 1, 2, 3. The error is: cannot read block 7");
    for _ in 0..50 {
        let problem = node.status().wait_on(&fixture).unwrap().problems.remove(0);
        assert_eq!((problem.kind, problem.text), (ProblemKind::Stopped, expected.clone()));
        fixture.simulation().run_for(Duration::from_millis(130));
    }

    #[cfg(feature = "metrics")]
    {
        use raftyard_cluster::admin::{Admin, HttpRequest};
        let request = HttpRequest::new("POST", "/command", b"status");
        let public = Admin::read_only().respond(node, request).wait_on(&fixture).body;
        assert!(public.contains(&format!("entry {entry}")) && !public.contains("block 7"), "{public}");
    }

    let error = node.backup_to(std::io::sink()).wait_on(&fixture).unwrap_err().to_string();
    assert!(error.contains(&format!("stopped on entry {entry} (cannot read block 7)")), "{error}");

    (1..=3).for_each(|id| fixture.store(id).faults().error = None);
    fixture.settled(node, "the repair", |status| status.is_healthy());
    assert_eq!(back_up(&fixture).1, "xy");
}

/// Applies a command that writes these data on the three nodes. Returns the sentence's start that names its entry.
fn diverge(fixture: &Fixture, data: [&'static str; 3]) -> String {
    (1..).zip(data).for_each(|(id, data)| fixture.store(id).faults().other_data = Some(data));
    fixture.node(1).propose(KEY, "").wait_on(fixture).unwrap();

    let group = fixture.node(1).node().group(route(fixture.node(1), KEY).group());
    let entry = group.status().wait_on(fixture).unwrap().last_index;
    fixture.simulation().run_for(Duration::from_secs(1));

    (1..=3).for_each(|id| fixture.store(id).faults().other_data = None);
    format!("The first entry that differs is entry {entry}, on nodes")
}

#[track_caller]
fn assert_first_problem(fixture: &Fixture, kind: ProblemKind, text: &str) {
    let problems = fixture.node(2).status().wait_on(fixture).unwrap().problems;
    assert!(problems.first().is_some_and(|first| first.kind == kind && first.text.contains(text)), "{problems:?}");
}

#[test]
fn a_command_with_another_effect_on_one_replica_is_named_within_a_second_and_repaired() {
    for data in [["y", "y", "other"], ["other", "y", "y"]] {
        let fixture = Fixture::simulated(3);
        let text = diverge(&fixture, data);
        assert_first_problem(&fixture, ProblemKind::Differs, &text);

        fixture.expect_repaired(&[1, 2, 3], "xy");
        fixture.settled(fixture.node(1), "node 1 leads", |status| {
            status.is_healthy() && status.partitions[0].leader == Some(NodeId(1))
        });
        assert_first_problem(&fixture, ProblemKind::Differs, &diverge(&fixture, ["y", "other", "y"]));
    }
}

#[test]
fn a_command_with_another_effect_on_each_replica_stops_the_reads() {
    let fixture = Fixture::simulated(3);
    let text = diverge(&fixture, ["1", "22", "333"]);

    assert_first_problem(&fixture, ProblemKind::NoSoundCopy, &text);
    fixture.node(2).read(KEY, "").wait_on(&fixture).unwrap_err();
}

#[test]
fn different_effects_without_checksums_leave_the_decision_to_the_operator() {
    let fixture = Fixture::simulated(3);
    (1..=3).for_each(|id| fixture.store(id).faults().lacks_checksums = true);
    let text = diverge(&fixture, ["y", "y", "other"]);
    assert_first_problem(&fixture, ProblemKind::Unchecked, &text);

    fixture.node(2).trust_replica(&route(fixture.node(2), KEY), NodeId(1)).wait_on(&fixture).unwrap();
    fixture.expect_repaired(&[1, 2, 3], "xy");
    fixture.settled(fixture.node(1), "no problem", |status| status.is_healthy());
}

#[test]
fn different_hashes_of_equal_data_cause_few_comparisons_and_no_quarantine() {
    let fixture = Fixture::simulated(3);
    fixture.store(3).faults().misreports_writes = true;

    for _ in 0..50 {
        fixture.node(1).propose(KEY, "y").wait_on(&fixture).unwrap();
        fixture.simulation().run_for(Duration::from_millis(100));
    }
    assert!((1..=7).contains(&fixture.store(1).faults().checksums));
    assert_eq!(problem_kinds(&fixture), []);
}
