//! Overwriting strings in place, and combining `SET`s.

use super::*;

#[test]
fn an_overwrite_reuses_memory_unless_a_reply_or_a_snapshot_refers_to_it() {
    let mut machine = Machine::new();
    let get = |machine: &mut Machine| machine.change(&line(1, "get k"), 0);
    machine.ask(1, "set k one");
    let address = get(&mut machine).as_ptr();
    machine.ask(1, "set k two");
    let unread = get(&mut machine);
    assert_eq!((unread.as_ptr(), &unread[..]), (address, &b"$two"[..]));

    machine.ask(1, "set k six");
    let (before, mut snapshot) = (machine.bytes(), SnapshotReader::new(&machine.keys));
    machine.ask(1, "set k ten");
    assert_eq!((&unread[..], &get(&mut machine)[..]), (&b"$two"[..], &b"$ten"[..]));
    assert_eq!(rest_of(&mut snapshot, 1 << 20), before);
}

/// Inside `atomically`, a string is replaced instead of overwritten.
#[test]
fn an_overwrite_has_the_same_effect_as_a_replacement() {
    let (mut overwritten, mut replaced) = (Machine::new(), Machine::new());
    let lines = ["set k a", "set k b px 5", "set k cc keepttl", "set k dd", "set k e pxat 1", "hset k f 1", "set k 9"];
    let commands = lines.into_iter().chain(["incr k", "set k g px 1", "append k h"]);
    for (now, text) in (10..).zip(commands) {
        let (watch, command) = (on_k(Operation::Watch, now, &[b"k"]), line(now, text));
        for machine in [&mut overwritten, &mut replaced] {
            machine.change(&watch, now);
        }
        let answer = overwritten.change(&command, 0);
        let run = |keys: &mut Keys| operations::run(keys, Command::decode(&command).unwrap(), 0);
        assert_eq!(replaced.keys.atomically(run), Ok(answer), "{text}");
        let [overwritten, replaced] = [&overwritten, &replaced].map(|machine| {
            let keys = &machine.keys;
            (machine.bytes(), keys.size(), keys.written_bytes, keys.next_expiry(), keys.count())
        });
        assert_eq!(overwritten, replaced, "{text}");
    }
}

#[test]
fn combined_sets_have_the_same_effect_as_separate_sets() {
    let sets = || [["set", "k", "1"], ["set", "{k}a", "2"], ["set", "k", "3"]].map(|words| draft(&words));
    let (mut combined, mut separate) = (Machine::new(), Machine::new());
    for machine in [&mut combined, &mut separate] {
        machine.ask(1, "set k 0 ex 5");
        machine.ask(1, "hset {k}a f 1");
    }
    assert!(sets().iter().all(Draft::is_plain_set) && !draft(&["set", "k", "1", "keepttl"]).is_plain_set());
    let many = Draft::set_many(&sets());
    assert!(many.operation.is_known_to_all());
    assert_eq!(reply(combined.change(&many.stamp(2, 0), 0)), OK);
    for set in sets() {
        assert_eq!(reply(separate.change(&set.stamp(2, 0), 0)), OK);
    }
    assert_eq!(combined.bytes(), separate.bytes());
}

#[test]
fn the_cached_mark_follows_overwrites_flushes_and_snapshots() {
    let mut machine = Machine::new();
    for lag in [5_u64, 7] {
        let mark = [1, 2, 3, lag].map(u64::to_le_bytes);
        let arguments = [clock::MARK_KEY, mark.as_flattened()].into_iter();
        machine.change(&encode(Operation::Set, clock::MARK_SLOT, 1, arguments), 0);
        assert_eq!((machine.keys.lag(), machine.keys.count()), (lag as i64, (0, 0)));
    }
    machine.change(&on_k(Operation::Flush, 1, &[]), 0);
    for keys in [&restored(&machine.bytes()).unwrap().keys, &machine.keys] {
        assert_eq!((keys.lag(), keys.count()), (7, (0, 0)));
    }
}
