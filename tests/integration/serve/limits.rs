//! The errors that clients get when they exceed a limit.

use crate::cluster::{WITHIN, ask, eventually, free_ports, raftyard};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Stdio};
use tempfile::TempDir;

pub(crate) const PASSWORD: &str = "secret";

/// A cluster of one.
pub(crate) struct Single {
    pub(crate) _home: TempDir,
    pub(crate) address: SocketAddr,
    pub(crate) child: Child,
}

impl Single {
    pub(crate) fn start(arguments: &[&str]) -> Single {
        let home = tempfile::tempdir().expect("a directory");
        let ports = free_ports(2);
        let address = format!("{}@{}", ports[0], ports[1].port());
        let mut command = raftyard(&home);
        command.env("RAFTYARD_ADMIN", "off").env("RAFTYARD_LOG", "error");
        command.args(["--address", &address, "--groups", "2"]).args(arguments).stdout(Stdio::null());
        let single = Single { child: command.spawn().expect("it starts"), _home: home, address: ports[0] };
        eventually("it serves", || single.try_ask(&format!("AUTH {PASSWORD}\r\nSET k 1\r\n")) == "+OK\r\n+OK\r\n");
        single
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(self.address).expect("it runs");
        socket.set_read_timeout(Some(WITHIN)).expect("a timeout");
        socket
    }

    pub(crate) fn try_ask(&self, request: &str) -> String {
        TcpStream::connect(self.address).map_or(String::new(), |socket| ask(socket, request.as_bytes()))
    }
}

