//! `raftyard certs`, and nodes that use its certificates.

use crate::program::raftyard;
use crate::serve::harness::Cluster;
use raftyard_testkit::processes::Signal;
use raftyard_testkit::{free_addresses, wait_until};
use redis::Commands;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;

fn certs(dir: &Path, arguments: &str) -> Output {
    raftyard(dir, &format!("certs {arguments}")).output().expect("the program starts")
}

fn assert_fails(output: &Output, expected: &str) {
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && printed.lines().last().is_some_and(|line| line.contains(expected)),
        "{printed}"
    );
}

#[test]
fn a_node_with_another_ca_reports_the_error_and_connects_after_a_reload() {
    let mut cluster = Cluster::new();
    let dir = cluster.dir().to_owned();
    assert!(certs(&dir, "--nodes 1,2").status.success() && certs(&dir, "--dir other --any-node").status.success());
    for (index, directory) in ["certs/node-1", "certs/node-2", "other/any-node"].into_iter().enumerate() {
        cluster.flags[index] = vec!["--tls-dir".into(), directory.into()];
        cluster.start_node(index);
    }
    let message =
        |node| format!("TLS to node {node} failed: the two nodes do not trust a common certificate authority");
    wait_until("both nodes log the reason", || {
        cluster.log(0).contains(&message(3)) && cluster.log(2).contains(&message(1))
    });

    assert!(certs(&dir, "--nodes 3").status.success());
    fs::remove_dir_all(dir.join("other/any-node")).expect("the path exists");
    cluster.signal(2, Signal::HUP);
    wait_until("the missing file is named", || cluster.log(2).contains("ca.crt"));
    fs::rename(dir.join("certs/node-3"), dir.join("other/any-node")).expect("the path exists");
    cluster.signal(2, Signal::HUP);
    cluster.wait_until_serving();
    let () = cluster.client().set("key", "value").expect("written");
    assert_eq!(cluster.log(0).matches(&message(3)).count(), 1);

    let key = dir.join("certs/node-1/tls.key");
    fs::write(&key, fs::read_to_string(&key).expect("the path exists").replace('\n', " ")).expect("written");
    cluster.signal(0, Signal::HUP);
    wait_until("a key on one line is named, not quoted", || cluster.log(0).contains("tls.key\": no items found;"));
}

#[test]
fn certificates_are_private_never_overwritten_and_valid_for_only_one_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let dir = directory.path();
    assert!(certs(dir, "--hosts db.example,*.db.example,10.0.0.1").status.success());
    for key in ["certs/ca.key", "certs/node-3/tls.key"] {
        assert_eq!(fs::metadata(dir.join(key)).expect(key).permissions().mode() & 0o077, 0);
    }
    assert_fails(&certs(dir, "--nodes 4,3"), "exists");
    assert_fails(&certs(dir, "--nodes 4 --hosts a:1"), "--hosts");
    fs::copy(dir.join("certs/node-3/tls.key"), dir.join("certs/ca.key")).expect("both files exist");
    assert_fails(&certs(dir, "--nodes 4"), "its key does not match");
    assert!(!dir.join("certs/node-4").exists());

    let ports = free_addresses(2);
    let peers = format!("1={}@{}", ports[0], ports[1].port());
    let flags = ["--node", "1", "--peers", &peers, "--admin", "off", "--tls-dir", "certs/node-2"];
    assert_fails(&raftyard(dir, "serve").args(flags).output().expect("the program starts"), "--nodes 1");
}
