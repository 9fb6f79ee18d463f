//! What a slot takes along when it moves, and what the groups do in the meantime.

use super::super::ownership::{Chunk, Export, give};
use super::*;
use crate::reply::answer::not_served_by;
use crate::slots::{SLOTS, Slots};

/// The only old group and the only new group.
pub(super) fn groups() -> [Machine; 2] {
    [0, 1].map(|generation| Machine::of_group(Slots::new(1).with_generation(generation).group(0), None, None))
}

fn freeze(old: &mut Machine, now: Time) -> Export {
    old.change(&give(0..SLOTS).stamp(now, 0), 0);
    let Reply::Value(export) = reply(old.read(&Export::query().stamp(now, 0))) else { panic!("the slots are frozen") };
    Export::decode(export)
}

pub(super) fn import(new: &mut Machine, export: &Export, now: Time) {
    export.chunks(1, 50).for_each(|chunk| drop(new.change(&chunk.command().stamp(now, 0), 0)));
}

#[test]
fn a_key_keeps_its_remaining_ttl_and_an_expired_key_stays_expired() {
    let [mut old, mut new] = groups();
    (0..100).for_each(|key| drop(old.ask(1000, &format!("set {key} v px 400"))));
    old.ask(1000, "set k v px 900");
    import(&mut new, &freeze(&mut old, 1400), 7);
    assert_eq!([new.ask(7, "pttl k"), new.ask(7, "exists 99")], [Reply::Integer(500), Reply::Integer(0)]);
    assert_eq!(new.keys.count(), (1, 1));
}

#[test]
fn the_fields_of_a_hash_keep_their_order() {
    let [mut old, mut new] = groups();
    old.ask(1, "hset k c 1 b 2");
    import(&mut new, &freeze(&mut old, 1), 1);
    new.ask(1, "hset k a 3");
    assert_eq!(new.ask(1, "hkeys k"), Reply::List(["c", "b", "a"].map(Reply::text).into()));
}

#[test]
fn a_watch_token_of_the_old_group_is_not_valid_in_the_new_group() {
    let [mut old, mut new] = groups();
    let watch = on_k(Operation::Watch, 1, &[b"k"]);
    let token = old.change(&watch, 5);
    import(&mut new, &freeze(&mut old, 1), 1);
    assert_ne!(new.change(&watch, 5), token);
}

#[test]
fn a_group_without_its_slots_rejects_a_flush_but_keeps_its_clock_running() {
    let [mut old, new] = groups();
    freeze(&mut old, 1);
    for (generation, mut machine) in (0..).zip([old, new]) {
        let mut rejects = |command: Bytes| not_served_by(&machine.change(&command, 0)) == Some(generation);
        let set = |key: &[u8]| encode(Operation::Set, clock::MARK_SLOT, 1, [key, b""].into_iter());
        assert!(rejects(on_k(Operation::Flush, 1, &[])) && rejects(set(b"")) && rejects(line(1, "exists k")));
        assert!(!rejects(tick(1)) && !rejects(set(clock::MARK_KEY)));
    }
}

#[test]
fn a_group_that_has_received_all_slots_writes_the_snapshot_version_of_earlier_releases() {
    let [mut old, mut new] = groups();
    old.ask(1, "set k v");
    assert_eq!(new.bytes()[0], 3);
    import(&mut new, &freeze(&mut old, 1), 1);
    assert_eq!([old.bytes()[0], new.bytes()[0]], [3, 1]);
}

#[test]
fn an_empty_export_opens_only_slots_that_the_group_has_not_received() {
    let [mut old, mut new] = groups();
    old.ask(1, "set k v");
    let mut recreated = new.clone();
    import(&mut new, &freeze(&mut old, 1), 1);
    [&mut new, &mut recreated].into_iter().for_each(|machine| import(machine, &Export::empty(0..SLOTS), 1));
    assert_eq!([new.ask(1, "get k"), recreated.ask(1, "get k")], [Reply::text("v"), Reply::Missing]);
}

#[test]
fn the_chunks_of_two_exports_are_never_mixed() {
    let [mut old, mut new] = groups();
    old.ask(1, &format!("set k {}", "v".repeat(100)));
    let export = freeze(&mut old, 1);
    let [first, second] = [1, 2].map(|attempt| Vec::from_iter(export.chunks(attempt, 100)));
    let mut apply = |chunk: &Chunk| reply(new.change(&chunk.command().stamp(1, 0), 0));
    assert_eq!([apply(&first[0]), apply(&second[0])], [Reply::Integer(0), Reply::Integer(0)]);
    assert_rejected(apply(&first[1]), "does not continue the export");
    let results: Vec<_> = second[1].clone().split(7).map(|part| apply(&part)).collect();
    assert_eq!(results.last(), Some(&Reply::Integer(SLOTS.into())));
}
