//! Clients that are very fast or very slow, on a node's port and on a core's port.

use crate::serve::harness::{SingleNode, exchange, send_to};
use raftyard_testkit::processes::Signal;
use raftyard_testkit::{TIMEOUT, free_address, skip_without_io_uring, wait_until};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::Duration;

/// A node and both of its ports. The key `large` has a million bytes.
fn start(flags: &[&str]) -> (SingleNode, [SocketAddr; 2]) {
    let core = free_address();
    let node = SingleNode::start_with_flags(&[flags, &["--core-port", &core.port().to_string()]].concat());
    wait_until("the large value is written", || send_to(core, "SETRANGE large 999999 x\n") == ":1000000\r\n");
    let addresses = [node.address, core];
    (node, addresses)
}

/// Sends requests, and waits until the first reply bytes arrive.
fn send(address: SocketAddr, requests: &str) -> TcpStream {
    let mut socket = TcpStream::connect(address).expect("the process is running");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    socket.write_all(requests.as_bytes()).expect("sent");
    socket.read_exact(&mut [0]).expect("a reply");
    socket
}

#[test]
fn other_clients_are_served_during_an_expensive_pipeline() {
    let (_node, addresses) = start(&[]);
    for address in addresses {
        let requests = format!("CLIENT SETNAME {address}\n{}RESET\n", "COMMAND\n".repeat(1000));
        wait_until("another client is served during the pipeline", || {
            let _costly = send(address, &requests);
            send_to(address, "CLIENT LIST\n").contains(&format!(" name={address} "))
        });
    }
}

#[test]
fn a_node_does_not_spin_while_replies_wait_for_a_half_closed_client() {
    let (node, addresses) = start(&["--client-timeout-ms=600000"]);
    let cpu_ticks = || -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.pid())).expect("the process is running");
        stat.split(' ').skip(13).take(2).map(|ticks| ticks.parse::<u64>().expect("a number")).sum()
    };
    for address in addresses {
        let socket = send(address, &("GET large\n".repeat(30) + "PING\n"));
        socket.shutdown(Shutdown::Write).expect("connected");
        wait_until("the node is idle", || {
            let before = cpu_ticks();
            sleep(Duration::from_millis(500));
            cpu_ticks() - before < 5
        });
        assert!(exchange(socket, b"").ends_with("+PONG\r\n"));
    }
}

#[test]
fn a_client_that_reads_slowly_is_not_disconnected() {
    let (_node, addresses) = start(&["--client-timeout-ms=3000"]);
    let mut sockets = addresses.map(|address| send(address, &("GET large\n".repeat(30) + "PING\n")));
    for _ in 0..80 {
        sockets.iter_mut().for_each(|socket| socket.read_exact(&mut [0; 12_000]).expect("replies"));
        sleep(Duration::from_millis(50));
    }
    assert_eq!(sockets.map(|socket| exchange(socket, b"").ends_with("+PONG\r\n")), [true; 2]);
}

#[test]
fn clients_of_a_core_never_wake_the_shared_thread() {
    if skip_without_io_uring() {
        return;
    }

    let (node, [shared, core]) = start(&[]);
    let sleeps = || -> u64 {
        let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid())).expect("the process is running");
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
    wait_until("the count shows clients of the node", || woken_by_clients_of(shared) >= 100);
    wait_until("only timers wake the thread", || woken_by_clients_of(core) < 25);
}

#[test]
fn a_request_during_shutdown_gets_an_error_with_the_reason() {
    // The node waits one second for a client with unread replies. On a loaded host, the test can miss that window.
    wait_until("a request is refused with the reason", || {
        let (mut node, addresses) = start(&[]);
        let _unread = send(addresses[0], &"GET large\n".repeat(30));
        node.signal(Signal::TERM);
        let replies = addresses.map(|address| {
            let mut reply = String::new();
            wait_until("the node stops serving", || {
                reply = TcpStream::connect(address).map_or(String::new(), |socket| exchange(socket, b"STRLEN large\n"));
                reply != ":1000000\r\n"
            });
            reply
        });
        assert_eq!(node.exit_code(), Some(0));
        replies == ["-CLUSTERDOWN this node is shutting down: connect to another node\r\n"; 2]
    });
}
