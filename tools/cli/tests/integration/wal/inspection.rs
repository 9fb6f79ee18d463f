//! End-to-end tests of `raftyard wal` on the directories of stopped and running nodes, and on corrupt and invalid directories.

use crate::program::PROGRAM;
use crate::scratch_dir;
use raftyard::settings::NodeConfig;
use raftyard::{
    Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId, Responses,
    StateMachine,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;
use tempfile::TempDir;

struct NoopMachine;

impl StateMachine for NoopMachine {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        commands.for_each(|_| responses.push(Vec::new().into()));
    }
}

fn open(dir: &Path) -> Node {
    let config = NodeConfig { node: NodeId(1), data_dir: dir.to_owned(), pin: false, ..NodeConfig::default() };
    NodeBuilder::from_settings(config.with_segment_bytes(256 << 10), Default::default())
        .open(|_: GroupId| NoopMachine)
        .expect("the node starts")
}

fn create(node: &Node, group: u64) {
    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }])
        .expect("the configuration is valid");
    let config = GroupConfig { group: GroupId(group), configuration, preferred_leader: Some(NodeId(1)) };
    node.create_group(config).wait().expect("created");
}

fn propose(node: &Node, group: u64, command: &str) {
    // Proposals are rejected until a leader is elected.
    while node.group(GroupId(group)).propose(command.to_owned()).wait().is_err() {
        std::thread::yield_now();
    }
}

/// Returns the directory of a stopped node that has three groups with ten interleaved commands each.
fn data_dir() -> TempDir {
    let dir = scratch_dir();
    let node = open(dir.path());
    (1..=3).for_each(|group| create(&node, group));
    for number in 0..10 {
        (1..=3).for_each(|group| propose(&node, group, &format!("group {group} command {number}")));
    }
    node.shutdown().expect("no core was lost");
    dir
}

pub(super) fn wal(arguments: &[&str], dir: &Path) -> Output {
    let mut command = Command::new(PROGRAM);
    command.arg("wal").args(arguments).arg(dir).stdin(Stdio::null());
    command.output().expect("the program starts")
}

/// Asserts that the command succeeded with an empty stderr, and returns its stdout.
pub(super) fn succeeded(output: &Output) -> String {
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && stderr.is_empty(), "{}\n{stdout}\n{stderr}", output.status);
    stdout.into_owned()
}

pub(super) fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

pub(super) fn number(value: &Value, pointer: &str) -> u64 {
    value.pointer(pointer).and_then(Value::as_u64).unwrap_or_else(|| panic!("{pointer} in {value:#}"))
}

/// Every file below a directory.
fn files(dir: &Path) -> BTreeSet<PathBuf> {
    let paths = std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("readable").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { BTreeSet::from([path]) }).collect()
}

/// Returns the contents and modification time of every file. The node must be stopped, because it creates and deletes files.
fn content(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
    let changed = |path: &Path| path.metadata().and_then(|metadata| metadata.modified()).expect("the path exists");
    let read = |path: PathBuf| {
        let content = (std::fs::read(&path).expect("readable"), changed(&path));
        (path, content)
    };
    files(dir).into_iter().map(read).collect()
}

#[test]
fn wal_commands_read_a_stopped_node_without_modifying_it() {
    let dir = data_dir();
    let before = content(dir.path());
    let text = succeeded(&wal(&["inspect", "--groups"], dir.path()));
    for expected in
        ["node 1 of cluster 1", "wal-0", "segment-0000000000000001.wal", "in use", "restricted groups", "none"]
    {
        assert!(text.contains(expected), "{expected} in\n{text}");
    }
    assert!(!text.contains("a node is running") && !text.contains("DAMAGED") && !text.contains("CORRUPT"), "{text}");
    let found = json(&wal(&["inspect", "--json", "--groups"], dir.path()));
    assert_eq!((number(&found, "/manifest/node"), number(&found, "/logs/0/groups_count")), (1, 3));
    assert_eq!(found.pointer("/logs/0/clean"), Some(&Value::Bool(true)), "{found:#}");
    // A leader's empty entry and ten commands.
    assert_eq!((number(&found, "/logs/0/groups/2/group"), number(&found, "/logs/0/groups/2/last/index")), (3, 11));

    assert!(succeeded(&wal(&["verify"], dir.path())).contains("wal-0: intact"));
    let verified = json(&wal(&["verify", "--json", "--wal"], &dir.path().join("wal-0")));
    assert_eq!((verified.pointer("/whole"), number(&verified, "/logs/0/entries")), (Some(&Value::Bool(true)), 33));
    assert_eq!(verified.pointer("/manifest"), Some(&Value::Null), "only the log was requested");

    let all = succeeded(&wal(&["dump"], dir.path()));
    let count = |expected: &str| all.lines().filter(|line| line.contains(expected)).count();
    assert_eq!((count("creation"), count("batch sequence")), (3, number(&found, "/logs/0/last") as usize), "{all}");
    let one = succeeded(&wal(&["dump", "--group", "2", "--entries=12", "--json", "--from-seq", "3"], dir.path()));
    let lines: Vec<Value> = one.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert!(lines.iter().all(|line| line.pointer("/group").is_none_or(|group| group == 2)), "{one}");
    let entries: Vec<&Value> =
        lines.iter().filter(|line| line["kind"] == "entry" && line["type"] == "command").collect();
    assert_eq!((entries.len(), &entries[9]["bytes"], &entries[9]["cut"]), (10, &17.into(), &true.into()));
    assert_eq!(entries[9]["data"], "67726f7570203220636f6d6d", "`group 2 comm`");
    assert_eq!(content(dir.path()), before, "nothing was changed");
}

