//! Runs the conformance kit.

use super::*;
use raftyard_cluster::conformance::Fixture;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

/// The command's last digit selects the operation. Some values are large enough to make a snapshot write tables.
fn apply(Request { key, data, .. }: Request<'_>, transaction: &mut Transaction<'_>) -> io::Result<Bytes> {
    let old = transaction.get(key)?.unwrap_or_default();

    match &data[..] {
        [.., b'0'] => transaction.delete(key)?,
        [.., b'1'] => transaction.delete_range(&KeyRange::new(key.clone(), [key, &b"\0"[..]].concat())),
        [.., b'2', b'2'] => transaction.put(key, vec![data[0]; 150_000])?,
        [.., b'3'..=b'5'] => transaction.put(key, [&old[..], data].concat())?,
        _ => transaction.put(key, data)?,
    }

    Ok(old.len().to_string().into())
}

#[test]
fn the_store_follows_the_storage_contract() {
    let engines = Arc::new(Mutex::new(HashMap::new()));

    let opened = Arc::clone(&engines);
    let open = move |path: &Path| {
        let store = LsmStore::open(path, apply, get)?;
        lock(&opened).insert(path.to_owned(), Arc::downgrade(&store.engine));
        Ok(store)
    };

    // Unsynced writes are only in memory, so they are lost if the store cannot write while it closes.
    let lose_power = move |path: &Path| {
        fail_writes(&lock(&engines)[path].upgrade().unwrap(), Some(io::ErrorKind::Other));
        Ok(())
    };

    let report = Fixture::partition_store(open).lose_power(lose_power).check(setting("LSM_SEED", 1)).unwrap();
    assert!(report.skipped.is_empty(), "{report}");
}

#[test]
fn only_the_queries_that_the_application_selects_are_short() {
    let (_directory, store) = new_store();
    assert!(!store.is_short_query(b"key", b"get"));

    let store = store.with_short_queries(|key, query| key == b"key" && query == b"get");
    assert!(store.is_short_query(b"key", b"get"));
    assert!(!store.is_short_query(b"key", b"scan"));
}
