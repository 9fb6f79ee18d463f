//! Who can read the files that a node creates.

use crate::program::PROGRAM;
use crate::serve::harness::SingleNode;
use raftyard_testkit::processes::Signal;
use raftyard_testkit::{free_address, wait_until};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// All files below a directory that are not empty.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = directory.read_dir().expect("a directory").map(|entry| entry.expect("an entry").path());
    let below = entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] });
    below.filter(|path| path.metadata().expect("the path exists").len() > 0).collect()
}

#[test]
fn only_the_owner_can_read_new_data_and_older_readable_logs_cause_a_warning() {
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
        node.log().contains("chmod 700")
    };
    assert!(!serve_once(&mut node, "umask 0"));
    let data = node.dir().join("data");
    let created = files(&data);
    assert!(["beacon", "wal-0"].iter().all(|name| created.iter().any(|file| file.starts_with(data.join(name)))));
    for path in created.iter().chain([&data]) {
        assert_eq!(path.metadata().expect("the path exists").mode() & 0o077, 0, "{path:?}");
    }
    assert!(serve_once(&mut node, "chmod -R a+rX data"));
}
