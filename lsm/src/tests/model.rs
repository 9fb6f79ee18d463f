//! Checks the results of transactions and snapshots.

use super::*;
use crate::KEY_BYTES_MAX;
use crate::changes::Writes;
use crate::engine::BACKLOG_MAX;
use crate::keys::{data_key, data_span};
use raftyard_cluster::StoreErrorKind;
use raftyard_testkit::{Rng, wait_until};
use std::collections::BTreeMap;
use std::sync::Arc;

const KEYS: u64 = 400;

type Model = BTreeMap<Bytes, Bytes>;

fn random_numbers(rng: &mut Rng) -> Range<u32> {
    let start = rng.below(KEYS) as u32;
    let length_max = rng.pick(&[4, KEYS / 2]).unwrap();
    start..start + 1 + rng.below(length_max) as u32
}

fn random_operation(rng: &mut Rng, transaction: &mut Transaction<'_>, model: &mut Model) {
    let numbers = random_numbers(rng);
    let first = key(numbers.start);
    let range = range(numbers.clone());

    match rng.below(5) {
        0 | 1 => {
            let value = value(rng.next_u64() as u32);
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

/// The collector runs meanwhile. `LSM_SEED` and `LSM_STEPS` select a longer run.
#[test]
fn transactions_snapshots_and_crashes_match_a_model() {
    let mut rng = Rng::new(setting("LSM_SEED", 1));
    let (directory, mut store) = new_store();

    let mut model = Model::new();
    let mut since_sync = vec![model.clone()];
    for step in 0..setting("LSM_STEPS", 120) {
        match rng.below(20) {
            0 => {
                crash(store);
                store = open(directory.path()).unwrap();
                model = contents(&store).unwrap().into_iter().collect();
                assert!(since_sync.drain(..).any(|earlier| earlier == model), "step {step}");
            }
            1..4 => {
                store.sync().unwrap();
                since_sync.clear();
            }
            4..8 => {
                let numbers = random_numbers(&mut rng);
                let replaced = range(numbers.start..numbers.end + 3);
                let pairs = numbered(numbers.clone().filter(|_| rng.chance(90)));

                receive(&store, &range(numbers), &pairs).finish(&replaced, &[]).unwrap();
                model.retain(|key, _| !replaced.contains(key));
                model.extend(pairs);
            }
            _ => run(&store, &KeyRange::default(), |transaction| {
                (0..4).for_each(|_| random_operation(&mut rng, transaction, &mut model));
            }),
        }

        since_sync.push(model.clone());
    }

    assert!(contents(&store).unwrap().into_iter().eq(model));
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
    store.engine.flush().unwrap();

    assert_eq!(store.read(Request::new(&too_long, &Bytes::new(), &all)).unwrap(), "");
    assert!(store.has_data(&KeyRange::new(longest, too_long)).unwrap());
}

#[test]
fn a_huge_value_does_not_block_later_commits() {
    let (_directory, store) = new_store();
    for length in [1, BACKLOG_MAX.bytes as usize] {
        run(&store, &KeyRange::default(), |transaction| transaction.put(key(0), vec![7; length]).unwrap());
        store.engine.flush().unwrap();
    }

    let writer = std::thread::spawn(move || put(&store, 0..1));
    wait_until("the commit returns", || writer.is_finished());
    writer.join().unwrap();
}

#[test]
fn a_malformed_snapshot_is_rejected() {
    let (_directory, store) = new_store();
    let range = KeyRange::with_prefix("a");

    for bytes in [&b"\xff\xff\xff\xff"[..], b"\x01\0\0\0b\0\0\0\0", b"\x01\0\0\0a\x02\0\0\0x"] {
        let mut sink = store.restore(&range).unwrap();
        let error = sink.write(bytes).and_then(|()| sink.finish(&range, &[])).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}

#[test]
fn a_relocation_never_undoes_a_concurrent_commit() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Arc::new(Engine::open(directory.path(), 1 << 20).unwrap());
    let span = data_span(&KeyRange::default());
    let write = |value: Option<&str>| Writes::from([(data_key(b"key"), value.map(Into::into))]);

    let concurrent = [
        (Changes { writes: write(Some("new")), ..Changes::default() }, Some("new")),
        (Changes { writes: write(None), ..Changes::default() }, None),
        (Changes { replaced: vec![(span.clone(), None)], ..Changes::default() }, None),
    ];
    for (changes, expected) in concurrent {
        let read = || engine.commit(changes).map(|()| (span.end.clone(), write(Some("old"))));
        engine.relocate(&span, engine.stage().area, read).unwrap();

        assert_eq!(engine.moment().get(&data_key(b"key")).unwrap().as_deref(), expected.map(str::as_bytes));
    }
}
