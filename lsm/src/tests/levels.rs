//! Checks where flushes and compactions put the data, and how much they write.

use super::*;
use crate::compaction::{Compaction, JOINED_TABLES, SMALL_TABLES_MAX};
use crate::keys::{data_key, data_span, record_key};
use crate::levels::{BOTTOM, Levels, bytes_of};
use raftyard_testkit::{Rng, wait_until};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Seventeen values of this size justify a table in the bottom level.
const LARGE_BYTES: usize = 64 << 10;

/// An engine without background threads.
struct Fixture {
    engine: Arc<Engine>,
    /// The sizes of all tables that have existed, by id.
    written: BTreeMap<u64, u64>,
    directory: TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let engine = Arc::new(Engine::open(directory.path(), 1 << 20).unwrap());
        Fixture { engine, written: BTreeMap::new(), directory }
    }

    /// Commits the changes with a record, flushes them, and runs all compactions.
    fn settle(&mut self, mut changes: Changes) {
        changes.writes.insert(record_key(b"applied"), Some("index".into()));
        self.engine.commit(changes).unwrap();
        self.engine.flush().unwrap();

        while self.engine.state().needs_compaction() {
            self.written.extend(self.engine.tables.all().iter().map(|table| (table.id(), bytes_of([table]))));
            self.engine.compact().unwrap();
        }
    }

    fn scatter(&mut self, end: u32) {
        for _ in 0..SMALL_TABLES_MAX {
            self.settle(writes([0, end / 2, end - 1], Some(b"small")));
        }
    }

    /// Returns the written bytes in units of a large value.
    fn written_values(&self) -> u64 {
        self.written.values().sum::<u64>() / LARGE_BYTES as u64
    }
}

fn writes(numbers: impl IntoIterator<Item = u32>, value: Option<&[u8]>) -> Changes {
    let writes = numbers.into_iter().map(|number| (data_key(&key(number)), value.map(Into::into))).collect();
    Changes { writes, ..Changes::default() }
}

fn large(numbers: impl IntoIterator<Item = u32>) -> Changes {
    writes(numbers, Some(&[7; LARGE_BYTES]))
}

pub(super) fn compact_all(levels: &Levels, table_bytes: u64) -> Option<Compaction> {
    Some(Compaction { runs: levels.runs().map(<[_]>::to_vec).collect(), level: BOTTOM, table_bytes })
}

#[test]
fn a_roughly_ascending_fill_is_written_once_despite_scattered_writes() {
    let mut fixture = Fixture::new();
    fixture.settle(large([0, 2]));
    fixture.settle(large((3..40).chain([1, 41])));
    fixture.settle(large((42..80).chain([40])));
    fixture.scatter(80);

    assert!(fixture.written_values() < 90, "{}", fixture.written_values());
}

#[test]
fn concurrent_snapshots_are_written_once_despite_scattered_writes() {
    let mut fixture = Fixture::new();
    let snapshots = [0, 40].map(|start| (start, fixture.engine.stage()));

    for offset in [0, 20] {
        for (start, staged) in &snapshots {
            fixture.engine.write_staged(staged.area, large((start + offset..).take(20))).unwrap();
        }
        fixture.settle(writes([100], Some(b"small")));
    }

    let replaced = snapshots.iter().map(|(start, staged)| (data_span(&range(*start..start + 40)), Some(staged.area)));
    fixture.settle(Changes { replaced: replaced.collect(), ..Changes::default() });
    fixture.scatter(80);

    assert_eq!(fixture.written_values(), 80);
    assert_eq!(fixture.engine.moment().pairs(&data_span(&range(0..80))).count(), 80);
}

#[test]
fn an_older_value_or_tombstone_does_not_hide_ascending_writes() {
    for older in [Some(&b"old"[..]), None] {
        let mut fixture = Fixture::new();
        fixture.settle(writes([2], older));
        fixture.settle(large(0..24));

        assert_eq!(fixture.engine.moment().get(&data_key(&key(2))).unwrap().unwrap().len(), LARGE_BYTES);
    }
}

