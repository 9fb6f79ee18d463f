//! A scan returns all keys of the groups with which it started, or fails.

use crate::serve::harness::{Cluster, Connection};
use raftyard_testkit::wait_until;
use std::collections::BTreeSet;

/// Runs one step, and adds its keys to `found`. Returns the next cursor.
fn step(client: &mut Connection, cursor: &str, found: &mut BTreeSet<String>) -> String {
    let reply = client.request(&format!("SCAN {cursor} COUNT 2"));
    assert!(reply.starts_with("*2 "), "{reply}");

    let mut words = reply.split(' ').filter(|word| !word.starts_with(['*', '$'])).map(str::to_owned);
    let next = words.next().expect("a cursor");
    found.extend(words);
    next
}

fn finish(client: &mut Connection, mut cursor: String, mut found: BTreeSet<String>) -> BTreeSet<String> {
    while cursor != "0" {
        cursor = step(client, &cursor, &mut found);
    }
    found
}

#[test]
fn a_scan_keeps_its_groups_when_their_leaders_move_and_fails_when_the_node_has_lost_them() {
    let mut cluster = Cluster::with_stable_leaders();
    cluster.start_all();
    cluster.write_keys();
    let (mut client, mut first_keys) = (cluster.connect(0), BTreeSet::new());
    let cursor = step(&mut client, "0", &mut first_keys);
    let expected = finish(&mut client, cursor.clone(), first_keys.clone());
    assert_eq!(client.request("DBSIZE"), format!(":{}", expected.len()));
    assert!(expected.len() > first_keys.len());

    cluster.cluster_command(0, "drain 1", 0);
    assert_eq!(finish(&mut client, cursor.clone(), first_keys), expected);

    let is_invalid =
        |client: &mut Connection| client.request(&format!("SCAN {cursor}")).starts_with("-ERR invalid cursor");
    assert!(is_invalid(&mut cluster.connect(1)), "another node has other groups");
    cluster.cluster_command(0, "rebalance --replicas 2", 0);
    wait_until("the node has no replicas", || is_invalid(&mut client));
}
