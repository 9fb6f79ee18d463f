//! Tests a state machine in isolation, with timestamps that the tests choose.

mod large_data;
mod memory;
mod overwrites;
mod ownership;
mod pieces;
mod renames;
mod slow_scripts;

use super::calls::{short_form, table};
use super::command::{Draft, Operation, Rules, encode, tick};
use super::keys::Time;
use super::*;
use crate::reply::answer::{is_late, reply};
use crate::reply::{OK, Reply};
use crate::slots::key_slot;

fn command(now: Time, words: &[&str]) -> Bytes {
    draft(words).stamp(now, 0)
}

fn draft(words: &[&str]) -> Draft {
    let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
    let spec = table::find(words[0]).unwrap();
    let slot = spec.slot(&words).unwrap();
    let long = || Draft::new(Operation::call(spec.since.max(Rules::Metered)), slot, words.iter().copied(), None);
    short_form(spec, slot, &words).unwrap().unwrap_or_else(long)
}

pub(crate) fn line(now: Time, line: &str) -> Bytes {
    command(now, &line.split(' ').collect::<Vec<_>>())
}

fn on_k(operation: Operation, now: Time, arguments: &[&[u8]]) -> Bytes {
    encode(operation, key_slot(b"k"), now, arguments.iter().copied())
}

#[track_caller]
fn assert_rejected(reply: Reply, words: &str) {
    assert!(matches!(&reply, Reply::Error(error_text) if error_text.contains(words)), "{reply:?}");
}

fn rest_of(reading: &mut SnapshotReader, bytes_max: usize) -> Vec<u8> {
    std::iter::from_fn(|| reading.next(bytes_max).unwrap()).flatten().collect()
}

fn restored(bytes: &[u8]) -> std::io::Result<Machine> {
    let mut writing = SnapshotWriter::replacing(&Machine::new());
    bytes.chunks(7).try_for_each(|piece| writing.write(piece))?;
    writing.into_machine()
}

impl Machine {
    fn ask(&mut self, now: Time, text: &str) -> Reply {
        reply(self.change(&line(now, text), 0))
    }

    fn eval(&mut self, text: &str) -> Reply {
        script::check(text.as_bytes()).unwrap();
        reply(self.change(&command(1, &["eval", text, "1", "k"]), 0))
    }

    /// Runs a script as a version without the meter would have logged it.
    fn eval_unmetered(&mut self, text: &str) -> Reply {
        reply(self.change(&on_k(Operation::Call, 1, &[b"eval", text.as_bytes(), b"1", b"k"]), 0))
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        rest_of(&mut SnapshotReader::of(self), 1 << 20)
    }

    pub(crate) fn digest(&self) -> u64 {
        let mut records = snapshot::checksum(self);
        std::iter::repeat_with(|| records.step().unwrap()).flatten().next().unwrap()
    }

    /// Installs a snapshot of another replica.
    pub(crate) fn install(&mut self, snapshot: &[u8]) {
        let mut writer = SnapshotWriter::replacing(self);
        snapshot.chunks(100).for_each(|chunk| writer.write(chunk).unwrap());
        *self = writer.into_machine().unwrap();
    }
}

#[test]
fn commands_of_earlier_versions_keep_their_operations() {
    let number = u64::to_le_bytes;
    for (text, operation, arguments) in [
        ("set k v", Operation::Set, &[&b"k"[..], b"v"][..]),
        ("set k v nx ex 2", Operation::SetNew, &[b"k", b"v", &number(2100)]),
        ("set k v xx keepttl", Operation::SetOld, &[b"k", b"v", &number(0)]),
        ("set k v get pxat 7", Operation::Exchange, &[b"k", b"v", &number(7)]),
        ("psetex k 5 v", Operation::Set, &[b"k", b"v", &number(105)]),
        ("decrby k -3", Operation::Add, &[b"k", &number(3)]),
        ("pexpireat k -5", Operation::Expire, &[b"k", &number(1)]),
        ("persist k", Operation::Expire, &[b"k", &number(u64::MAX)]),
        ("ttl k", Operation::Remaining, &[b"k", &number(1000)]),
    ] {
        assert_eq!(line(100, text), on_k(operation, 100, arguments), "{text}");
    }
}

