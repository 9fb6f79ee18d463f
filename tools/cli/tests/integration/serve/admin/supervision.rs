//! A node under a supervisor: signals, notifications and exit codes.

use crate::program::PROGRAM;
use crate::serve::harness::SingleNode;
use raftyard_testkit::processes::{ProcessCluster, Signal};
use raftyard_testkit::{TIMEOUT, free_address, wait_until};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

fn last_line(node: &SingleNode) -> Value {
    serde_json::from_str(node.log().lines().last().expect("a line")).expect("JSON")
}

#[test]
fn sighup_reloads_and_never_stops_a_node() {
    let mut node = SingleNode::start_with_settings("");
    node.wait_for_log(concat!("started node=1 version=\"", env!("CARGO_PKG_VERSION")));
    node.write_settings("log_format = 'nonsense'");
    for times in 1..=2 {
        node.signal(Signal::HUP);
        wait_until("each reload is reported", || node.log().matches("human or json").count() == times);
    }
    node.write_settings("log_format = 'json'");
    node.signal(Signal::HUP);
    node.wait_for_log(r#""message":"reloaded"#);
    assert!(node.log().contains("maxmemory and log settings"), "the message names every setting that is applied");
    assert_eq!(node.request("SET a 1\r\n"), "+OK\r\n");
    node.signal(Signal::TERM);
    assert_eq!(node.exit_code(), Some(0));
    assert!(last_line(&node)["message"].as_str().is_some_and(|text| text.starts_with("stopped after")));
}

#[test]
fn sighup_does_not_stop_a_beacon() {
    let (mut member, mut command) = (ProcessCluster::new(), Command::new(PROGRAM));
    let address = free_address().to_string();
    command.arg("beacon").envs([("BROKER_ID", "1"), ("NODE_ADDRESS", &address), ("CLUSTER", &format!("1={address}"))]);
    command.env_remove("RAFTYARD_LOG");
    member.spawn(0, command);
    member.wait_for_log(0, "member 1 is running");
    for times in 1..=2 {
        member.signal(0, Signal::HUP);
        wait_until("the member logs the signal", || member.log(0).matches("SIGHUP").count() == times);
    }
}

#[test]
fn systemd_receives_readiness_and_watchdog_notifications() {
    let mut node = SingleNode::new();
    let path = node.dir().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    node.write_settings("admin = 'off'");
    let mut command = in_shell("export WATCHDOG_USEC=60000000 WATCHDOG_PID=$$");
    command.env("NOTIFY_SOCKET", path);
    node.spawn(command);
    let wait_for_notification = |text: &str| {
        wait_until(text, || {
            let mut message = [0; 4096];
            let bytes = systemd.recv(&mut message).expect("a notification");
            String::from_utf8_lossy(&message[..bytes]).contains(text)
        });
    };
    wait_for_notification("READY=1");
    assert_eq!(node.request("SET a 1\r\n"), "+OK\r\n");
    wait_for_notification("WATCHDOG=1");
}

#[test]
fn the_process_exits_with_code_1_when_its_log_fails() {
    let mut node = SingleNode::new();
    node.write_settings("admin = 'off'\nlog_format = 'json'\nlog_level = 'off'");
    node.spawn(in_shell("trap '' XFSZ"));
    wait_until("the node accepts writes", || node.request("SET a 1\r\n") == "+OK\r\n");
    // From now on the kernel refuses every write beyond the first block of a file.
    let pid = Pid::from_raw(node.pid().cast_signed()).expect("a process id is positive");
    prlimit(Some(pid), Resource::Fsize, Rlimit { current: Some(4096), maximum: Some(4096) })
        .expect("the process is a child");
    assert_ne!(node.request("SET a 2\r\n"), "+OK\r\n");
    assert_eq!(node.exit_code(), Some(1));
    assert!(last_line(&node)["message"].as_str().is_some_and(|text| text.starts_with("the log of core 0 failed")));
}

#[test]
fn a_repeated_warning_is_logged_once() {
    let mut node = SingleNode::new();
    let mut command = node.command(&node.with_admin(""));
    command.env("NOTIFY_SOCKET", node.dir().join("missing"));
    node.spawn(command);
    wait_until("the node has tried three times", || super::status(node.admin)["history"][2].is_object());
    node.wait_for_log("cannot notify systemd");
    assert_eq!(node.log().matches("cannot notify systemd").count(), 1);
}

/// A shell that runs this line and then becomes the node.
fn in_shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{line}; exec \"$0\" serve --config=node.toml"), PROGRAM]);
    command
}
