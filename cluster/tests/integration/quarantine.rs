//! A faulty replica serves nothing, is copied nowhere, and is replaced without a guess.

use crate::corruptible::{CorruptibleStore, Fixture, KEY, corrupt, corruption, plain_error};
use crate::simulated::{Driver, WaitOn};
use crate::{config, route, spec};
use raftyard_cluster::QuarantineReason::{Corrupt, Differs, Disputed, Unreadable};
use raftyard_cluster::simulation::{stored_partitions, unpack_backup};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Backup, Descriptor, PartitionConfig, PartitionProblem, PartitionStore, PartitionedNode, ProblemKind, RequestError,
    StoreErrorKind,
};
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, GroupId, Node, NodeId};

pub(crate) fn verify(fixture: &Fixture, id: u64) -> Vec<NodeId> {
    fixture.node(id).verify(&route(fixture.node(id), KEY)).wait_on(fixture).unwrap().differing
}

/// Returns the description of a new backup, and its value of the key.
pub(crate) fn back_up(fixture: &Fixture) -> (Backup, Bytes) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");
    let backup = fixture.node(1).backup(&path).wait_on(fixture).unwrap();
    assert_eq!(Backup::check(&path).unwrap(), backup);

    let restored = MemoryStore::default();
    unpack_backup(&std::fs::read(path).unwrap(), &restored).unwrap();
    (backup, restored.pairs().remove(KEY.as_bytes()).unwrap_or_default())
}

pub(crate) fn replace_node_3(fixture: &mut Fixture) {
    fixture.start(4);
    fixture.node(1).add_node(spec(4)).wait_on(fixture).unwrap();
    fixture.node(1).remove_node(NodeId(3)).wait_on(fixture).unwrap();
}

#[test]
fn a_leader_that_cannot_read_is_bypassed_and_replaced_even_without_checksums() {
    for error in [corruption, plain_error] {
        let fixture = Fixture::simulated(3);
        (1..=3).for_each(|id| fixture.store(id).faults().lacks_checksums = true);
        fixture.store(1).faults().error = Some(error);

        fixture.wait_until("the replica is discarded", || {
            assert_eq!(fixture.node(2).read(KEY, "").wait_on(&fixture).unwrap(), "x");
            fixture.store(1).faults().error.is_none()
        });
        fixture.expect_repaired(&[1, 2, 3], "x");
    }
}

#[test]
fn a_replica_that_fails_on_a_command_is_replaced() {
    for error in [corruption, plain_error] {
        let fixture = Fixture::simulated(3);
        fixture.store(2).faults().error = Some(error);

        assert_eq!(fixture.node(1).propose_exactly_once(KEY, "y").wait_on(&fixture).unwrap(), "xy");
        fixture.expect_repaired(&[1, 2, 3], "xy");
    }
}

#[test]
fn damage_that_only_background_work_finds_replaces_only_its_replica() {
    let fixture = Fixture::simulated_with(config(3, "m"));
    fixture.hold_replacements(2);
    fixture.store(2).faults().known_damage = Some("block 7 is bad");

    fixture.expect_quarantined(&[(2, Corrupt)]);
    assert_eq!(fixture.node(1).status().wait_on(&fixture).unwrap().partitions[0].quarantined, []);

    fixture.node(2).set_maintenance(NodeId(2), false).wait_on(&fixture).unwrap();
    fixture.wait_until("the replica is discarded", || fixture.store(2).faults().known_damage.is_none());
    fixture.expect_repaired(&[1, 2, 3], "x");
}

#[test]
fn a_trusted_last_copy_serves_despite_its_known_damage_until_more_is_found() {
    let fixture = Fixture::simulated(1);
    fixture.store(1).faults().known_damage = Some("block 7 is bad");
    fixture.expect_quarantined(&[(1, Corrupt)]);

    let node = fixture.node(1);
    node.trust_replica(&route(node, KEY), NodeId(1)).wait_on(&fixture).unwrap();
    fixture.store(1).faults().damage_reports = 0;
    fixture.wait_until("several polls have passed", || fixture.store(1).faults().damage_reports > 8);
    assert_eq!(node.read("a", "").wait_on(&fixture).unwrap(), "x");

    fixture.store(1).faults().known_damage = Some("block 8 is bad");
    fixture.expect_quarantined(&[(1, Corrupt)]);
}

#[test]
fn a_checksum_that_fails_on_only_one_replica_quarantines_it() {
    let fixture = Fixture::simulated(3);
    fixture.hold_replacements(2);
    fixture.store(2).faults().error = Some(plain_error);

    fixture.wait_until("a quarantine", || verify(&fixture, 1) == [NodeId(2)]);
    fixture.expect_quarantined(&[(2, Unreadable)]);
}

