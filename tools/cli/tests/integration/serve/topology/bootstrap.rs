//! A node never bootstraps a cluster over existing data, or while another node remembers an existing cluster.

use super::RECORD;
use crate::serve::harness::Cluster;
use raftyard_testkit::processes::Signal;
use raftyard_testkit::{free_address, wait_until};
use std::net::{SocketAddr, TcpListener};

/// A cluster whose first node lists only itself.
fn single_node_cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.flags[0] = vec![format!("--peers=1={}@{}", cluster.addresses[0], free_address().port())];
    cluster
}

/// A start that does not bootstrap a cluster still leaves a record. The previous version ignores that record and writes
/// data to the directory.
#[test]
fn data_is_kept_even_if_the_record_describes_an_empty_directory() {
    let mut cluster = single_node_cluster();
    let path = cluster.dir().join(RECORD);
    let taken = TcpListener::bind(cluster.addresses[0]).expect("the port is free");
    cluster.start_node(0);
    assert_eq!(cluster.exit_code(0), Some(1));
    drop(taken);
    let record = std::fs::read(&path).expect("the record is written before the port is opened");
    cluster.start_node(0);
    cluster.write_keys();
    cluster.kill(0);
    std::fs::write(&path, record).expect("written");
    cluster.start_node(0);
    cluster.assert_has_all_keys(0);
}

/// Starts a single node, and saves a copy of its directory from before the keys were written.
fn start_single_node_with_copy() -> Cluster {
    let mut cluster = single_node_cluster();
    cluster.start_node(0);
    wait_until("the node accepts writes", || cluster.log(0).contains("serves clients"));
    cluster.kill(0);
    cluster.copy_directory(0, false);
    cluster.start_node(0);
    cluster.write_keys();
    cluster
}

/// Restarts the first node with `join`, and adds the node at that address.
fn grow(cluster: &mut Cluster, address: SocketAddr) {
    cluster.kill(0);
    cluster.flags[0].push(format!("--join={address}"));
    cluster.start_node(0);
    cluster.assert_has_all_keys(0);
    cluster.cluster_command(0, &format!("add {address}"), 0);
}

#[test]
fn a_rolled_back_or_wiped_first_node_waits_for_the_node_in_its_settings() {
    let mut cluster = start_single_node_with_copy();
    let joined = [cluster.start_joining_node(), cluster.start_joining_node()];
    let rejection = cluster.cluster_command(0, &format!("add {}", joined[0]), 1);
    assert!(rejection.contains(&format!("restart node 1 with --join {}", joined[0])), "{rejection}");
    grow(&mut cluster, joined[0]);
    cluster.cluster_command(0, &format!("add {}", joined[1]), 0);

    (3..5).for_each(|index| cluster.kill(index));
    cluster.wipe(0);
    cluster.clear_log(0);
    cluster.start_node(0);
    cluster.wait_for_clusterdown(0, &format!("join = {}", joined[0]));

    cluster.kill(0);
    cluster.copy_directory(0, true);
    cluster.start_node(0);
    cluster.wait_for_clusterdown(0, &format!("waits for {}", joined[0]));
    cluster.wait_for_log(0, "remove it from `join`");
    (3..5).for_each(|index| cluster.start_node(index));
    cluster.wait_for_clusterdown(0, "is an outdated copy");
    assert!(!cluster.log(0).contains("serves clients"), "{}", cluster.log(0));

    // A node whose settings have lost `join` stops when a member contacts it.
    let join = cluster.flags[0].pop().expect("the flag");
    cluster.kill(0);
    cluster.start_node(0);
    cluster.wait_for_clusterdown(0, "is an outdated copy");
    cluster.wipe(0);
    cluster.start_node(0);
    cluster.wait_for_clusterdown(0, "raftyard cluster replace 1");

    cluster.wipe(0);
    cluster.flags[0].push(join);
    cluster.start_node(0);
    cluster.cluster_command(3, "replace 1", 0);
    cluster.assert_has_all_keys(0);
}

