//! Commands and queries that fail, or that reach beyond their partition.

use super::*;
use raftyard_cluster::StoreErrorKind;
use std::os::unix::fs::PermissionsExt;

type Command = fn(&mut Transaction<'_>) -> io::Result<()>;

/// Applies `commands` in one batch to a store with the keys 0 to 99. Returns their errors, and the resulting data.
fn apply_all(
    partition: &KeyRange,
    is_checked: bool,
    commands: &[Command],
) -> (Vec<Option<io::Error>>, Vec<(Bytes, Bytes)>) {
    let directory = tempfile::tempdir().unwrap();
    let functions = commands.to_vec();
    let apply = move |command: Request<'_>, transaction: &mut Transaction<'_>| {
        functions[usize::from(command.data[0])](transaction).map(|()| Bytes::new())
    };
    let store = LsmStore::open(directory.path(), apply, get).unwrap();
    put(&store, 0..100);

    let mut batch = store.begin().unwrap();
    let apply_one = |number| {
        let data = Bytes::from(vec![number as u8]);
        let mut request = Request::new(&partition.start, &data, partition);
        request.is_checked = is_checked;
        batch.apply(request).err()
    };
    let errors = (0..commands.len()).map(apply_one).collect();

    batch.commit(&[]).unwrap();
    (errors, contents(&store).unwrap())
}

fn is_bad_command(error: Option<&io::Error>, text: &str) -> bool {
    error.is_some_and(|error| {
        StoreErrorKind::of(error) == Some(StoreErrorKind::BadCommand) && error.to_string().contains(text)
    })
}

/// Changes keys that the batch has written, has deleted and has not touched. The last range is too large to list.
fn change_much(transaction: &mut Transaction<'_>) -> io::Result<()> {
    for number in [1, 100, 101, 100] {
        transaction.put(key(number), "undone")?;
    }

    transaction.delete(key(3))?;
    transaction.delete_range(&range(0..5));
    transaction.delete_range(&range(0..200));
    transaction.put(key(50), "undone")
}

#[test]
fn a_full_partition_fails_each_command_that_puts_a_key_and_applies_deletions() {
    let directory = tempfile::tempdir().unwrap();
    let apply = |command: Request<'_>, transaction: &mut Transaction<'_>| {
        transaction.delete(command.key)?;
        if !command.data.is_empty() {
            drop(transaction.put(key(9), command.data));
        }
        Ok(Bytes::new())
    };
    let store = LsmStore::open(directory.path(), apply, get).unwrap();
    put(&store, 0..2);

    let mut batch = store.begin().unwrap();
    let everything = KeyRange::default();
    let mut apply_to_full = |key: &Bytes, data: &Bytes| {
        let mut request = Request::new(key, data, &everything);
        request.is_full = true;
        batch.apply(request).map_err(|error| StoreErrorKind::of(&error))
    };

    assert_eq!(apply_to_full(&key(0), &value(0)), Err(Some(StoreErrorKind::PartitionFull)));
    assert_eq!(apply_to_full(&key(1), &Bytes::new()), Ok(Bytes::new()));
    batch.commit(&[]).unwrap();
    assert!(contents(&store).unwrap() == numbered(0..1));
}

#[test]
fn an_error_or_a_panic_undoes_only_its_own_command() {
    let commands: [Command; 4] = [
        |transaction| transaction.delete(key(1)).and(transaction.put(key(100), value(100))),
        |transaction| change_much(transaction).and_then(|()| "ten".parse::<u8>().map(drop).map_err(io::Error::other)),
        |transaction| change_much(transaction).map(|()| panic!("no such account")),
        |transaction| {
            transaction.put(key(102), value(transaction.scan(&range(0..200), Direction::Forward).count() as u32 + 2))
        },
    ];
    let (errors, data) = apply_all(&KeyRange::default(), true, &commands);

    assert!(errors[0].is_none() && errors[3].is_none(), "{errors:?}");
    assert!(
        is_bad_command(errors[1].as_ref(), "invalid digit") && is_bad_command(errors[2].as_ref(), "no such account")
    );
    assert!(data == numbered([0].into_iter().chain(2..=100).chain([102])));
}

#[test]
fn a_failure_of_the_host_is_not_a_bad_command() {
    let commands: [Command; 5] = [
        |_| Err(io::Error::from_raw_os_error(24)),
        |_| Err(io::Error::other(io::Error::from_raw_os_error(5))),
        |_| Ok(Vec::<u8>::new().try_reserve(usize::MAX)?),
        |_| Vec::<u8>::new().try_reserve(usize::MAX).map_err(io::Error::other),
        |_| Err(StoreErrorKind::Corrupt.error("the value has a wrong checksum")),
    ];

    for error in apply_all(&KeyRange::default(), true, &commands).0 {
        assert_ne!(StoreErrorKind::of(&error.unwrap()), Some(StoreErrorKind::BadCommand));
    }
}

/// Each command writes a key of the partition 20..40, and ignores the errors of a call that exceeds that partition.
const BEYOND: [Command; 7] = [
    |transaction| transaction.put(key(20), transaction.get(key(19)).unwrap_err().to_string()),
    |transaction| transaction.put(key(40), "").or_else(|_| transaction.put(key(21), "")),
    |transaction| transaction.delete(key(40)).or_else(|_| transaction.put(key(22), "")),
    |transaction| transaction.put(key(23), transaction.scan(&range(30..41), Direction::Forward).count().to_string()),
    |transaction| transaction.put(key(24), transaction.scan(&range(19..30), Direction::Backward).count().to_string()),
    |transaction| {
        transaction.put(key(25), transaction.scan(&range(19..30), Direction::Forward).take(1).count().to_string())
    },
    |transaction| transaction.put(key(26), "").map(|()| transaction.delete_range(&range(27..41))),
];

#[test]
fn a_command_that_reaches_beyond_its_partition_fails_even_if_it_ignores_the_error() {
    let (errors, data) = apply_all(&range(20..40), true, &BEYOND);

    assert!(errors.iter().all(|error| is_bad_command(error.as_ref(), "unit")), "{errors:?}");
    assert!(data == numbered(0..100));
}

#[test]
fn an_unchecked_command_is_cut_off_at_the_ends_of_its_partition() {
    let (errors, data) = apply_all(&range(20..40), false, &BEYOND);
    assert!(errors.iter().all(Option::is_none), "{errors:?}");

    let stored_error = "a key is outside the request's partition; check it with range.contains first";
    let written =
        (20..).zip([stored_error, "", "", "10", "10", "1", ""]).map(|(number, text)| (key(number), text.into()));
    assert!(data == [numbered(0..20), written.collect(), numbered(40..100)].concat());
}

#[test]
fn a_scan_fails_only_when_it_reaches_the_boundary() {
    let directory = tempfile::tempdir().unwrap();
    let count = |query: Request<'_>, view: &View<'_>| {
        let [start, end, limit] = [0, 1, 2].map(|index| u32::from(query.data[index]));
        let pairs = view.scan(&range(start..end), Direction::Forward).take(limit as usize);
        Ok(pairs.flatten().count().to_string().into())
    };
    let store = LsmStore::open(directory.path(), |_, _| Ok(Bytes::new()), count).unwrap();
    put(&store, 0..50);

    let query = |data: [u8; 3]| {
        let result = store.read(Request::new(&key(20), &data.to_vec().into(), &range(20..40)));
        result.map_err(|error| StoreErrorKind::of(&error))
    };
    assert_eq!(query([20, 40, 99]), Ok("20".into()));
    assert_eq!(query([30, 50, 10]), Ok("10".into()));
    assert_eq!(query([45, 45, 99]), Ok("0".into()));

    for beyond in [[30, 50, 11], [10, 30, 1], [45, 50, 1]] {
        assert_eq!(query(beyond), Err(Some(StoreErrorKind::BadQuery)), "{beyond:?}");
    }
}

#[test]
fn the_hash_depends_on_the_last_write_to_each_key() {
    let digest = |writes: &[(&str, Option<&str>)]| {
        let mut log = CommandLog::default();
        writes.iter().for_each(|(key, value)| log.hash_write(key.as_bytes(), value.map(str::as_bytes)));
        log.digest()
    };
    let [a1, a2, b1, b2] = [("a", Some("1")), ("a", Some("2")), ("b", Some("1")), ("b", Some("2"))];

    assert_eq!(digest(&[a1, b2]), digest(&[b2, a2, a1]));
    assert_eq!(digest(&[a1]), digest(&[a2, a1]));

    let distinct = [&[][..], &[a1], &[a2], &[b1], &[a1, b2], &[a2, b1], &[("a", None)], &[("a", Some(""))]];
    assert_eq!(std::collections::BTreeSet::from(distinct.map(digest)).len(), distinct.len());
}

#[test]
fn only_the_owner_can_enter_a_new_or_a_reopened_store() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data/store");
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;

    drop(open(&path).unwrap());
    assert_eq!([mode(&path), mode(path.parent().unwrap())], [0o700; 2]);

    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    drop(open(&path).unwrap());
    assert_eq!(mode(&path), 0o700);
}
