//! Checks the estimates, the costs of compactions, and that the space of deleted data returns.

use super::*;
use crate::collector::SMALL_PIECES_MAX;
use crate::compaction::compact_if_needed;
use crate::run::Run;
use raftyard_testkit::wait_until;

fn piece_count(store: &LsmStore) -> u64 {
    runs(store, &KeyRange::default()).iter().map(|run| run.pieces().len() as u64).sum()
}

#[test]
fn an_idle_store_frees_the_space_of_each_kind_of_deletion() {
    let deletions: [fn(&LsmStore); 4] = [
        |store| clear(store, 50..500),
        |store| delete(store, 50..500),
        |store| (50..500).step_by(50).for_each(|start| clear(store, start..start + 50)),
        |store| receive(store, &range(0..500), &numbered(0..50)).finish(&range(0..500), &[]).unwrap(),
    ];

    for deletion in deletions {
        let (directory, store) = new_store();
        put(&store, 0..500);
        flush(&store);

        deletion(&store);
        wait_until("the space is free", || table_bytes(&directory) < 140 * VALUE_BYTES);
        assert!(contents(&store).unwrap() == numbered(0..50));
    }
}

#[test]
fn a_compaction_that_lacks_space_does_not_keep_deletions_from_freeing_space() {
    // Without background threads, this test runs each step.
    let directory = tempfile::tempdir().unwrap();
    let engine = Engine::open(directory.path(), &LsmConfig::default()).unwrap();
    let everything = KeyRange::default();
    let commit = |command: &dyn Fn(&mut Transaction<'_>)| {
        let mut changes = Changes::default();
        let moment = engine.forest.partition(&data_span(&everything));
        let view = View::new(&moment, &mut changes, &everything, Rules::Command);

        command(&mut Transaction { view, log: &mut CommandLog::default(), is_full: false });
        engine.commit(changes).unwrap();
    };

    for first in 0..4 {
        let numbers = || (first..400).step_by(4);
        commit(&|transaction| numbers().for_each(|number| transaction.put(key(number), value(number)).unwrap()));
        flush_all(&engine).unwrap();
    }
    assert!(compact_if_needed(&engine).unwrap());

    // The second step of the merge fails.
    fail_writes(&engine, Some(io::ErrorKind::StorageFull));
    drop(compact_if_needed(&engine));
    fail_writes(&engine, None);

    commit(&|transaction| (0..400).for_each(|number| transaction.delete(key(number)).unwrap()));
    crate::collector::collect(&engine).unwrap();

    fail_writes(&engine, Some(io::ErrorKind::StorageFull));
    while compact_if_needed(&engine).unwrap() {}
    fail_writes(&engine, None);

    engine.release_obsolete_tables().unwrap();
    assert!(table_files(&directory).is_empty());
}

#[test]
fn a_table_of_which_little_is_in_use_is_rewritten() {
    let (directory, store) = new_store();
    put(&store, 0..60);
    flush(&store);

    clear(&store, 1..60);
    wait_until("the space is free", || table_bytes(&directory) < 3 * VALUE_BYTES);
    assert!(contents(&store).unwrap() == numbered(0..1));
}

#[test]
fn the_journal_shrinks_when_its_writes_are_obsolete() {
    let (directory, store) = new_store();
    for _ in 0..20 {
        put(&store, 0..20);
        store.sync().unwrap();
    }

    let bytes = || journal_files(&directory).iter().map(|file| file.metadata().unwrap().len()).sum::<u64>();
    wait_until("the journal is small", || bytes() < 70 * VALUE_BYTES);
    assert!(table_files(&directory).is_empty());

    crash(store);
    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..20));
}

#[test]
fn the_tables_of_a_snapshot_are_deleted_only_if_it_is_dropped() {
    let (directory, store) = new_store();

    let [dropped, kept] =
        [100..600, 0..100].map(|numbers| receive(&store, &range(numbers.clone()), &numbered(numbers)));
    assert!(table_bytes(&directory) > 400 * VALUE_BYTES);
    drop(dropped);
    wait_until("the space is free", || table_bytes(&directory) < 200 * VALUE_BYTES);

    kept.finish(&range(0..100), &[]).unwrap();
    assert!(contents(&store).unwrap() == numbered(0..100));
}

#[test]
fn views_and_snapshots_keep_only_the_tables_of_their_own_partition() {
    let (directory, store) = new_store();
    put_in(&store, &range(0..200), 0..200);
    put_in(&store, &range(200..900), 200..900);
    flush(&store);

    let mut snapshot = store.snapshot(&range(0..200)).unwrap();
    run(&store, &range(0..200), |view| {
        clear(&store, 0..900);
        wait_until("the neighbour's space is free", || table_bytes(&directory) < 300 * VALUE_BYTES);
        assert_eq!(view.get(key(7)).unwrap(), Some(value(7)));
    });
    assert!(snapshot.next(usize::MAX).unwrap().unwrap().ends_with(&value(199)));

    drop(snapshot);
    wait_until("the space is free", || table_files(&directory).is_empty());
}

