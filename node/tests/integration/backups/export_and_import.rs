//! Exporting groups to files, and creating new groups from those files.

use crate::support::text::{Text, read, write};
use raftyard::entries::LogIndex;
use raftyard::errors::{BackupError, Cause, ControlError, CreateGroupError};
use raftyard::machine::{ApplyThreads, SnapshotSink, SnapshotSource};
use raftyard::requests::MemberChange;
use raftyard::testing::TestCluster;
use raftyard::{
    Bytes, Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReplicaId, Responses, StateMachine,
};
use raftyard_testkit::cluster::{group_config, member};
use raftyard_testkit::{eventually, wait_until};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

const OLD: GroupId = GroupId(1);
const NEW: GroupId = GroupId(2);

/// Creates a single-node group with 500,000 bytes of state, exports it to `path`, and returns the state.
fn export(cluster: &TestCluster, path: &Path, open: fn(&TestCluster, u64) -> Node) -> Bytes {
    let node = [open(cluster, 4)];
    let config = GroupConfig {
        configuration: Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(4) }]).expect("one member"),
        ..group_config(OLD, &[4], &[])
    };
    node[0].create_group(config).wait().expect("created");
    (0..10).for_each(|round| write(&node, OLD, &round.to_string().repeat(50_000)));
    let position = node[0].group(OLD).export(path).wait().expect("written");
    assert_eq!(position.index, LogIndex(11));
    assert_eq!(path.metadata().expect("it exists").mode() & 0o077, 0, "only the owner can access an export");
    let text = read(&node[0], OLD);
    assert_eq!(text.len(), 500_000);
    let [node] = node;
    node.shutdown().expect("the shutdown is clean");
    text
}

/// Checks that an imported state survives a power failure of each node, and reaches a member that joins later.
fn check_import(open: fn(&TestCluster, u64) -> Node) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("group");
    let cluster = TestCluster::new(4);
    let text = export(&cluster, &path, open);
    let config = group_config(NEW, &[1, 2, 3], &[]);
    let mut nodes: Vec<Node> = (1..=3).map(|id| open(&cluster, id)).collect();
    // Only two nodes import. The third receives the state from them.
    for node in &nodes[..2] {
        node.import_group(config.clone(), &path).wait().expect("created");
        node.import_group(config.clone(), &path).wait().expect("the same import may be repeated");
    }
    nodes[2].join_group(NEW, ReplicaId(3)).wait().expect("created");
    for node in &nodes {
        assert_eq!(read(node, NEW), text, "node {}", node.id());
    }
    for id in 1..=3 {
        cluster.lose_power(nodes.remove(0));
        nodes.push(open(&cluster, id));
    }
    write(&nodes, NEW, "!");
    nodes.push(open(&cluster, 4));
    nodes[3].join_group(NEW, ReplicaId(4)).wait().expect("created");
    let newcomer = MemberChange::AddVoter(member(4));
    eventually("a new member", || {
        nodes.iter().find(|node| node.group(NEW).change_membership(vec![newcomer], "").wait().is_ok())
    });
    assert_eq!(read(&nodes[3], NEW), [&text[..], b"!"].concat());
    let later = dir.path().join("later");
    nodes[0].group(NEW).export(&later).wait().expect("written");
    let rejected = nodes[0].import_group(config, &later).wait().expect_err("the group has moved past the first import");
    assert!(matches!(rejected, BackupError::Snapshot(ControlError::HasState)), "{rejected}");
}

#[test]
fn imported_group_starts_with_the_exported_state() {
    check_import(|cluster, id| cluster.open(NodeId(id), |_| Text::default()));
}

#[test]
fn imported_group_with_engines_starts_with_the_exported_state() {
    check_import(|cluster, id| cluster.open(NodeId(id), ApplyThreads::new(2, |_| Ok(Text::default()))));
}

