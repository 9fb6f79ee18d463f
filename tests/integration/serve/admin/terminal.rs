//! `raftyard status`, `completions` and `man`.

use super::node::{PROGRAM, Single, run};
use rustix::process::Signal;
use serde_json::Value;
use std::process::Command;

#[track_caller]
fn assert_refused(arguments: &[&str], code: i32, advice: &str) {
    let (ended, _, complaint) = run(arguments);
    assert!(ended == Some(code) && complaint.contains(advice) && complaint.lines().count() == 1, "{complaint}");
}

#[test]
fn status_takes_a_port_an_address_or_a_url_and_explains_a_wrong_one() {
    let node = Single::start("");
    for admin in [node.admin.port().to_string(), node.admin.to_string(), format!("http://{}/", node.admin)] {
        let (code, said, _) = run(&["status", &admin]);
        assert!(code == Some(0) && said.starts_with("Node 1 is ") && said.contains("1 (this)"), "{said}");
    }
    let json: Value = serde_json::from_str(&run(&["status", "--json", &node.admin.to_string()]).1).expect("JSON");
    assert_eq!(json["nodes"][0]["address"], node.clients.to_string());
    assert_refused(&["status", &node.clients.to_string()], 1, "the client port + 20000");
    assert_refused(&["status", "no port"], 2, "HOST:PORT");
}

/// `script` provides the terminal. This also guards against a panic when the logger enables unsupported colours on a
/// terminal.
#[test]
fn watch_redraws_a_terminal_and_outlasts_the_node() {
    let (node, mut terminal) = (Single::start(""), Single::new());
    let mut command = Command::new("script");
    command.args(["-qfc", &format!("exec '{PROGRAM}' status --watch {}", node.admin), "/dev/null"]);
    terminal.spawn(command);
    terminal.wait_for_line("\x1b[H\x1b[JNode 1 is ");
    node.signal(Signal::KILL);
    terminal.wait_for_line("\x1b[H\x1b[Jcannot reach");
}

#[test]
fn the_admin_port_uses_tls_if_configured() {
    let home = tempfile::tempdir().expect("a directory");
    let [own, other] = ["own", "other"].map(|name| {
        let directory = home.path().join(name).display().to_string();
        assert_eq!(run(&["certs", "--nodes=1", "--dir", &directory]).0, Some(0));
        directory
    });
    let node = Single::start(&format!("tls_dir = '{own}/node-1'\ntls_admin = true"));
    let admin = node.admin.to_string();
    assert_eq!(run(&["status", &admin, "--tls-ca", &own]).0, Some(0));
    assert_refused(&["status", &admin, "--tls-ca", &other], 1, "certificate");
    assert_refused(&["status", &admin], 1, "--tls-ca");
}

#[test]
fn bash_completes_flags_and_every_command_has_a_man_page() {
    let complete = r#"source <("$0" completions bash); COMP_WORDS=(raftyard serve --log-f); COMP_CWORD=2
        _raftyard raftyard --log-f serve; echo "${COMPREPLY[@]}""#;
    let completed = Command::new("bash").args(["-c", complete, PROGRAM]).output().expect("bash");
    assert_eq!(String::from_utf8_lossy(&completed.stdout), "--log-format\n");

    let home = tempfile::tempdir().expect("a directory");
    let pages = home.path().join("man1").display().to_string();
    assert_eq!(run(&["man", &pages]).0, Some(0));
    let page = format!("{pages}/raftyard-serve.1");
    assert!(std::fs::read_to_string(&page).expect("a page").contains(r"\-\-log\-format"));
    assert_refused(&["man", &page], 1, "another directory");
}
