//! A node whose data directory was replaced with an older copy.

use crate::support::echo::{applied_index, echo_cluster, group_on, propose};
use raftyard::errors::{Cause, CoreLost};
use raftyard::{GroupId, ReplicaId};
use raftyard_testkit::cluster::Cluster;
use raftyard_testkit::{eventually, holds_within, wait_until};
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

/// Runs group 1 on three nodes, stops node 3, and rolls its directory back to an older copy, which lacks commands that the node
/// had acknowledged. Returns the cluster and the last applied index.
fn roll_back_node_3() -> (Cluster, u64) {
    let mut cluster = echo_cluster(3).started();
    cluster.create_group(&group_on(1, 3));
    propose(&cluster, 1, b"old");
    let (data_dir, copy) = (cluster.config(3).data_dir.clone(), cluster.dir().join("copy"));
    cluster.stop(3);
    copy_directory(&data_dir, &copy);

    cluster.start(3);
    for _ in 0..20 {
        propose(&cluster, 1, b"new");
    }
    let last = cluster.nodes().map(|node| applied_index(&node.group(GroupId(1)))).max().expect("three nodes");
    wait_until("node 3 to apply all commands", || applied_index(&cluster.group(3, GroupId(1))) >= last);
    cluster.stop(3);
    std::fs::remove_dir_all(&data_dir).expect("the directory is unused");
    copy_directory(&copy, &data_dir);
    (cluster, last)
}

/// Starts node 3, and waits until it stops because its peers reported that its directory is outdated.
fn assert_rollback_is_detected(cluster: &Cluster) {
    let outdated = cluster.open(3).expect("the node cannot detect the rollback without its peers");
    assert!(holds_within(Duration::from_secs(20), || outdated.has_ended()), "the peers did not detect the rollback");
    let error = outdated.shutdown().expect_err("the peers reported the rollback");
    assert!(matches!(error, CoreLost::Outdated { .. }), "{error}");
}

/// Models a virtual machine that is restored from a snapshot. The peers detect the rollback, and re-replicate the node after
/// its next restart.
#[test]
fn node_with_a_rolled_back_directory_is_detected_and_repaired() {
    let (mut cluster, last) = roll_back_node_3();
    assert_rollback_is_detected(&cluster);

    cluster.start(3);
    // The group is briefly absent while the new replica replaces the old one.
    let status = eventually("the repair of the replica", || {
        cluster.group(3, GroupId(1)).status().wait().ok().filter(|status| status.applied_index.0 >= last)
    });
    assert!(status.replica > ReplicaId(3), "replica 3 lost its votes and must be replaced");
    propose(&cluster, 1, b"after the repair");
}

/// Every startup increments the incarnation number, even if it contacts no peer. After a failed startup, the rolled-back node
/// therefore has a higher number than its peers have seen.
#[test]
fn rolled_back_directory_is_detected_after_a_failed_startup() {
    let (cluster, _) = roll_back_node_3();
    let listener = TcpListener::bind(cluster.config(3).listen).expect("the port is free");
    let error = cluster.open(3).expect_err("the port is in use");
    assert_eq!(error.root_cause(), Cause::InUse, "{error}");
    assert!(error.to_string().contains("check the setting `listen`"), "{error}");
    drop(listener);
    assert_rollback_is_detected(&cluster);
}

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("a new directory");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let to = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_directory(&path, &to);
        } else {
            std::fs::copy(&path, &to).expect("copied");
        }
    }
}
