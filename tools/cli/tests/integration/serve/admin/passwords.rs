//! The client password, the admin password, their rotation, and the warnings about unprotected ports.

use crate::serve::harness::{SingleNode, run};
use raftyard_testkit::processes::Signal;
use raftyard_testkit::wait_until;
use std::fs;

/// Starts a node whose settings may refer to the given files.
fn start(files: &[(&str, &str)], settings: &str) -> SingleNode {
    let mut node = SingleNode::new();
    files.iter().for_each(|(name, text)| fs::write(node.dir().join(name), text).expect("a file"));
    node.spawn(node.command(&node.with_admin(&format!("groups = 2\n{settings}"))));
    node.wait_for_log("INFO ready");
    node
}

fn accepts(node: &SingleNode, password: &str) -> bool {
    node.request(&format!("AUTH {password}\r\n")) == "+OK\r\n"
}

/// Runs an operator command with one password file. Returns its exit code and its standard error.
fn run_operator_command(node: &SingleNode, command: &[&str], flag: &str, file: &str) -> (Option<i32>, String) {
    let (target, file) = (node.address.to_string(), node.dir().join(file));
    let (code, _, stderr) = run(&[command, &["--target", &target, flag, &file.to_string_lossy()]].concat());
    (code, stderr)
}

#[test]
fn admin_operations_need_the_admin_password_and_are_logged_with_their_source() {
    let files = [("app", "app-secret"), ("root", "root-secret"), ("wrong", "guess")];
    let node = start(&files, "password_file = 'app'\nadmin_password_file = 'root'");
    for request in [
        r#"{"change":{"remove":{"node":1}}}"#,
        r#"{"force":{"place":0}}"#,
        r#"{"recreate":{"place":0}}"#,
        r#"{"export_group":{"group":1}}"#,
        r#"{"read":{"export":1,"offset":1}}"#,
    ] {
        let replies = node.request(&format!("AUTH app-secret\r\nRAFTYARD '{request}'\r\n"));
        assert!(replies.starts_with("+OK\r\n-REFUSED this operation requires the admin password"), "{replies}");
    }
    assert_eq!(run_operator_command(&node, &["cluster", "status"], "--password-file", "app").0, Some(0));

    let directory = node.dir().join("backup");
    let backup = ["backup", &*directory.to_string_lossy()];
    for (flag, file, expected) in
        [("--password-file", "app", "requires the admin password"), ("--admin-password-file", "wrong", "is wrong")]
    {
        let (code, stderr) = run_operator_command(&node, &backup, flag, file);
        assert!(code == Some(1) && stderr.contains(expected), "{stderr}");
    }
    let (code, stderr) = run_operator_command(&node, &backup, "--admin-password-file", "root");
    assert_eq!(code, Some(0), "{stderr}");

    for (message, request) in [("WARN admin operation denied", "force"), ("INFO admin operation", "export")] {
        let is_entry = |line: &str| line.contains(&format!("{message} source=127.0.0.1:")) && line.contains(request);
        wait_until(message, || node.log().lines().any(is_entry));
    }
    assert!(!node.log().contains("-secret"));
}

#[test]
fn a_request_cannot_put_line_breaks_or_terminal_escapes_into_the_audit_log() {
    let node = start(&[], "admin_password = 'secret'");
    node.request(concat!(r#"RAFTYARD '{"change":{"add":{"address":"a\n\u0085\u2028\u009b\u007fb"}}}'"#, "\r\n"));
    node.wait_for_log("admin operation denied");
    wait_until("the line is complete", || node.log().contains("b\"}}}"));
    assert!(node.log().contains(r"a\n\u{85}\u{2028}\u{9b}\u{7f}b"), "{}", node.log());
}

#[test]
fn two_passwords_are_valid_during_a_rotation_and_a_reload_never_removes_the_last() {
    let files = [("current", "old"), ("alternate", "")];
    let node = start(&files, "password_file = 'current'\nalternate_password_file = 'alternate'");
    assert!(accepts(&node, "old") && !accepts(&node, "new") && !accepts(&node, "''"));
    let write = |name, text| fs::write(node.dir().join(name), text).expect("a file");

    write("alternate", "new");
    node.signal(Signal::HUP);
    wait_until("the new password is valid", || accepts(&node, "new"));
    assert!(accepts(&node, "old"));
    assert_eq!(run_operator_command(&node, &["cluster", "status"], "--password-file", "alternate").0, Some(0));

    write("current", "new");
    write("alternate", "");
    node.signal(Signal::HUP);
    wait_until("the old password is invalid", || !accepts(&node, "old"));

    write("node.toml", "");
    node.signal(Signal::HUP);
    node.wait_for_log("no settings were reloaded: the new settings have no password");
    assert!(node.request("GET k\r\n").starts_with("-NOAUTH") && accepts(&node, "new"));
}

#[test]
fn settings_that_have_no_effect_are_named_in_warnings() {
    let node = start(&[("file", "from-file")], "password = 'ignored'\npassword_file = 'file'");
    node.wait_for_log("password_file overrides another setting that has a different password");
    assert!(accepts(&node, "from-file") && !accepts(&node, "ignored"));

    node.write_settings("password_file = 'file'\ntls_dir = 'certs'\ntls_clients = true");
    node.signal(Signal::HUP);
    node.wait_for_log("tls_clients has changed, but the new value takes effect only after a restart");
}

#[test]
fn a_node_with_a_password_names_the_ports_that_the_password_does_not_protect() {
    let node = start(&[], "password = 'secret'\ncores = 2");
    node.wait_for_log(&format!("the replication port 127.0.0.1:{} accepts", node.replication));
    node.wait_for_log(&format!("the admin port {} has no authentication: any user of this host", node.admin));
}

#[test]
fn command_line_errors_do_not_print_passwords() {
    for arguments in [
        &["serve", "--password", "two", "s3cret"][..],
        &["serve", "--password", "--s3cret"],
        &["serve", "--password-file", "s3cret"],
        &["cluster", "status", "--password-file", "s3cret"],
        &["cluster", "status", "--target", "redis://:s3cret@localhost:1"],
    ] {
        let (code, _, stderr) = run(arguments);
        assert!(code == Some(2) && !stderr.is_empty() && !stderr.contains("s3cret"), "{stderr}");
    }
    assert!(run(&["serve", "--password", "a", "--cors", "1"]).2.contains("--cors"), "a typing error is still shown");
}
