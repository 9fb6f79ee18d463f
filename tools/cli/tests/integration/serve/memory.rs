//! The memory limit.

use crate::program::{PROGRAM, raftyard};
use crate::serve::harness::http::metric;
use crate::serve::harness::{Cluster, SingleNode, send_to};
use raftyard_testkit::wait_until;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::Command;

const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
const MIB: u64 = 1 << 20;

fn start(maxmemory: &str) -> SingleNode {
    SingleNode::start_with_flags(&["--maxmemory", maxmemory, "--proposal-timeout-ms", "60000"])
}

pub(super) fn info(address: SocketAddr, field: &str) -> u64 {
    let text = send_to(address, "INFO\r\n");
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {field} in {text}"))
}

/// A pipeline that creates strings of one megabyte each.
fn fill(tag: &str, keys: std::ops::Range<usize>) -> String {
    keys.map(|key| format!("SETRANGE {{{tag}}}{key} 999999 x\r\n")).collect()
}

#[test]
fn concurrent_pipelines_stop_at_the_limit() {
    let node = start("20mb");
    let address = node.address;
    let replies: String = std::thread::scope(|scope| {
        let clients: Vec<_> =
            (0..4).map(|n| scope.spawn(move || send_to(address, &fill("k", 50 * n..50 * n + 50)))).collect();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    assert_eq!((replies.matches(":1000000\r\n").count(), replies.matches(OOM).count()), (20, 180), "{replies}");
    assert!((20_000_000..=20 * MIB).contains(&info(address, "used_memory_dataset")));
    assert_eq!(["maxmemory", "oom_rejected_writes"].map(|field| info(address, field)), [20 * MIB, 180]);
    wait_until("the keys are counted", || info(address, "stored_keys") == 21);
}

#[test]
fn a_full_node_serves_reads_and_deletes() {
    let node = start("1mb");
    // A script may exceed the limit, because its needs are not known in advance.
    let script = "EVAL \"return redis.call('setrange', KEYS[1], 1049999, 'x')\" 1 {k}large\r\n";
    let replies = node.request(&script.repeat(2));
    assert!(replies.starts_with(":1050000\r\n-OOM command not allowed"), "{replies}");
    for write in ["SET k 2", "INCR k", "APPEND k 1", "MSET k 1", "HSET h a 1", "INCRBYFLOAT k 1", "COPY k {k}2"] {
        assert_eq!(node.request(&format!("{write}\r\n")), OOM, "{write}");
    }
    for (requests, last_reply) in [
        ("MULTI;DEL k;SET k 2;EXEC", format!("-EXECABORT Transaction discarded because of: {}", &OOM[1..]).trim_end()),
        ("GET k", "1"),
        ("EXPIRE k 1000", ":1"),
        ("RENAME k {k}lock", "+OK"),
        ("WATCH {k}lock;MULTI;PERSIST {k}lock;EXEC", ":1"),
        ("EVAL \"return redis.call('del', KEYS[1])\" 1 {k}lock", ":1"),
        ("DEL {k}large;SET k 2", "+OK"),
    ] {
        let replies = node.request(&(requests.replace(';', "\r\n") + "\r\n"));
        assert_eq!(replies.lines().last(), Some(last_reply), "{requests}: {replies}");
    }
}

#[test]
fn pipelined_sets_share_log_entries_and_stop_at_a_small_limit() {
    let node = SingleNode::start_with_settings("groups = 1\ncores = 1\nmaxmemory = \"2mb\"");
    let set = |key: usize| format!("SET {{k}}{key} {key:0500}\r\n");
    assert_eq!(node.request(&(0..640).map(set).collect::<String>()), "+OK\r\n".repeat(640));
    let appended = |unit| metric(node.admin, &format!(r#"raftyard_wal_appended_{unit}_total{{core="0"}}"#));
    wait_until("the metrics include the writes", || appended("bytes") > Some(640.0 * 500.0));
    assert!(appended("entries") < Some(320.0), "{:?}", appended("entries"));

    assert!(node.request(&(640..5000).map(set).collect::<String>()).ends_with(OOM));
    assert!((2 * MIB - 50_000..=2 * MIB).contains(&info(node.address, "used_memory_dataset")));
}

#[test]
fn a_copy_needs_as_much_free_memory_as_its_source() {
    let node = start("2500k");
    let replies = node.request(&(fill("k", 0..1) + "COPY {k}0 {k}1\r\nCOPY {k}0 {k}2\r\nCOPY k {k}2\r\n"));
    assert_eq!(replies, format!(":1000000\r\n:1\r\n{OOM}:1\r\n"));
    assert_eq!(node.request("PEXPIRE {k}0 1\r\n"), ":1\r\n");
    wait_until("expiry frees memory", || node.request("COPY {k}1 {k}3\r\n") == ":1\r\n");
}

#[test]
fn clients_that_disconnect_neither_exceed_the_limit_nor_keep_their_reservations() {
    let node = start("20mb");
    for client in 0..20 {
        // The unread reply to the PING makes the kernel reset the connection when it is closed.
        let mut socket = node.connect();
        socket.write_all(format!("PING\r\n{}", fill("k", 10 * client..10 * client + 10)).as_bytes()).unwrap();
        socket.peek(&mut [0]).unwrap();
    }
    wait_until("the remaining memory can be used", || node.request(&fill("k", 200..221)).ends_with(OOM));
    assert!((20_000_000..=20 * MIB).contains(&info(node.address, "used_memory_dataset")));
}

#[test]
fn a_leader_respects_the_limit_of_its_smallest_replica_even_while_that_replica_is_down() {
    let mut cluster = Cluster::new();
    cluster.flags[2] = ["--maxmemory", "5mb"].map(str::to_owned).into();
    cluster.start_all();
    let leader = cluster.addresses[0];
    for address in &cluster.addresses[..2] {
        let mut tags = 0..;
        wait_until("a leader has learned the limit", || {
            let tag = tags.next().unwrap();
            send_to(*address, &format!("MULTI\r\nSETRANGE {tag} 6000000 x\r\nDEL {tag}\r\nEXEC\r\n"))
                .ends_with(&OOM[1..])
        });
    }
    cluster.kill(2);
    wait_until("the node is known to be down", || send_to(leader, "CLUSTER NODES\r\n").contains("fail"));
    wait_until("five strings fill the smallest replica", || {
        cluster.addresses[..2].iter().any(|address| send_to(*address, &fill("k", 0..9)).ends_with(OOM))
    });
    assert!(info(leader, "used_memory_dataset") <= 5 * MIB && info(leader, "maxmemory") > 5 * MIB);
}

#[test]
fn groups_that_were_large_at_different_times_are_compacted() {
    let node = start("4mb");
    let replay_bytes = || info(node.address, "used_memory_replay");
    assert_eq!(node.request("SETRANGE a 2999999 x\r\nDEL a\r\n"), ":3000000\r\n:1\r\n");
    wait_until("a replay would create the deleted string", || replay_bytes() > 3_000_000);
    // The two keys are in different groups.
    wait_until("the other group grows", || node.request("SETRANGE b 1999999 x\r\n") == ":2000000\r\n");
    wait_until("a replay would create only the second string", || replay_bytes() < 3_000_000);
}

#[test]
fn the_default_limit_keeps_a_node_within_its_address_space() {
    let mut node = SingleNode::new();
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -v 1048576 && exec \"$@\"", "sh", PROGRAM, "serve"]);
    command.arg(format!("--address={}@{}", node.address, node.replication));
    command.args(["--groups=1", "--admin=off", "--proposal-timeout-ms=60000"]);
    node.spawn(command);
    wait_until("the node accepts writes", || node.request("SET k 1\r\n") == "+OK\r\n");
    let requests: String = (0..200).map(|key| format!("SETRANGE {{k}}{key} 8000000 x\r\n")).collect();
    let replies = node.request(&(requests + "DEL {k}0\r\n"));
    assert!(replies.ends_with(&format!("{OOM}:1\r\n")), "{replies}");
}

#[test]
fn a_transaction_can_watch_more_than_a_thousand_keys() {
    let node = start("0");
    let keys: String = (0..1400).map(|key| format!(" {{k}}{key}")).collect();
    let replies = node.request(&format!("WATCH{keys}\r\nMULTI\r\nINCR k\r\nEXEC\r\n"));
    assert_eq!(replies, "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:2\r\n");
}

#[test]
fn used_memory_is_the_resident_size_of_the_process() {
    let text = start("0").request("INFO memory\r\n");
    let [used, resident] = ["used_memory:", "used_memory_rss:"]
        .map(|field| text.lines().find_map(|line| line.strip_prefix(field)).unwrap());
    assert_eq!(used, resident);
}

#[test]
fn a_transaction_needs_free_memory_to_copy_the_values_that_its_script_writes() {
    let node = start("20mb");
    let script = "EVAL \"return redis.call('setrange', KEYS[1], 999999, 'x')\" 1 k\r\n";
    let copies: String = (0..30).map(|key| format!("COPY k {{k}}{key}\r\n")).collect();
    let replies = node.request(&format!("MULTI\r\n{script}{copies}EXEC\r\n"));
    assert!(replies.ends_with(&OOM[1..]), "{replies}");
}

#[test]
fn copies_of_a_source_that_grows_concurrently_exceed_the_limit_by_one_copy_at_most() {
    let node = start("4mb");
    let mut requests: Vec<_> = (0..40).map(|key| format!("COPY k {{k}}{key}\r\n")).collect();
    requests.insert(20, "SETRANGE k 999999 x\r\n".to_owned());
    let mut sockets: Vec<_> = requests.iter().map(|_| node.connect()).collect();
    for (socket, request) in sockets.iter_mut().zip(&requests) {
        socket.write_all(request.as_bytes()).unwrap();
    }
    for socket in &sockets {
        socket.peek(&mut [0]).unwrap();
    }
    assert!(info(node.address, "used_memory_dataset") <= 5 * MIB);
}

#[test]
fn a_full_node_does_not_fill_up_again_while_it_replays_its_logs() {
    let mut node = SingleNode::new();
    let mut command = raftyard(node.dir(), "serve --groups 2 --admin off --maxmemory 4mb --proposal-timeout-ms 60000");
    command.arg(format!("--address={}@{}", node.address, node.replication));
    node.spawn(command);
    wait_until("the node accepts writes", || node.request("SET a 1\r\n") == "+OK\r\n");
    // The scripts delay the replay of the group of `a`. The key `b` is in the other group.
    let scripts = "EVAL \"while true do end\" 1 a\r\n".repeat(20);
    wait_until("the node is full", || node.request(&(scripts.clone() + &fill("a", 0..5))).ends_with(OOM));
    node.kill();
    node.restart();
    wait_until("the write is rejected", || {
        let reply = node.request(&fill("b", 0..1));
        assert!(!reply.starts_with(':'), "the write was accepted");
        reply == OOM
    });
}

#[test]
fn large_replies_are_discarded_while_many_clients_do_not_read() {
    let node = SingleNode::start_with_flags(&["--in-flight-bytes-max", "8388608", "--proposal-timeout-ms", "60000"]);
    assert_eq!(node.request("SETRANGE k 7999999 x\r\n"), ":8000000\r\n");
    for (request, error) in
        [("MGET k k\r\n", b"-TRYAGAIN"), ("MULTI\r\nDEL {k}x\r\nMGET k k\r\nEXEC\r\n", b"-UNKNOWN ")]
    {
        wait_until("a large reply is discarded", || {
            let mut sockets: Vec<_> = (0..8).map(|_| node.connect()).collect();
            sockets.iter_mut().for_each(|socket| socket.write_all(request.as_bytes()).unwrap());
            sockets.iter_mut().any(|socket| {
                let mut start = [0; 40];
                socket.read_exact(&mut start).is_ok() && start.windows(error.len()).any(|text| text == error)
            })
        });
    }
    wait_until("large replies are sent again", || node.request("MGET k\r\n").len() > 8_000_000);
}

#[test]
fn the_log_index_keeps_to_its_limit_although_the_retention_is_raised() {
    let node = SingleNode::start_with_settings(
        "groups = 16\ncores = 1\nretain_bytes = 1000000000\nwal_index_bytes_max = 32768",
    );
    // Each round adds a record to nearly every group. Without a limit, their index would take about 150 KB.
    let round: String = (0..32).map(|key| format!("INCR counter{key}\r\n")).collect();
    for count in 1..=300 {
        assert_eq!(node.request(&round), format!(":{count}\r\n").repeat(32));
    }
    let sample = |series| metric(node.admin, series).unwrap_or_default();
    wait_until("the metrics show all writes, and an index within its limit", || {
        sample(r#"raftyard_wal_appended_entries_total{core="0"}"#) >= 300.0 * 32.0
            && (1.0..=32768.0).contains(&sample(r#"raftyard_wal_index_bytes{core="0"}"#))
    });
}