#[test]
fn a_replacement_is_rejected_while_the_first_node_would_bootstrap_again() {
    let mut cluster = single_node_cluster();
    cluster.start_node(0);
    cluster.write_keys();
    let joined = cluster.start_joining_node();

    let replace = format!("replace 1 --with {joined}");
    let rejection = cluster.cluster_command(0, &replace, 1);
    assert!(rejection.contains(&format!("restart node 1 with --join {joined}")), "{rejection}");

    cluster.kill(0);
    cluster.flags[0].push(format!("--join={joined}"));
    cluster.start_node(0);
    cluster.assert_has_all_keys(0);
    cluster.cluster_command(0, &format!("{replace} --dry-run"), 0);
}

#[test]
fn a_contradicted_node_stays_stopped_after_a_restart_without_its_peers() {
    let mut cluster = start_single_node_with_copy();
    let joined = cluster.start_joining_node();
    grow(&mut cluster, joined);
    cluster.flags[0].pop().expect("the flag `join`");

    let assert_stays_stopped = |cluster: &mut Cluster, reason: &str| {
        cluster.start_node(0);
        cluster.wait_for_clusterdown(0, reason);
        cluster.kill(3);
        cluster.kill(0);
        cluster.start_node(0);
        cluster.wait_for_clusterdown(0, reason);
    };

    cluster.kill(0);
    cluster.copy_directory(0, true);
    assert_stays_stopped(&mut cluster, "outdated copy");

    cluster.wipe(0);
    cluster.start_node(3);
    assert_stays_stopped(&mut cluster, "lists this node's address");

    cluster.kill(0);
    std::fs::remove_file(cluster.dir().join("raftyard-1/contradiction.json")).expect("the file exists");
    cluster.start_node(0);
    cluster.write_keys();
}

#[test]
fn the_only_member_does_not_wait_for_a_node_that_it_has_removed() {
    let mut cluster = start_single_node_with_copy();
    let joined = cluster.start_joining_node();
    grow(&mut cluster, joined);
    cluster.cluster_command(0, "remove 2 --replicas 1", 0);
    assert_eq!(cluster.exit_code(3), Some(0));

    cluster.shut_down(0);
    cluster.start_node(0);
    cluster.assert_has_all_keys(0);
}

#[test]
fn a_clean_shutdown_saves_the_latest_topology() {
    let mut cluster = single_node_cluster();
    cluster.start_node(0);
    cluster.write_keys();

    for replicas in [2, 4, 5] {
        // The signal arrives before the next periodic save.
        let change = format!(r#"RAFTYARD '{{"change":{{"rebalance":{{"replicas":{replicas}}}}}}}'"#);
        wait_until("the change is accepted", || cluster.connect(0).request(&change).starts_with('$'));
        cluster.shut_down(0);
        assert_eq!(cluster.record()["topology"]["replicas"], replicas);

        cluster.start_node(0);
        cluster.assert_has_all_keys(0);
    }
}

#[test]
fn wiped_initial_members_wait_for_contact_from_an_added_node() {
    let mut cluster = Cluster::start();
    let fourth = cluster.start_joining_node();
    cluster.cluster_command(0, &format!("add {fourth}"), 0);
    (0..3).for_each(|index| cluster.wipe(index));
    (1..3).for_each(|index| cluster.start_node(index));
    (1..3).for_each(|index| cluster.wait_for_clusterdown(index, "this was node"));
    // The first node, which would bootstrap the cluster, learns of the existing cluster only through the other two
    // nodes.
    cluster.signal(3, Signal::STOP);
    cluster.start_node(0);
    cluster.wait_for_clusterdown(0, "belongs to an existing cluster");
    cluster.signal(3, Signal::CONT);
    cluster.wait_for_clusterdown(0, "this was node 1");
}

#[test]
fn a_single_node_may_have_any_id_and_warns_that_it_has_no_peers() {
    let mut cluster = Cluster::new();
    cluster.start_joining_node();
    cluster.kill(3);
    cluster.flags[3][1] = "--node=2".to_owned();
    cluster.start_node(3);
    wait_until("the node accepts writes", || cluster.log(3).contains("node 2 serves clients"));
    assert!(cluster.log(3).contains("node = 2: neither `peers` nor `join` is set"));
}

#[test]
fn a_member_without_its_record_reports_it_and_does_not_block_changes() {
    let mut cluster = Cluster::start();
    cluster.kill(0);
    std::fs::remove_file(cluster.dir().join(RECORD)).expect("the path exists");
    cluster.start_node(0);
    cluster.wait_for_clusterdown(0, "cluster.json");
    cluster.cluster_command(1, "drain 3", 0);
}
