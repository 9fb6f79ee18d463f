//! Checks the results of transactions and snapshots.

use super::*;
use crate::KEY_BYTES_MAX;
use crate::compaction::Plan;
use crate::keys::{Entry, data_key};
use crate::writer::TableWriter;
use raftyard_cluster::{RecordChange, StoreErrorKind};
use raftyard_testkit::{Rng, wait_until};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

const KEYS: u64 = 800;

type Model = BTreeMap<Bytes, Bytes>;

fn random_numbers(rng: &mut Rng) -> Range<u32> {
    let start = rng.below(KEYS) as u32;
    let length_max = rng.pick(&[4, KEYS / 2]).unwrap();
    start..start + 1 + rng.below(length_max) as u32
}

fn random_operation(rng: &mut Rng, transaction: &mut Transaction<'_>, partition: &Range<u32>, model: &mut Model) {
    let start = partition.start + rng.below(partition.len() as u64) as u32;
    let numbers = start..partition.end.min(start + random_numbers(rng).len() as u32);
    let first = key(numbers.start);
    let range = range(numbers.clone());

    match rng.below(6) {
        0 | 1 => {
            let value = value(rng.next_u64() as u32).slice(..rng.pick(&[0, 40, 4000]).unwrap());
            for key in numbers.map(key) {
                transaction.put(&key, &value).unwrap();
                model.insert(key, value.clone());
            }
        }
        2 => {
            transaction.delete(&first).unwrap();
            model.remove(&first);
        }
        3 => {
            for key in numbers.map(key) {
                transaction.delete(&key).unwrap();
                model.remove(&key);
            }
        }
        4 if rng.chance(30) => {
            transaction.delete_range(&range);
            model.retain(|key, _| !range.contains(key));
        }
        _ => {
            let expected = model.range::<[u8], _>(range.bounds()).map(|(key, value)| (key.clone(), value.clone()));
            assert!(transaction.scan(&range, Direction::Forward).map(Result::unwrap).eq(expected.clone()));
            assert!(transaction.scan(&range, Direction::Backward).map(Result::unwrap).eq(expected.rev()));
        }
    }

    assert!(transaction.get(&first).unwrap().as_ref() == model.get(&first));
}

/// The partitions split and merge, and all background work runs meanwhile. `LSM_SEED` and `LSM_STEPS` select a longer
/// run.
#[test]
fn transactions_snapshots_and_crashes_match_a_model() {
    let mut rng = Rng::new(setting("LSM_SEED", 1));
    let directory = tempfile::tempdir().unwrap();
    let open = || open_with(directory.path(), 0).unwrap();
    let mut store = open();

    let mut partitions = [0..2 * KEYS as u32, 0..300, 300..800];
    let mut model = Model::new();
    let mut since_sync = vec![model.clone()];
    for step in 0..setting("LSM_STEPS", 500) {
        match rng.below(40) {
            0 => {
                crash(store);
                store = open();
                model = contents(&store).unwrap().into_iter().collect();
                assert!(since_sync.drain(..).any(|earlier| earlier == model), "step {step}");
            }
            1 if rng.chance(30) => {
                drop(store);
                store = open();
                since_sync.clear();
            }
            1..4 => {
                store.sync().unwrap();
                since_sync.clear();
            }
            4..6 => {
                let numbers = random_numbers(&mut rng);
                let replaced = range(numbers.start..numbers.end + 3);
                let pairs = numbered(numbers.clone().filter(|_| rng.chance(90)));

                receive(&store, &range(numbers), &pairs).finish(&replaced, &[]).unwrap();
                model.retain(|key, _| !replaced.contains(key));
                model.extend(pairs);
            }
            6..12 => flush(&store),
            12 => partitions[1 + rng.below(2) as usize] = random_numbers(&mut rng),
            13 => assert!(contents(&store).unwrap().into_iter().eq(model.clone()), "step {step}"),
            _ => {
                let partition = &partitions[if rng.chance(5) { 0 } else { 1 + rng.below(2) as usize }];
                run(&store, &range(partition.clone()), |transaction| {
                    (0..4).for_each(|_| random_operation(&mut rng, transaction, partition, &mut model));
                });
            }
        }

        since_sync.push(model.clone());
    }

    assert!(contents(&store).unwrap().into_iter().eq(model));
}

/// Writes one number to a key in each of two partitions and to a record, in one batch.
fn write_number(store: &LsmStore, writer: u32, number: u32) {
    let data = value(number);
    let mut batch = store.begin().unwrap();

    for first in [20 * writer, 20 * writer + 10] {
        // The bounds keep changing, as they do with splits and merges.
        let partition = range(first..first + 1 + number % 9);
        batch.apply(Request::new(&key(first), &data, &partition)).unwrap();
    }
    batch.commit(&[RecordChange { key: key(writer), value: Some(data) }]).unwrap();
}

