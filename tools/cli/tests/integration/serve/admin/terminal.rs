//! `raftyard status`, `completions` and `man`.

use crate::program::PROGRAM;
use crate::serve::harness::{SingleNode, run};
use raftyard_testkit::processes::{ProcessCluster, Signal};
use serde_json::Value;
use std::process::Command;

#[track_caller]
fn assert_fails(arguments: &[&str], code: i32, advice: &str) {
    let (exit_code, _, stderr) = run(arguments);
    assert!(exit_code == Some(code) && stderr.contains(advice) && stderr.lines().count() == 1, "{stderr}");
}

#[test]
fn status_takes_a_port_an_address_or_a_url_and_explains_a_wrong_one() {
    let node = SingleNode::start_with_settings("");
    for admin in [node.admin.port().to_string(), node.admin.to_string(), format!("http://{}/", node.admin)] {
        let (code, printed, _) = run(&["status", &admin]);
        assert!(code == Some(0) && printed.starts_with("Node 1 is ") && printed.contains("1 (this)"), "{printed}");
    }
    let json: Value = serde_json::from_str(&run(&["status", "--json", &node.admin.to_string()]).1).expect("JSON");
    assert_eq!(json["nodes"][0]["address"], node.address.to_string());
    assert_fails(&["status", &node.address.to_string()], 1, "the client port + 20000");
    assert_fails(&["status", "no port"], 2, "HOST:PORT");
}

/// `script` provides the terminal. This also guards against a panic when the logger enables unsupported colours on a
/// terminal.
#[test]
fn watch_redraws_a_terminal_and_outlasts_the_node() {
    let (node, mut terminal) = (SingleNode::start_with_settings(""), ProcessCluster::new());
    let mut command = Command::new("script");
    command.args(["-qfc", &format!("exec '{PROGRAM}' status --watch {}", node.admin), "/dev/null"]);
    terminal.spawn(0, command);
    terminal.wait_for_log(0, "\x1b[H\x1b[JNode 1 is ");
    node.signal(Signal::KILL);
    terminal.wait_for_log(0, "\x1b[H\x1b[Jcannot reach");
}

#[test]
fn the_admin_port_uses_tls_if_configured() {
    let dir = tempfile::tempdir().expect("a directory");
    let [own, other] = ["own", "other"].map(|name| {
        let directory = dir.path().join(name).display().to_string();
        assert_eq!(run(&["certs", "--nodes=1", "--dir", &directory]).0, Some(0));
        directory
    });
    let node = SingleNode::start_with_settings(&format!("tls_dir = '{own}/node-1'\ntls_admin = true"));
    let admin = node.admin.to_string();
    assert_eq!(run(&["status", &admin, "--tls-ca", &own]).0, Some(0));
    assert_fails(&["status", &admin, "--tls-ca", &other], 1, "certificate");
    assert_fails(&["status", &admin], 1, "--tls-ca");
}

#[test]
fn bash_completes_flags_and_every_command_has_a_man_page() {
    let complete = r#"source <("$0" completions bash); COMP_WORDS=(raftyard serve --log-f); COMP_CWORD=2
        _raftyard raftyard --log-f serve; echo "${COMPREPLY[@]}""#;
    let completed = Command::new("bash").args(["-c", complete, PROGRAM]).output().expect("bash");
    assert_eq!(String::from_utf8_lossy(&completed.stdout), "--log-format\n");

    let dir = tempfile::tempdir().expect("a directory");
    let pages = dir.path().join("man1").display().to_string();
    assert_eq!(run(&["man", &pages]).0, Some(0));
    let page = format!("{pages}/raftyard-serve.1");
    assert!(std::fs::read_to_string(&page).expect("a page").contains(r"\-\-log\-format"));
    assert_fails(&["man", &page], 1, "another directory");
}
