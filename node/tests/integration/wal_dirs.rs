//! Logs in directories outside the data directory. Renaming a directory stands for unmounting or swapping a drive.

use crate::support::counter::Counter;
use crate::support::process::output_of;
use raftyard::errors::{Cause, OpenError};
use raftyard::settings::NodeConfig;
use raftyard::{GroupId, Node, ReadMode};
use raftyard_testkit::cluster::{Cluster, group_config, temp_dir};
use raftyard_testkit::{TIMEOUT, eventually};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const GROUPS: std::ops::RangeInclusive<u64> = 1..=8;

/// A host with the drives `a` and `b`.
struct Host(TempDir);

impl Host {
    fn new() -> Host {
        let host = Host(temp_dir());
        ["a", "b"].into_iter().for_each(|drive| fs::create_dir(host.path(drive)).expect("created"));
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).expect("renamed");
    }

    fn copy(&self, flags: &str, from: &str, to: &str) {
        let copied = output_of(Command::new("cp").arg(flags).args([self.path(from), self.path(to)])).expect("cp runs");
        assert!(copied.status.success(), "{copied:?}");
    }

    fn open(&self, data_dir: &str, cores: u16, drives: &[&str]) -> Result<Node, OpenError> {
        let settings = |config: &mut NodeConfig| {
            (config.data_dir, config.cores, config.proposal_timeout) = (self.path(data_dir), cores, TIMEOUT);
            *config = config.clone().with_segment_bytes(256 << 10);
        };
        // All files are on the host, so the node may outlive this cluster.
        Cluster::new(1, |_| |_| Counter::default())
            .with_default_timeouts()
            .with_config(settings)
            .with_options(|options| options.wal_dirs = drives.iter().map(|drive| self.path(drive)).collect())
            .open(1)
    }

    /// Creates the node in `data`, with one command in each group.
    fn fill(&self, cores: u16, drives: &[&str]) {
        let node = self.open("data", cores, drives).expect("startup succeeds");
        for group in GROUPS.map(GroupId) {
            node.create_group(group_config(group, &[1], &[])).wait().expect("created");
            node.group(group).wait_for_leader(Duration::from_secs(60)).expect("the group exists");
            node.group(group).propose("add").wait().expect("applied");
        }
        node.shutdown().expect("the shutdown is clean");
    }

    #[track_caller]
    fn assert_intact(&self, cores: u16, drives: &[&str]) {
        let node = self.open("data", cores, drives).expect("startup succeeds");
        for group in GROUPS.map(GroupId) {
            assert_eq!(
                eventually("a successful read", || node.group(group).read(ReadMode::Index, "").wait().ok()).response,
                "1"
            );
        }
        node.shutdown().expect("the shutdown is clean");
    }

    #[track_caller]
    fn assert_rejected(&self, data_dir: &str, drives: &[&str], words: &[&str]) -> OpenError {
        let error = self.open(data_dir, 2, drives).expect_err("startup must fail");
        let text = error.to_string();
        assert!(words.iter().all(|words| text.contains(words)) && !text.contains('\n'), "{text}");
        error
    }

    /// The numbers of the logs on a drive.
    fn logs(&self, drive: &str) -> Vec<String> {
        let names = fs::read_dir(self.path(drive)).expect("it exists").map(|entry| entry.expect("listed").file_name());
        let mut logs: Vec<_> = names.map(|name| name.to_string_lossy()[.."log-0".len()].to_owned()).collect();
        logs.sort();
        logs
    }
}

#[test]
fn logs_are_spread_over_the_drives_as_the_number_of_cores_changes() {
    let host = Host::new();
    host.fill(2, &["a", "b"]);
    host.assert_intact(3, &["a", "b"]);
    assert_eq!([host.logs("a"), host.logs("b")], [&["log-0", "log-2"][..], &["log-1"]]);
    host.assert_intact(3, &[]);

    host.assert_intact(1, &["a", "b"]);
    assert_eq!(host.logs("a"), ["log-0"]);
    fs::remove_dir(host.path("b")).expect("the drive is empty");
    host.assert_intact(1, &["a"]);
}

#[test]
fn existing_logs_stay_in_the_data_directory() {
    let host = Host::new();
    host.fill(2, &[]);
    host.assert_intact(1, &[]);
    host.assert_intact(2, &["a", "b"]);
    assert_eq!([host.logs("a"), host.logs("b")], [&[][..], &["log-1"]]);
}

