//! A node never bootstraps a cluster over existing data, or while another node remembers an existing cluster.

use crate::cluster::{Cluster, eventually, free_ports};
use std::net::TcpListener;

/// A cluster whose first node lists only itself.
fn lone() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.flags[0] = vec![format!("--peers=1={}@{}", cluster.addresses[0], free_ports(1)[0].port())];
    cluster
}

/// A start that does not bootstrap a cluster still leaves a record. The previous version ignores that record and writes
/// data to the directory.
#[test]
fn data_is_kept_even_if_the_record_describes_an_empty_directory() {
    let mut cluster = lone();
    let path = cluster.home.path().join("raftyard-1/cluster.json");
    let taken = TcpListener::bind(cluster.addresses[0]).expect("free");
    cluster.spawn(0);
    assert_eq!(cluster.exit_code(0), Some(1));
    drop(taken);
    let record = std::fs::read(&path).expect("it is written first");
    cluster.spawn(0);
    cluster.fill();
    cluster.kill(0);
    std::fs::write(&path, record).expect("written");
    cluster.spawn(0);
    cluster.assert_full(0);
}

#[test]
fn a_rolled_back_or_wiped_first_node_does_not_serve_as_a_second_cluster() {
    let mut cluster = lone();
    cluster.spawn(0);
    eventually("it serves", || cluster.log(0).contains("serves clients"));
    cluster.kill(0);
    cluster.copy_directory(0, false);
    cluster.spawn(0);
    cluster.fill();
    let joined = [cluster.spawn_joining(), cluster.spawn_joining()];
    joined.iter().for_each(|address| drop(cluster.operate(0, &format!("add {address}"), 0)));
    cluster.kill(0);
    cluster.copy_directory(0, true);
    cluster.spawn(0);
    cluster.refuses(0, "outdated copy");
    cluster.empty(0);
    cluster.spawn(0);
    cluster.refuses(0, "raftyard cluster replace 1");
    cluster.empty(0);
    cluster.flags[0].push(format!("--join={}", joined[0]));
    cluster.spawn(0);
    cluster.operate(3, "replace 1", 0);
    cluster.assert_full(0);
}

#[test]
fn wiped_initial_members_wait_for_contact_from_an_added_node() {
    let mut cluster = Cluster::start();
    let fourth = cluster.spawn_joining();
    cluster.operate(0, &format!("add {fourth}"), 0);
    (0..3).for_each(|place| cluster.empty(place));
    (1..3).for_each(|place| cluster.spawn(place));
    (1..3).for_each(|place| cluster.refuses(place, "this was node"));
    // The first node, which would bootstrap the cluster, learns of the existing cluster only through the other two
    // nodes.
    cluster.signal(3, "STOP");
    cluster.spawn(0);
    cluster.refuses(0, "belongs to an existing cluster");
    cluster.signal(3, "CONT");
    cluster.refuses(0, "this was node 1");
}

#[test]
fn a_single_node_may_have_any_id_and_warns_that_it_has_no_peers() {
    let mut cluster = Cluster::new();
    cluster.spawn_joining();
    cluster.kill(3);
    cluster.flags[3][1] = "--node=2".to_owned();
    cluster.spawn(3);
    eventually("it serves", || cluster.log(3).contains("node 2 serves clients"));
    assert!(cluster.log(3).contains("node = 2: neither `peers` nor `join` is set"));
}

#[test]
fn a_member_without_its_record_reports_it_and_does_not_block_changes() {
    let mut cluster = Cluster::start();
    cluster.kill(0);
    std::fs::remove_file(cluster.home.path().join("raftyard-1/cluster.json")).expect("it is there");
    cluster.spawn(0);
    cluster.refuses(0, "cluster.json");
    cluster.operate(1, "drain 3", 0);
}
