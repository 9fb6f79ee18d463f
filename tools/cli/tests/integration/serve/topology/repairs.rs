//! Repair commands lose neither data nor availability, and can be previewed and cancelled.

use super::backups::{corrupt_log, set};
use crate::program::PROGRAM;
use crate::serve::harness::Cluster;
use raftyard::{Node, NodeId};
use raftyard_testkit::doc_examples::Counter;
use raftyard_testkit::{free_address, wait_until};
use std::process::Command;

impl Cluster {
    /// Returns what `cluster status` prints, whatever its exit code.
    fn status(&self, index: usize) -> String {
        let output = self.run(&format!("cluster status --target {}", self.addresses[index]));
        String::from_utf8([output.stdout, output.stderr].concat()).expect("the text is UTF-8")
    }
}

#[test]
fn recover_waits_for_a_starting_node_and_reports_the_missing_copies_afterwards() {
    let mut cluster = Cluster::start();
    cluster.write_keys();
    (0..3).for_each(|index| cluster.kill(index));
    let admin = free_address();
    cluster.flags[0].push(format!("--admin={admin}"));
    cluster.start_node(0);
    // Node 2 fails to open its logs and is restarted, so it keeps starting and never opens its client port.
    std::fs::write(cluster.dir().join("raftyard-2/manifest"), "corrupt").expect("written");
    let restart = |cluster: &mut Cluster| {
        cluster.start_node(1);
        assert_eq!(cluster.exit_code(1), Some(1));
    };
    wait_until("node 2 is starting", || {
        restart(&mut cluster);
        cluster.status(0).contains("node 2: starting")
    });
    let mut command = Command::new(PROGRAM);
    command.args(["cluster", "recover", "--yes", "--timeout=1", &format!("--target={}", cluster.addresses[0])]);
    let recovery = std::thread::spawn(move || command.output().expect("the program starts"));
    wait_until("the command finishes", || {
        restart(&mut cluster);
        recovery.is_finished()
    });
    let stderr = String::from_utf8(recovery.join().expect("no panic").stderr).expect("the text is UTF-8");
    assert!(stderr.contains("node 2 is starting") && stderr.contains("nothing was changed"), "{stderr}");

    // An empty node at its address shows that the starting process is gone.
    std::fs::remove_dir_all(cluster.dir().join("raftyard-2")).expect("the directory is not in use");
    cluster.start_node(1);
    wait_until("node 2 is empty", || cluster.status(0).contains("this was node 2"));
    let preview = cluster.cluster_command(0, "recover --dry-run", 0);
    assert!(preview.contains("removed permanently: 2, 3") && preview.contains("dry run"), "{preview}");
    assert!(cluster.cluster_command(0, "status", 3).contains("groups without a leader"));
    // For a few more seconds, one late reply from the empty node is enough to show node 2 as starting again.
    wait_until("the recovery succeeds", || {
        cluster.run(&format!("cluster recover --yes --target {}", cluster.addresses[0])).status.success()
    });
    wait_until("the node reports the problem", || {
        String::from_utf8_lossy(&cluster.run(&format!("status {admin}")).stdout).contains("replicas are missing in 16")
    });
    cluster.cluster_command(0, "rebalance --replicas 1", 0);
    cluster.cluster_command(0, "status", 0);
}

#[test]
fn recover_restarts_a_group_whose_majority_depends_on_a_replica_that_lost_entries() {
    let mut cluster = Cluster::new();
    cluster.flags.fill(vec!["--groups=1".to_owned()]);
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.write_keys();
    // The check needs a reply from every replica, so all replicas have the keys afterwards.
    let verify = format!("cluster verify --target {}", cluster.addresses[0]);
    wait_until("all replicas are equal", || cluster.run(&verify).status.success());
    // Only nodes 1 and 2 get these writes. Corruption is detected only in a batch that later batches follow.
    cluster.kill(2);
    for value in ["corrupted", "second", "third", "fourth"] {
        set(&cluster.addresses[..2], value);
    }
    (0..2).for_each(|index| cluster.kill(index));
    corrupt_log(&cluster.dir().join("raftyard-1"), b"corrupted");

    // Node 1 may not campaign, and it may not vote for node 3, which lacks the entries that node 1 has lost.
    [0, 2].into_iter().for_each(|index| cluster.start_node(index));
    wait_until("the preview lists the group", || {
        let preview = cluster.run(&format!("cluster recover --dry-run --target {}", cluster.addresses[0])).stdout;
        let preview = String::from_utf8_lossy(&preview);
        preview.contains("removed permanently: 2.") && preview.contains("1 of 1 groups will continue")
    });
    cluster.cluster_command(0, "recover --yes", 0);
    cluster.assert_has_all_keys(0);
    assert_eq!(cluster.groups_per_node(0), [(1, 1), (3, 1)]);
}

