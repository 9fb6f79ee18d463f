//! `RENAME`, `RENAMENX` and `COPY`, and the rules that keep old log entries unaffected by them.

use super::*;
use crate::reply::answer;

fn eval_under(machine: &mut Machine, rules: Rules, text: &str) -> Reply {
    reply(machine.change(&on_k(Operation::call(rules), 1, &[b"eval", text.as_bytes(), b"1", b"k"]), 0))
}

#[test]
fn the_destination_gets_the_ttl_of_the_source() {
    for command in ["rename k {k}new", "copy k {k}new replace"] {
        for (source, ttl) in [("set k v px 500", 400), ("set k v", -1)] {
            let m = &mut Machine::new();
            m.ask(100, source);
            m.ask(100, "set {k}new old px 9000");
            m.ask(200, command);
            assert_eq!(m.ask(200, "pttl {k}new"), Reply::Integer(ttl), "{source}, {command}");
            assert_eq!(m.ask(600, "exists {k}new"), Reply::Integer((ttl < 0).into()));
        }
    }
}

#[test]
fn an_expired_key_is_neither_a_source_nor_an_obstacle() {
    let m = &mut Machine::new();
    // Enough other keys expire first that `k` is still in memory.
    (0..100).for_each(|n| drop(m.ask(1, &format!("set {n} v px 1"))));
    m.ask(1, "set k old px 2");
    m.ask(1, "set {k}live new");
    assert_rejected(m.ask(5, "rename k {k}other"), "no such key");
    assert_eq!(m.ask(5, "copy k {k}other"), Reply::Integer(0));
    assert_eq!(m.ask(5, "renamenx {k}live k"), Reply::Integer(1));
    assert_eq!(m.ask(5, "get k"), Reply::text("new"));
}

#[test]
fn a_script_from_an_earlier_release_still_finds_no_rename() {
    let script = "redis.call('set', 'k', 1) redis.call('set', '{k}error', redis.pcall('rename', 'k', '{k}new').err)";
    for rules in [Rules::Unmetered, Rules::Metered] {
        let m = &mut Machine::new();
        eval_under(m, rules, script);
        assert_eq!(m.ask(1, "get {k}error"), Reply::text("ERR Unknown Redis command called from script"));
        assert_eq!(m.ask(1, "exists {k}new"), Reply::Integer(0));
        assert_eq!(
            eval_under(m, Rules::Extended, "return redis.call('rename', 'k', '{k}new')"),
            Reply::Status("OK".into())
        );
    }
}

#[test]
fn the_client_learns_the_name_of_an_unknown_command() {
    for script in ["redis.call('lpush', 'k', 1)", "return redis.pcall('lpush', 'k', 1)"] {
        assert_rejected(Machine::new().eval(script), "ERR Unknown Redis command called from script: 'lpush'");
    }
    assert_eq!(Machine::new().eval("redis.pcall('lpush') return 7"), Reply::Integer(7));
}

#[test]
fn the_name_of_an_unknown_command_does_not_count_towards_the_size_of_a_transactions_reply() {
    let m = &mut Machine::new();
    m.ask(1, "setrange k 8388607 x");
    m.ask(1, &format!("setrange {{k}}rest {} x", (8 << 20) - answer::UNKNOWN_COMMAND.len() - 1));
    let calls = [&["getex", "k"][..], &["getex", "{k}rest"], &["eval", "return redis.pcall('lpush')", "0"]];
    let [first, second, script] = calls.map(|words| command(0, words));
    let transaction = on_k(Operation::MeteredTransaction, 1, &[&[0; 8], &first, &second, &script]);
    assert!(matches!(reply(m.change(&transaction, 0)), Reply::List(_)));
}

#[test]
fn a_script_that_reaches_a_limit_rolls_back_its_renames_and_copies() {
    let m = &mut Machine::new();
    for setup in ["hset k a 1", "pexpire k 500", "set {k}b 2", "set {k}c 3 px 9"] {
        m.ask(1, setup);
    }
    let before = (m.bytes(), m.keys.size(), m.keys.count());
    let writes = "redis.call('rename', 'k', '{k}b') redis.call('hset', '{k}b', 'x', 1) \
                  redis.call('copy', '{k}b', '{k}c', 'replace') redis.call('renamenx', '{k}c', 'k')";
    for limit in [
        "while true do end",
        "redis.call('setrange', '{k}s', 8e6, 'x') for i = 1, 9 do redis.call('copy', '{k}s', '{k}' .. i) end",
    ] {
        assert_rejected(eval_under(m, Rules::Extended, &format!("{writes} {limit}")), "too many steps");
        assert_eq!((m.bytes(), m.keys.size(), m.keys.count()), before);
    }
}