#[test]
fn replica_that_is_cut_off_fails_to_export_until_it_has_all_acknowledged_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("group");
    let cluster = TestCluster::with_settings(3, |builder| builder.snapshot_timeout(Duration::from_secs(2)));
    let mut nodes = Vec::from([1, 2, 3].map(|id| cluster.open(NodeId(id), |_| Text::default())));
    nodes.iter().for_each(|node| node.create_group(cluster.group_of_all(OLD)).wait().expect("created"));

    for cuts_leader in [true, false] {
        write(&nodes, OLD, "before");
        nodes.iter().for_each(|node| drop(read(node, OLD)));
        let leader = eventually("a leader", || nodes[0].group(OLD).status().wait().ok()?.leader);
        let stale = nodes.remove(nodes.iter().position(|node| (node.id() == leader) == cuts_leader).expect("a node"));

        cluster.cut_off(stale.id(), true);
        let propose = |node: &Node| node.group(OLD).propose("after").wait().ok();
        let acknowledged = eventually("a write", || nodes.iter().find_map(propose)).index;

        let error = stale.group(OLD).export(&path).wait().expect_err("the replica lacks a write");
        assert_eq!((error.root_cause(), error.is_retryable(), path.exists()), (Cause::NoLeader, true, false));

        cluster.cut_off(stale.id(), false);
        let exported = eventually("an export", || stale.group(OLD).export(&path).wait().ok());
        assert!(exported.index >= acknowledged);

        std::fs::remove_file(&path).expect("the file exists");
        nodes.push(stale);
    }
}

#[test]
fn export_of_many_groups_waits_only_once_for_a_missing_majority() {
    // Waiting for each group would take ten minutes.
    let groups: Vec<_> = (1..=600).map(GroupId).collect();

    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::with_settings(3, |builder| builder.snapshot_timeout(Duration::from_secs(1)));
    let node = cluster.open(NodeId(1), |_| Text::default());
    node.create_groups(groups.iter().map(|group| cluster.group_of_all(*group)).collect()).wait().expect("created");

    let export = node.export_groups(groups.clone(), dir.path());
    let result = export.wait_timeout(Duration::from_secs(120)).expect("the export ends");
    let Err(BackupError::Groups(failed)) = result else { panic!("{result:?}") };

    assert_eq!(failed.len(), groups.len());
    assert!(failed.iter().all(|(_, error)| matches!(error, BackupError::Snapshot(ControlError::NoMajority))));
}

/// A state machine whose first snapshot does not finish until the flag is cleared.
struct Slow(Text, Option<Arc<AtomicBool>>);

impl StateMachine for Slow {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        StateMachine::apply(&mut self.0, commands, responses);
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Slow(self.0.clone(), self.1.take())))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        StateMachine::restore(&mut self.0)
    }
}

impl SnapshotSource for Slow {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        let Slow(Text(left), blocked) = self;
        let blocked = left.len() == 1 && blocked.as_ref().is_some_and(|blocked| blocked.load(Ordering::Relaxed));
        if blocked { Ok(Some(Bytes::new())) } else { self.0.next(1) }
    }
}

/// Models a periodic backup that takes longer than its period, so that the next backup writes to the same file.
#[test]
fn concurrent_exports_to_one_file_leave_it_intact() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("group");
    let (cluster, blocked) = (TestCluster::new(1), Arc::new(AtomicBool::new(true)));
    let shared = Arc::clone(&blocked);
    let node = [cluster.open(NodeId(1), move |_| Slow(Text::default(), Some(Arc::clone(&shared))))];
    node[0].create_group(cluster.group_of_all(OLD)).wait().expect("created");
    write(&node, OLD, "ab");
    let first = node[0].group(OLD).export(&path);
    wait_until("a partly written file", || dir.path().read_dir().expect("it exists").count() == 1);
    write(&node, OLD, "c");
    node[0].group(OLD).export(&path).wait().expect("written");
    blocked.store(false, Ordering::Relaxed);
    first.wait().expect("written");
    let names = dir.path().read_dir().expect("it exists").map(|entry| entry.expect("it can be read").file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["group"], "nothing else is left");
    node[0].import_group(cluster.group_of_all(NEW), &path).wait().expect("the file is intact");
}

#[test]
fn corrupt_file_is_rejected_and_creates_no_group() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("group");
    let open = |cluster: &TestCluster, id| cluster.open(NodeId(id), |_| Text::default());
    let cluster = TestCluster::new(4);
    export(&cluster, &path, open);
    let intact = std::fs::read(&path).expect("it exists");
    let node = open(&cluster, 1);
    let config = group_config(NEW, &[1], &[]);
    let mut flipped = intact.clone();
    flipped[300_000] ^= 1;
    for corrupt in [
        &flipped[..],
        &intact[..intact.len() - 1],
        &intact[..20],
        b"",
        b"something that is no exported group, and longer",
    ] {
        std::fs::write(&path, corrupt).expect("written");
        let rejected = node.import_group(config.clone(), &path).wait().expect_err("the file is corrupt");
        assert!(matches!(rejected, BackupError::Damaged { .. }), "{rejected}");
    }
    assert!(node.group(NEW).status().wait().is_err(), "no group was created");
    let missing = node.import_group(config, dir.path().join("nowhere")).wait().expect_err("the file does not exist");
    assert!(matches!(missing, BackupError::File { .. }), "{missing}");
}