#[test]
fn key_expiry_depends_only_on_the_log() {
    let m = &mut Machine::new();
    m.ask(100, "set k 1 px 100");
    assert_eq!(reply(m.read(&line(150, "pttl k"))), Reply::Integer(50));
    assert!(is_late(&m.read(&line(200, "get k"))) && is_late(&m.read(&line(200, "type k"))));
    assert_eq!(reply(m.read(&line(199, "get k"))), Reply::text("1"));
    m.change(&tick(200), 0);
    assert_eq!(m.read(&line(199, "get k")), Bytes::new(), "gone is gone");
}

#[test]
fn keys_expire_immediately_and_are_removed_incrementally() {
    let m = &mut Machine::new();
    // A leader of an earlier version whose clock was far ahead causes no lasting harm.
    m.change(&tick(Time::MAX / 2), 0);
    (0..50).for_each(|key| assert_eq!(m.ask(100, &format!("set {key} v px 100")), OK));
    m.change(&tick(200), 0);
    m.change(&tick(150), 0);
    assert!((0..50).all(|key| m.read(&line(0, &format!("get {key}"))).is_empty()));
    assert_eq!(m.keys.count(), (18, 18));
}

#[test]
fn values_and_answers_have_size_limits() {
    let m = &mut Machine::new();
    assert_eq!(m.ask(1, "setrange k 8388607 x"), Reply::Integer(8 << 20));
    assert_rejected(m.ask(1, "append k x"), "maximum allowed size");
    assert_rejected(m.ask(1, "setrange k 9223372036854775807 x"), "maximum allowed size");
    assert_rejected(m.ask(1, "mget k k k"), "fewer keys");
    let (set, get) = (line(0, "hset {k}new a 1"), line(0, "getex k"));
    let transaction = on_k(Operation::Transaction, 1, &[&[0; 8], &set, &get, &get, &get]);
    assert_rejected(reply(m.change(&transaction, 0)), "EXECABORT");
    assert_eq!(m.keys.count(), (1, 0));
}

#[test]
fn failed_commands_count_towards_the_limits_of_a_transaction() {
    let m = &mut Machine::new();
    m.ask(1, "setrange k 8388607 x");
    m.ask(1, &format!("hset {{k}}hash {} 1", "a".repeat(20_000)));
    let scan = format!("hscan {{k}}hash 0 match *{}b", "a".repeat(1000));
    for costly in ["mget k k k", &scan] {
        let call = |text: &str| encode(Operation::Call, 0, 0, text.split(' ').map(str::as_bytes));
        let (set, costly) = (call("set {k}new 1"), call(costly));
        let transaction = on_k(Operation::Transaction, 1, &[&[0; 8], &set, &costly, &costly]);
        assert_rejected(reply(m.change(&transaction, 0)), "EXECABORT");
        assert_eq!(m.keys.count(), (2, 0));
    }
}

#[test]
fn a_transaction_visits_a_limited_number_of_fields() {
    let m = &mut Machine::new();
    (0..10_000).for_each(|field| drop(m.ask(1, &format!("hset k {field} "))));
    let (values, scan) = (line(0, "hvals k"), line(0, "hscan k 0 match x count 10000"));
    let mut exec = |operation, scans| {
        let arguments = [vec![&[0; 8][..], &values], vec![&scan[..]; scans]].concat();
        matches!(reply(m.change(&on_k(operation, 1, &arguments), 0)), Reply::List(_))
    };
    assert!(exec(Operation::MeteredTransaction, 49) && !exec(Operation::MeteredTransaction, 50));
    assert!(exec(Operation::Transaction, 50), "as it was when it was logged");
}

/// The key is looked up for each field, and copied for undoing the change.
#[test]
fn a_long_key_counts_for_each_of_its_fields() {
    let (m, key) = (&mut Machine::new(), format!("{{k}}{}", "x".repeat(1 << 20)));
    for name in ["hset", "hdel"] {
        assert_rejected(m.ask(1, &format!("{name} {key}{}", " f v".repeat(65))), "fewer fields");
    }
    let script = format!("redis.call('hset', KEYS[1]{})", ", 'f', 'v'".repeat(40));
    assert_rejected(reply(m.change(&command(1, &["eval", &script, "1", &key]), 0)), "too much memory");
    assert_eq!(m.keys.count(), (0, 0));
}