#[test]
fn many_range_deletions_leave_few_pieces() {
    let (_directory, store) = new_store();
    let write =
        |transaction: &mut Transaction<'_>| (0..400).for_each(|number| transaction.put(key(number), "").unwrap());
    run(&store, &KeyRange::default(), write);
    flush(&store);

    let delete_range = |number| {
        run(&store, &KeyRange::default(), |transaction| transaction.delete_range(&range(number..number + 1)));
    };
    (0..200).step_by(2).for_each(delete_range);
    assert_eq!(piece_count(&store), 1);

    (200..400).step_by(2).for_each(|number| clear(&store, number..number + 1));
    wait_until("the pieces are joined", || piece_count(&store) <= SMALL_PIECES_MAX);
    assert!(contents(&store).unwrap().into_iter().map(|(key, _)| key).eq((1..400).step_by(2).map(key)));
}

#[test]
fn a_split_and_a_merge_write_no_table_and_small_partitions_share_tables() {
    let (directory, store) = new_store();
    // The collector would join the many pieces of the merged partition.
    store.engine.stop();

    for number in 0..500 {
        run(&store, &range(number..number + 1), |transaction| transaction.put(key(number), "value").unwrap());
    }
    flush(&store);
    let tables = table_files(&directory);

    for partition in [range(0..500), range(0..250), range(250..500)] {
        assert_eq!(store.read(Request::new(&partition.start, &Bytes::new(), &partition)).unwrap(), "value");
        assert!(store.engine.forest.trees(&data_span(&partition))[0].span == data_span(&partition));
    }
    assert_eq!(tables.len(), 8);
    assert_eq!(table_files(&directory), tables);
    assert_eq!(contents(&store).unwrap().len(), 500);
}

#[test]
fn ascending_keys_are_written_once() {
    let (directory, store) = new_store();
    let mut flushed = std::collections::BTreeSet::new();

    // A fifth run would join a late merge of the first four, and the last three runs alone are not merged.
    for half in [0..200, 200..400] {
        for start in half.step_by(50) {
            put(&store, start..start + 50);
            flush(&store);
            flushed.extend(table_files(&directory));
        }
        wait_until("the runs are merged", || runs(&store, &KeyRange::default()).len() < 4);
    }

    assert_eq!(flushed.len(), 8);
    assert_eq!(flushed, table_files(&directory).into_iter().collect());
}

#[test]
fn the_head_of_a_queue_passes_few_deleted_keys() {
    for is_flushed in [false, true] {
        let (_directory, store) = new_store();
        let all = KeyRange::default();
        run(&store, &all, |transaction| (0..9000).for_each(|number| transaction.put(key(number), "item").unwrap()));
        if is_flushed {
            flush(&store);
        }

        for number in 0..2000 {
            run(&store, &all, |transaction| {
                let (head, _) = transaction.scan(&all, Direction::Forward).next().unwrap().unwrap();
                assert_eq!(head, key(number));
                transaction.delete(head).unwrap();
            });
        }

        let tree = store.engine.forest.trees(&data_span(&all)).remove(0);
        let entries = tree.contents().unwrap().scan(&tree.span, Direction::Forward);
        assert!(entries.take_while(|entry| entry.as_ref().unwrap().1.is_none()).count() <= 128);
    }
}

#[test]
fn frequent_scans_get_a_single_run() {
    let (_directory, store) = new_store();
    for _ in 0..2 {
        run(&store, &KeyRange::default(), |transaction| transaction.put(key(0), "value").unwrap());
        flush(&store);
    }
    let count = || runs(&store, &KeyRange::default()).iter().filter(|run| !Run::is_empty(run)).count();
    assert_eq!(count(), 2);

    (0..1024).for_each(|_| assert_eq!(contents(&store).unwrap().len(), 1));
    wait_until("the runs are merged", || count() == 1);
}

#[test]
fn an_estimate_excludes_overwritten_and_deleted_data() {
    let (_directory, store) = new_store();
    // The collector would remove the garbage that the estimate must exclude.
    store.engine.stop();

    let check = |count: u32| {
        let size = store.measure(&range(0..600)).unwrap();
        let truth = u64::from(count) * VALUE_BYTES;

        assert!(size.bytes.abs_diff(truth) <= truth / 4, "{} instead of {truth}", size.bytes);
        assert!(range(count / 4..count * 3 / 4).contains(&size.middle.unwrap()));
    };

    for _ in 0..2 {
        put(&store, 0..800);
        check(600);

        flush(&store);
        check(600);
    }

    delete(&store, 400..600);
    check(400);
}

#[test]
fn an_open_table_with_long_keys_keeps_little_in_memory() {
    let (_directory, store) = new_store();
    run(&store, &KeyRange::default(), |transaction| {
        transaction.put("", "a short key comes first").unwrap();
        (0..500).for_each(|number| transaction.put(value(number), "").unwrap());
    });
    flush(&store);

    let runs = runs(&store, &KeyRange::default());
    let pinned: usize =
        runs[0].pieces().iter().map(|piece| piece.table.file().unwrap().pinned_block_index_size()).sum();
    assert!((pinned as u64) < 500 * VALUE_BYTES / 40, "{pinned}");
}