#[test]
fn preexisting_data_is_rejected_unless_it_is_imported() {
    let (cluster, old) = (TestCluster::new(3), || Text(b"old".to_vec()));
    let engines = ApplyThreads::new(1, move |_| Ok(old()));
    for node in [cluster.open(NodeId(1), move |_| old()), cluster.open(NodeId(2), engines)] {
        let rejected = Err(CreateGroupError::NotEmpty(NEW));
        assert_eq!(node.create_group(cluster.group_of_all(NEW)).wait(), rejected);
        assert_eq!(node.join_group(NEW, ReplicaId(4)).wait(), rejected);
    }
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("old");
    raftyard::backup::export_state(&mut old(), &path).expect("written");
    let nodes = [1, 2, 3].map(|id| cluster.open(NodeId(id), |_| Text::default()));
    let rejected = nodes[0].import_group(TestCluster::new(4).group_of_all(NEW), &path).wait();
    assert!(matches!(rejected, Err(BackupError::Create(CreateGroupError::UnknownNode { .. }))), "{rejected:?}");
    for node in &nodes[..2] {
        node.import_group(cluster.group_of_all(NEW), &path).wait().expect("created");
    }
    write(&nodes, NEW, " and new");
    nodes[2].join_group(NEW, ReplicaId(3)).wait().expect("created");
    assert_eq!(read(&nodes[2], NEW), "old and new");
}

#[test]
fn checked_import_rejects_the_wrong_file_and_then_accepts_the_right_one() {
    let (dir, cluster) = (tempfile::tempdir().expect("a directory"), TestCluster::new(2));
    let [right, wrong] = ["right", "wrong"].map(|text| {
        let path = dir.path().join(text);
        raftyard::backup::export_state(&mut Text(text.into()), &path).expect("written");
        path
    });
    let checksum = raftyard::backup::export_checksum(&right).expect("the file is intact");
    let nodes = [1, 2].map(|id| cluster.open(NodeId(id), |_| Text::default()));
    let import = |node: &Node, path| node.import_group_checked(cluster.group_of_all(NEW), path, checksum).wait();
    let rejected = import(&nodes[1], &wrong).expect_err("the members would differ");
    assert!(rejected.to_string().contains("the same file"), "{rejected}");
    assert_eq!((rejected.root_cause(), rejected.is_retryable()), (Cause::WrongData, false));
    assert!(nodes[1].group(NEW).status().wait().is_err(), "no group was created");
    nodes.iter().for_each(|node| import(node, &right).expect("created"));
    assert!(nodes.iter().all(|node| read(node, NEW) == "right"));
}

#[test]
fn file_replaced_after_validation_is_rejected() {
    let (dir, cluster) = (tempfile::tempdir().expect("a directory"), TestCluster::new(1));
    let path = dir.path().join("group");
    raftyard::backup::export_state(&mut Text(b"old".to_vec()), &path).expect("written");
    let replaced = path.clone();
    let node = cluster.open(NodeId(1), move |_| {
        raftyard::backup::export_state(&mut Text(b"new".to_vec()), &replaced).expect("written");
        Text::default()
    });
    let import = || node.import_group(cluster.group_of_all(NEW), &path).wait();
    assert!(matches!(import(), Err(BackupError::File { .. })));
    import().expect("created");
    assert_eq!(read(&node, NEW), "new");
}

