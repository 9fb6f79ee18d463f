//! A core does no work in proportion to a hash, a slot or a group.

use super::super::keys::{Field, NEVER, Stored, Value, WATCHES, bucket_of};
use super::super::size::Fields;
use super::*;
use crate::reply::answer::ticket_of;
use futures_lite::future::block_on;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{ThreadId, current};

/// A value that reports which thread frees it.
struct Probe(Sender<ThreadId>);

impl AsRef<[u8]> for Probe {
    fn as_ref(&self) -> &[u8] {
        b"$v"
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.0.send(current().id()).unwrap();
    }
}

/// A state machine with many fields in the hash `k`, or with many keys in its slot.
fn large(is_hash: bool, entries: usize) -> (Machine, Receiver<ThreadId>) {
    let clock = Clocks::new(NodeId(1), Arc::default()).of(GroupId(1));
    let (mut machine, mut fields) = (Machine { clock: Some(clock), ..Machine::new() }, Fields::default());
    let (sender, freed_by) = channel();
    let value = Bytes::from_owner(Probe(sender));
    let mut put =
        |key: &[u8], value| machine.keys.replace(bucket_of(key_slot(key)), key, Some(Stored { value, expires: NEVER }));
    let names = (0..entries).map(|number| format!("{{k}}{number}").into_bytes());
    if is_hash {
        names.for_each(|name| drop(fields.replace(&name, Some(Field { value: value.clone(), rank: 0 }))));
        put(b"k", Value::Hash(Arc::new(fields)));
    } else {
        names.for_each(|name| put(&name, Value::String(value.clone())));
    }
    (machine, freed_by)
}

#[test]
fn a_large_hash_is_freed_by_another_thread() {
    for text in ["del k", "set k v", "pexpire k 1", "rename {k}other k", "eval redis.call('del','k') 1 k"] {
        let (mut machine, freed_by) = large(true, 1000);
        machine.ask(1, "set {k}other v");
        machine.ask(1, text);
        machine.change(&tick(2), 0);
        assert_ne!(freed_by.recv().unwrap(), current().id(), "{text}");
    }
}

#[test]
fn a_large_group_is_freed_by_another_thread() {
    let removals: [fn(&mut Machine); 3] = [
        |machine| drop(machine.change(&on_k(Operation::Flush, 1, &[]), 0)),
        |machine| machine.install(&Machine::new().bytes()),
        |machine| {
            let mut snapshot = SnapshotReader::of(machine);
            piece::delete(&mut machine.keys, 0..crate::slots::SLOTS, u64::MAX);
            rest_of(&mut snapshot, 1000);
        },
    ];
    for remove in removals {
        let (mut machine, freed_by) = large(false, 1000);
        remove(&mut machine);
        assert_ne!(freed_by.recv().unwrap(), current().id());
    }
}

#[test]
fn a_long_query_is_deferred_and_sees_no_later_write() {
    let transaction = on_k(Operation::MeteredTransaction, 1, &[&[0; 8], &line(1, "hvals k")]);
    for (is_hash, query) in
        [(true, line(1, "hgetall k")), (true, transaction), (false, on_k(Operation::SlotKeys, 1, &[]))]
    {
        let (mut machine, freed_by) = large(is_hash, 9000);
        let (expected, answer, abandoned) = (machine.change(&query, 0), machine.read(&query), machine.read(&query));
        assert!(ticket_of(&answer).is_some());
        machine.ask(1, "hset k new v");
        assert_eq!(block_on(background::resolve(answer)), expected);
        drop((machine, abandoned));
        freed_by.recv_timeout(Duration::from_secs(60)).expect("an abandoned query releases the keys");
    }
}

#[test]
fn a_flush_examines_a_bounded_number_of_watches() {
    let mut machine = Machine::new();
    (0..10_000).for_each(|key| drop(machine.keys.watch(0, key.to_string().as_bytes(), key)));
    for (operation, left) in
        [(Operation::BoundedFlush, 10_000), (Operation::Flush, 10_001), (Operation::BoundedFlush, 0)]
    {
        machine.change(&on_k(operation, 1, &[]), 0);
        assert_eq!(machine.keys.buckets[WATCHES].len(), left);
        machine.keys.watch(0, b"one more", 0);
    }
}
