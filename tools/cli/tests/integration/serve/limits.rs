//! The errors that clients get when they exceed a limit.

use crate::serve::harness::{PASSWORD, SingleNode, exchange};
use raftyard_testkit::wait_until;
use std::io::{Read, Write};

#[test]
fn connection_limit_and_in_flight_byte_limit_are_enforced() {
    let node = SingleNode::start_with_flags(&["--connections-max", "3", "--in-flight-bytes-max", "8388608"]);
    let large = b"*2\r\n$3\r\nGET\r\n$8000000\r\n";
    let mut first = node.connect();
    first.write_all(large).expect("sent");
    first.write_all(&vec![0; 8_000_000]).expect("sent");
    wait_until("the request is in flight", || node.request("INFO\r\n").contains("in_flight_bytes:80000"));
    let rejected = node.request(&String::from_utf8_lossy(large));
    assert!(rejected.starts_with("-TRYAGAIN overloaded") && rejected.contains("in_flight_bytes_max"), "{rejected}");
    let mut others = Vec::new();
    wait_until("the connection limit is reached", || {
        others.push(node.connect());
        node.request("").contains("connections_max")
    });
    drop((first, others));
    wait_until("a connection is accepted again", || node.request("INFO\r\n").contains("in_flight_bytes:0\r\n"));
}

#[test]
fn a_client_that_stalls_in_a_request_is_disconnected_but_an_idle_client_is_not() {
    let node = SingleNode::start_with_flags(&["--client-timeout-ms", "100", "--pipeline-max", "2"]);
    let (mut idle, mut stalled) = (node.connect(), node.connect());
    stalled.write_all(b"*2\r\n$3\r\nGE").expect("sent");
    assert_eq!(stalled.read(&mut [0; 9]).expect("the node closes the connection cleanly"), 0);
    let mut in_transaction = node.connect();
    in_transaction.write_all(format!("MULTI\r\n{}", set("k", 100_000)).as_bytes()).expect("sent");
    let result = in_transaction.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_ne!(
        result,
        Err(std::io::ErrorKind::WouldBlock),
        "a client with a large open transaction must not stay idle"
    );
    idle.write_all(b"GET k\r\n").expect("sent");
    let mut response = [0; 7];
    idle.read_exact(&mut response).expect("an answer");
    assert_eq!(&response, b"$1\r\n1\r\n");
    // More requests than may be in flight at a time, so the rest must wait.
    assert_eq!(node.request(&"INCR n\r\n".repeat(50)).lines().last(), Some(":50"));
}

fn set(key: &str, bytes: usize) -> String {
    format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${bytes}\r\n{}\r\n", key.len(), "x".repeat(bytes))
}

#[test]
fn a_client_can_send_a_whole_pipeline_before_it_reads_any_reply() {
    let node = SingleNode::start_with_flags(&[]);
    let sent: String = (0..2000).map(|key| set(&key.to_string(), 20_000) + &format!("GET {key}\r\n")).collect();
    let response = node.request(&sent);
    assert!(
        response == format!("+OK\r\n$20000\r\n{}\r\n", "x".repeat(20_000)).repeat(2000),
        "{} bytes",
        response.len()
    );
}

#[test]
fn slow_uploads_do_not_block_other_clients() {
    const POOL: usize = 8 << 20;
    let node =
        SingleNode::start_with_flags(&["--in-flight-bytes-max", &POOL.to_string(), "--client-timeout-ms", "600000"]);
    let upload = set("k", POOL - 32);
    assert_eq!(upload.len(), POOL);
    let wait_for_bytes = |bytes: usize| {
        wait_until("the upload is counted as in flight", || {
            node.request("INFO\r\n").contains(&format!("in_flight_bytes:{bytes}\r"))
        });
    };
    let mut slow = node.connect();
    slow.write_all(&upload.as_bytes()[..100_000]).expect("sent");
    wait_for_bytes(100_000);
    assert_eq!(node.request(&set("large", 1 << 20)), "+OK\r\n");
    slow.write_all(&upload.as_bytes()[100_000..POOL - 1]).expect("sent");
    wait_for_bytes(POOL - 1);
    assert!(node.request(&set("large", 1 << 20)).starts_with("-TRYAGAIN"));
    assert_eq!(node.request(&set("small", 10_000).repeat(50)), "+OK\r\n".repeat(50));
}

#[test]
fn a_client_that_sends_requests_but_reads_no_replies_is_disconnected() {
    let node = SingleNode::start_with_flags(&["--client-timeout-ms", "1000"]);
    assert_eq!(node.request(&set("k", 1 << 20)), "+OK\r\n");
    let (mut never_reads, mut requests) = (node.connect(), 0);
    wait_until("the client is disconnected", || {
        requests += 1;
        never_reads.write_all(b"GET k\r\n").is_err()
    });
    assert!(requests < 1000, "the client was stopped only by pipeline_max");
    wait_until("the unread replies are freed", || node.request("INFO\r\n").contains("unread_reply_bytes:0\r"));
}

#[test]
fn requests_wait_while_too_many_replies_are_unread() {
    let node = SingleNode::start_with_flags(&["--in-flight-bytes-max", "8388608", "--pipeline-max", "2"]);
    assert_eq!(node.request(&set("k", 1 << 20)), "+OK\r\n");
    let mut late = node.connect();
    late.write_all(("GET k\r\n".repeat(60) + "SET end 1\r\n").as_bytes()).expect("sent");
    wait_until("the client has reached its limit of unread replies", || {
        node.request("INFO\r\n").contains("unread_reply_bytes:4194304\r")
    });
    assert_eq!(node.request(&"EXISTS end\r\n".repeat(200)), ":0\r\n".repeat(200));
    assert!(exchange(late, b"").ends_with("x\r\n+OK\r\n"));
}

#[test]
fn an_oversized_request_can_be_sent_completely_and_gets_an_error() {
    let node = SingleNode::start_with_flags(&[]);
    let mut socket = node.connect();
    socket.write_all((set("k", 40 << 20) + "SET k 2\r\n").as_bytes()).expect("no broken pipe");
    assert!(exchange(socket, b"").ends_with("(request_bytes_max)\r\n"));
    assert_eq!(node.request("GET k\r\n"), "$1\r\n1\r\n");
}

#[test]
fn nodes_and_operators_can_connect_when_clients_use_all_connections() {
    let node = SingleNode::start_with_flags(&["--connections-max", "1"]);
    let _clients: Vec<_> = (0..300).map(|_| node.connect()).collect();
    wait_until("the connection limit is reached", || node.request("PING\r\n").contains("connections_max"));
    let response = node.request("AUTH x\r\nRAFTYARD nothing\r\nPING\r\nPING\r\n");
    let rejected: Vec<_> = response.lines().map(|line| line.contains("connections_max")).collect();
    assert_eq!(rejected, [false, false, true], "{response}");
}

#[test]
fn an_unauthenticated_client_is_disconnected_even_if_it_keeps_sending() {
    let node = SingleNode::start_with_flags(&["--password", PASSWORD, "--client-timeout-ms", "1000"]);
    let mut unauthenticated = node.connect();
    wait_until("the client is disconnected", || unauthenticated.write_all(b"\r\n").is_err());
}
