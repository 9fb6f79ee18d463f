//! Compares the server's replies with the replies of Redis.

use super::nodes::start_nodes;
use crate::serve::harness::Connection;
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{Rng, free_addresses, wait_until};
use std::process::Command;

/// The templates of random requests. A capital letter stands for one of its [`CHOICES`].
const TEMPLATES: &str = "get K;set K V;set K V O;set K V O O;getex K O;getset K V;getdel K;setnx K V;setex K T V;mget K K;\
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

fn check_recorded(client: &mut Connection) {
    let mut wrong = Vec::new();
    for version in [2, 3] {
        client.request(&format!("hello {version}"));
        for line in include_str!("replies.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let parts: Vec<_> = line.split(" => ").collect();
            let (wanted, got) = (*parts.get(version - 1).unwrap_or(&parts[1]), client.request(parts[0]));
            wrong.extend((got != wanted).then(|| format!("{}\n  RESP{version} {wanted}\n    got {got}", parts[0])));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn replies_match_the_recorded_replies_of_redis() {
    let nodes = start_nodes(1, 4);
    check_recorded(&mut nodes.connect(0));
}

fn expand(choices: &str, random: &mut Rng) -> String {
    let choices: Vec<_> = choices.split(';').collect();
    let letters = choices[random.index(choices.len())].chars();
    let choices_of = |letter| CHOICES.iter().find(|(name, _)| *name == letter);
    letters.map(|letter| choices_of(letter).map_or(letter.into(), |(_, choices)| expand(choices, random))).collect()
}

#[test]
#[ignore = "needs redis-server 7.0"]
fn a_real_redis_matches_the_recording_and_our_replies_to_random_requests() {
    let (mut processes, ports) = (ProcessCluster::new(), free_addresses(2));
    let (port, bus) = (ports[0].port(), ports[1].port());
    let flags = format!("--bind {} --port {port} --cluster-port {bus} --cluster-enabled yes", ports[0].ip());
    let mut command = Command::new("redis-server");
    command.args(flags.split(' '));
    processes.spawn(0, command);
    let mut redis = Connection::open(ports[0]);
    redis.request("cluster addslotsrange 0 16383");
    wait_until("Redis serves", || redis.request("exists k") == ":0");
    check_recorded(&mut redis);
    let nodes = start_nodes(1, 4);
    let (mut ours, mut random) = (nodes.connect(0), Rng::new(1));
    for round in 0..500 {
        for client in [&mut ours, &mut redis] {
            client.request_all(&["reset", "flushall", &format!("hello {}", 2 + round % 2)]);
        }
        let requests: Vec<_> = (0..100).map(|_| expand(TEMPLATES, &mut random)).collect();
        for (index, (got, wanted)) in
            ours.request_all(&requests).into_iter().zip(redis.request_all(&requests)).enumerate()
        {
            assert_eq!(got, wanted, "in round {round}, after {:#?}", &requests[index.saturating_sub(20)..=index]);
        }
    }
}
