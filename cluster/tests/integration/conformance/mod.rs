//! The conformance kit accepts correct storage, and rejects each flaw with its rule.
//!
//! Set `RAFTYARD_KIT_SEEDS` to run more seeds.

mod files;
mod flawed;
mod groups;

use files::{FileFlaw, FileStore};
use flawed::Flaw::*;
use flawed::{Disks, Flaw};
use groups::Groups;
use raftyard_cluster::Cluster;
use raftyard_cluster::conformance::{Fixture, Rule};
use raftyard_cluster::testing::MemoryStore;
use raftyard_node::machine::Engine;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Commands, NodeId, Responses};
use raftyard_testkit::eventually;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

#[derive(Clone, Copy, Debug)]
enum Kind {
    Partitions,
    Store,
    Engines,
}

const ALL_KINDS: &[Kind] = &[Kind::Partitions, Kind::Store, Kind::Engines];
const PARTITIONS: &[Kind] = &[Kind::Partitions];

fn seeds() -> Range<u64> {
    0..std::env::var("RAFTYARD_KIT_SEEDS").map_or(3, |count| count.parse().unwrap())
}

/// Returns a fixture whose power failures undo up to `lost_writes` writes.
fn fixture(kind: Kind, flaw: Flaw, lost_writes: usize) -> Fixture {
    let disks = Disks::default();
    let crashing = disks.clone();
    let with_keys = |fixture: Fixture| {
        fixture
            .commands(|key, number| [key, format!("={number}").as_bytes()].concat())
            .queries(|key| [key, b"="].concat())
    };

    let fixture = match kind {
        Kind::Partitions => Fixture::partition_store(move |directory| Ok(disks.open(directory, flaw))),
        Kind::Store => with_keys(Fixture::store(move |directory| Ok(Groups(disks.open(directory, flaw))))),
        Kind::Engines => with_keys(Fixture::engines(move |directory| {
            let groups = Groups(disks.open(directory, flaw));
            Ok(move |group| groups.engine(group))
        })),
    };

    // This store never blocks, so without a timeout the calls overlap even on an overloaded host.
    fixture.timeout(Duration::MAX).lose_power(move |directory| {
        crashing.lose_writes(directory, lost_writes);
        Ok(())
    })
}

/// Returns the fixture of a store with one file per partition.
fn file_fixture(flaw: Option<FileFlaw>) -> Fixture {
    let stores = Arc::new(Mutex::new(BTreeMap::<PathBuf, FileStore>::new()));
    let open = move |directory: &Path| {
        Ok(stores.lock().unwrap().entry(directory.to_owned()).or_insert_with(|| FileStore::new(flaw)).clone())
    };

    let fixture = Fixture::partition_store(open.clone()).timeout(Duration::MAX);
    fixture.lose_power(move |directory| open(directory).map(|store| store.lose_power()))
}

fn in_memory() -> Fixture {
    Fixture::partition_store(|_| Ok(MemoryStore::default())).in_memory()
}

/// The kinds take turns with the seeds.
#[track_caller]
fn rejects(kinds: &[Kind], rule: Rule, flaws: &[Flaw]) {
    for flaw in flaws {
        for (seed, kind) in seeds().zip(kinds.iter().cycle()) {
            let case = format!("{kind:?} with {flaw:?}");
            let violation = fixture(*kind, *flaw, 1).check(seed).expect_err(&case);

            assert_eq!((violation.rule, violation.seed), (rule, seed), "{case}: {violation}");
            assert!(violation.steps.len() <= 12, "{case}: {violation}");
        }
    }
}

#[test]
fn correct_storage_passes_every_check() {
    for (seed, kind) in seeds().zip(ALL_KINDS.iter().cycle()) {
        let lost_writes = [1, 2, usize::MAX, 3][seed as usize % 4];
        let report = fixture(*kind, Flawless, lost_writes).check(seed).unwrap();
        assert!(report.skipped.is_empty(), "{kind:?}: {report}");
    }
}

#[test]
fn a_store_with_one_file_per_partition_passes_every_check() {
    for seed in seeds() {
        let report = file_fixture(None).check(seed).unwrap();
        assert!(report.skipped.is_empty(), "{report}");
    }
}