#[test]
fn a_watch_is_in_the_snapshot_and_ends_when_its_key_expires() {
    let m = &mut Machine::new();
    m.ask(100, "set k 1 px 100");
    m.change(&on_k(Operation::Watch, 100, &[b"k"]), 9);
    let m = &mut restored(&m.bytes()).unwrap();
    let exec = |now| on_k(Operation::Transaction, now, &[&1u64.to_le_bytes(), b"k", &9u64.to_le_bytes()]);
    assert_eq!(reply(m.change(&exec(199), 10)), Reply::List(Vec::new()));
    assert_eq!(reply(m.change(&exec(200), 11)), Reply::MissingList);
}

fn filled() -> Machine {
    let mut m = Machine::new();
    for n in 0..500 {
        m.ask(77, &format!("set key{n} {n} px {}", 1000 + n));
        m.ask(77, &format!("hset hash{} {n} v", n % 3));
    }
    m.ask(77, "expire hash1 5");
    m
}

#[test]
fn a_snapshot_is_unaffected_by_later_writes() {
    for bytes_max in [1, 100, 1 << 20] {
        let (mut m, mut same) = (filled(), filled());
        let mut reading = SnapshotReader::new(&m.keys);
        let mut bytes = reading.next(bytes_max).unwrap().unwrap().to_vec();
        (0..500).for_each(|n| drop(m.ask(2000, &format!("hdel hash0 {n}"))));
        bytes.extend(rest_of(&mut reading, bytes_max));
        let mut copy = restored(&bytes).unwrap();
        assert_eq!((&copy.keys.buckets, copy.keys.now, copy.keys.count()), (&same.keys.buckets, 77, (503, 501)));
        for text in ["hset hash0 last v", "hkeys hash0", "hscan hash0 0"] {
            assert_eq!(copy.ask(78, text), same.ask(78, text));
        }
    }
}

#[test]
fn the_checksum_covers_the_data_but_not_the_ranks_of_fields() {
    let (mut first, mut second) = (filled(), filled());
    // This advances the rank counter of one machine only.
    for text in ["hset gone a 1", "del gone"] {
        second.ask(77, text);
    }
    for m in [&mut first, &mut second] {
        m.ask(77, "hset hash0 new v");
    }
    assert_ne!(first.bytes(), second.bytes());
    assert_eq!(first.digest(), second.digest());
    for text in ["hset hash0 new w", "persist key7", "del key8"] {
        let before = second.digest();
        second.ask(77, text);
        assert_ne!(second.digest(), before, "{text}");
    }
}

#[test]
fn a_truncated_or_corrupt_snapshot_is_rejected() {
    let mut bytes = filled().bytes();
    for cut in [0, 1, 5, bytes.len() - 1] {
        restored(&bytes[..cut]).expect_err("its end is missing");
    }
    restored(&[&bytes[..], &[0]].concat()).expect_err("something stands behind it");
    restored(&[&[9], &bytes[1..]].concat()).expect_err("another version");
    *bytes.last_mut().unwrap() ^= 1;
    restored(&bytes).expect_err("another number of keys");
}

#[test]
fn a_snapshot_of_strings_has_the_bytes_of_earlier_versions() {
    let m = &mut Machine::new();
    m.ask(3, "hset k a 1");
    assert_eq!(m.bytes()[0], 2);
    m.ask(3, "set k vw px 2");
    let key = b"\x01\xcd\0\x05\0\0\0\0\0\0\0\x01\0\0\0\x02\0\0\0kvw";
    assert_eq!(m.bytes(), [&key[..], b"\xff\xff\x03\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0"].concat());
}

