//! Backups of a cluster without a majority, compressed archives, and the permissions of both.

use super::RECORD;
use crate::serve::harness::{Cluster, send_to};
use raftyard_testkit::wait_until;
use serde_json::json;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

/// Runs a command, checks its exit code, and returns all that it printed.
fn expect_exit(cluster: &Cluster, line: &str, code: i32) -> String {
    let output = cluster.run(line);
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("the text is UTF-8");
    assert_eq!(output.status.code(), Some(code), "{line}: {printed}");
    printed
}

/// Checks that only the owner can read a directory and the files in it.
fn assert_private(directory: &Path) {
    let files = directory.read_dir().expect("the path exists").map(|entry| entry.expect("an entry").path());
    for path in files.chain([directory.to_owned()]) {
        assert_eq!(path.metadata().expect("the path exists").mode() & 0o077, 0, "{}", path.display());
    }
}

#[test]
fn a_stopped_survivor_is_backed_up_with_its_whole_log_and_restored_from_a_compressed_archive() {
    let mut old = Cluster::start();
    let dir = old.dir().to_owned();
    // Every write needs node 1, because node 3 is down. The log of node 3 lacks all of them.
    old.kill(2);
    old.write_keys();
    assert!(expect_exit(&old, "backup early --data-dir raftyard-1", 1).contains("raftyard-1"));
    (0..2).for_each(|index| old.kill(index));
    let record = std::fs::read(dir.join(RECORD)).expect("the path exists");
    assert!(!expect_exit(&old, "backup saved --data-dir raftyard-3 --data-dir raftyard-1", 0).contains("FORCED"));
    assert_eq!(std::fs::read(dir.join(RECORD)).expect("the path exists"), record);
    assert_private(&dir.join("saved"));

    let mut new = Cluster::new();
    let archive = new.dir().join("saved.tar.gz");
    let packed = Command::new("tar").arg("-czf").arg(&archive).arg("saved").current_dir(&dir).status();
    assert!(packed.expect("the tool is installed").success());
    let bytes = std::fs::read(&archive).expect("the path exists");
    for length in [bytes.len() / 2, bytes.len() - 1] {
        std::fs::write(new.dir().join("short.tar.gz"), &bytes[..length]).expect("written");
        expect_exit(&new, "restore short.tar.gz --check", 4);
    }
    let printed =
        expect_exit(&new, "restore saved.tar.gz --data-dir raftyard-1 --data-dir raftyard-2 --data-dir raftyard-3", 0);
    assert!(printed.contains("from survivors of cluster") && printed.contains(env!("CARGO_PKG_VERSION")), "{printed}");
    ["raftyard-1", "raftyard-1/restore.tmp"].iter().for_each(|name| assert_private(&new.dir().join(name)));
    new.flags.fill(vec!["--replicas=1".to_owned()]);
    (0..3).for_each(|index| new.start_node(index));
    new.assert_has_all_keys(0);

    // With one replica, a survivor has only its share of the groups.
    new.kill(0);
    assert!(expect_exit(&new, "backup part --data-dir raftyard-1", 3).contains("10 groups have no replica"));
    assert!(expect_exit(&new, "restore part --check", 0).contains("incomplete: 10 groups have no replica"));
}

/// Writes a value through whichever of these nodes is the leader.
pub(super) fn set(nodes: &[SocketAddr], value: &str) {
    let request = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
    wait_until("the write is acknowledged", || nodes.iter().any(|node| send_to(node, &request) == "+OK\r\n"));
}

/// Flips a bit in the log record that contains `text`.
pub(super) fn corrupt_log(data_dir: &Path, text: &[u8]) {
    let files = |path: &Path| path.read_dir().into_iter().flatten().map(|entry| entry.expect("an entry").path());
    for path in files(data_dir).flat_map(|log| files(&log)) {
        let mut bytes = std::fs::read(&path).expect("a segment");
        if let Some(offset) = bytes.windows(text.len()).position(|window| window == text) {
            bytes[offset] ^= 1;
            return std::fs::write(path, bytes).expect("written");
        }
    }
    panic!("no log contains the text");
}