#[test]
fn a_query_that_fails_everywhere_fails_only_its_request() {
    let fixture = Fixture::simulated(3);
    let bad_query: fn() -> _ = || StoreErrorKind::BadQuery.error("no such column");
    let no_space: fn() -> _ = || StoreErrorKind::NoSpace.error("cannot sort");

    for (error, cause, runs) in
        [(bad_query, Cause::InvalidRequest, 1), (plain_error, Cause::MachineFailed, 3), (no_space, Cause::DiskFull, 3)]
    {
        (1..=3).for_each(|id| fixture.store(id).faults().error = Some(error));
        assert_eq!(fixture.node(2).read(KEY, "").wait_on(&fixture).unwrap_err().root_cause(), cause);

        let queries = (1..=3).map(|id| std::mem::take(&mut fixture.store(id).faults().queries));
        assert_eq!(queries.sum::<usize>(), runs);

        let problems = fixture.node(1).status().wait_on(&fixture).unwrap().problems;
        let is_reported = problems.iter().any(|problem| problem.kind == ProblemKind::RequestsFail);
        assert_eq!(is_reported, cause == Cause::DiskFull, "{cause:?}: {problems:?}");
    }
    assert_eq!(verify(&fixture, 1), []);
}

#[test]
fn the_last_copy_is_kept_but_serves_nothing_even_after_a_restart() {
    let mut fixture = Fixture::simulated(1);
    fixture.store(1).faults().error = Some(corruption);
    assert_eq!(verify(&fixture, 1), [NodeId(1)]);

    fixture.stop(1);
    fixture.store(1).faults().error = None;
    fixture.start(1);
    fixture.expect_quarantined(&[(1, Corrupt)]);

    let node = fixture.node(1);
    assert_eq!(node.read("a", "").wait_on(&fixture).unwrap_err().root_cause(), Cause::Corrupt);
    assert!(
        matches!(node.propose(KEY, "y").wait_on(&fixture), Err(RequestError::Unknown(problem)) if problem.to_string().contains("withheld"))
    );
    assert!(node.backup_to(std::io::sink()).wait_on(&fixture).unwrap_err().to_string().contains("quarantined"));

    node.trust_replica(&route(node, KEY), NodeId(1)).wait_on(&fixture).unwrap();
    assert_eq!(node.read(KEY, "").wait_on(&fixture).unwrap(), "xy");
}

#[test]
fn a_tie_waits_for_the_operator() {
    let fixture = Fixture::simulated(2);
    let node = fixture.node(2);
    let partition = route(node, KEY);
    assert!(
        node.trust_replica(&partition, NodeId(1))
            .wait_on(&fixture)
            .unwrap_err()
            .to_string()
            .contains("needs no decision")
    );

    corrupt(&fixture.store(1).inner, KEY);
    assert_eq!(verify(&fixture, 2).len(), 2);
    assert_eq!(node.read(KEY, "").wait_on(&fixture).unwrap_err().root_cause(), Cause::Corrupt);
    fixture.expect_quarantined(&[(1, Disputed), (2, Disputed)]);
    assert_eq!(node.status().wait_on(&fixture).unwrap().partitions[0].problem, Some(PartitionProblem::NoSoundCopy));

    #[cfg(feature = "metrics")]
    {
        use raftyard_cluster::admin::{Admin, HttpRequest};
        let report =
            Admin::read_only().respond(node, HttpRequest::new("POST", "/command", b"status")).wait_on(&fixture);
        assert!(report.body.contains("Quarantined: nodes 1, 2."), "{}", report.body);
        assert!(report.body.contains("has the right data, and run `trust 2 NODE`"), "{}", report.body);
    }

    node.trust_replica(&partition, NodeId(2)).wait_on(&fixture).unwrap();
    fixture.expect_repaired(&[1, 2], "x");
}

#[test]
fn a_returning_replica_decides_a_tie() {
    let mut fixture = Fixture::simulated(3);
    fixture.stop(3);
    corrupt(&fixture.store(1).inner, KEY);
    assert_eq!(verify(&fixture, 1).len(), 2);

    fixture.start(3);
    assert_eq!(fixture.node(1).propose_exactly_once(KEY, "y").wait_on(&fixture).unwrap(), "xy");
    fixture.expect_repaired(&[1, 2, 3], "xy");
}

#[test]
fn a_copy_of_a_corrupt_leader_does_not_outvote_the_sound_replica() {
    let mut fixture = Fixture::simulated(3);
    fixture.stop(3);
    corrupt(&fixture.store(1).inner, KEY);
    fixture.node(1).propose_exactly_once("a", "y").wait_on(&fixture).unwrap();

    let group = fixture.node(1).node().group(GroupId(2));
    let applied = group.status().wait_on(&fixture).unwrap().applied_index;
    group.compact(applied).wait_on(&fixture).unwrap();
    fixture.start(3);

    fixture.wait_until("node 3 has caught up", || fixture.store(3).inner.pairs()[&b"a"[..]] == "xy");
    fixture.expect_quarantined(&[(1, Disputed), (2, Disputed), (3, Disputed)]);
    assert_eq!(fixture.value_on(2), "x");
}

