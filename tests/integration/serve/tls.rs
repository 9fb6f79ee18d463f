//! `raftyard certs`, and nodes that use what it makes.

use crate::cluster::{Cluster, eventually, raftyard};
use redis::Commands;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

fn certs(home: &Path, arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
    command.arg("certs").args(arguments.split_whitespace()).current_dir(home).output().expect("it starts")
}

fn assert_refused(output: &Output, words: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.lines().last().is_some_and(|line| line.contains(words)), "{said}");
}

#[test]
fn a_node_with_another_ca_reports_the_error_and_connects_after_a_reload() {
    let mut cluster = Cluster::new();
    let home = cluster.home.path().to_owned();
    assert!(certs(&home, "--nodes 1,2").status.success() && certs(&home, "--dir other --any-node").status.success());
    for (place, directory) in ["certs/node-1", "certs/node-2", "other/any-node"].into_iter().enumerate() {
        cluster.flags[place] = vec!["--tls-dir".into(), directory.into()];
        cluster.spawn(place);
    }
    let complaint =
        |node| format!("TLS to node {node} failed: the two nodes do not trust a common certificate authority");
    eventually("both nodes log the reason", || {
        cluster.log(0).contains(&complaint(3)) && cluster.log(2).contains(&complaint(1))
    });

    assert!(certs(&home, "--nodes 3").status.success());
    fs::remove_dir_all(home.join("other/any-node")).expect("it is there");
    cluster.signal(2, "HUP");
    eventually("the missing file is named", || cluster.log(2).contains("ca.crt"));
    fs::rename(home.join("certs/node-3"), home.join("other/any-node")).expect("it was made");
    cluster.signal(2, "HUP");
    cluster.wait_until_served();
    let () = cluster.client().set("key", "value").expect("it is written");
    assert_eq!(cluster.log(0).matches(&complaint(3)).count(), 1);

    let key = home.join("certs/node-1/tls.key");
    fs::write(&key, fs::read_to_string(&key).expect("it is there").replace('\n', " ")).expect("it is written");
    cluster.signal(0, "HUP");
    eventually("a key on one line is named, not quoted", || cluster.log(0).contains("tls.key\": no items found;"));
}

#[test]
fn certificates_are_private_never_overwritten_and_good_for_one_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let home = directory.path();
    assert!(certs(home, "--hosts db.example,*.db.example,10.0.0.1").status.success());
    for key in ["certs/ca.key", "certs/node-3/tls.key"] {
        assert_eq!(fs::metadata(home.join(key)).expect(key).permissions().mode() & 0o077, 0);
    }
    assert_refused(&certs(home, "--nodes 4,3"), "exists");
    assert_refused(&certs(home, "--nodes 4 --hosts a:1"), "--hosts");
    fs::copy(home.join("certs/node-3/tls.key"), home.join("certs/ca.key")).expect("both are there");
    assert_refused(&certs(home, "--nodes 4"), "its key does not match");
    assert!(!home.join("certs/node-4").exists());

    let ports = crate::cluster::free_ports(2);
    let peers = format!("1={}@{}", ports[0], ports[1].port());
    let flags = ["--node", "1", "--peers", &peers, "--admin", "off", "--tls-dir", "certs/node-2"];
    assert_refused(&raftyard(&directory).args(flags).output().expect("it starts"), "--nodes 1");
}
