//! Settings whose meaning depends on the process's environment.

use crate::program::{capture, raftyard};
use crate::serve::harness::SingleNode;
use std::fs;

#[test]
fn a_tilde_means_the_home_directory_unless_a_directory_of_that_name_has_the_data() {
    let mut node = SingleNode::new();
    let (home, literal) = (node.dir().join("home"), node.dir().join("~/data"));
    let mut increment = |data_dir: &str| {
        let mut command = node.command(&node.with_admin(&format!("groups = 1\ndata_dir = '{data_dir}'")));
        command.env("HOME", &home);
        node.spawn(command);
        node.wait_for_log("INFO ready");
        let reply = node.request("INCR starts\r\n");
        node.kill();
        (reply, node.log().contains("is taken literally"))
    };
    // Earlier releases used this directory for `~/data`.
    assert_eq!(increment("./~/data"), (":1\r\n".to_owned(), false));
    fs::create_dir_all(home.join("data")).unwrap();
    assert_eq!(increment("~/data"), (":2\r\n".to_owned(), true));
    fs::rename(&literal, home.join("data")).unwrap();
    fs::create_dir(&literal).unwrap();
    assert_eq!(increment("~/data"), (":3\r\n".to_owned(), false));
}

#[test]
fn a_node_does_not_start_empty_because_of_another_working_directory() {
    let mut node = SingleNode::start_with_settings("groups = 1\ndata_dir = 'data'");
    node.kill();
    let elsewhere = node.dir().join("elsewhere");
    fs::create_dir(&elsewhere).unwrap();

    let (code, _, errors) = capture(&mut raftyard(&elsewhere, "serve --config ../node.toml"));
    assert!(code == Some(2) && errors.contains("the node's data is in \"../data\""), "{errors}");
}

#[test]
fn a_command_reads_password_variables_like_a_node_and_still_accepts_a_password_with_quotes() {
    for password in ["secret", "\"secret\""] {
        let node = SingleNode::start_with_settings(&format!("groups = 1\npassword = '{password}'"));
        fs::write(node.dir().join("password"), format!("{password}\nold\n")).unwrap();
        let preview = |variable: &str, value: &str| {
            let mut command = raftyard(node.dir(), &format!("cluster rebalance --dry-run --target {}", node.address));
            let (code, _, errors) = capture(command.env("HOME", node.dir()).env(variable, value));
            (code, errors.contains(&format!("warning: {variable}")))
        };
        assert_eq!(preview("RAFTYARD_PASSWORD", "\"secret\"\r"), (Some(0), false));
        assert_eq!(preview("RAFTYARD_PASSWORD_FILE", "'~/password'"), (Some(0), true));
        assert_eq!(preview("RAFTYARD_PASSWORD", "\"wrong\""), (Some(1), false));
    }
}

#[test]
fn restore_reads_the_data_directory_variable_and_warns_about_a_comment_in_it() {
    let node = SingleNode::start_with_settings("groups = 1");
    let run = |line: &str, value: &str| {
        let (code, _, errors) = capture(raftyard(node.dir(), line).env("RAFTYARD_DATA_DIR", value));
        (code, errors.contains("seems to end in a comment"))
    };
    for line in
        [&format!("backup saved --target={}", node.address), "restore saved --check", "restore saved --data-dir=a#1"]
    {
        assert_eq!(run(line, "unused"), (Some(0), false), "{line}");
    }
    assert_eq!(run("restore saved", ""), (Some(2), false));
    assert_eq!(run("restore saved", "b # fast disk"), (Some(0), true));
    assert_eq!(["unused", "a#1", "b # fast disk"].map(|name| node.dir().join(name).exists()), [false, true, true]);
}

#[test]
fn every_command_accepts_the_common_notation() {
    let mut node = SingleNode::start_with_settings("groups = 1");
    let (dir, port) = (node.dir().to_owned(), node.address.port());
    let home = dir.join("home");
    fs::create_dir(&home).unwrap();
    let run = |line: &str| capture(raftyard(&dir, line).env("HOME", &home));
    for line in [
        "certs --dir=~/certs --nodes='1,2'",
        &format!("cluster rebalance --timeout=2m --target='{port}'"),
        &format!("backup ~/saved --target={port},"),
        "restore $HOME/saved --data-dir=\"~/restored\"",
    ] {
        let (code, _, errors) = run(line);
        assert_eq!(code, Some(0), "{line}: {errors}");
    }
    assert!(["certs", "saved", "restored"].iter().all(|name| home.join(name).exists()));
    for line in [
        "wal dump ~/missing --entries=1kb",
        "beacon --config=~/missing",
        &format!("partitions '{port}' --token-file=~/missing"),
        &format!("status {port} --tls-ca=~/missing"),
        &format!("bench --target={port} --value-bytes=1kb --popularity=Uniform --tls-ca=~/missing"),
    ] {
        let errors = run(line).2;
        assert!(errors.contains("/home/missing"), "{line}: {errors}");
    }
    node.kill();
    let mut beacon = raftyard(&dir, "beacon");
    beacon.env("HOME", &home).env("NODE_ADDRESS", raftyard_testkit::free_address().to_string());
    beacon.envs([("BROKER_ID", "1"), ("RAFTYARD_DATA_DIR", "~/beacon")]);
    node.spawn(beacon);
    raftyard_testkit::wait_until("the beacon has created its directory", || home.join("beacon").exists());
    assert!(!dir.join("~").exists());
}
