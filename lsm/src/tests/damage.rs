//! Corruption is found, is reported for its own partition only, and disappears with that partition's data.

use super::*;
use crate::error::{classify, is_corrupt};
use raftyard_testkit::wait_until;

/// Three partitions that are small enough to share one table. The engine reads up to two blocks beyond a range, so key
/// 4 is further away from the other partitions.
const PARTITIONS: [Range<u32>; 3] = [0..1, 1..7, 7..8];

/// Returns a closed store in which the block with key 4 is corrupt, and the file with that block.
fn corrupt_store(is_divided: bool) -> (TempDir, PathBuf) {
    let (directory, store) = new_store();
    for numbers in PARTITIONS {
        let partition = if is_divided { range(numbers.clone()) } else { KeyRange::default() };
        run(&store, &partition, |transaction| {
            numbers.for_each(|number| transaction.put(key(number), padded(number)).unwrap());
        });
    }
    drop(store);

    assert_eq!(table_files(&directory).len(), 1);
    let table = corrupt_value(table_files(&directory), 4).remove(0);
    (directory, table)
}

/// Returns a value that fills a block.
fn padded(number: u32) -> Bytes {
    [&value(number)[..], &[0; 100]].concat().into()
}

fn damaged_partitions(store: &LsmStore) -> [bool; 3] {
    PARTITIONS.map(|numbers| store.known_damage(&range(numbers)).as_ref().is_some_and(is_corrupt))
}

#[test]
fn a_corrupt_block_fails_every_read_even_if_the_function_ignores_the_error() {
    let (directory, _) = corrupt_store(false);
    let store = LsmStore::open(
        directory.path(),
        |command, transaction| Ok(transaction.get(command.key).ok().flatten().unwrap_or_default()),
        |query, view| Ok(view.scan(query.range, Direction::Backward).count().to_string().into()),
    )
    .unwrap();

    let all = KeyRange::default();
    let key = key(4);
    let mut snapshot = store.snapshot(&all).unwrap();
    let errors = [
        store.begin().unwrap().apply(Request::new(&key, &key, &all)).err(),
        store.read(Request::new(&key, &key, &all)).err(),
        snapshot.next(usize::MAX).err(),
        snapshot.next(usize::MAX).err(),
        store.measure(&all).err(),
        contents(&store).err(),
    ];
    assert_eq!(errors.map(|error| error.as_ref().is_some_and(is_corrupt)), [true; 6]);
}

#[test]
fn a_compaction_reports_only_the_damaged_partition_and_its_replacement_drops_the_file() {
    let (directory, table) = corrupt_store(true);
    let store = open(directory.path()).unwrap();
    assert!(store.known_damage(&KeyRange::default()).is_none());

    // The writes to the damaged partition continue too, and its newer runs are still merged.
    for _ in 0..60 {
        PARTITIONS.into_iter().for_each(|numbers| put_in(&store, &range(numbers.clone()), numbers));
        flush(&store);
    }
    wait_until("the damage is found", || store.known_damage(&KeyRange::default()).is_some());
    wait_until("the runs are merged", || runs(&store, &range(1..7)).len() < 16);
    assert_eq!(damaged_partitions(&store), [false, true, false]);

    receive(&store, &range(1..7), &numbered(1..7)).finish(&range(1..7), &[]).unwrap();
    assert!(store.known_damage(&KeyRange::default()).is_none());

    wait_until("the table is deleted", || !table.exists());
    assert_eq!(contents(&store).unwrap().len(), 8);
}

#[test]
fn damage_in_a_tree_of_several_partitions_is_narrowed_down() {
    let (directory, _) = corrupt_store(false);
    let store = open(directory.path()).unwrap();
    contents(&store).unwrap_err();

    wait_until("the damage is found again", || {
        let damaged = damaged_partitions(&store);
        assert!(!damaged[0] && !damaged[2]);
        damaged[1]
    });
}

#[test]
fn a_missing_table_affects_only_its_own_partition() {
    let (directory, store) = new_store();
    put_in(&store, &range(0..20), 0..20);
    put_in(&store, &range(20..40), 20..40);
    drop(store);
    std::fs::remove_file(&corrupt_value(table_files(&directory), 30)[0]).unwrap();

    let store = open(directory.path()).unwrap();
    assert!(contents_of(&store, &range(0..20)).unwrap() == numbered(0..20));
    assert!(is_corrupt(&contents_of(&store, &range(20..40)).unwrap_err()));
}

#[test]
fn a_corrupt_record_of_the_journal_affects_only_its_own_partition_until_that_is_replaced() {
    let (directory, store) = new_store();
    PARTITIONS.into_iter().for_each(|numbers| put_in(&store, &range(numbers.clone()), numbers));
    store.sync().unwrap();
    crash(store);
    corrupt_value(journal_files(&directory), 4);

    // The first close replaces the corrupt record.
    for _ in 0..2 {
        let store = open(directory.path()).unwrap();
        assert!(is_corrupt(&contents_of(&store, &range(1..7)).unwrap_err()));
        assert!(contents_of(&store, &range(7..8)).unwrap() == numbered(7..8));
        assert_eq!(damaged_partitions(&store), [false, true, false]);
    }

    let store = open(directory.path()).unwrap();
    receive(&store, &range(1..7), &numbered(1..7)).finish(&range(1..7), &[]).unwrap();
    store.sync().unwrap();
    crash(store);
    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..8));
}

#[test]
fn an_unreadable_sector_is_corruption_but_a_shortage_is_not() {
    let is_damage = |errno: rustix::io::Errno| is_corrupt(&classify(io::Error::from(errno)));

    assert!(is_damage(rustix::io::Errno::IO));
    assert!(!is_damage(rustix::io::Errno::MFILE) && !is_damage(rustix::io::Errno::NOMEM));
}

#[test]
fn corrupt_samples_affect_no_partition_whose_entries_are_intact() {
    let (directory, table) = corrupt_store(true);
    let mut bytes = std::fs::read(&table).unwrap();

    // The samples follow the eight blocks of the keys.
    let blocks = bytes.windows(5).enumerate().filter(|(_, window)| window == b"LSM\x03\0");
    let last = blocks.map(|(position, _)| position).nth(8).unwrap();
    bytes[last + 40] ^= 1;
    std::fs::write(&table, bytes).unwrap();

    let store = open(directory.path()).unwrap();
    assert!(runs(&store, &range(0..1))[0].pieces()[0].table.samples(&data_span(&range(0..1))).is_err());
    assert_eq!(store.measure(&range(0..1)).unwrap().bytes, 4106);
    assert!(!damaged_partitions(&store)[0]);
}