#[test]
fn files_that_tear_or_reorder_writes_are_rejected() {
    use FileFlaw::*;

    for flaw in [HasNoRedoLog, OvertakesOtherFiles, TearsParts, MovesNoKeys] {
        for seed in seeds() {
            let violation = file_fixture(Some(flaw)).check(seed).expect_err(&format!("{flaw:?}"));
            assert_eq!(violation.rule, Rule::AtomicWrites, "{flaw:?}: {violation}");
        }
    }
}

#[test]
fn a_cluster_with_one_file_per_partition_applies_each_command_once_across_power_failures() {
    let (network, store) = (TestCluster::new(1), FileStore::default());
    let open = || Cluster::open(network.builder(NodeId(1)), crate::config(1, "t"), store.clone()).unwrap();
    let mut node = open();

    for round in 1..=6 {
        let route = |key: &[u8]| eventually("a route", || node.route(key));
        for key in ["a", "n", "z"] {
            node.propose_with_id(format!("{key}{round}"), key, "1").wait().unwrap();
        }

        if round % 2 == 1 {
            node.split(&route(b"a"), "m").wait().unwrap();
        } else {
            node.merge(&route(b"a"), &route(b"n")).wait().unwrap();
        }
        node.propose_exactly_once("n", "1").wait().unwrap();

        network.lose_power(node.into_node());
        store.lose_power();
        node = open();

        for (key, value) in [("a", round), ("n", 2 * round), ("z", round)] {
            node.propose_with_id(format!("{key}{round}"), key, "1").wait().unwrap();
            assert_eq!(node.read(key, "").wait().unwrap(), value.to_string(), "{key} in round {round}");
        }
    }
}

#[test]
fn stores_that_lock_or_decline_concurrency_pass() {
    for behaviour in [LocksDuringBatch, DeclinesConcurrency] {
        let fixture = fixture(Kind::Partitions, behaviour, usize::MAX).keys(|number| vec![number as u8 % 8]);
        fixture.timeout(Duration::from_secs(120)).check(1).unwrap();
    }
}

#[test]
fn memory_store_passes_and_the_report_names_the_skipped_checks() {
    let parent = tempfile::tempdir().unwrap();
    let report = in_memory().directory(parent.path()).check(1).unwrap();

    let skipped: Vec<_> = report.skipped.iter().filter_map(|text| text.split(',').next()).collect();
    assert_eq!(skipped, ["restarts", "power failures", "concurrent batches"]);
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
}

#[test]
fn few_keys_and_large_units_pass() {
    let correct = || fixture(Kind::Partitions, Flawless, 2);

    correct().keys(|number| vec![number as u8 % 2]).check(1).unwrap();
    correct().keys(|number| format!("{}/{}", number / 100, number % 5)).check(1).unwrap();
}

#[test]
fn fixture_that_proves_nothing_is_rejected() {
    let cannot_open = Fixture::partition_store::<MemoryStore>(|_| Err(io::ErrorKind::NotFound.into()));

    for fixture in [in_memory().commands(|_, _| ""), in_memory().keys(|_| "key"), cannot_open] {
        assert_eq!(fixture.check(1).unwrap_err().rule, Rule::Fixture);
    }
}

#[test]
fn violation_has_a_minimal_sequence_that_its_seed_repeats() {
    let check = || fixture(Kind::Partitions, DiscardsSnapshots, 1).check(1).unwrap_err();
    let violation = check();

    let verbs: Vec<_> = violation.steps.iter().filter_map(|step| step.split(' ').nth(1)).collect();
    assert_eq!(verbs, ["open", "write", "take", "open", "install"]);
    assert_eq!(violation.steps[1].matches("for key").count(), 1);
    assert_eq!(violation, check());
}

#[test]
fn nondeterminism_is_rejected() {
    rejects(ALL_KINDS, Rule::Determinism, &[RespondsWithLocalState, IgnoresOwnBatch, QueryWrites]);
    rejects(&[Kind::Store], Rule::Determinism, &[SkipsWritesOnFollowers]);
}

#[test]
fn torn_or_reordered_writes_are_rejected() {
    rejects(ALL_KINDS, Rule::AtomicWrites, &[WritesRecordsSeparately]);
    rejects(&[Kind::Partitions, Kind::Store], Rule::AtomicWrites, &[SkipsEmptyBatches]);
    rejects(PARTITIONS, Rule::AtomicWrites, &[WritesOutsideBatch, ClearsOutsideBatch]);
    rejects(PARTITIONS, Rule::AtomicWrites, &[KeepsDeletedRecords, InstallOvertakesWrites]);
}