#[test]
fn a_small_level_does_not_hide_the_newer_data_that_skips_it() {
    let mut fixture = Fixture::new();
    fixture.settle(large(0..20));
    fixture.scatter(20);
    assert!(fixture.engine.tables.levels().0[1..BOTTOM].iter().any(|level| !level.is_empty()));

    (1..SMALL_TABLES_MAX).for_each(|_| fixture.settle(large([10])));

    assert_eq!(fixture.engine.tables.levels().backlog().tables, 0);
    assert_eq!(fixture.engine.moment().get(&data_key(&key(10))).unwrap().unwrap().len(), LARGE_BYTES);
}

#[test]
fn small_tables_of_the_bottom_level_are_joined() {
    let mut fixture = Fixture::new();
    for step in 0..JOINED_TABLES as u32 {
        fixture.settle(large((step * 17..).take(17)));
    }

    assert_eq!(fixture.engine.tables.levels().0[BOTTOM].len(), 1);
}

#[test]
fn a_flush_into_a_gap_that_a_compaction_closes_keeps_the_levels_valid() {
    let mut fixture = Fixture::new();
    fixture.settle(large(0..60));
    fixture.settle(large(77..100));

    let engine = &fixture.engine;
    engine.commit(large(60..77)).unwrap();
    let files = table_files(&fixture.directory).len();

    // The flush finds its span fresh, and then waits until the compaction has started.
    std::thread::scope(|scope| {
        let choose = |levels: &Levels| {
            scope.spawn(|| engine.flush().unwrap());
            wait_until("the flush writes its tables", || table_files(&fixture.directory).len() == files + 2);
            compact_all(levels, u64::MAX)
        };
        engine.tables.compact(choose).unwrap();
    });

    engine.refresh();
    assert!((0..100).all(|number| engine.moment().get(&data_key(&key(number))).unwrap().is_some()));
}

#[test]
fn reads_and_commits_proceed_while_the_manifest_is_locked() {
    let (_directory, store) = new_store();
    put(&store, 0..3);
    store.engine.flush().unwrap();

    let while_locked = |_: &Levels| {
        put(&store, 3..6);
        assert!(contents(&store).unwrap() == numbered(0..6));
        None
    };
    store.engine.tables.compact(while_locked).unwrap();
}

#[test]
fn a_failed_replacement_of_the_manifest_loses_no_table() {
    let mut fixture = Fixture::new();
    fixture.settle(large(0..3));

    let manifest = fixture.directory.path().join("tree/manifest");
    let saved = manifest.with_extension("saved");
    std::fs::rename(&manifest, &saved).unwrap();
    std::fs::create_dir(&manifest).unwrap();
    fixture.engine.tables.compact(|levels| compact_all(levels, u64::MAX)).unwrap_err();
    drop(fixture.engine);

    std::fs::remove_dir(&manifest).unwrap();
    std::fs::rename(saved, manifest).unwrap();
    assert_eq!(contents(&open(fixture.directory.path()).unwrap()).unwrap().len(), 3);
}

/// `LSM_SEED` and `LSM_STEPS` select a longer run.
#[test]
fn flushes_and_compactions_of_all_sizes_match_a_model() {
    let mut rng = Rng::new(setting("LSM_SEED", 1));
    let mut fixture = Fixture::new();
    let mut model = BTreeMap::new();

    let mut length = LARGE_BYTES;
    for step in 0..setting("LSM_STEPS", 70) {
        let start = rng.below(60 + step / 4) as u32;
        let value = vec![step as u8; length];
        let changes = writes(start..=start + rng.below(30) as u32, rng.chance(80).then_some(&value));
        model.extend(changes.writes.clone());
        fixture.settle(changes);

        // The size of level 0 selects the level into which it is merged.
        if fixture.engine.tables.levels().backlog().tables == 0 {
            length = rng.pick(&[1, 30, 500, 4000, LARGE_BYTES]).unwrap();
            fixture.settle(large((1000 + 17 * step as u32..).take(17)));

            drop(fixture.engine);
            fixture.engine = Arc::new(Engine::open(fixture.directory.path(), 1 << 20).unwrap());

            let moment = fixture.engine.moment();
            let expected = model.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
            assert!(moment.pairs(&data_span(&range(0..1000))).map(Result::unwrap).eq(expected), "step {step}");
            assert!(model.iter().all(|(key, value)| moment.get(key).unwrap() == *value), "step {step}");
        }
    }
}