#[test]
fn a_backup_of_a_corrupt_log_is_incomplete_unless_another_survivor_has_the_entries() {
    let mut cluster = Cluster::new();
    cluster.flags.fill(vec!["--groups=1".to_owned()]);
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.wait_until_serving();
    // Every write needs nodes 1 and 2. Corruption is detected only in a batch that later batches follow.
    cluster.kill(2);
    for value in ["corrupted", "second", "third", "fourth"] {
        set(&cluster.addresses[..2], value);
    }
    (0..2).for_each(|index| cluster.kill(index));
    let dir = cluster.dir();
    let copied = Command::new("cp").args(["-r", "raftyard-1", "corrupt"]).current_dir(dir).status();
    assert!(copied.expect("the tool is installed").success());
    corrupt_log(&dir.join("corrupt"), b"corrupted");

    let gap = "1 groups may lack acknowledged writes because a log was corrupt (slots 0-16383)";
    assert!(expect_exit(&cluster, "backup short --data-dir corrupt --data-dir raftyard-3", 3).contains(gap));
    assert!(expect_exit(&cluster, "restore short --check", 0).contains(gap));
    expect_exit(&cluster, "backup whole --data-dir corrupt --data-dir raftyard-1", 0);
    assert!(!expect_exit(&cluster, "restore whole --check", 0).contains("incomplete"));
}

#[test]
fn a_backup_also_reports_corruption_that_is_older_than_the_last_checkpoint() {
    let mut cluster = Cluster::new();
    let only_itself = format!("--peers={}", cluster.peers.split(',').next().expect("three nodes"));
    cluster.flags[0] = vec![only_itself, "--groups=1".to_owned(), "--retain-bytes=1000000000".to_owned()];
    cluster.start_node(0);
    set(&cluster.addresses[..1], "corrupted");
    // The log writes a checkpoint after every four segments of 1 MiB.
    (0..200).for_each(|_| set(&cluster.addresses[..1], &"x".repeat(50_000)));
    cluster.kill(0);
    corrupt_log(&cluster.dir().join("raftyard-1"), b"corrupted");
    assert!(expect_exit(&cluster, "backup short --data-dir raftyard-1", 3).contains("because a log was corrupt"));
    expect_exit(&cluster, "restore short --check", 0);
}

#[test]
fn restore_reads_unusual_archives_but_does_not_choose_between_two_backups() {
    let cluster = Cluster::new();
    let dir = cluster.dir();
    for name in ["monday", "tuesday"] {
        let sum = json!({ "bytes": name.len(), "sha1": sha1_smol::Sha1::from(name).digest().to_string() });
        std::fs::create_dir(dir.join(name)).expect("created");
        std::fs::write(dir.join(name).join("group-0.state"), name).expect("written");
        let manifest = json!({ "format": 1, "groups": [sum] }).to_string();
        std::fs::write(dir.join(name).join("backup.json"), manifest).expect("written");
    }
    let pack = |script: &str| {
        let packed = Command::new("sh").args(["-c", &format!("({script}) > archive")]).current_dir(dir).status();
        assert!(packed.expect("the tool is installed").success(), "{script}");
    };
    for script in [
        "tar -czf - monday; head -c 5000 /dev/zero",
        "tar -cf plain monday; head -c 700 plain | gzip; tail -c +701 plain | gzip",
        "tar -czf - monday monday",
    ] {
        pack(script);
        assert!(expect_exit(&cluster, "restore archive --check", 0).contains("1 groups, 6 bytes"), "{script}");
    }
    pack("tar -czf - monday tuesday");
    assert!(expect_exit(&cluster, "restore archive --data-dir data", 1).contains("more than one backup"));
    expect_exit(&cluster, "restore monday --data-dir data", 0);
}