#[test]
fn a_script_that_reaches_a_limit_fails_and_changes_nothing() {
    let m = &mut Machine::new();
    m.ask(1, "hset k a 1 b 2");
    let before = m.bytes();
    let writes = "redis.call('hdel', 'k', 'a') redis.call('hset', 'k', 'b', 3, 'c', 4) redis.call('expire', 'k', 9) \
                  redis.call('set', 'k', 1) redis.call('hset', '{k}new', 'a', 1)";
    for body in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function spin() while true do end end xpcall(spin, spin)",
        "while true do pcall(redis.call, 'nothing') end",
        "pcall(function() local s = 'x' while true do s = s .. s end end)",
        "local s = ('x'):rep(1e6) while true do local _ = s .. s end",
        "pcall(string.find, ('a'):rep(50), ('a*'):rep(50) .. 'b')",
        "string.gsub(('a'):rep(1e5), '.', ('b'):rep(1e5))",
        "string.rep('', 2e9)",
        "unpack({}, 2 ^ 31, 2 ^ 31 - 1)",
        "local s = string.char(0):rep(900) for i = 1, 1e4 do local _ = s < s end",
        "table.insert({}, -2e9, 1)",
        "for i = 1, 100 do redis.call('setrange', '{k}' .. i, 8e6, 'x') end",
        "local t = {} for i = 1, 50 do t = {t, t} end cjson.encode(t)",
        "local t = {} t[1] = t return t",
    ] {
        assert_rejected(m.eval(&format!("{writes} {body}")), "too many steps or too much memory");
        assert_eq!((&m.bytes(), m.keys.count()), (&before, (1, 0)), "{body}");
    }
}

