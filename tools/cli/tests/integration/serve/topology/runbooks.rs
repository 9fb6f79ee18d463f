//! The health check that the runbooks rely on, and the runbooks during a resharding.

use crate::serve::harness::{Cluster, send_to};
use raftyard_testkit::wait_until;
use redis::Commands;
use serde_json::json;
use std::io::Read;

impl Cluster {
    /// Takes a backup, and checks that a node that is restored from it has exactly the keys of `write_keys`.
    fn assert_backup_is_complete(&self, name: &str, source: &str) {
        let output = self.run(&format!("backup {name} {source}"));
        assert!(output.status.success(), "{output:?}");
        let mut restored = Cluster::with_size(1);
        let line = format!("restore {} --data-dir raftyard-1", self.dir().join(name).display());
        assert!(restored.run(&line).status.success());
        restored.flags[0].push("--segment-bytes=1048576".to_owned());
        restored.start_node(0);
        wait_until("all groups have a leader", || restored.status_json(0)["without_leader"] == 0);

        restored.assert_has_all_keys(0);
        assert_eq!(send_to(restored.addresses[0], "DBSIZE\r\n"), ":100\r\n");
    }
}

#[test]
fn a_problem_that_only_another_node_knows_fails_the_status_and_prevents_a_resharding() {
    let mut cluster = Cluster::with_stable_leaders();
    cluster.flags[2].push("--maxmemory=1000000".to_owned());
    cluster.start_all();
    let mut client = cluster.client();
    (0..88).for_each(|key| client.set::<_, _, ()>(key, "x".repeat(10_000)).expect("the key fits"));
    wait_until("the status names the node and the runbook", || {
        let status = cluster.status_json(0);
        let found = status["problems"].as_array().into_iter().flatten().find(|found| found["kind"] == "memory_filling");
        found.is_some_and(|found| found["reported_by"] == json!([3]))
    });
    assert!(
        cluster.cluster_command(0, "status", 3).contains("[memory_filling, see docs/server/runbooks/out-of-memory.md]")
    );
    for line in ["reshard --groups 2", "reshard --groups 2 --dry-run"] {
        assert!(cluster.cluster_command(0, line, 1).contains("needs a healthy cluster"));
    }
    assert!(cluster.cluster_command(0, "status --ignore memory_filling", 0).contains("(ignored)"));
    cluster.cluster_command(0, "status --ignore memory", 2);
    (0..20).for_each(|key| client.del::<_, ()>(key).expect("deleted"));
    wait_until("the problem has ended", || !cluster.status_json(0)["problems"].to_string().contains("memory_filling"));
    cluster.cluster_command(0, "status", 0);
}

#[test]
fn repeated_crashes_are_reported_until_a_clean_restart() {
    let mut cluster = Cluster::with_size(1);
    cluster.flags[0] = vec!["--groups=1".to_owned(), "--segment-bytes=1048576".to_owned()];
    for start in 0..5 {
        cluster.start_node(0);
        cluster.wait_until_serving();
        assert_eq!(cluster.status_json(0)["problems"].to_string().contains("restarting"), start == 3);
        if start < 3 { cluster.kill(0) } else { drop(cluster.shut_down(0)) }
    }
}

#[test]
fn backups_and_a_recovery_keep_all_keys_while_slots_move() {
    let mut cluster = Cluster::start();
    cluster.write_keys();
    cluster.start_resharding(150);
    assert!(cluster.wait_for_moved_slots(0, 1));
    // Every further step needs node 1, so the recovery loses nothing.
    cluster.kill(2);
    let moved = |cluster: &Cluster| cluster.status_json(0)["resharding"]["moved_slots"].as_u64();
    assert!(cluster.wait_for_moved_slots(0, moved(&cluster).expect("a resharding") + 300));
    cluster.kill(1);
    let before = moved(&cluster);
    cluster.wait_for_saved_epoch(cluster.status_json(0)["epoch"].as_u64().expect("an epoch"));
    cluster.shut_down(0);
    cluster.assert_backup_is_complete("survivor", "--data-dir raftyard-1");
    cluster.start_node(0);
    wait_until("the survivor shows the earlier progress", || moved(&cluster) >= before);
    wait_until("the recovery is accepted", || {
        cluster.run(&format!("cluster recover --yes --timeout 0 --target {}", cluster.addresses[0]));
        cluster.status_json(0)["without_leader"] == 0
    });
    cluster.assert_backup_is_complete("running", &format!("--target {}", cluster.addresses[0]));
    cluster.cluster_command(0, "reshard --groups 150", 0);
    cluster.assert_has_all_keys(0);
}

#[test]
fn a_backup_continues_after_a_resharding_has_deleted_its_groups() {
    let mut cluster = Cluster::with_size(1);
    // The groups do not all fit into the pipe, so the backup blocks until this test reads.
    cluster.flags[0] = vec!["--groups=128".to_owned(), "--segment-bytes=1048576".to_owned()];
    cluster.start_node(0);
    cluster.write_keys();
    let mut command = crate::program::raftyard(cluster.dir(), &format!("backup - --target {}", cluster.addresses[0]));
    let (mut backup, mut first) = (command.stdout(std::process::Stdio::piped()).spawn().expect("it starts"), [0]);
    backup.stdout.as_mut().expect("a pipe").read_exact(&mut first).expect("the backup has started");
    cluster.cluster_command(0, "reshard --groups 3", 0);
    let output = backup.wait_with_output().expect("the process is a child");
    assert!(output.status.success());
    std::fs::write(cluster.dir().join("saved.tar"), [&first[..], &output.stdout].concat()).expect("written");
    cluster.wipe(0);
    assert!(cluster.run("restore saved.tar --data-dir raftyard-1").status.success());
    cluster.start_node(0);
    cluster.assert_has_all_keys(0);
}