/// Stops the writer thread even if an assertion fails. Otherwise the thread scope would wait forever.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn wal_commands_work_while_the_node_is_running() {
    let dir = scratch_dir();
    let node = open(dir.path());
    (1..=3).for_each(|group| create(&node, group));
    let others = || files(dir.path()).into_iter().filter(|path| !path.to_string_lossy().contains("wal-0"));
    let before: Vec<PathBuf> = others().collect();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Write more than one segment, so that files are created and deleted.
            for number in 0.. {
                propose(&node, number % 3 + 1, &"x".repeat(3000));
                if stop.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
        let stop_guard = StopOnDrop(&stop);
        for _ in 0..5 {
            let text = succeeded(&wal(&["inspect"], dir.path()));
            assert!(
                text.contains("a node is running on this directory")
                    && !text.contains("DAMAGED")
                    && !text.contains("CORRUPT"),
                "{text}"
            );
            assert!(succeeded(&wal(&["verify"], dir.path())).contains("wal-0: intact"));
            let dumped = succeeded(&wal(&["dump", "--json"], dir.path()));
            assert!(
                dumped.lines().all(|line| serde_json::from_str::<Value>(line).is_ok_and(|line| line["kind"] != "gap"))
            );
        }
        drop(stop_guard);
    });
    assert_eq!(before, others().collect::<Vec<_>>(), "the commands must not create files");
    node.shutdown().expect("the node kept running");
    assert!(!succeeded(&wal(&["inspect"], dir.path())).contains("a node is running"));
}

/// Returns the file below `dir` that contains `words`, and the offset of the match.
fn find_in_files(expected: &str, dir: &Path) -> (PathBuf, u64) {
    let matches = content(dir).into_iter().filter_map(|(file, (bytes, _))| {
        let at = bytes.windows(expected.len()).position(|window| window == expected.as_bytes())?;
        Some((file, at as u64))
    });
    matches.min().expect("the command is in the log")
}

#[test]
fn a_flipped_byte_is_found_with_its_batch_and_groups() {
    let dir = data_dir();
    let (file, at) = find_in_files("group 2 command 4", dir.path());
    let segment = OpenOptions::new().write(true).open(&file).expect("a segment");
    segment.write_all_at(b"G", at).expect("written");
    let output = wal(&["verify", "--json"], dir.path());
    assert_eq!(output.status.code(), Some(4));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(stderr, "raftyard wal verify: found corruption (locations: 1, affected logs: 1)\n");
    let found = json(&output);
    let finding = &found["logs"][0]["findings"][0];
    let name = file.file_name().expect("a file").to_string_lossy();
    assert_eq!((&finding["file"], &finding["what"]), (&format!("wal-0/{name}").into(), &"batches".into()), "{found:#}");
    let offset = number(finding, "/offset");
    assert!(offset < at && at - offset < 4096, "batch at {offset}, byte at {at}");
    assert_eq!(
        (&finding["touched"], &finding["lost"]),
        (&serde_json::json!([2]), &serde_json::json!([2])),
        "{found:#}"
    );
    // The dump contains the preceding and following batches, but not the corrupt batch.
    let (first, last) = (number(finding, "/first"), number(finding, "/last"));
    let dumped = succeeded(&wal(&["dump"], dir.path()));
    let has = |sequence: u64| dumped.contains(&format!("batch sequence {sequence} "));
    assert!(first == last && has(first - 1) && !has(first) && has(first + 1), "{dumped}");
    assert!(dumped.contains(&format!("gap offset {offset} bytes 4096")), "{dumped}");
    let text = String::from_utf8_lossy(&wal(&["verify"], dir.path()).stdout).into_owned();
    for expected in [
        &format!("{name} at byte {offset}: batch {first} was durable but is now corrupt or missing"),
        "groups that lost entries: 2;",
    ] {
        assert!(text.contains(expected), "{expected} in\n{text}");
    }
    let text = String::from_utf8_lossy(&wal(&["inspect"], dir.path()).stdout).into_owned();
    assert!(text.contains("restricted groups"), "{text}");

    segment.write_all_at(b"g", at).expect("written");
    assert!(succeeded(&wal(&["verify"], dir.path())).contains("wal-0: intact"));
}

#[test]
fn log_on_a_missing_drive_is_reported_with_the_target_of_its_link() {
    let dir = scratch_dir();
    open(dir.path()).shutdown().expect("the shutdown is clean");
    let log = dir.path().join("wal-0");
    std::fs::remove_dir_all(&log).expect("removed");
    std::os::unix::fs::symlink(dir.path().join("drive/log-0-1"), &log).expect("linked");
    for output in [wal(&["verify"], dir.path()), wal(&["inspect"], dir.path()), wal(&["dump", "--wal"], &log)] {
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{error}");
        assert!(error.contains("drive/log-0-1, which does not exist; mount the drive"), "{error}");
    }
}
