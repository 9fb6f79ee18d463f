//! The errors that `raftyard serve` reports when it cannot start.

use crate::cluster::{ask, eventually, free_ports, raftyard};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

/// The settings with which a data directory was created are permanent, and starting with different settings loses no
/// data.
#[test]
fn the_initial_cluster_settings_cannot_be_changed() {
    let home = tempfile::tempdir().expect("a directory");
    let ports: Vec<_> = free_ports(4).iter().map(|port| port.port()).collect();
    let nodes = [format!("1=127.0.0.1:{}@{}", ports[0], ports[1]), format!("2=127.0.0.1:{}@{}", ports[2], ports[3])];
    let start = |peers: &str, groups: &str| {
        raftyard(&home)
            .args(["--peers", peers, "--groups", groups])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts")
    };
    let mut first = start(&nodes[0], "8");
    let address = ("127.0.0.1", ports[0]);
    eventually("it serves", || {
        TcpStream::connect(address).is_ok_and(|socket| ask(socket, b"SET k 1\r\n") == "+OK\r\n")
    });
    first.kill().expect("it runs");
    first.wait().expect("a child");
    for (peers, groups, words) in [
        (&nodes[0], "9", "groups = 9: data_dir was created with 8"),
        (&nodes.join(","), "8", "peers: the setting lists nodes 1, 2, but the cluster consists of nodes 1;"),
    ] {
        let ended = start(peers, groups).wait_with_output().expect("a child");
        let complaint = String::from_utf8(ended.stderr).expect("text");
        assert!(ended.status.code() == Some(1) && complaint.contains(words), "{complaint}");
    }
    let mut again = start(&nodes[0], "8");
    eventually("it has the key", || {
        TcpStream::connect(address).is_ok_and(|socket| ask(socket, b"GET k\r\n") == "$1\r\n1\r\n")
    });
    again.kill().expect("it runs");
    again.wait().expect("a child");
}

#[test]
fn a_wrong_setting_is_refused_in_one_line_that_names_it() {
    let home = tempfile::tempdir().expect("a directory");
    std::fs::write(home.path().join("serve.toml"), "group = 5\n").expect("written");
    let port = TcpListener::bind(free_ports(1)[0]).expect("free");
    let taken = port.local_addr().expect("bound").to_string();
    for (arguments, variable, code, words) in [
        (&["--groups", "0"][..], "", 2, "--groups = \"0\": expected a number from 1 to 16384"),
        (&["--group", "5"], "", 2, "--group"),
        (&[], "many", 2, "RAFTYARD_CORES = \"many\""),
        (&["--config", "serve.toml"], "", 2, "serve.toml: unknown setting group;"),
        (&["--config", "nowhere.toml"], "", 2, "nowhere.toml"),
        (&["--peers", "1=a:1,2=b:1", "--node", "3"], "", 2, "node = 3"),
        (&["--peers", "1=a:1,2=b:1,"], "", 2, "`node` is missing"),
        (&["--peers", "1=a:1,2:b:1"], "", 2, "but \"2:b:1\" is not"),
        (&["--address", &taken], "", 1, "Address already in use"),
    ] {
        let ended = raftyard(&home).args(arguments).env("RAFTYARD_CORES", variable).output().expect("it starts");
        let complaint = String::from_utf8(ended.stderr).expect("text");
        assert_eq!((ended.status.code(), complaint.lines().count()), (Some(code), 1), "{arguments:?}: {complaint}");
        assert!(complaint.starts_with("raftyard") && complaint.contains(words), "{complaint}");
    }
}

#[test]
fn a_joining_node_checks_its_log_directories_before_it_waits_for_admission() {
    let home = tempfile::tempdir().expect("a directory");
    let log = home.path().join("used/log-0-1");
    std::fs::create_dir_all(&log).expect("created");
    std::fs::write(log.join("segment-0000000000000001.wal"), "").expect("written");
    let ports = free_ports(3);
    for (dir, words) in [("mistyped", "there is no such directory"), ("used", "it contains the log log-0-1")] {
        // No node listens at the address in `--join`, so this node is never admitted.
        let mut node = raftyard(&home)
            .arg(format!("--address={}@{}", ports[0], ports[1].port()))
            .args([format!("--join={}", ports[2]), format!("--wal-dirs={dir}")])
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        eventually("it exits or waits for admission", || {
            let is_waiting = TcpStream::connect(ports[0]).is_ok();
            (is_waiting && node.kill().is_ok()) || node.try_wait().expect("a child").is_some()
        });
        let ended = node.wait_with_output().expect("a child");
        let complaint = String::from_utf8(ended.stderr).expect("text");
        assert!(ended.status.code() == Some(1) && complaint.contains(words), "{complaint}");
    }
}
