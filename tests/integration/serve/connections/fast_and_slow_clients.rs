//! Clients that are very fast or very slow, on the port of a node and on that of a core.

use super::ask_at;
use crate::cluster::{WITHIN, ask, eventually, free_ports};
use crate::limits::Single;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

/// A node and both of its ports. The key `large` has a million bytes.
fn start(flags: &[&str]) -> (Single, [SocketAddr; 2]) {
    let core = free_ports(1)[0];
    let single = Single::start(&[flags, &["--core-port", &core.port().to_string()]].concat());
    eventually("it is written", || ask_at(core, "SETRANGE large 999999 x\n") == ":1000000\r\n");
    let addresses = [single.address, core];
    (single, addresses)
}

/// Sends requests, and waits until the first reply bytes arrive.
fn send(address: SocketAddr, requests: &str) -> TcpStream {
    let mut socket = TcpStream::connect(address).expect("it runs");
    socket.set_read_timeout(Some(WITHIN)).expect("a timeout");
    socket.write_all(requests.as_bytes()).expect("taken");
    socket.read_exact(&mut [0]).expect("a reply");
    socket
}

#[test]
fn others_are_served_in_the_middle_of_a_costly_pipeline() {
    let (_single, addresses) = start(&[]);
    for address in addresses {
        let requests = format!("CLIENT SETNAME {address}\n{}RESET\n", "COMMAND\n".repeat(1000));
        eventually("another client sees it half done", || {
            let _costly = send(address, &requests);
            ask_at(address, "CLIENT LIST\n").contains(&format!(" name={address} "))
        });
    }
}

#[test]
fn a_node_does_not_spin_while_replies_wait_for_a_half_closed_client() {
    let (single, addresses) = start(&["--client-timeout-ms=600000"]);
    let cpu_ticks = || -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", single.child.id())).expect("it runs");
        stat.split(' ').skip(13).take(2).map(|ticks| ticks.parse::<u64>().expect("a number")).sum()
    };
    for address in addresses {
        let socket = send(address, &("GET large\n".repeat(30) + "PING\n"));
        socket.shutdown(Shutdown::Write).expect("connected");
        eventually("it rests", || {
            let before = cpu_ticks();
            sleep(Duration::from_millis(500));
            cpu_ticks() - before < 5
        });
        assert!(ask(socket, b"").ends_with("+PONG\r\n"));
    }
}

#[test]
fn a_client_that_reads_slowly_is_not_cut_off() {
    let (_single, addresses) = start(&["--client-timeout-ms=3000"]);
    let mut sockets = addresses.map(|address| send(address, &("GET large\n".repeat(30) + "PING\n")));
    for _ in 0..80 {
        sockets.iter_mut().for_each(|socket| socket.read_exact(&mut [0; 12_000]).expect("replies"));
        sleep(Duration::from_millis(50));
    }
    assert_eq!(sockets.map(|socket| ask(socket, b"").ends_with("+PONG\r\n")), [true; 2]);
}

#[test]
fn clients_of_a_core_never_wake_the_shared_thread() {
    let (single, [node, core]) = start(&[]);
    let sleeps = || -> u64 {
        let threads = std::fs::read_dir(format!("/proc/{}/task", single.child.id())).expect("it runs");
        let mut statuses =
            threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("status")).ok());
        let status = statuses.find(|status| status.starts_with("Name:\tclients\n")).expect("the thread");
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:\t")?.parse().ok()).expect("a number")
    };
    let woken_by_clients_of = |address| {
        let before = sleeps();
        (0..100).for_each(|_| drop(send(address, "STRLEN large\n")));
        sleeps() - before
    };
    eventually("the count shows clients of the node", || woken_by_clients_of(node) >= 100);
    eventually("only timers wake it", || woken_by_clients_of(core) < 25);
}

#[test]
fn a_request_during_shutdown_gets_an_error_with_the_reason() {
    // The node waits one second for a client with unread replies. On a loaded host, the test can miss that window.
    eventually("a request is refused with the reason", || {
        let (mut single, addresses) = start(&[]);
        let _unread = send(addresses[0], &"GET large\n".repeat(30));
        let ended = Command::new("kill").arg(single.child.id().to_string()).status();
        assert!(ended.expect("every system has it").success());
        let replies = addresses.map(|address| {
            let mut reply = String::new();
            eventually("the node stops serving", || {
                reply = TcpStream::connect(address).map_or(String::new(), |socket| ask(socket, b"STRLEN large\n"));
                reply != ":1000000\r\n"
            });
            reply
        });
        assert!(single.child.wait().expect("a child").success());
        replies == ["-CLUSTERDOWN this node is shutting down: connect to another node\r\n"; 2]
    });
}
