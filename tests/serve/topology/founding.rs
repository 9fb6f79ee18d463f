//! No cluster is founded over data, or beside a cluster that is remembered.

use crate::cluster::{Cluster, eventually, free_ports};
use std::net::TcpListener;

/// A cluster whose first node lists only itself.
fn lone() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.flags[0] = vec![format!("--peers=1={}@{}", cluster.addresses[0], free_ports(1)[0].port())];
    cluster
}

/// A start that founds nothing leaves a record. The version before ignores that, and fills the directory.
#[test]
fn data_beside_the_record_of_an_empty_directory_is_kept() {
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
fn a_founder_that_is_put_back_or_emptied_does_not_serve_beside_the_cluster_that_grew_from_it() {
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
fn emptied_founders_wait_for_a_call_from_a_node_that_was_added() {
    let mut cluster = Cluster::start();
    let fourth = cluster.spawn_joining();
    cluster.operate(0, &format!("add {fourth}"), 0);
    (0..3).for_each(|place| cluster.empty(place));
    (1..3).for_each(|place| cluster.spawn(place));
    (1..3).for_each(|place| cluster.refuses(place, "this was node"));
    // The first node, which would found the cluster, hears of it only through the other two.
    cluster.signal(3, "STOP");
    cluster.spawn(0);
    cluster.refuses(0, "belongs to an existing cluster");
    cluster.signal(3, "CONT");
    cluster.refuses(0, "this was node 1");
}

#[test]
fn a_lone_node_may_have_any_number_and_says_that_it_is_alone() {
    let mut cluster = Cluster::new();
    cluster.spawn_joining();
    cluster.kill(3);
    cluster.flags[3][1] = "--node=2".to_owned();
    cluster.spawn(3);
    eventually("it serves", || cluster.log(3).contains("node 2 serves clients"));
    assert!(cluster.log(3).contains("node = 2: neither peers nor join is set"));
}

#[test]
fn a_member_without_its_record_says_so_and_blocks_no_change() {
    let mut cluster = Cluster::start();
    cluster.kill(0);
    std::fs::remove_file(cluster.home.path().join("raftyard-1/cluster.json")).expect("it is there");
    cluster.spawn(0);
    cluster.refuses(0, "cluster.json");
    cluster.operate(1, "drain 3", 0);
}
