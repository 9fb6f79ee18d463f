//! Kills nodes with SIGKILL while clients write. Acknowledged writes must survive, and the clients' history must be
//! linearizable.

use super::recording_client::record_operations;
use crate::serve::harness::{Cluster, cluster_client};
use raftyard_testkit::linearizability::History;
use raftyard_testkit::wait_until;
use redis::Commands;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const WRITERS: usize = 4;
/// The number of clients whose history is checked.
const RECORDING_CLIENTS: u64 = 6;
/// The time between a kill and the next step.
const PAUSE: Duration = Duration::from_millis(800);

/// Writes new keys until `stop` is set, and also updates the writer's last-write key each time. Returns the number of
/// acknowledged writes.
fn write(nodes: &[SocketAddr], writer: usize, stop: &AtomicBool) -> u64 {
    let mut client = cluster_client(nodes).expect("the nodes know their leaders");
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        // The client retries automatically after retryable errors. It is safe to apply these writes twice.
        if client.set::<_, _, ()>(format!("{writer}-{number}"), number).is_err() {
            continue;
        }
        if client.set::<_, _, ()>(format!("last-{writer}"), number).is_err() {
            continue;
        }
        // Write enough to trigger log compaction, so that a restarted node needs a snapshot.
        let _ = client.set::<_, _, ()>(format!("pad-{writer}"), vec![b'x'; 4096]);
        let last: u64 = client.get(format!("last-{writer}")).unwrap_or(number);
        assert_eq!(last, number, "a read is older than what was acknowledged to the same client");
        number += 1;
    }
    number
}

#[test]
fn acknowledged_writes_survive_a_killed_leader() {
    let mut cluster = Cluster::start();
    let stop = AtomicBool::new(false);
    let history = Mutex::new(History::default());
    let written = std::thread::scope(|scope| {
        // Each node leads some groups. The writers know only the addresses, and are not notified of kills.
        let nodes = cluster.addresses.clone();
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (nodes, stop) = (nodes.clone(), &stop);
                scope.spawn(move || write(&nodes, writer, stop))
            })
            .collect();
        for number in 0..RECORDING_CLIENTS {
            let (nodes, stop, history) = (nodes.clone(), &stop, &history);
            scope.spawn(move || record_operations(&nodes, number, history, stop));
        }
        for index in [0, 1] {
            std::thread::sleep(PAUSE);
            cluster.kill(index);
            std::thread::sleep(PAUSE);
            cluster.start_node(index);
            cluster.wait_until_serving();
        }
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().expect("a writer")).collect::<Vec<_>>()
    });
    cluster.wait_until_balanced();
    let history = history.into_inner().expect("no client panicked");
    println!("checked: {} operations", history.completed());
    assert!(history.completed() > 0);
    history.check().unwrap_or_else(|violation| panic!("{violation}"));
    println!("acknowledged by writer: {written:?}");
    let mut client = cluster.client();
    for (writer, written) in written.into_iter().enumerate() {
        assert!(written > 0);
        for number in 0..written {
            assert_eq!(client.get::<_, Option<u64>>(format!("{writer}-{number}")), Ok(Some(number)));
        }
    }
    (0..20).for_each(|number| client.set(format!("kept-{number}"), number).expect("all nodes serve"));
    // After a graceful shutdown, the other nodes do not have to wait for an election timeout.
    let log = cluster.shut_down(2);
    assert!(
        log.contains("shutting down: transferred the leadership of ") && !log.contains("leadership of 0 "),
        "{log}"
    );
    wait_until("the other nodes serve the stopped node's keys", || {
        let client = cluster_client(&cluster.addresses[..2]);
        client.is_ok_and(|mut client| (0..20).all(|number| client.get(format!("kept-{number}")) == Ok(Some(number))))
    });
}

/// This simulates a virtual machine that is rolled back to a snapshot. The other nodes repair it without operator
/// action.
#[test]
fn a_node_with_an_older_copy_of_its_directory_serves_again() {
    const KEYS: u64 = 50;
    let mut cluster = Cluster::start();
    let mut client = cluster.client();
    // An election can leave the outcome of a write unknown. These writes are idempotent, so they can be repeated.
    let mut write = |value: &str| {
        (0..KEYS).for_each(|key| wait_until("a majority serves", || client.set::<_, _, ()>(key, value).is_ok()))
    };
    write("old");
    cluster.shut_down(2);
    cluster.copy_directory(2, false);
    cluster.start_node(2);
    cluster.wait_until_serving();
    write("new");
    cluster.kill(2);
    cluster.copy_directory(2, true);
    cluster.start_node(2);
    wait_until("the node learns that its directory is an older copy", || cluster.log(2).contains("is an older copy"));
    cluster.wait_until_serving();
    // A node can lead only if it is a voter and has all writes.
    cluster.wait_until_balanced();
    let mut client = cluster.client();
    (0..KEYS).for_each(|key| assert_eq!(client.get(key), Ok("new".to_owned()), "key {key}"));
}
