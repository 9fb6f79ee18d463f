//! Who can read the files that a node creates.

use crate::program::{PROGRAM, capture, raftyard};
use crate::serve::harness::{SingleNode, http};
use raftyard_testkit::processes::Signal;
use raftyard_testkit::{free_address, wait_until};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

/// All directories and all files that are not empty, below a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = directory.read_dir().expect("a directory").map(|entry| entry.expect("an entry").path());
    let below = entries.flat_map(|path| if path.is_dir() { [files(&path), vec![path]].concat() } else { vec![path] });
    below.filter(|path| path.is_dir() || path.metadata().expect("the path exists").len() > 0).collect()
}

fn is_private(path: &Path) -> bool {
    path.metadata().expect("the path exists").mode() & 0o077 == 0
}

#[test]
fn only_the_owner_can_read_the_data_directory_unless_it_is_shared() {
    let mut node = SingleNode::new();
    let beacon = free_address();
    node.write_settings(&format!(
        "admin = 'off'\ngroups = 2\ndata_dir = 'data'\n[beacon]\nid = 1\naddress = '{beacon}'"
    ));
    let serve_once = |node: &mut SingleNode, preparation: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{preparation}; exec \"$0\" serve --config=node.toml"), PROGRAM]);
        node.spawn(command);
        wait_until("the node accepts writes", || node.request("SET a 1\r\n") == "+OK\r\n");
        node.signal(Signal::TERM);
        assert_eq!(node.exit_code(), Some(0));
    };
    serve_once(&mut node, "umask 0; mkdir -p data/beacon");
    let data = node.dir().join("data");
    let created = files(&data);
    assert!(["beacon", "wal-0"].iter().all(|name| created.iter().any(|file| file.starts_with(data.join(name)))));
    for path in created.iter().chain([&data]) {
        assert!(is_private(path), "{path:?}");
    }

    serve_once(&mut node, "chmod -R a+rX data");
    assert!(is_private(&data));

    serve_once(&mut node, "mkdir data/other-program; chmod -R a+rX data");
    assert!(!is_private(&data) && is_private(&data.join("wal-0")));
}

#[test]
fn only_the_owner_can_read_backups_and_certificates() {
    let mut node = SingleNode::start_with_settings("groups = 1");
    let dir = node.dir().to_owned();
    let check = |name: &str, line: &str| {
        std::fs::create_dir(dir.join(name)).expect("created");
        std::fs::set_permissions(dir.join(name), PermissionsExt::from_mode(0o755)).expect("changed");

        let (code, _, errors) = capture(&mut raftyard(&dir, line));
        assert!(code == Some(0) && is_private(&dir.join(name)), "{line}: {errors}");
    };

    check("saved", &format!("backup saved --target {}", node.address));
    check("restored", "restore saved --data-dir restored");
    node.kill();
    check("rescued", "backup rescued --data-dir raftyard-1");

    assert_eq!(capture(&mut raftyard(&dir, "certs")).0, Some(0));
    assert!(is_private(&dir.join("certs")) && is_private(&dir.join("certs/node-1")));
}

#[test]
fn the_admin_port_shows_no_keys_or_values() {
    let node = SingleNode::start_with_settings("groups = 1");
    let replies = node.request("SET s3cret s3cret\r\nINCR s3cret\r\nEVAL \"error(KEYS[1])\" 1 s3cret\r\n");
    assert!(replies.starts_with("+OK\r\n-ERR") && replies.contains("s3cret"), "{replies}");
    let samples = || super::status(node.admin)["history"].as_array().map_or(0, Vec::len);
    let before = samples();
    wait_until("the node has sampled the requests", || samples() > before + 1);

    for path in ["/", "/status.json", "/metrics", "/readyz", "/livez"] {
        let response = format!("{:?}", http::get(node.admin, path));
        assert!(response.contains("200") && !response.contains("s3cret"), "{path}: {response}");
    }
}
