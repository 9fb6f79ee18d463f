//! Slots and hashes that move in several pieces.

use super::super::ownership::{Export, Receipt, fitting, freeze};
use super::super::piece::Cursor;
use super::ownership::{groups, import};
use super::*;
use crate::slots::SLOTS;

const PIECE_BYTES: u64 = 2000;

fn fill_hash(machine: &mut Machine) {
    (0..200).for_each(|field| drop(machine.ask(1, &format!("hset k {field} v"))));
}

fn fill_slot(machine: &mut Machine, keys: usize) {
    (0..keys).for_each(|key| drop(machine.ask(1, &format!("set {{k}}{key} v"))));
}

fn freeze_all(old: &mut Machine, id: u64) {
    old.change(&freeze(0..SLOTS, id, 1).stamp(1, 0), 0);
}

/// Sends one piece, with the time of each group.
fn send(old: &mut Machine, new: &mut Machine, from: Option<Cursor>, times: [Time; 2]) -> Receipt {
    let query = Export::piece_query(from, PIECE_BYTES).stamp(times[0], 0);
    let Reply::Value(export) = reply(old.read(&query)) else { panic!("the slots are frozen") };
    let (before, chunk) = (new.keys.size(), Export::decode(export).chunks(1, 1 << 20).next().unwrap());
    let receipt = Receipt::of(&reply(new.change(&chunk.command().stamp(times[1], 0), 0)));
    assert!(new.keys.size() <= before + 3 * PIECE_BYTES as usize, "the piece is too large");
    receipt
}

/// Acts as a new leader, and returns the number of pieces that it has sent.
fn finish(old: &mut Machine, new: &mut Machine, times: [Time; 2]) -> usize {
    let mut receipt = Receipt::default();
    let is_done = |_: &usize| {
        receipt = send(old, new, receipt.next, times);
        receipt.served_end == SLOTS
    };
    (1..1000).find(is_done).expect("the transfer ends")
}

#[test]
fn a_new_leader_repeats_only_one_piece_even_after_snapshots() {
    let [mut old, mut new] = groups();
    fill_hash(&mut old);
    fill_slot(&mut old, 200);
    let fields = old.ask(1, "hgetall k");
    freeze_all(&mut old, 1);
    let (total, mut from) = (finish(&mut old, &mut new.clone(), [1, 1]), None);
    assert!(total > 20);
    for sent in 1..total {
        from = send(&mut old, &mut new, from, [1, 1]).next;
        assert_rejected(new.ask(1, "hlen k"), "the slot is moving");
        let [mut source, mut target] = groups();
        source.install(&old.bytes());
        target.install(&new.bytes());
        freeze_all(&mut source, 2);
        assert_eq!(finish(&mut source, &mut target, [1, 1]), total - sent + 1);
        assert_eq!((&target.ask(1, "hgetall k"), target.keys.count()), (&fields, (201, 0)));
        assert_eq!([old.bytes()[0], new.bytes()[0], target.bytes()[0]], [4, 4, 2]);
    }
}

#[test]
fn a_hash_that_expires_by_either_clock_arrives_completely_or_not_at_all() {
    for (times, fields, ttl) in [([101, 1], 0, -2), ([41, 500], 200, 60)] {
        let [mut old, mut new] = groups();
        fill_hash(&mut old);
        old.ask(1, "pexpire k 100");
        freeze_all(&mut old, 1);
        send(&mut old, &mut new, None, [1, 1]);
        finish(&mut old, &mut new, times);
        assert_eq!(["hlen k", "pttl k"].map(|text| new.ask(times[1], text)), [fields, ttl].map(Reply::Integer));
    }
}

#[test]
fn hashes_and_strings_at_one_position_all_arrive() {
    let ([mut old, mut new], slot) = (groups(), key_slot(b"k"));
    let [short, long, string] =
        [b"{k}a", b"{k}b", b"{k}c"].map(|text| [&text[..], &crc32c::crc32c(text).to_le_bytes()].concat());
    old.keys.set(slot, &string, &[b"v"], keys::NEVER);
    for field in 0..100 {
        old.keys.set_field(slot, if field < 2 { &short } else { &long }, &[field], b"v").unwrap();
    }
    freeze_all(&mut old, 1);
    assert!(finish(&mut old, &mut new, [1, 1]) > 3);
    assert_eq!(new.keys.buckets, old.keys.buckets);
}

#[test]
fn the_transfer_starts_again_if_a_recovery_has_undone_the_freeze() {
    let [mut old, mut new] = groups();
    let mut recovered = old.clone();
    fill_slot(&mut old, 5000);
    freeze_all(&mut old, 1);
    let mut from = None;
    while new.keys.count().0 as u64 <= piece::DELETION_WORK_MAX {
        from = send(&mut old, &mut new, from, [1, 1]).next;
    }
    fill_hash(&mut recovered);
    freeze_all(&mut recovered, 2);
    finish(&mut recovered, &mut new, [1, 1]);
    assert_eq!(new.keys.buckets, recovered.keys.buckets);
}

#[test]
fn a_recovered_new_group_does_not_serve_a_part_of_a_hash() {
    let [mut old, mut new] = groups();
    fill_hash(&mut old);
    freeze_all(&mut old, 1);
    send(&mut old, &mut new, None, [1, 1]);
    import(&mut new, &Export::empty(0..SLOTS), 1);
    assert_eq!(new.ask(1, "exists k"), Reply::Integer(0));
}

#[test]
fn other_slots_are_not_frozen_while_a_large_slot_is_sent_or_deleted() {
    let ([mut old, _], slot) = (groups(), key_slot(b"k"));
    assert!(key_slot(b"a") > slot);
    fill_slot(&mut old, 100);
    for (start, end) in [(0, slot), (slot, slot), (slot + 1, SLOTS)] {
        assert_eq!(reply(old.read(&fitting(start..SLOTS, PIECE_BYTES).stamp(1, 0))), Reply::Integer(end.into()));
    }
    let rest = || slot + 1..SLOTS;
    for (slots, keys) in [(slot..slot + 1, 100), (slot..SLOTS, 100), (rest(), 60), (rest(), 20), (rest(), 0)] {
        assert_eq!(old.ask(1, "get a"), Reply::Missing);
        old.change(&freeze(slots, 1, 40).stamp(1, 0), 0);
        assert_eq!((old.keys.count().0, old.ownership.stored(&old.keys).contains(&slot)), (keys, keys > 0));
    }
    assert_rejected(old.ask(1, "get a"), "the slot is moving");
}