impl Drop for Single {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn one_client_too_many_and_one_byte_too_many_are_refused() {
    let single = Single::start(&["--connections-max", "3", "--in-flight-bytes-max", "8388608"]);
    let large = b"*2\r\n$3\r\nGET\r\n$8000000\r\n";
    let mut first = single.connect();
    first.write_all(large).expect("taken");
    first.write_all(&vec![0; 8_000_000]).expect("taken");
    eventually("the request is in flight", || single.try_ask("INFO\r\n").contains("in_flight_bytes:80000"));
    let refused = single.try_ask(&String::from_utf8_lossy(large));
    assert!(refused.starts_with("-TRYAGAIN overloaded") && refused.contains("in_flight_bytes_max"), "{refused}");
    let mut others = Vec::new();
    eventually("the connection limit is reached", || {
        others.push(single.connect());
        single.try_ask("").contains("connections_max")
    });
    drop((first, others));
    eventually("a connection is accepted again", || single.try_ask("INFO\r\n").contains("in_flight_bytes:0\r\n"));
}

#[test]
fn a_client_that_stalls_in_a_request_is_disconnected_but_an_idle_client_is_not() {
    let single = Single::start(&["--client-timeout-ms", "100", "--pipeline-max", "2"]);
    let (mut rests, mut stops) = (single.connect(), single.connect());
    stops.write_all(b"*2\r\n$3\r\nGE").expect("taken");
    assert_eq!(stops.read(&mut [0; 9]).expect("closed in order"), 0);
    let mut holds_room = single.connect();
    holds_room.write_all(format!("MULTI\r\n{}", set("k", 100_000)).as_bytes()).expect("taken");
    let ended = holds_room.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_ne!(ended, Err(std::io::ErrorKind::WouldBlock), "a large transaction may not rest");
    rests.write_all(b"GET k\r\n").expect("taken");
    let mut said = [0; 7];
    rests.read_exact(&mut said).expect("an answer");
    assert_eq!(&said, b"$1\r\n1\r\n");
    // More requests than may be in flight at a time, so the rest must wait.
    assert_eq!(single.try_ask(&"INCR n\r\n".repeat(50)).lines().last(), Some(":50"));
}

fn set(key: &str, bytes: usize) -> String {
    format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${bytes}\r\n{}\r\n", key.len(), "x".repeat(bytes))
}

#[test]
fn a_pipeline_that_is_sent_whole_before_any_reply_is_read_is_answered() {
    let single = Single::start(&[]);
    let sent: String = (0..2000).map(|key| set(&key.to_string(), 20_000) + &format!("GET {key}\r\n")).collect();
    let said = single.try_ask(&sent);
    assert!(said == format!("+OK\r\n$20000\r\n{}\r\n", "x".repeat(20_000)).repeat(2000), "{} bytes", said.len());
}

#[test]
fn slow_uploads_do_not_block_other_clients() {
    const POOL: usize = 8 << 20;
    let single = Single::start(&["--in-flight-bytes-max", &POOL.to_string(), "--client-timeout-ms", "600000"]);
    let upload = set("k", POOL - 32);
    assert_eq!(upload.len(), POOL);
    let wait_for_bytes = |bytes: usize| {
        eventually("the upload counts", || single.try_ask("INFO\r\n").contains(&format!("in_flight_bytes:{bytes}\r")));
    };
    let mut slow = single.connect();
    slow.write_all(&upload.as_bytes()[..100_000]).expect("taken");
    wait_for_bytes(100_000);
    assert_eq!(single.try_ask(&set("large", 1 << 20)), "+OK\r\n");
    slow.write_all(&upload.as_bytes()[100_000..POOL - 1]).expect("taken");
    wait_for_bytes(POOL - 1);
    assert!(single.try_ask(&set("large", 1 << 20)).starts_with("-TRYAGAIN"));
    assert_eq!(single.try_ask(&set("small", 10_000).repeat(50)), "+OK\r\n".repeat(50));
}

#[test]
fn a_client_that_keeps_asking_and_reads_nothing_is_cut_off() {
    let single = Single::start(&["--client-timeout-ms", "1000"]);
    assert_eq!(single.try_ask(&set("k", 1 << 20)), "+OK\r\n");
    let (mut deaf, mut asked) = (single.connect(), 0);
    eventually("it is cut off", || {
        asked += 1;
        deaf.write_all(b"GET k\r\n").is_err()
    });
    assert!(asked < 1000, "only pipeline_max stopped it");
    eventually("its replies are freed", || single.try_ask("INFO\r\n").contains("unread_reply_bytes:0\r"));
}

#[test]
fn requests_wait_while_too_many_replies_are_unread() {
    let single = Single::start(&["--in-flight-bytes-max", "8388608", "--pipeline-max", "2"]);
    assert_eq!(single.try_ask(&set("k", 1 << 20)), "+OK\r\n");
    let mut late = single.connect();
    late.write_all(("GET k\r\n".repeat(60) + "SET end 1\r\n").as_bytes()).expect("taken");
    eventually("it has used its share", || single.try_ask("INFO\r\n").contains("unread_reply_bytes:4194304\r"));
    assert_eq!(single.try_ask(&"EXISTS end\r\n".repeat(200)), ":0\r\n".repeat(200));
    assert!(ask(late, b"").ends_with("x\r\n+OK\r\n"));
}

#[test]
fn an_oversized_request_can_be_sent_completely_and_gets_an_error() {
    let single = Single::start(&[]);
    let mut socket = single.connect();
    socket.write_all((set("k", 40 << 20) + "SET k 2\r\n").as_bytes()).expect("no broken pipe");
    assert!(ask(socket, b"").ends_with("(request_bytes_max)\r\n"));
    assert_eq!(single.try_ask("GET k\r\n"), "$1\r\n1\r\n");
}

#[test]
fn nodes_and_operators_get_through_when_clients_have_taken_all_connections() {
    let single = Single::start(&["--connections-max", "1"]);
    let _clients: Vec<_> = (0..300).map(|_| single.connect()).collect();
    eventually("the connection limit is reached", || single.try_ask("PING\r\n").contains("connections_max"));
    let said = single.try_ask("AUTH x\r\nRAFTYARD nothing\r\nPING\r\nPING\r\n");
    let refused: Vec<_> = said.lines().map(|line| line.contains("connections_max")).collect();
    assert_eq!(refused, [false, false, true], "{said}");
}

#[test]
fn an_unauthenticated_client_is_disconnected_even_if_it_keeps_sending() {
    let single = Single::start(&["--password", PASSWORD, "--client-timeout-ms", "1000"]);
    let mut stranger = single.connect();
    eventually("it is cut off", || stranger.write_all(b"\r\n").is_err());
}