#[test]
fn a_member_that_its_node_has_deleted_is_replaced() {
    let mut cluster = Cluster::new();
    cluster.flags.fill(vec!["--cores=1".to_owned()]);
    cluster.start_all();
    cluster.write_keys();
    cluster.kill(2);
    // A recovery can return a group to a configuration from before a deletion. Deleting members has the same result.
    let builder = Node::builder(NodeId(3), cluster.dir().join("raftyard-3")).segment_bytes(1 << 20);
    let node = builder.open(|_| Counter::default()).expect("the directory is not in use");
    let statuses = node.statuses().wait().expect("the node runs");
    assert_eq!(statuses.len(), 17);
    statuses.iter().for_each(|status| node.remove_group_anyway(status.group).wait().expect("the replica exists"));
    node.shutdown().expect("the node runs");

    cluster.start_node(2);
    let verify = format!("cluster verify --target {}", cluster.addresses[0]);
    cluster.wait_until_balanced();
    wait_until("node 3 has all replicas again", || cluster.run(&verify).status.success());
    cluster.assert_has_all_keys(2);
}

#[test]
fn an_incompatible_node_or_a_copy_of_a_directory_is_not_added() {
    let mut cluster = Cluster::start();
    let addresses = [cluster.start_joining_node(), cluster.start_joining_node()];
    let directories = addresses.map(|address| cluster.dir().join(format!("raftyard-{}", address.port())));
    (3..5).for_each(|index| cluster.wait_for_clusterdown(index, "raftyard cluster add"));
    (3..5).for_each(|index| cluster.kill(index));
    std::fs::copy(directories[0].join("cluster.json"), directories[1].join("cluster.json")).expect("copied");
    cluster.flags[3].push("--groups=64".to_owned());
    (3..5).for_each(|index| cluster.start_node(index));
    cluster.wait_for_clusterdown(3, "has groups = 64, but the cluster has 16 groups");
    assert!(cluster.cluster_command(0, &format!("add {}", addresses[0]), 1).contains("the cluster has 16 groups"));
    cluster.cluster_command(0, &format!("add {}", addresses[1]), 0);
    cluster.kill(3);
    cluster.flags[3].pop();
    cluster.start_node(3);
    cluster.wait_for_clusterdown(3, &format!("raftyard cluster add {}", addresses[0]));
}

#[test]
fn a_dry_run_changes_nothing_and_a_removal_can_be_cancelled() {
    let mut cluster = Cluster::start();
    cluster.write_keys();
    let fourth = cluster.start_joining_node();
    for (line, expected) in [
        (format!("add {fourth}"), "replicas to create 12, replicas to delete 12"),
        (format!("replace 3 --with {fourth}"), "16 -> 0"),
        ("remove 3 --replicas 2".to_owned(), "replicas to create 0, replicas to delete 16"),
        ("drain 1".to_owned(), "6 -> 0"),
        ("rebalance --replicas 1".to_owned(), "replicas per group 3 -> 1"),
    ] {
        let preview = cluster.cluster_command(0, &format!("{line} --dry-run"), 0);
        assert!(preview.contains(expected), "{line}: {preview}");
    }
    assert!(cluster.cluster_command(0, "remove 3 --dry-run", 1).contains("--replicas 2"));
    assert!(cluster.status(0).contains("epoch 1,"), "{}", cluster.status(0));

    // While node 2 is down, the groups cannot do without node 3, so its removal does not finish.
    cluster.kill(1);
    [0, 2]
        .into_iter()
        .for_each(|index| wait_until("the node is known to be down", || cluster.status(index).contains("down")));
    wait_until("the removal is accepted", || {
        let line = format!("cluster remove 3 --replicas 2 --timeout 0 --target {}", cluster.addresses[0]);
        cluster.run(&line).status.code() == Some(3)
    });
    cluster.assert_has_all_keys(0);
    cluster.cluster_command(0, "remove 3 --cancel --replicas 3", 0);
    assert_eq!(cluster.groups_per_node(0), [(1, 16), (2, 16), (3, 16)]);
    assert!(!cluster.status(0).contains("leaving"));
}
