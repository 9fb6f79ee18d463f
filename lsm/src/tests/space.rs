//! Checks the estimates, and that the space of deleted data returns.

use super::*;
use crate::collector::EXTENTS_TOLERATED;
use raftyard_testkit::wait_until;

fn extent_count(store: &LsmStore) -> usize {
    store.engine.moment().layout.extents().len()
}

#[test]
fn an_idle_store_frees_the_space_of_each_kind_of_deletion() {
    let deletions: [fn(&LsmStore); 3] = [
        |store| clear(store, 50..500),
        |store| delete(store, 50..500),
        |store| receive(store, &range(0..500), &numbered(0..50)).finish(&range(0..500), &[]).unwrap(),
    ];

    for deletion in deletions {
        let (directory, store) = new_store();
        put(&store, 0..500);
        store.engine.flush().unwrap();

        deletion(&store);
        wait_until("the space is free", || table_bytes(&directory) < 140 * VALUE_BYTES);
        assert!(contents(&store).unwrap() == numbered(0..50));
    }
}

#[test]
fn a_staged_snapshot_is_collected_only_if_it_is_dropped() {
    let (directory, store) = new_store();
    store.engine.flush().unwrap();

    let [dropped, kept] = [100..600, 0..100].map(|numbers| {
        let sink = receive(&store, &range(numbers.clone()), &numbered(numbers));
        store.engine.flush().unwrap();
        sink
    });
    drop(dropped);
    wait_until("the space is free", || table_bytes(&directory) < 200 * VALUE_BYTES);

    kept.finish(&range(0..100), &[]).unwrap();
    assert!(contents(&store).unwrap() == numbered(0..100));
}

#[test]
fn views_and_snapshots_keep_their_data_while_it_is_collected() {
    let (directory, store) = new_store();
    put(&store, 0..200);
    store.engine.flush().unwrap();

    let all = KeyRange::default();
    let mut snapshot = store.snapshot(&all).unwrap();
    run(&store, &all, |view| {
        clear(&store, 0..200);
        let is_small = |table: &lsm_tree::Table| table.metadata.file_size < VALUE_BYTES;
        wait_until("the table is dropped", || store.engine.tables.all().iter().all(is_small));

        store.engine.refresh();
        assert_eq!(view.get(key(7)).unwrap(), Some(value(7)));
    });

    store.engine.refresh();
    assert!(snapshot.next(usize::MAX).unwrap().unwrap().ends_with(&value(199)));

    wait_until("the trash has the table", || !store.engine.tables.trash().is_empty());

    drop(snapshot);
    wait_until("the space is free", || table_bytes(&directory) < 40 * VALUE_BYTES);
    wait_until("the trash is empty", || store.engine.tables.trash().is_empty());
}

#[test]
fn many_range_deletions_leave_a_small_layout() {
    let (_directory, store) = new_store();
    put(&store, 0..20);
    (0..200).for_each(|number| clear(&store, number..number + 1));
    assert_eq!(extent_count(&store), 1);

    let starts = (1..=EXTENTS_TOLERATED as u32).map(|number| number * 100);
    for start in starts.clone() {
        put(&store, start..start + 50);
        clear(&store, start + 1..start + 50);
    }

    wait_until("the extents are joined", || extent_count(&store) <= EXTENTS_TOLERATED);
    assert!(contents(&store).unwrap() == numbered(starts));
}

#[test]
fn an_estimate_excludes_overwritten_and_deleted_data() {
    let (_directory, store) = new_store();
    let check = |count: u32| {
        let size = store.measure(&range(0..600)).unwrap();
        let truth = u64::from(count) * VALUE_BYTES;

        assert!(size.bytes.abs_diff(truth) <= truth / 4, "{} instead of {truth}", size.bytes);
        assert!(range(count / 4..count * 3 / 4).contains(&size.middle.unwrap()));
    };

    for _ in 0..2 {
        put(&store, 0..800);
        check(600);

        store.engine.flush().unwrap();
        check(600);
    }

    delete(&store, 400..600);
    check(400);
}
