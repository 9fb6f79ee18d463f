//! Tests of the port allocator. They are not in `ports.rs`, because many integration tests include that file.

use super::ports::{free_runs, probe};
use std::collections::BTreeSet;
use std::net::TcpListener;

#[test]
fn no_port_is_allocated_twice() {
    let ports = |(nodes, cores): (u16, u16)| {
        let runs = free_runs(nodes, cores).expect("this machine has some free ports");
        runs.into_iter().flat_map(move |run| run.port()..run.port() + cores)
    };
    // Request more ports than one block has, from several threads.
    let threads =
        [(3, 4), (90, 2), (3, 40), (60, 1)].map(|wanted| std::thread::spawn(move || Vec::from_iter(ports(wanted))));
    let given: Vec<u16> = threads.into_iter().flat_map(|thread| thread.join().expect("ports")).collect();
    assert_eq!((given.len(), BTreeSet::from_iter(&given).len()), (372, 372));
}

/// A forked process can keep the socket of a probe open for a moment.
#[test]
fn an_open_probe_does_not_block_the_port_and_a_listener_fails_the_probe() {
    let address = free_runs(1, 1).expect("this machine has some free ports")[0];
    let _inherited = probe(address.port()).expect("the port is free");
    let _listener = TcpListener::bind(address).expect("the probe does not hold the port");
    probe(address.port()).expect_err("the port is in use");
}