#[test]
fn a_move_finds_a_corrupt_source_before_it_deletes_the_old_copy() {
    let mut fixture = Fixture::simulated(3);
    corrupt(&fixture.store(1).inner, KEY);
    replace_node_3(&mut fixture);

    fixture.wait_until("the old copy is deleted", || fixture.value_on(3).is_empty());
    assert_eq!(fixture.value_on(4), "x");
    fixture.expect_repaired(&[1, 2, 4], "x");
}

#[test]
fn short_snapshots_reach_neither_a_backup_nor_a_voter() {
    let mut fixture = Fixture::simulated(3);
    fixture.store(1).faults().has_short_snapshots = true;

    let (backup, value) = back_up(&fixture);
    assert!(backup.is_checked() && value == "x");

    replace_node_3(&mut fixture);
    fixture.wait_until("the old copy is deleted", || fixture.value_on(3).is_empty());
    assert_eq!(fixture.value_on(4), "x");
}

#[test]
fn a_backup_avoids_a_corrupt_leader() {
    let fixture = Fixture::simulated(3);
    corrupt(&fixture.store(1).inner, KEY);

    let (backup, value) = back_up(&fixture);
    assert!(backup.is_checked() && value == "x");
    fixture.expect_repaired(&[1, 2, 3], "x");
}

#[test]
fn a_backup_without_a_second_sound_replica_reports_that_it_is_unchecked() {
    let mut fixture = Fixture::simulated(3);
    fixture.hold_replacements(2);
    corrupt(&fixture.store(2).inner, KEY);
    verify(&fixture, 1);
    fixture.expect_quarantined(&[(2, Differs)]);
    assert!(fixture.node(1).status().wait_on(&fixture).unwrap().may_stop(NodeId(3)).is_err());

    fixture.stop(3);
    let (backup, value) = back_up(&fixture);
    assert!(!backup.is_checked() && value == "x");
}

#[test]
fn hundreds_of_replicas_can_be_quarantined() {
    let mut config = config(1, "");
    config.initial_splits = (0..299).map(|number| format!("b{number:03}").into()).collect();
    let mut fixture = Fixture::simulated_with(config);
    fixture.store(1).faults().fails_everywhere = true;
    fixture.store(1).faults().error = Some(corruption);

    let node = fixture.node(1);
    let read = |partition: &Descriptor| node.read(partition.range().start.clone(), "").start();
    let _reads: Vec<_> = node.local_partitions().iter().map(read).collect();

    fixture.wait_until("the status lists all replicas", || {
        node.status().wait_on(&fixture).unwrap().partitions.iter().all(|partition| partition.differing == [NodeId(1)])
    });
    fixture.stop(1);
    let stored = stored_partitions(fixture.store(1).records().unwrap()).unwrap();
    assert_eq!(stored.iter().filter(|partition| partition.quarantine == Some(Corrupt)).count(), 300);
}

#[test]
fn a_partition_does_not_shrink_to_a_corrupt_replica() {
    let fixture = Fixture::simulated(3);
    corrupt(&fixture.store(1).inner, KEY);
    [2, 3].into_iter().for_each(|id| fixture.node(1).drain_node(NodeId(id)).wait_on(&fixture).unwrap());
    fixture.node(1).set_replicas(1).wait_on(&fixture).unwrap();

    fixture.settled(fixture.node(1), "one replica is left", |status| status.partitions[0].members.members().len() == 1);
    assert_eq!(fixture.node(1).read(KEY, "").wait_on(&fixture).unwrap(), "x");
}

#[test]
fn a_node_without_a_catalog_reports_its_quarantine_to_the_program() {
    let network = TestCluster::new(1);
    let store = CorruptibleStore::default();
    let config = PartitionConfig::default();
    let first = network.group_of_all(GroupId(2));
    let node = Node::open_partitions(network.builder(NodeId(1)), config, &first, store.clone()).unwrap();
    node.propose("a", "x").wait().unwrap();

    store.faults().error = Some(corruption);
    assert_eq!(node.read(KEY, "").wait().unwrap_err().root_cause(), Cause::Corrupt);
    let (partition, replica) = node.quarantined_partitions().remove(0);
    assert_eq!(replica.error, "block 7 is bad");

    node.end_quarantine(&partition).wait().unwrap();
    assert_eq!(node.read("a", "").wait().unwrap(), "x");

    store.faults().known_damage = Some("block 8 is bad");
    let (_, replica) = raftyard_testkit::eventually("a quarantine", || node.quarantined_partitions().pop());
    assert_eq!((replica.reason, &*replica.error), (Corrupt, "block 8 is bad"));
}