#[test]
fn bulk_export_and_import_work_when_one_node_imports_late() {
    let dir = tempfile::tempdir().expect("a directory");
    let directory = dir.path().join("backups/today");
    let (groups, text) =
        ((1..=30).map(GroupId).collect::<Vec<_>>(), |group: GroupId| format!("{group:?}").repeat(3_000));
    let cluster = TestCluster::new(1);
    let node = [cluster.open(NodeId(1), |_| Text::default())];
    for &group in &groups {
        node[0].create_group(cluster.group_of_all(group)).wait().expect("created");
        write(&node, group, &text(group));
    }
    // Group 98 does not exist, and group 99 has no state yet.
    node[0].join_group(GroupId(99), ReplicaId(2)).wait().expect("created");
    let exported = node[0].export_groups([&[GroupId(98), GroupId(99)], &groups[..]].concat(), &directory).wait();
    let Err(BackupError::Groups(failed)) = exported else { panic!("{exported:?}") };
    assert!(failed.iter().map(|(group, _)| group.0).eq([98, 99]), "{failed:?}");
    for other in ["group-31.state.1.part", "group-032.state", "group-33.txt"] {
        std::fs::write(directory.join(other), "").expect("written");
    }
    assert_eq!(raftyard::backup::exported_groups(&directory).expect("it exists"), groups);

    let cluster = TestCluster::new(3);
    let nodes = [1, 2, 3].map(|id| cluster.open(NodeId(id), ApplyThreads::new(1, |_| Ok(Text::default()))));
    let import =
        |node: &Node| node.import_groups(groups.iter().map(|group| cluster.group_of_all(*group)).collect(), &directory);
    for imported in [import(&nodes[0]), import(&nodes[1])] {
        imported.wait().expect("created");
    }
    groups.iter().for_each(|group| write(&nodes, *group, "!"));
    import(&nodes[2]).wait().expect("created");
    for group in groups {
        assert!(nodes.iter().all(|node| read(node, group) == text(group) + "!"), "group {group}");
    }
}

#[test]
fn export_to_a_path_without_a_file_name_is_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(dir.path().join("below")).expect("created");
    let cluster = TestCluster::new(1);
    let node = [cluster.open(NodeId(1), |_| Text::default())];
    node[0].create_group(cluster.group_of_all(OLD)).wait().expect("created");
    write(&node, OLD, "x");
    let result = node[0].group(OLD).export(dir.path().join("below/..")).wait_timeout(Duration::from_secs(10));
    assert!(matches!(result, Ok(Err(BackupError::File { .. }))), "{result:?}");
}

#[test]
fn failed_exports_free_their_berths() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(1);
    let node = [cluster.open(NodeId(1), |_| Text::default())];
    node[0].create_group(cluster.group_of_all(OLD)).wait().expect("created");
    write(&node, OLD, "x");
    for _ in 0..5 {
        let rejected = node[0].group(OLD).export(dir.path().join("nowhere/group")).wait();
        assert!(matches!(rejected, Err(BackupError::File { .. })), "{rejected:?}");
    }
    node[0].group(OLD).export(dir.path().join("group")).wait().expect("written");
}

/// A large state takes thousands of requests, so on a busy node some request will find the mailbox full.
#[test]
fn export_and_import_wait_while_the_mailbox_is_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let old = dir.path().join("old");
    raftyard::backup::export_state(&mut Text(b"old".to_vec()), &old).expect("written");
    let (cluster, gate, blocking) = (TestCluster::new(1), Arc::new(Barrier::new(2)), GroupId(3));
    let shared = Arc::clone(&gate);
    let node = [cluster.open(NodeId(1), move |group| {
        if group == blocking {
            shared.wait();
            shared.wait();
        }
        Text::default()
    })];
    node[0].create_group(cluster.group_of_all(OLD)).wait().expect("created");
    write(&node, OLD, "x");
    drop(node[0].create_group(cluster.group_of_all(blocking)));
    gate.wait();
    while node[0].group(OLD).first_index().wait_timeout(Duration::ZERO).is_err() {}
    let moment = Duration::from_millis(200);
    let exported = node[0].group(OLD).export(dir.path().join("group")).wait_timeout(moment);
    let imported = node[0].import_group(cluster.group_of_all(NEW), old).wait_timeout(moment);
    gate.wait();
    exported.expect_err("the request waits for the mailbox").wait().expect("written");
    imported.expect_err("the request waits for the mailbox").wait().expect("created");
}

#[test]
fn group_fails_if_its_state_machine_has_foreign_data_after_a_restart() {
    let cluster = TestCluster::new(1);
    let node = [cluster.open(NodeId(1), |_| Text::default())];
    node[0].create_group(cluster.group_of_all(NEW)).wait().expect("created");
    write(&node, NEW, "new");
    drop(node);
    let node = cluster.open(NodeId(1), |_| Text(b"old".to_vec()));
    let failure = node
        .group(NEW)
        .status()
        .wait()
        .expect("the group exists")
        .failure
        .expect("the replica would differ from the others");
    assert!(failure.reason.contains("delete that data"), "{}", failure.reason);
}