#[test]
fn a_missing_swapped_or_foreign_drive_is_rejected() {
    let (host, other, both) = (Host::new(), Host::new(), ["a", "b"]);
    host.fill(2, &both);
    other.fill(2, &both);
    let dangling = ["wal-1 links to", "/b/log-1-", "mount the drive"];

    host.rename("b", "unmounted");
    host.assert_rejected("data", &both, &dangling);
    fs::create_dir(host.path("b")).expect("an empty mount point");
    host.assert_rejected("data", &both, &dangling);
    host.assert_rejected("data", &[], &dangling);
    assert!(host.logs("b").is_empty());

    fs::rename(other.path("b"), host.path("b")).expect("the drive of a node with the same id");
    host.assert_rejected("data", &both, &dangling);
    host.rename("b", "foreign");

    host.rename("a", "b");
    host.rename("unmounted", "a");
    host.assert_rejected("data", &both, &["wal-0 links to", "another drive is mounted"]);
    host.rename("a", "unmounted");
    host.rename("b", "a");
    host.rename("unmounted", "b");

    host.assert_rejected("data", &["a", "foreign"], &["foreign: it contains the log log-1-"]);
    let error = host.assert_rejected("empty", &both, &["a: it contains the log log-0-", "does not belong"]);
    assert_eq!(error.root_cause(), Cause::WrongData);
    host.assert_rejected("empty", &["c"], &["c: there is no such directory"]);
    host.assert_intact(2, &both);
}

#[test]
fn a_copy_of_the_data_directory_cannot_open_logs_that_are_in_use() {
    let host = Host::new();
    let node = host.open("data", 2, &["a", "b"]).expect("startup succeeds");
    host.copy("-a", "data", "copy");
    let error = host.assert_rejected("copy", &[], &["/a/log-0-", "in use"]);
    assert_eq!(error.root_cause(), Cause::InUse);
    node.shutdown().expect("the shutdown is clean");
}

#[test]
fn an_older_copy_of_one_drive_is_rejected() {
    let (host, both) = (Host::new(), ["a", "b"]);
    host.fill(2, &both);
    host.copy("-a", "b", "old");
    host.assert_intact(2, &both);
    host.rename("b", "current");
    host.rename("old", "b");
    host.assert_rejected("data", &both, &["/b/log-1-", "older copy"]);
    let error = host.assert_rejected("data", &[], &["/b/log-1-", "older copy"]);
    assert_eq!(error.root_cause(), Cause::DataLost);

    host.rename("b", "old");
    host.rename("current", "b");
    host.assert_intact(2, &both);
}

#[test]
fn a_crash_while_the_stamps_are_written_does_not_prevent_a_restart() {
    let (host, both) = (Host::new(), ["a", "b"]);
    host.fill(2, &both);
    let unwritten = ["data/wal-1/stamp", "data/stamp"].map(|name| host.path(name));
    let before = fs::read(&unwritten[0]).expect("the log has a stamp");
    // A stamp is either unchanged, or empty because it was being created.
    for content in [&before[..], &[]] {
        host.assert_intact(2, &both);
        unwritten.iter().for_each(|path| fs::write(path, content).expect("written"));
    }
    host.assert_intact(2, &both);
}

#[test]
fn a_log_can_move_into_the_data_directory_and_back() {
    let (host, both) = (Host::new(), ["a", "b"]);
    host.fill(2, &both);
    host.copy("-aL", "data/wal-1", "moved");
    fs::remove_file(host.path("data/wal-1")).expect("the link exists");
    host.rename("moved", "data/wal-1");
    host.assert_intact(2, &[]);

    host.rename("data/wal-1", "b/log-1-moved");
    std::os::unix::fs::symlink(host.path("b/log-1-moved"), host.path("data/wal-1")).expect("linked");
    host.assert_intact(2, &[]);
}

/// The first node has no log in `b`, like a node that is still starting.
#[test]
fn directory_of_a_running_node_is_rejected_even_if_it_has_no_log_yet() {
    let host = Host::new();
    let first = host.open("data", 1, &["a", "b", "a/../b"]).expect("a node may list a directory twice");
    let error = host.open("other", 1, &["b"]).expect_err("the directory is in use");
    assert_eq!(error.root_cause(), Cause::InUse);
    assert!(error.to_string().contains("in use by another node"), "{error}");
    first.shutdown().expect("the shutdown is clean");
    host.open("data", 1, &["a", "b"]).expect("the rejected node has left no log behind");
}

#[test]
fn public_logs_become_private_and_shared_directories_keep_their_mode() {
    let mode = |path: &Path| path.metadata().expect("the path exists").permissions().mode() & 0o777;

    for drives in [&[][..], &["a", "b"]] {
        let host = Host::new();
        host.fill(2, drives);
        fs::write(host.path("data/wal-1/notes.txt"), "").expect("written");
        let chmod = output_of(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(host.path("")));
        assert!(chmod.expect("chmod runs").status.success());

        host.assert_intact(2, drives);
        assert_eq!(mode(&host.path("data/wal-0")), 0o700);
        let shared = ["a", "data", "data/wal-1", "data/wal-1/notes.txt"].map(|name| mode(&host.path(name)));
        assert_eq!(shared, [0o755, 0o755, 0o755, 0o644]);

        let files = fs::read_dir(host.path("data/wal-1")).expect("it exists").map(|file| file.expect("listed").path());
        let segments: Vec<_> = files.filter(|file| file.extension().is_some_and(|ending| ending == "wal")).collect();
        assert!(!segments.is_empty() && segments.iter().all(|segment| mode(segment) == 0o600), "{segments:?}");
    }
}
