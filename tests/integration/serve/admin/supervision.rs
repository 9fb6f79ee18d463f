//! A node under a supervisor: signals, notifications and exit codes.

use super::node::{PROGRAM, Single};
use crate::cluster::{WITHIN, eventually};
use rustix::process::{Resource, Rlimit, Signal, prlimit};
use serde_json::Value;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

fn last_line(node: &Single) -> Value {
    serde_json::from_str(node.log().lines().last().expect("a line")).expect("JSON")
}

#[test]
fn sighup_reloads_and_never_stops_a_node() {
    let mut node = Single::start("");
    node.wait_for_line(concat!("started node=1 version=\"", env!("CARGO_PKG_VERSION")));
    node.write_settings("log_format = 'nonsense'");
    for times in 1..=2 {
        node.signal(Signal::HUP);
        eventually("each attempt is answered", || node.log().matches("human or json").count() == times);
    }
    node.write_settings("log_format = 'json'");
    node.signal(Signal::HUP);
    node.wait_for_line(r#""message":"reloaded"#);
    assert!(node.log().contains("maxmemory and log settings"), "the message names every setting that is applied");
    assert_eq!(node.ask("SET a 1\r\n"), "+OK\r\n");
    node.signal(Signal::TERM);
    assert_eq!(node.exit_code(), Some(0));
    assert!(last_line(&node)["message"].as_str().is_some_and(|text| text.starts_with("stopped after")));
}

#[test]
fn sighup_does_not_stop_a_beacon() {
    let (mut member, mut command) = (Single::new(), Command::new(PROGRAM));
    let address = member.clients.to_string();
    command.arg("beacon").envs([("BROKER_ID", "1"), ("NODE_ADDRESS", &address), ("CLUSTER", &format!("1={address}"))]);
    member.spawn(command);
    member.wait_for_line("member 1 is running");
    for times in 1..=2 {
        member.signal(Signal::HUP);
        eventually("it answers", || member.log().matches("SIGHUP").count() == times);
    }
}

#[test]
fn systemd_receives_readiness_and_watchdog_notifications() {
    let mut node = Single::new();
    let path = node.home.path().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_read_timeout(Some(WITHIN)).expect("a timeout");
    node.write_settings("admin = 'off'");
    let mut command = in_shell("export WATCHDOG_USEC=60000000 WATCHDOG_PID=$$");
    command.env("NOTIFY_SOCKET", path);
    node.spawn(command);
    let told = |what: &str| {
        eventually(what, || {
            let mut message = [0; 4096];
            let bytes = systemd.recv(&mut message).expect("a notification");
            String::from_utf8_lossy(&message[..bytes]).contains(what)
        });
    };
    told("READY=1");
    assert_eq!(node.ask("SET a 1\r\n"), "+OK\r\n");
    told("WATCHDOG=1");
}

#[test]
fn a_failed_log_ends_the_process_with_code_1() {
    let mut node = Single::new();
    node.write_settings("admin = 'off'\nlog_format = 'json'\nlog_level = 'off'");
    node.spawn(in_shell("trap '' XFSZ"));
    eventually("it serves", || node.ask("SET a 1\r\n") == "+OK\r\n");
    // From now on the kernel refuses every write beyond the first block of a file.
    prlimit(Some(node.pid()), Resource::Fsize, Rlimit { current: Some(4096), maximum: Some(4096) }).expect("a child");
    assert_ne!(node.ask("SET a 2\r\n"), "+OK\r\n");
    assert_eq!(node.exit_code(), Some(1));
    assert!(last_line(&node)["message"].as_str().is_some_and(|text| text.starts_with("the log of core 0 failed")));
}

#[test]
fn a_warning_that_comes_every_second_is_logged_once() {
    let mut node = Single::new();
    let mut command = node.command(&node.with_admin(""));
    command.env("NOTIFY_SOCKET", node.home.path().join("missing"));
    node.spawn(command);
    eventually("it has tried three times", || super::status(node.admin)["history"][2].is_object());
    node.wait_for_line("cannot notify systemd");
    assert_eq!(node.log().matches("cannot notify systemd").count(), 1);
}

/// A shell that runs this line and then becomes the node.
fn in_shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{line}; exec \"$0\" serve --config=node.toml"), PROGRAM]);
    command
}