#[test]
fn views_and_crashes_never_divide_a_concurrent_batch() {
    let is_whole = |pairs: &[(Bytes, Bytes)]| pairs.chunks(2).all(|batch| batch[0].1 == batch[1].1);
    let directory = tempfile::tempdir().unwrap();

    for _ in 0..4 {
        let store = open_with(directory.path(), 0).unwrap();
        let pairs = contents(&store).unwrap();
        let records = store.records().unwrap();
        assert!(is_whole(&pairs) && pairs.iter().step_by(2).map(|pair| &pair.1).eq(records.iter().map(|pair| &pair.1)));

        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for writer in 0..3 {
                let (store, is_done) = (&store, &is_done);
                let numbers = (0..).take_while(|_| !is_done.load(Ordering::Relaxed));
                scope.spawn(move || numbers.for_each(|number| write_number(store, writer, number)));
            }

            let is_always_whole = (0..15).all(|round| {
                if round % 3 == 0 {
                    flush(&store)
                } else {
                    store.sync().unwrap()
                }
                is_whole(&contents(&store).unwrap())
            });
            is_done.store(true, Ordering::Relaxed);
            assert!(is_always_whole);
        });
        crash(store);
    }
}

#[test]
fn a_range_that_is_deleted_during_a_flush_or_a_compaction_stays_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Engine::open(directory.path(), &LsmConfig::default()).unwrap();
    let all = data_span(&KeyRange::default());
    let tree = engine.forest.trees(&all).remove(0);

    let cut = |numbers| engine.commit(Changes { cleared: vec![data_span(&range(numbers))], ..Changes::default() });
    let write_table = |entries: Vec<Entry>| {
        let mut writer = TableWriter::new(&engine.folder);
        writer.begin_part(&all).unwrap();
        entries.into_iter().for_each(|(key, value)| _ = writer.add(key, value).unwrap());
        writer.finish().unwrap().remove(0)
    };
    let entries = |numbers: Range<u32>| numbers.map(|number| (data_key(&key(number)), Some("value".into())));
    let mut changes = Changes::default();
    (0..30).for_each(|number| changes.writes.push(&key(number), Some(b"value")));
    engine.commit(changes).unwrap();

    tree.begin_flush().unwrap();
    cut(0..10).unwrap();
    tree.end_flush(Some(write_table(entries(0..30).collect())));

    tree.begin_compaction().unwrap();
    cut(20..30).unwrap();
    let step = Plan { runs: 0..1, span: all.clone() };
    tree.end_compaction(Some((step, write_table(entries(10..30).collect()))), Some(Vec::new()));

    let remaining = engine.forest.moment(&all).pairs(&all).map(|pair| pair.unwrap().0);
    assert!(remaining.eq(entries(10..20).map(|(key, _)| key)));
}

#[test]
fn a_key_that_is_too_long_stops_no_replica() {
    let (_directory, store) = new_store();
    let all = KeyRange::default();
    let too_long = Bytes::from(vec![7; 2 * KEY_BYTES_MAX]);
    let longest = too_long.slice(..KEY_BYTES_MAX);

    let mut batch = store.begin().unwrap();
    let data = key(1);
    let mut request = Request::new(&too_long, &data, &all);
    assert_eq!(StoreErrorKind::of(&batch.apply(request).unwrap_err()), Some(StoreErrorKind::BadCommand));

    request.is_checked = false;
    assert_eq!(batch.apply(request).unwrap(), "the key is too long");
    assert_eq!(batch.apply(Request::new(&longest, &key(1), &all)).unwrap(), "");
    batch.commit(&[]).unwrap();
    flush(&store);

    assert_eq!(store.read(Request::new(&too_long, &Bytes::new(), &all)).unwrap(), "");
    assert!(store.has_data(&KeyRange::new(longest, too_long)).unwrap());
}

#[test]
fn a_value_beyond_the_budget_does_not_block_later_commits() {
    let directory = tempfile::tempdir().unwrap();
    let store = open_with(directory.path(), 0).unwrap();
    run(&store, &KeyRange::default(), |transaction| transaction.put(key(0), vec![7; 16 << 20]).unwrap());

    let writer = std::thread::spawn(move || put(&store, 0..1));
    wait_until("the commit returns", || writer.is_finished());
    writer.join().unwrap();
}

#[test]
fn a_malformed_snapshot_is_rejected() {
    let (_directory, store) = new_store();
    let range = KeyRange::with_prefix("a");
    let twice = b"\x01\0\0\0a\0\0\0\0".repeat(2);

    for bytes in [&b"\xff\xff\xff\xff"[..], b"\x01\0\0\0b\0\0\0\0", b"\x01\0\0\0a\x02\0\0\0x", &twice] {
        let mut sink = store.restore(&range).unwrap();
        let error = sink.write(bytes).and_then(|()| sink.finish(&range, &[])).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
