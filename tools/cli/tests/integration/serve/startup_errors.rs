//! The errors that `raftyard serve` reports when it cannot start.

use crate::program::{capture, raftyard};
use crate::serve::harness::send_to;
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{free_address, free_addresses, wait_until};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

/// The settings with which a data directory was created are permanent, and starting with different settings loses no
/// data.
#[test]
fn the_initial_cluster_settings_cannot_be_changed() {
    let mut processes = ProcessCluster::new();
    let dir = processes.dir().to_owned();
    let ports: Vec<_> = free_addresses(4).iter().map(|port| port.port()).collect();
    let nodes = [format!("1=127.0.0.1:{}@{}", ports[0], ports[1]), format!("2=127.0.0.1:{}@{}", ports[2], ports[3])];
    let serve = |peers: &str, groups: &str| raftyard(&dir, &format!("serve --peers {peers} --groups {groups}"));
    processes.spawn(0, serve(&nodes[0], "8"));
    let address = ("127.0.0.1", ports[0]);
    wait_until("the node accepts writes", || send_to(address, "SET k 1\r\n") == "+OK\r\n");
    processes.kill(0);
    let (code, _, stderr) = capture(&mut serve(&nodes[0], "9"));
    assert!(code == Some(1) && stderr.contains("groups = 9: data_dir was created with 8"), "{stderr}");

    processes.spawn(0, serve(&nodes.join(","), "8"));
    processes.wait_for_log(0, "peers: the setting lists nodes 1, 2, but the cluster consists of nodes 1;");
    let waiting = format!("waits for node 2 at 127.0.0.1:{}", ports[2]);
    wait_until("the node waits for the unknown peer", || send_to(address, "GET k\r\n").contains(&waiting));
    processes.kill(0);

    processes.spawn(0, serve(&nodes[0], "8"));
    wait_until("the node still has the key", || send_to(address, "GET k\r\n") == "$1\r\n1\r\n");
}

#[test]
fn a_wrong_setting_is_rejected_in_one_line_that_names_it() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("serve.toml"), "group = 5\n").expect("written");
    let port = TcpListener::bind(free_address()).expect("the port is free");
    let taken = port.local_addr().expect("bound").to_string();
    for (arguments, variable, code, expected) in [
        (&["--groups", "0"][..], "", 2, "--groups = \"0\": expected a number from 1 to 16384"),
        (&["--group", "5"], "", 2, "--group"),
        (&[], "many", 2, "RAFTYARD_CORES = \"many\""),
        (&["--config", "serve.toml"], "", 2, "serve.toml: unknown setting group;"),
        (&["--config", "nowhere.toml"], "", 2, "nowhere.toml"),
        (&["--peers", "1=a:1,2=b:1", "--node", "3"], "", 2, "node = 3"),
        (&["--peers", "1=a:1,2=b:1,"], "", 2, "`node` is missing"),
        (&["--peers", "1=a:1,2:b:1"], "", 2, "but \"2:b:1\" is not"),
        (&["--placement-cores", "4", "--core-port", "7100"], "", 2, "cannot be combined"),
        (&["--data-dir", ""], "", 2, "--data-dir is empty"),
        (&["--address", "192.0.2.1:6379"], "", 2, "no password is set"),
        (&["--address", &taken], "", 1, "Address already in use"),
    ] {
        let output = raftyard(&dir, "serve")
            .args(arguments)
            .env("RAFTYARD_CORES", variable)
            .output()
            .expect("the program starts");
        let stderr = String::from_utf8(output.stderr).expect("the text is UTF-8");
        assert_eq!((output.status.code(), stderr.lines().count()), (Some(code), 1), "{arguments:?}: {stderr}");
        assert!(stderr.starts_with("raftyard") && stderr.contains(expected), "{stderr}");
    }
}

#[test]
fn a_joining_node_checks_its_log_directories_before_it_waits_for_admission() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("used/log-0-1");
    std::fs::create_dir_all(&log).expect("created");
    std::fs::write(log.join("segment-0000000000000001.wal"), "").expect("written");
    let ports = free_addresses(3);
    for (wal_dir, expected) in [("mistyped", "there is no such directory"), ("used", "it contains the log log-0-1")] {
        // No node listens at the address in `--join`, so this node is never admitted.
        let mut node = raftyard(&dir, "serve")
            .arg(format!("--address={}@{}", ports[0], ports[1].port()))
            .args([format!("--join={}", ports[2]), format!("--wal-dirs={wal_dir}")])
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program starts");
        wait_until("the node exits or waits for admission", || {
            let is_waiting = TcpStream::connect(ports[0]).is_ok();
            (is_waiting && node.kill().is_ok()) || node.try_wait().expect("the process is a child").is_some()
        });
        let output = node.wait_with_output().expect("the process is a child");
        let stderr = String::from_utf8(output.stderr).expect("the text is UTF-8");
        assert!(output.status.code() == Some(1) && stderr.contains(expected), "{stderr}");
    }
}
