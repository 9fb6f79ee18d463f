//! The memory limit.

use crate::cluster::{Cluster, ask, eventually, free_ports, raftyard};
use crate::limits::Single;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
const MIB: u64 = 1 << 20;

fn start(maxmemory: &str) -> Single {
    Single::start(&["--maxmemory", maxmemory, "--proposal-timeout-ms", "60000"])
}

fn send(address: SocketAddr, requests: &str) -> String {
    TcpStream::connect(address).map_or(String::new(), |socket| ask(socket, requests.as_bytes()))
}

fn info(address: SocketAddr, field: &str) -> u64 {
    let text = send(address, "INFO\r\n");
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {field} in {text}"))
}

/// A pipeline that creates strings of one megabyte each.
fn fill(tag: &str, keys: std::ops::Range<usize>) -> String {
    keys.map(|key| format!("SETRANGE {{{tag}}}{key} 999999 x\r\n")).collect()
}

#[test]
fn concurrent_pipelines_stop_at_the_limit() {
    let single = start("20mb");
    let address = single.address;
    let replies: String = std::thread::scope(|scope| {
        let clients: Vec<_> =
            (0..4).map(|n| scope.spawn(move || send(address, &fill("k", 50 * n..50 * n + 50)))).collect();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    assert_eq!((replies.matches(":1000000\r\n").count(), replies.matches(OOM).count()), (20, 180), "{replies}");
    assert!((20_000_000..=20 * MIB).contains(&info(address, "used_memory_dataset")));
    assert_eq!(["maxmemory", "oom_rejected_writes"].map(|field| info(address, field)), [20 * MIB, 180]);
    eventually("the keys are counted", || info(address, "stored_keys") == 21);
}

#[test]
fn a_full_node_serves_reads_and_deletes() {
    let single = start("1mb");
    // A script may exceed the limit, because its needs are not known in advance.
    let script = "EVAL \"return redis.call('setrange', KEYS[1], 1049999, 'x')\" 1 {k}large\r\n";
    let replies = single.try_ask(&script.repeat(2));
    assert!(replies.starts_with(":1050000\r\n-OOM command not allowed"), "{replies}");
    for write in ["SET k 2", "INCR k", "APPEND k 1", "MSET k 1", "HSET h a 1", "INCRBYFLOAT k 1", "COPY k {k}2"] {
        assert_eq!(single.try_ask(&format!("{write}\r\n")), OOM, "{write}");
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
        let replies = single.try_ask(&(requests.replace(';', "\r\n") + "\r\n"));
        assert_eq!(replies.lines().last(), Some(last_reply), "{requests}: {replies}");
    }
}

#[test]
fn a_copy_needs_room_for_its_source() {
    let single = start("2500k");
    let replies = single.try_ask(&(fill("k", 0..1) + "COPY {k}0 {k}1\r\nCOPY {k}0 {k}2\r\nCOPY k {k}2\r\n"));
    assert_eq!(replies, format!(":1000000\r\n:1\r\n{OOM}:1\r\n"));
    assert_eq!(single.try_ask("PEXPIRE {k}0 1\r\n"), ":1\r\n");
    eventually("expiry frees memory", || single.try_ask("COPY {k}1 {k}3\r\n") == ":1\r\n");
}

#[test]
fn clients_that_disconnect_neither_exceed_the_limit_nor_keep_their_reservations() {
    let single = start("20mb");
    for client in 0..20 {
        // The unread reply to the PING makes the kernel reset the connection when it is closed.
        let mut socket = single.connect();
        socket.write_all(format!("PING\r\n{}", fill("k", 10 * client..10 * client + 10)).as_bytes()).unwrap();
        socket.peek(&mut [0]).unwrap();
    }
    eventually("the remaining memory can be used", || single.try_ask(&fill("k", 200..221)).ends_with(OOM));
    assert!((20_000_000..=20 * MIB).contains(&info(single.address, "used_memory_dataset")));
}

#[test]
fn a_leader_respects_the_limit_of_its_smallest_replica_even_while_that_replica_is_down() {
    let mut cluster = Cluster::new();
    cluster.flags[2] = ["--maxmemory", "5mb"].map(str::to_owned).into();
    cluster.start_all();
    let leader = cluster.addresses[0];
    for address in &cluster.addresses[..2] {
        let mut tags = 0..;
        eventually("a leader has learned the limit", || {
            let tag = tags.next().unwrap();
            send(*address, &format!("MULTI\r\nSETRANGE {tag} 6000000 x\r\nDEL {tag}\r\nEXEC\r\n")).ends_with(&OOM[1..])
        });
    }
    cluster.kill(2);
    eventually("the node is known to be down", || send(leader, "CLUSTER NODES\r\n").contains("fail"));
    eventually("five strings fill the smallest replica", || {
        cluster.addresses[..2].iter().any(|address| send(*address, &fill("k", 0..9)).ends_with(OOM))
    });
    assert!(info(leader, "used_memory_dataset") <= 5 * MIB && info(leader, "maxmemory") > 5 * MIB);
}

#[test]
fn groups_that_were_large_at_different_times_are_compacted() {
    let single = start("4mb");
    let replay_bytes = || info(single.address, "used_memory_replay");
    assert_eq!(single.try_ask("SETRANGE a 2999999 x\r\nDEL a\r\n"), ":3000000\r\n:1\r\n");
    eventually("a replay would create the deleted string", || replay_bytes() > 3_000_000);
    // The two keys are in different groups.
    eventually("the other group grows", || single.try_ask("SETRANGE b 1999999 x\r\n") == ":2000000\r\n");
    eventually("a replay would create only the second string", || replay_bytes() < 3_000_000);
}

#[test]
fn the_default_limit_keeps_a_node_within_its_address_space() {
    let (home, ports) = (tempfile::tempdir().unwrap(), free_ports(2));
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -v 1048576 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_raftyard"), "serve"]);
    command.args([
        "--address",
        &format!("{}@{}", ports[0], ports[1].port()),
        "--groups",
        "1",
        "--admin",
        "off",
        "--proposal-timeout-ms",
        "60000",
    ]);
    let child = command.current_dir(&home).env("RAFTYARD_LOG", "error").stdout(Stdio::null()).spawn().unwrap();
    let single = Single { _home: home, address: ports[0], child };
    eventually("it serves", || single.try_ask("SET k 1\r\n") == "+OK\r\n");
    let requests: String = (0..200).map(|key| format!("SETRANGE {{k}}{key} 8000000 x\r\n")).collect();
    let replies = single.try_ask(&(requests + "DEL {k}0\r\n"));
    assert!(replies.ends_with(&format!("{OOM}:1\r\n")), "{replies}");
}

#[test]
fn a_transaction_can_watch_more_than_a_thousand_keys() {
    let single = start("0");
    let keys: String = (0..1400).map(|key| format!(" {{k}}{key}")).collect();
    let replies = single.try_ask(&format!("WATCH{keys}\r\nMULTI\r\nINCR k\r\nEXEC\r\n"));
    assert_eq!(replies, "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:2\r\n");
}

#[test]
fn used_memory_is_the_resident_size_of_the_process() {
    let text = start("0").try_ask("INFO memory\r\n");
    let [used, resident] = ["used_memory:", "used_memory_rss:"]
        .map(|field| text.lines().find_map(|line| line.strip_prefix(field)).unwrap());
    assert_eq!(used, resident);
}

#[test]
fn a_transaction_needs_room_to_copy_the_values_that_its_script_writes() {
    let single = start("20mb");
    let script = "EVAL \"return redis.call('setrange', KEYS[1], 999999, 'x')\" 1 k\r\n";
    let copies: String = (0..30).map(|key| format!("COPY k {{k}}{key}\r\n")).collect();
    let replies = single.try_ask(&format!("MULTI\r\n{script}{copies}EXEC\r\n"));
    assert!(replies.ends_with(&OOM[1..]), "{replies}");
}

#[test]
fn copies_of_a_source_that_grows_concurrently_exceed_the_limit_by_one_copy_at_most() {
    let single = start("4mb");
    let mut requests: Vec<_> = (0..40).map(|key| format!("COPY k {{k}}{key}\r\n")).collect();
    requests.insert(20, "SETRANGE k 999999 x\r\n".to_owned());
    let mut sockets: Vec<_> = requests.iter().map(|_| single.connect()).collect();
    for (socket, request) in sockets.iter_mut().zip(&requests) {
        socket.write_all(request.as_bytes()).unwrap();
    }
    for socket in &sockets {
        socket.peek(&mut [0]).unwrap();
    }
    assert!(info(single.address, "used_memory_dataset") <= 5 * MIB);
}

#[test]
fn a_full_node_does_not_fill_up_again_while_it_replays_its_logs() {
    let (home, ports) = (tempfile::tempdir().unwrap(), free_ports(2));
    let mut command = raftyard(&home);
    command.args(["--address", &format!("{}@{}", ports[0], ports[1].port()), "--groups", "2", "--admin", "off"]);
    command.args(["--maxmemory", "4mb", "--proposal-timeout-ms", "60000"]);
    command.env("RAFTYARD_LOG", "error").stdout(Stdio::null());
    let mut single = Single { child: command.spawn().unwrap(), _home: home, address: ports[0] };
    eventually("it serves", || single.try_ask("SET a 1\r\n") == "+OK\r\n");
    // The scripts delay the replay of the group of `a`. The key `b` is in the other group.
    let scripts = "EVAL \"while true do end\" 1 a\r\n".repeat(20);
    eventually("it is full", || single.try_ask(&(scripts.clone() + &fill("a", 0..5))).ends_with(OOM));
    single.child.kill().unwrap();
    single.child.wait().unwrap();
    single.child = command.spawn().unwrap();
    eventually("the write is rejected", || {
        let reply = single.try_ask(&fill("b", 0..1));
        assert!(!reply.starts_with(':'), "the write was accepted");
        reply == OOM
    });
}

#[test]
fn large_replies_are_discarded_while_many_clients_do_not_read() {
    let single = Single::start(&["--in-flight-bytes-max", "8388608", "--proposal-timeout-ms", "60000"]);
    assert_eq!(single.try_ask("SETRANGE k 7999999 x\r\n"), ":8000000\r\n");
    for (request, error) in
        [("MGET k k\r\n", b"-TRYAGAIN"), ("MULTI\r\nDEL {k}x\r\nMGET k k\r\nEXEC\r\n", b"-UNKNOWN ")]
    {
        eventually("a large reply is discarded", || {
            let mut sockets: Vec<_> = (0..8).map(|_| single.connect()).collect();
            sockets.iter_mut().for_each(|socket| socket.write_all(request.as_bytes()).unwrap());
            sockets.iter_mut().any(|socket| {
                let mut start = [0; 40];
                socket.read_exact(&mut start).is_ok() && start.windows(error.len()).any(|text| text == error)
            })
        });
    }
    eventually("large replies are sent again", || single.try_ask("MGET k\r\n").len() > 8_000_000);
}

#[test]
fn a_node_reports_that_its_logs_need_the_release_that_added_rename() {
    let single = start("0");
    let needs =
        |level: u32| single.try_ask("RAFTYARD '{\"report\":{}}'\r\n").contains(&format!("\"log_level\":{level},"));
    assert!(needs(0));
    assert_eq!(single.try_ask("RENAME k {k}2\r\n"), "+OK\r\n");
    assert!(needs(4));
}
