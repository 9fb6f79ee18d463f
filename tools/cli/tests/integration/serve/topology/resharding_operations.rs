//! What an operator sees of a resharding, and reshardings of clusters with an unusual history or unusual settings.

use crate::serve::harness::Cluster;
use crate::serve::harness::http::{get, metric, status};
use raftyard_testkit::processes::Signal;
use raftyard_testkit::{free_address, wait_until};
use redis::Commands;
use std::process::Output;

impl Cluster {
    /// Waits until the resharding has finished, or has made no progress for `timeout_seconds`.
    fn reshard(&self, groups: u16, timeout_seconds: u64) -> Output {
        let target = self.addresses[0];
        self.run(&format!("cluster reshard --groups {groups} --timeout {timeout_seconds} --target {target}"))
    }
}

/// Without replication, a resharding cannot finish while any node is suspended.
fn unreplicated_cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.flags.fill(vec!["--replicas=1".to_owned()]);
    cluster
}

#[test]
fn the_admin_port_and_the_log_report_a_resharding() {
    let (mut cluster, admin) = (unreplicated_cluster(), free_address());
    cluster.flags[0].push(format!("--admin={admin}"));
    cluster.start_all();
    wait_until("the resharding is accepted", || cluster.reshard(100, 0).status.code() == Some(3));
    cluster.signal(2, Signal::STOP);
    let remaining_slots = || metric(admin, "raftyard_resharding_remaining_slots");
    wait_until("the resharding is reported", || remaining_slots() > Some(0.0));
    assert_eq!(status(admin)["resharding"]["groups"], 100);
    assert!(get(admin, "/").1.contains("resharding to 100 groups ("));

    cluster.signal(2, Signal::CONT);
    assert!(!cluster.wait_for_moved_slots(0, u64::MAX), "the resharding finishes");
    wait_until("the end is logged", || cluster.log(0).contains("the resharding to 100 groups has finished"));
    assert!(cluster.log(0).contains("resharding from 16 to 100 groups"));
    assert_eq!(remaining_slots(), Some(0.0));
}

#[test]
fn a_command_that_waits_for_a_resharding_fails_if_the_resharding_is_cancelled() {
    let mut cluster = unreplicated_cluster();
    cluster.start_all();
    std::thread::scope(|scope| {
        // Creating this many groups takes much longer than suspending a node.
        let waiting = scope.spawn(|| cluster.cluster_command(0, "reshard --groups 3000", 1));
        wait_until("the resharding is accepted", || (0..3).any(|index| cluster.log(index).contains("Reshard {")));
        cluster.signal(2, Signal::STOP);
        cluster.reshard(16, 0);
        cluster.signal(2, Signal::CONT);
        assert!(waiting.join().expect("the command fails").contains("has 16 groups instead of 3000"));
    });
}

#[test]
fn nodes_whose_disks_were_once_rolled_back_can_host_the_new_groups() {
    let mut cluster = Cluster::start();
    for index in [1, 2] {
        for restore in [false, true] {
            cluster.shut_down(index);
            cluster.copy_directory(index, restore);
            cluster.start_node(index);
            wait_until("the rollback is detected", || !restore || cluster.log(index).contains("disk lost"));
            cluster.wait_until_serving();
            let verify = format!("cluster verify --target {}", cluster.addresses[0]);
            wait_until("all replicas are equal", || cluster.run(&verify).status.success());
        }
        std::fs::remove_dir_all(cluster.dir().join("copy")).expect("the copy is not in use");
    }
    cluster.cluster_command(0, "rebalance", 0);
    let output = cluster.reshard(4, 5);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn slots_move_to_a_leader_that_has_a_smaller_entry_limit() {
    let mut cluster = Cluster::with_stable_leaders();
    cluster.flags[0].push("--entry-bytes-max=16384".to_owned());
    cluster.start_all();
    // Node 1 leads the only new group, and receives keys from the other nodes.
    let (mut client, part) = (cluster.client(), "x".repeat(10_000));
    for key in (0..16).chain(0..16) {
        client.append::<_, _, ()>(key, &part).expect("written");
    }
    let output = cluster.reshard(1, 5);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
