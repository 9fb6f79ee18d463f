//! Kills nodes with SIGKILL while clients write. Acknowledged writes must survive, and the clients' history must be
//! linearizable.

use crate::cluster::{Cluster, client, eventually, try_client};
use crate::judged;
use crate::linear::History;
use redis::Commands;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const WRITERS: usize = 4;
/// The number of clients whose history is checked.
const JUDGED: u64 = 6;
/// Between a kill and the next step.
const PAUSE: Duration = Duration::from_millis(800);

/// Writes new keys until `stop` is set, and also updates the writer's last-write key each time. Returns the number of
/// acknowledged writes.
fn write(nodes: &[SocketAddr], writer: usize, stop: &AtomicBool) -> u64 {
    let mut client = client(nodes);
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
        for number in 0..JUDGED {
            let (nodes, stop, history) = (nodes.clone(), &stop, &history);
            scope.spawn(move || judged::client(&nodes, number, history, stop));
        }
        for place in [0, 1] {
            std::thread::sleep(PAUSE);
            cluster.kill(place);
            std::thread::sleep(PAUSE);
            cluster.spawn(place);
            cluster.wait_until_served();
        }
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().expect("a writer")).collect::<Vec<_>>()
    });
    cluster.wait_until_even();
    let history = history.into_inner().expect("no client panicked");
    println!("judged: {} operations", history.ended());
    assert!(history.ended() > 0);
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
    let log = cluster.end(2);
    assert!(
        log.contains("shutting down: transferred the leadership of ") && !log.contains("leadership of 0 "),
        "{log}"
    );
    eventually("the others serve its keys", || {
        let client = try_client(&cluster.addresses[..2]);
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
        (0..KEYS).for_each(|key| eventually("a majority serves", || client.set::<_, _, ()>(key, value).is_ok()))
    };
    write("old");
    cluster.end(2);
    cluster.copy_directory(2, false);
    cluster.spawn(2);
    cluster.wait_until_served();
    write("new");
    cluster.kill(2);
    cluster.copy_directory(2, true);
    cluster.spawn(2);
    eventually("it hears that its directory is an older copy", || cluster.log(2).contains("is an older copy"));
    cluster.wait_until_served();
    // A node can lead only if it is a voter and has all writes.
    cluster.wait_until_even();
    let mut client = cluster.client();
    (0..KEYS).for_each(|key| assert_eq!(client.get(key), Ok("new".to_owned()), "key {key}"));
}
