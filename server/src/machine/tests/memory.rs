//! The accounting of memory and time.

use super::super::keys::Value;
use super::super::resources::ResourceEstimate;
use super::*;
use raftyard_testkit::Rng;

/// Each capital letter stands for a random key, field, value or number.
const SHAPES: &str = "set K V;set K V px N;set K V nx get;setex K N V;getset K V;getdel K;mset K V K V;msetnx K V K V;\
    append K V;setrange K N V;incr K;incrby K 9000000000000000000;incrbyfloat K 1e300;del K K;persist K;pexpire K N;\
    hset K F V;hset K F V F V F V;hsetnx K F V;hdel K F F;hincrby K F N;hincrbyfloat K F 1e300;rename K K;\
    renamenx K K;copy K K;copy K K replace";

/// Generates random commands.
struct Generator(Rng);

impl Generator {
    fn words(&mut self) -> Vec<String> {
        let shapes: Vec<_> = SHAPES.split(';').collect();
        let shape = shapes[self.0.index(shapes.len())];
        let word = |word: &str| match word {
            "K" => format!("{{k}}{}", "x".repeat(300 * self.0.index(5))),
            "F" => "f".repeat(200 * self.0.index(4)),
            "V" => "7".repeat(self.0.index(40).pow(2)),
            "N" => (1 + self.0.index(60).pow(2)).to_string(),
            word => word.to_owned(),
        };
        shape.split(' ').map(word).collect()
    }

    /// A command, a transaction, a script, a watch or a flush, and whether it may set the TTL of an existing key.
    fn draft(&mut self) -> (Draft, bool) {
        let calls: Vec<_> = (0..5).map(|_| self.words()).collect();
        let sets_ttl = |calls: &[Vec<String>]| calls.iter().any(|words| words[0] == "pexpire");
        let new =
            |operation, arguments: &[&[u8]]| Draft::new(operation, key_slot(b"k"), arguments.iter().copied(), None);
        match self.0.index(100) {
            0 => (new(Operation::Flush, &[]), false),
            1..5 => (new(Operation::Watch, &[calls[0][1].as_bytes()]), false),
            5..10 => {
                let mut text: String =
                    calls.iter().map(|words| format!("redis.pcall('{}') ", words.join("', '"))).collect();
                text += ["", "string.rep('', 2e9)"][self.0.index(2)];
                (new(Operation::ExtendedCall, &[b"eval", text.as_bytes(), b"1", b"k"]), false)
            }
            10..40 => {
                let encoded =
                    calls.iter().map(|words| encode(Operation::Call, 0, 0, words.iter().map(String::as_bytes)));
                let encoded: Vec<_> = encoded.collect();
                let arguments: Vec<_> = [&[0; 8][..]].into_iter().chain(encoded.iter().map(|call| &call[..])).collect();
                (new(Operation::ExtendedTransaction, &arguments), sets_ttl(&calls))
            }
            _ => (draft(&calls[0].iter().map(String::as_str).collect::<Vec<_>>()), sets_ttl(&calls[..1])),
        }
    }
}

/// Computes the size from the data, without any of the running totals.
fn recount(keys: &Keys) -> usize {
    let entries = keys.buckets.iter().flat_map(|bucket| bucket.iter());
    let sizes = entries.map(|(key, stored)| {
        let value = match &stored.value {
            Value::String(string) => string.len(),
            Value::Hash(fields) => {
                let sizes = fields.iter().map(|(name, field)| size::ENTRY_BYTES + name.len() + field.value.len());
                size::HASH_BYTES + sizes.sum::<usize>()
            }
        };
        size::ENTRY_BYTES + key.len() + value + size::of_expiry(key, stored.expires)
    });
    sizes.sum()
}

#[test]
fn the_size_is_exact_and_never_grows_by_more_than_the_estimate() {
    for seed in 0..20_u64 {
        let (mut random, mut m, mut now) = (Generator(Rng::new(seed)), Machine::new(), 1);
        for step in 0..400 {
            let (draft, sets_ttl) = random.draft();
            let mut estimate = ResourceEstimate::of(&draft);
            let sources = estimate
                .copied_keys()
                .iter()
                .map(|key| m.keys.get(draft.slot, key).map_or(0, |stored| stored.value.size()));
            if let Some(largest) = sources.max() {
                estimate.add_copies(largest);
            }
            let bound = m.keys.size() + estimate.data_bytes + estimate.bookkeeping_bytes + estimate.script_bytes;
            now += random.0.below(50) as Time;
            m.change(&draft.stamp(now, 0), step);
            assert_eq!(m.keys.size(), recount(&m.keys), "seed {seed}, step {step}");
            let expected = Vec::from_iter((m.keys.size() > 0).then(|| (key_slot(b"k"), m.keys.size() as u64)));
            assert_eq!(slot_sizes::decode(m.read(&slot_sizes::query())), Some(expected), "seed {seed}, step {step}");
            assert!(sets_ttl || m.keys.size() <= bound, "seed {seed}, step {step}: {estimate:?}");
        }
        assert_eq!(restored(&m.bytes()).unwrap().keys.size(), m.keys.size(), "seed {seed}");
        m.change(&on_k(Operation::Flush, now + 1_000_000, &[]), 0);
        assert_eq!(m.keys.size(), 0, "seed {seed}");
    }
}

#[test]
fn a_restricted_script_can_only_read_and_delete() {
    let m = &mut Machine::new();
    m.ask(1, "mset k 1 {k}lock owner");
    let mut eval = |text: &str| {
        let mut draft = draft(&["eval", text, "1", "k"]);
        draft.restrict();
        reply(m.change(&draft.stamp(1, 0), 0))
    };
    for call in ["'set', 'k', 2", "'hset', '{k}h', 'a', 1", "'copy', 'k', '{k}2'", "'rename', 'k', '{k}longer'"] {
        assert_rejected(eval(&format!("redis.call({call})")), "OOM command not allowed");
    }
    let release = "redis.call('expire', 'k', 9) return redis.call('get', 'k') + redis.call('del', '{k}lock')";
    assert_eq!(eval(release), Reply::Integer(2));
}

#[test]
fn the_cost_of_a_command_grows_with_the_data_that_it_touches() {
    let m = &mut Machine::new();
    let fields: String = (0..20_000).map(|field| format!(" {field} v")).collect();
    m.ask(1, &format!("hset {{k}}hash{fields}"));
    m.ask(1, "setrange {k}string 8000000 x");
    let micros = |m: &Machine, text: &str| m.estimate_cost(&line(1, text)).as_micros();
    for (key, shapes) in [
        ("{k}hash", &["hgetall K", "hkeys K", "hvals K", "eval x 1 K"][..]),
        ("{k}string", &["append K x", "setrange K 0 x", "getrange K 0 -1", "mget k K"]),
    ] {
        for shape in shapes {
            let [small, large] = ["{k}none", key].map(|key| micros(m, &shape.replace('K', key)));
            assert!(large >= small + 2000, "{shape}: {small}, {large}");
        }
    }
    assert!(micros(m, "setrange k 8000000 x") > 2000);
    for free in ["get {k}string", "set k v", "hget {k}hash 1", "hset {k}hash 1 w", "hlen {k}hash", "del {k}hash"] {
        assert_eq!(micros(m, free), 0, "{free}");
    }
}
