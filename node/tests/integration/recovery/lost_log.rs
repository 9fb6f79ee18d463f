//! After data loss on a node's disk, its peers re-replicate its replicas without operator action.

use crate::support::counter::members;
use crate::support::durable_sum::DurableSum;
use crate::support::single_group::{GROUP, counters, create_group, read};
use raftyard::errors::CreateGroupError;
use raftyard::machine::ApplyThreads;
use raftyard::status::RoleName;
use raftyard::{GroupConfig, ReadMode, ReplicaId};
use raftyard_testkit::cluster::Cluster;
use raftyard_testkit::{eventually, wait_until};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const BLOCK_BYTES: usize = 4096;

/// Zeroes all but the last batch in the newest segment of a stopped node. That batch proves that the earlier batches were
/// durable.
fn corrupt_all_but_the_last_batch(node: &Path) {
    let mut segments: Vec<_> =
        fs::read_dir(node.join("wal-0")).expect("a log").map(|f| f.expect("a file").path()).collect();
    segments.retain(|file| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("segment-")));
    segments.sort();
    // The log may already have prepared its next segment, which has no batch.
    let has_batch = |file: &&PathBuf| fs::read(file).expect("read")[2 * BLOCK_BYTES..].starts_with(b"RYBT");
    let last = segments.iter().rfind(has_batch).expect("a segment");
    let mut bytes = fs::read(last).expect("read");
    let batches = bytes.as_chunks::<BLOCK_BYTES>().0.iter().skip(2).map(|block| block.starts_with(b"RYBT"));
    let end = 2 + batches.clone().rposition(|is_batch| is_batch).expect("a batch");
    assert!(batches.filter(|is_batch| *is_batch).count() > 3, "there is something to lose");
    bytes[2 * BLOCK_BYTES..end * BLOCK_BYTES].fill(0);
    fs::write(last, bytes).expect("written");
}

#[test]
fn node_that_lost_its_log_is_repaired_automatically() {
    let mut cluster = counters(3).with_stable_leaders().started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let lost = if leader == 3 { 2 } else { 3 };
    for _ in 0..20 {
        cluster.group(leader, GROUP).propose("x").wait().expect("applied");
    }
    cluster.stop(lost);
    corrupt_all_but_the_last_batch(&cluster.config(lost).data_dir);
    let written = read(&cluster.group(leader, GROUP), ReadMode::Index);

    cluster.start(lost);
    // Rejoining under the old replica id must fail, because the replica could vote again without knowing its earlier votes.
    let joined = cluster.node(lost).join_group(GROUP, ReplicaId(lost)).wait();
    assert!(matches!(joined, Err(CreateGroupError::Forgetful { .. } | CreateGroupError::Exists(_))), "{joined:?}");
    let status = eventually("a new replica that votes", || {
        let status = cluster.group(lost, GROUP).status().wait().ok()?;
        status.configuration.is_voter(status.replica).then_some(status)
    });
    assert!(status.replica > ReplicaId(3) && status.role != RoleName::Lost, "{status:?}");
    let members = status.configuration;
    assert_eq!((members.voters().count(), members.member_index(ReplicaId(lost))), (3, None));
    assert!(read(&cluster.group(lost, GROUP), ReadMode::Follower) >= written, "the replica has all writes");
    // The repaired replica and the leader form a majority without the other follower.
    let other = 6 - leader - lost;
    cluster.stop(other);
    cluster.leader(GROUP);
}

/// A node that has lost data once creates its replicas automatically, and normally continues with its engines' data.
#[test]
fn data_that_a_removal_has_left_behind_never_joins_a_new_group_with_the_same_id() {
    // These engines do not implement `destroy`.
    let disks: Arc<[(DurableSum, AtomicUsize); 3]> = Arc::default();
    let shared = Arc::clone(&disks);
    let engines = move |node: u64| {
        let disks = Arc::clone(&shared);
        ApplyThreads::new(1, move |_| {
            let (disk, openings) = &disks[node as usize - 1];
            openings.fetch_add(1, Ordering::Relaxed);
            Ok(disk.clone())
        })
    };
    let mut cluster = Cluster::new(3, engines).with_stable_leaders().started();
    let write = |cluster: &Cluster, command: &'static str| {
        let leader = cluster.group(cluster.leader(GROUP), GROUP);
        (0..20).for_each(|_| drop(leader.propose(command).wait().expect("applied")));
    };

    create_group(&cluster, 3);
    write(&cluster, "x");
    let lost = if cluster.leader(GROUP) == 3 { 2 } else { 3 };
    cluster.stop(lost);
    corrupt_all_but_the_last_batch(&cluster.config(lost).data_dir);
    cluster.start(lost);

    let replica = cluster.group(lost, GROUP);
    let sum = || replica.read(ReadMode::Follower, "").wait().ok().map(|answer| answer.response);
    eventually("the repair", sum);

    cluster.nodes().for_each(|node| node.remove_group_anyway(GROUP).wait().expect("the group exists"));
    let (leftover, openings) = &disks[lost as usize - 1];
    openings.store(0, Ordering::Relaxed);
    for node in [1, 5 - lost] {
        disks[node as usize - 1].0.set(Default::default());
        let config = GroupConfig { group: GROUP, ..members([11, 12, 13]) };
        cluster.node(node).create_group(config).wait().expect("the group is new");
    }
    write(&cluster, "yy");
    write(&cluster, "yy");

    wait_until("repeated attempts to create the replica", || {
        assert_eq!(sum(), None, "the replica serves with the data of the old group");
        openings.load(Ordering::Relaxed) >= 4
    });

    leftover.set(Default::default());
    let expected = eventually("a read", || cluster.group(1, GROUP).read(ReadMode::Follower, "").wait().ok()).response;
    assert_eq!(eventually("a new replica", sum), expected);
}