/// Lua hashes only some bytes of a long string, so it may compare each new one with all others.
#[test]
fn an_unmetered_script_is_given_a_limited_number_of_strings() {
    let decode =
        |count| Machine::new().eval_unmetered(&format!(r#"cjson.decode('[' .. ('"",'):rep({count}) .. '0]')"#));
    assert_eq!(decode(25_000), Reply::Missing);
    assert_rejected(decode(35_000), "too many steps");
}

#[test]
fn deep_recursion_fails_but_many_arguments_are_accepted() {
    let m = &mut Machine::new();
    assert_rejected(m.eval("local function f() return 1 + f() end f()"), "ERR");
    assert_rejected(m.eval("local function f() string.gsub('a', 'a', f) end f()"), "stack overflow");
    assert_rejected(m.eval("cjson.decode(('['):rep(1e5))"), "invalid JSON");
    let many = "return #redis.call('hmget', 'k', ('f'):rep(7000):byte(1, -1))";
    assert_eq!(m.eval(many), Reply::Integer(7000));
}

#[test]
fn a_script_sees_nothing_that_differs_between_replicas() {
    let m = &mut Machine::new();
    for name in "os io debug package load loadstring dofile getfenv collectgarbage gcinfo newproxy coroutine".split(' ')
    {
        assert_rejected(m.eval(&format!("return {name}")), "nonexistent global");
    }
    for text in ["local t = {[{}] = 1}", "local t = {} t[pcall] = 1", "rawset({}, cjson.null, 1)"] {
        assert_rejected(m.eval(text), "can't be the key");
    }
    assert_rejected(m.eval("redis.call('get', 'other')"), "same slot");
    assert_rejected(m.eval("string.upper()"), "ERR user_script:1: bad argument #1 to 'upper'");
    m.eval("string.left = 1 rawset(_G, 'left', 1)");
    assert_eq!(
        m.eval("return type(string.left or rawget(_G, 'left') or math.random or ('').dump)"),
        Reply::text("nil")
    );
    assert_eq!(m.eval("return tostring({}) .. tostring(next)"), Reply::text("tablefunction"));
    let bytecode = mlua::Lua::new().load("return 1").into_function().unwrap().dump(true);
    for text in [&bytecode[..], b"local __raftyard_key", b"end, function()"] {
        script::check(text).expect_err("it would leave the sandbox");
    }
}

/// Logs contain scripts, so every later version must accept and reject exactly the same scripts at the limit.
#[test]
fn the_step_limit_is_stable() {
    let body = "redis.call('set', KEYS[1], cjson.encode({(tostring(i):gsub('%d', '%0.'))}))";
    let more = "local t = setmetatable({1}, {}) t.a = ('%s'):format(i):sub(1) .. table.concat(t) pcall(redis.call)";
    for (eval, more, rounds) in [(Machine::eval_unmetered as fn(&mut _, &_) -> _, "", 1645), (Machine::eval, more, 172)]
    {
        let fits =
            |rounds| eval(&mut Machine::new(), &format!("for i = 1, {rounds} do {body} {more}end")) == Reply::Missing;
        assert!(fits(rounds) && !fits(rounds + 1));
    }
}

#[test]
fn a_script_is_charged_for_work_within_an_instruction() {
    for (name, rounds, first, each) in slow_scripts::all() {
        let run = |rounds| Machine::new().eval(&format!("{first} for i = 1, {rounds} do {each} end"));
        assert_eq!(run(0), Reply::Missing, "{name}");
        assert!(matches!(run(rounds), Reply::Error(error_text) if error_text.contains("too many steps")), "{name}");
    }
}

#[test]
fn a_script_pays_for_being_compiled() {
    let refusal = |text: String| Reply::Error(script::check(text.as_bytes()).unwrap_err());
    assert_rejected(refusal(format!("local a return a{}", " or a".repeat(13_000))), "too long to compile");
    for open in ["[[", "'\\", "--[[\n"] {
        assert_rejected(refusal(open.repeat(13_000)), "Error compiling");
    }
    script::check("if ARGV[1] == 'a' then redis.call('set', KEYS[1], ARGV[2] .. 1) end\n".repeat(900).as_bytes())
        .unwrap();
}

#[test]
fn tonumber_distinguishes_a_missing_argument_from_nil() {
    assert_rejected(Machine::new().eval("tonumber((''):byte())"), "bad argument #1 to 'tonumber' (value expected)");
}

#[test]
fn ordinary_work_fits_into_a_script() {
    for text in [
        "local t = {} for i = 1, 1000 do t[#t + 1] = redis.call('hincrby', KEYS[1], 'field:' .. i, 1) end",
        "redis.call('setrange', 'k', 4e6, 'x') redis.call('set', '{k}copy', redis.call('get', 'k'))",
        r#"local t = cjson.decode('[' .. ('{"a":1,"b":"c"},'):rep(3000) .. '0]') t[1].a = 2 cjson.encode(t)"#,
        "local sum = 0 for time in ('1700000000 '):rep(1000):gmatch('%d+') do sum = sum + time end",
    ] {
        assert_eq!(Machine::new().eval(text), Reply::Missing, "{text}");
    }
}

/// A lagging replica timestamps a read with its wall clock or an earlier leader's time, and replies after it has caught
/// up.
#[test]
fn a_read_that_waited_for_the_log_uses_the_time_of_the_log() {
    let clock = Clocks::new(NodeId(1), Default::default()).of(raftyard_node::GroupId(1));
    let m = &mut Machine::of_group(GroupId(1), Some(clock.clone()), None);
    m.change(&clock.lock().mark(clock::ClockReading::now()), 0);
    m.ask(1_000_000, "set k 1 ex 1000");
    clock.lock().handle_applied(&m.keys, Some(Term(0)));
    assert_eq!(reply(m.read(&line(3_000_000, "get k"))), Reply::text("1"));
    assert!(matches!(reply(m.read(&line(1_900_000, "ttl k"))), Reply::Integer(500..)));
    clock.lock().handle_applied(&m.keys, Some(Term(1)));
    assert!(is_late(&m.read(&line(3_000_000, "get k"))), "a leader without a mark goes by the wall clock");
}

#[test]
fn scripts_and_copies_fill_a_turn_and_plain_commands_do_not() {
    let cost = |command: &[u8]| Machine::new().cost_estimator().unwrap()(command).as_micros();
    let commands = ["set k 1", "hset k a 1", "append k 1", "hgetall k", "eval_ro return 1 k"].map(|text| line(0, text));
    assert_eq!(commands.each_ref().map(|command| cost(command)), [0, 0, 300, 300, 10_000]);
    let arguments: [&[u8]; _] = [&1u64.to_le_bytes(), b"k", b"token", &commands[3], &commands[4]];
    assert_eq!(cost(&on_k(Operation::MeteredTransaction, 0, &arguments)), 10_300);
}