#[test]
fn missing_fsyncs_are_rejected() {
    rejects(ALL_KINDS, Rule::Durability, &[NeverSyncs]);
    rejects(&[Kind::Engines], Rule::Durability, &[OpensWithoutSync, InstallsWithoutSync, DestroysWithoutSync]);
}

#[test]
fn wrong_positions_on_open_are_rejected() {
    rejects(ALL_KINDS, Rule::Reopening, &[OpensWithOldPosition]);
    rejects(&[Kind::Store, Kind::Engines], Rule::Reopening, &[GuessesTerm]);
}

#[test]
fn snapshots_and_checksums_of_the_wrong_data_are_rejected() {
    rejects(ALL_KINDS, Rule::PointInTime, &[SnapshotIsLazy, ChecksumIsLazy, ChecksumIsConstant]);
    rejects(PARTITIONS, Rule::PointInTime, &[ChecksumIgnoresRange]);
}

#[test]
fn wrong_installations_are_rejected() {
    rejects(ALL_KINDS, Rule::Installation, &[DiscardsSnapshots, NeedsChunkBoundaries, InstallsBeforeFinish]);
    rejects(PARTITIONS, Rule::Installation, &[SnapshotIgnoresRange, SnapshotOmitsEmptyKey]);
    rejects(PARTITIONS, Rule::Installation, &[ReplacesOnlySnapshotRange, SinksShareBuffer]);
}

#[test]
fn failures_on_bad_input_are_rejected() {
    rejects(ALL_KINDS, Rule::BadInput, &[FailsOnBadCommand, BadQueryIsCorruption]);
    rejects(PARTITIONS, Rule::BadInput, &[PanicsOnBadCommand]);
}

#[test]
fn a_store_may_reject_a_bad_command_if_it_undoes_that_command() {
    fixture(Kind::Partitions, RejectsBadCommand, 1).check(1).unwrap();
    rejects(PARTITIONS, Rule::Determinism, &[KeepsWritesOfBadCommand]);
}

#[test]
fn incomplete_removals_and_hidden_data_are_rejected() {
    rejects(ALL_KINDS, Rule::Removal, &[NeverClears]);
    rejects(PARTITIONS, Rule::Removal, &[ClearsOnePage, ClearNeedsEnd, ClearNeedsShortBounds, HidesData]);
}

#[test]
fn writes_outside_the_partition_are_rejected() {
    rejects(PARTITIONS, Rule::Confinement, &[WritesNeighbour]);
}

#[test]
fn inconsistent_reads_are_rejected() {
    rejects(PARTITIONS, Rule::ConsistentReads, &[ReadsUncommitted, ScansWithoutView]);
}

#[test]
fn wrong_scans_are_rejected() {
    rejects(PARTITIONS, Rule::Scans, &[ScansOnlyForwards, ScanNeverStops]);
}

#[test]
fn unusable_estimates_are_rejected() {
    rejects(PARTITIONS, Rule::Estimates, &[MiddleIgnoresRange, SwapsSpace]);

    // The kit writes many commands before it rejects this store, so the test has few keys and one seed.
    let unbalanced = fixture(Kind::Partitions, MiddleIsFirstKey, 1).keys(|number| (number % 800).to_string());
    assert_eq!(unbalanced.check(1).unwrap_err().rule, Rule::Estimates);
}

#[test]
fn inconsistent_units_are_rejected() {
    rejects(PARTITIONS, Rule::Units, &[UnitLacksSeparator, NestsUnits]);
}

#[test]
fn batches_that_overwrite_each_other_are_rejected() {
    rejects(PARTITIONS, Rule::ConcurrentBatches, &[CommitsStaleCopy, InstallDiscardsOpenBatches]);
}

#[test]
fn hanging_call_is_rejected() {
    struct Hanging(flume::Receiver<()>);

    impl Engine for Hanging {
        fn apply(&mut self, _: Commands<'_>, _: &mut Responses) -> io::Result<()> {
            self.0.recv().map_err(io::Error::other)
        }
    }

    let parent = tempfile::tempdir().unwrap();
    let (_release, released) = flume::bounded(0);
    let fixture = Fixture::engine(move |_| Ok(Hanging(released.clone())));

    let result = fixture.directory(parent.path()).timeout(Duration::from_millis(200)).check(1);
    assert_eq!(result.unwrap_err().rule, Rule::ShortCalls);
}
