//! After data loss on a node's disk, its peers re-replicate its replicas without operator action.

use crate::cluster::{Cluster, GROUP, eventually, member, read};
use raftyard::{CreateGroupError, MemberChange, NodeId, ReadMode, ReplicaId, RoleName};
use std::fs;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: usize = 4096;

/// Zeroes all but the last batch in the newest segment of a stopped node. That batch proves that the earlier batches were
/// durable.
fn spoil_all_but_the_last_batch(node: &Path) {
    let mut segments: Vec<_> =
        fs::read_dir(node.join("wal-0")).expect("a log").map(|f| f.expect("a file").path()).collect();
    segments.retain(|file| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("segment-")));
    segments.sort();
    // The log may already have prepared its next segment, which has no batch.
    let has_batch = |file: &&PathBuf| fs::read(file).expect("read")[2 * BLOCK_BYTES..].starts_with(b"RYBT");
    let last = segments.iter().rfind(has_batch).expect("a segment");
    let mut bytes = fs::read(last).expect("read");
    let batches = bytes.chunks_exact(BLOCK_BYTES).skip(2).map(|block| block.starts_with(b"RYBT"));
    let end = 2 + batches.clone().rposition(|is_batch| is_batch).expect("a batch");
    assert!(batches.filter(|is_batch| *is_batch).count() > 3, "there is something to lose");
    bytes[2 * BLOCK_BYTES..end * BLOCK_BYTES].fill(0);
    fs::write(last, bytes).expect("written");
}

#[test]
fn node_that_lost_its_log_is_repaired_automatically() {
    let mut cluster = Cluster::new(3, false);
    cluster.create(3);
    let leader = cluster.leader();
    let lost = if leader == 3 { 2 } else { 3 };
    for _ in 0..20 {
        cluster.group(leader).propose("x").wait().expect("applied");
    }
    cluster.nodes.remove(&NodeId(lost)).expect("it runs").shutdown().expect("no core was lost");
    spoil_all_but_the_last_batch(&cluster.dir.path().join(format!("node-{lost}")));
    let written = read(&cluster.group(leader), ReadMode::Index);

    cluster.open(NodeId(lost));
    // Rejoining under the old replica id must fail, because the replica could vote again without knowing its earlier votes.
    let joined = cluster.nodes[&NodeId(lost)].join_group(GROUP, ReplicaId(lost)).wait();
    assert!(matches!(joined, Err(CreateGroupError::Forgetful { .. } | CreateGroupError::Exists(_))), "{joined:?}");
    let status = eventually("new replica that votes", || {
        let status = cluster.group(lost).status().wait().ok()?;
        status.configuration.is_voter(status.replica).then_some(status)
    });
    assert!(status.replica > ReplicaId(3) && status.role != RoleName::Lost, "{status:?}");
    let members = status.configuration;
    assert_eq!((members.voters().count(), members.member_index(ReplicaId(lost))), (3, None));
    assert!(read(&cluster.group(lost), ReadMode::Follower) >= written, "its peers gave it everything");
    // The repaired replica and the leader form a majority without the other follower.
    let other = 6 - leader - lost;
    cluster.nodes.remove(&NodeId(other)).expect("it runs").shutdown().expect("no core was lost");
    cluster.leader();
}

#[test]
fn add_voter_when_caught_up_promotes_the_learner_automatically() {
    let cluster = Cluster::new(4, false);
    cluster.create(3);
    let group = cluster.group(cluster.leader());
    for _ in 0..200 {
        group.propose("x").wait().expect("applied");
    }
    cluster.nodes[&NodeId(4)].join_group(GROUP, ReplicaId(4)).wait().expect("created");
    group.change_membership(vec![MemberChange::AddVoterWhenCaughtUp(member(4))], "more").wait().expect("a learner");
    eventually("fourth voter", || {
        let members = group.status().wait().ok()?.configuration;
        members.is_voter(ReplicaId(4)).then_some(())
    });
}
