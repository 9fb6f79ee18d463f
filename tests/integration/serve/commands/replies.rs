//! The same replies as Redis gives.

use super::nodes::{Client, Nodes, Process};
use crate::cluster::{eventually, free_ports};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::Command;

/// Random requests are made of these. A capital stands for one of its [`CHOICES`].
const SHAPES: &str = "get K;set K V;set K V O;set K V O O;getex K O;getset K V;getdel K;setnx K V;setex K T V;mget K K;\
    mset K V K V;msetnx K V K V;del K K;exists K K;type K;append K V;strlen K;incr K;incrby K V;decrby K V;\
    getrange K N N;setrange K N V;expire K T;expireat K D C;expireat K D C C;persist K;incrbyfloat {k}float N;\
    hset K F V;hset K F V F V;hsetnx K F V;hget K F;hmget K F F;hdel K F F;hgetall K;hkeys K;hvals K;hlen K;\
    hexists K F;hstrlen K F;hincrby K F V;hincrbyfloat {k}floats F N;hscan K 0 match GGG;multi;exec;exec;exec;discard;\
    rename K K;renamenx K K;copy K K;copy K K replace;\
    watch K;unwatch;eval \"return redis.call('hincrby', 'K', 'F', N)\" 1 k;\
    eval \"return {string.find('SSSS', 'PPP', N)}\" 0;eval \"return {string.gsub('SSSS', 'PP', '<%1>')}\" 0;\
    eval \"local t = {} for a in string.gmatch('SSS', 'PP') do t[#t + 1] = a end return t\" 0";
const CHOICES: [(char, &str); 11] = [
    ('K', "k;{k}1;{k}2"),
    ('F', "a;b;ab;ba;c-"),
    ('V', "1;-7;x;\"\";007;9223372036854775807;-9223372036854775808"),
    ('N', "0;1;2;9;-1;-3;-20;2.25"),
    ('T', "100000;0;-1;x;9223372036854775807"),
    ('D', "4000000000;4000000009;5"),
    ('O', "nx;xx;get;keepttl;persist;ex T;px;exat 4000000005"),
    ('C', "nx;xx;gt;lt"),
    ('G', "*;*;?;a;b;[a-b];[^a];[;];-;\\;"),
    ('S', "a;b;ab;1; ;(;);-;"),
    ('P', "a;b*;.-;.;%d?;%a+;[^a];[a-b%s]*;(a?);(.+);();^;$;%b();%f[%a];%W;[]-]"),
];

fn check_recorded(client: &mut Client) {
    let mut wrong = Vec::new();
    for version in [2, 3] {
        client.ask(&format!("hello {version}"));
        for line in include_str!("replies.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let parts: Vec<_> = line.split(" => ").collect();
            let (wanted, got) = (*parts.get(version - 1).unwrap_or(&parts[1]), client.ask(parts[0]));
            wrong.extend((got != wanted).then(|| format!("{}\n  RESP{version} {wanted}\n    got {got}", parts[0])));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn replies_are_those_that_redis_gave() {
    let nodes = Nodes::start(&[0], 4);
    check_recorded(&mut nodes.connect(0));
}

fn expand(choices: &str, random: &mut DefaultHasher) -> String {
    choices.len().hash(random);
    let choices: Vec<_> = choices.split(';').collect();
    let letters = choices[random.finish() as usize % choices.len()].chars();
    let choices_of = |letter| CHOICES.iter().find(|(name, _)| *name == letter);
    letters.map(|letter| choices_of(letter).map_or(letter.into(), |(_, choices)| expand(choices, random))).collect()
}

#[test]
#[ignore = "needs redis-server 7.0"]
fn redis_gives_the_recorded_replies_and_ours_to_random_requests() {
    let (home, ports) = (tempfile::tempdir().unwrap(), free_ports(2));
    let (port, bus) = (ports[0].port(), ports[1].port());
    let flags = format!("--bind {} --port {port} --cluster-port {bus} --cluster-enabled yes", ports[0].ip());
    let _redis = Process::start(Command::new("redis-server").args(flags.split(' ')).current_dir(&home), ports[0]);
    let mut redis = Client::connect(ports[0]);
    redis.ask("cluster addslotsrange 0 16383");
    eventually("Redis serves", || redis.ask("exists k") == ":0");
    check_recorded(&mut redis);
    let nodes = Nodes::start(&[0], 4);
    let (mut ours, mut random) = (nodes.connect(0), DefaultHasher::new());
    for round in 0..500 {
        for client in [&mut ours, &mut redis] {
            client.ask_all(&["reset", "flushall", &format!("hello {}", 2 + round % 2)]);
        }
        let requests: Vec<_> = (0..100).map(|_| expand(SHAPES, &mut random)).collect();
        for (index, (got, wanted)) in ours.ask_all(&requests).into_iter().zip(redis.ask_all(&requests)).enumerate() {
            assert_eq!(got, wanted, "in round {round}, after {:#?}", &requests[index.saturating_sub(20)..=index]);
        }
    }
}
