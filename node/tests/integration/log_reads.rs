//! Reading the log through the API: by range, and by following entries as they commit.

use crate::cluster::{Cluster, GROUP, eventually, member};
use raftyard::{
    Bytes, CoreId, EntriesError, EntryContent, GroupHandle, LogEntry, LogIndex, MemberChange, NodeId, ReplicaId,
    Unavailable,
};

fn command(entry: &LogEntry) -> Option<&Bytes> {
    if let EntryContent::Command(data) = &entry.content { Some(data) } else { None }
}

fn all(group: &GroupHandle, first: u64) -> Result<Vec<LogEntry>, EntriesError> {
    let (mut read, mut next) = (Vec::new(), LogIndex(first));
    loop {
        let entries = group.entries(next.., usize::MAX).wait()?;
        let Some(last) = entries.last() else { return Ok(read) };
        next = last.index.next();
        read.extend(entries);
    }
}

#[test]
fn log_is_identical_on_all_members_and_after_a_restart() {
    let mut cluster = Cluster::retaining(3, false, 1 << 20);
    cluster.create(3);
    let leader = cluster.group(cluster.leader());
    // Write more than fits into one response.
    let large = vec![7; 200_000];
    for _ in 0..9 {
        leader.propose(large.clone()).wait().expect("applied");
    }
    let read = all(&leader, 1).expect("nothing is compacted");
    assert!(read.iter().enumerate().all(|(place, entry)| entry.index.0 == place as u64 + 1));
    assert_eq!(read.iter().filter_map(command).filter(|data| data[..] == large).count(), 9);
    for node in [1, 2, 3] {
        let same = || all(&cluster.group(node), 1).ok().filter(|entries| entries.len() >= read.len());
        assert_eq!(eventually("the same log", same)[..read.len()], read);
    }
    for node in [1, 2, 3].map(NodeId) {
        cluster.nodes.remove(&node).expect("it runs").shutdown().expect("no core was lost");
    }
    [1, 2, 3].map(NodeId).into_iter().for_each(|node| cluster.open(node));
    // After the restart, the entries must be read from disk.
    let back = || all(&cluster.group(2), 1).ok().filter(|entries| entries.len() >= read.len());
    assert_eq!(eventually("the log of before", back)[..read.len()], read);
}

#[test]
fn follow_yields_each_entry_once_while_the_group_moves() {
    let cluster = Cluster::with_two_cores(3);
    cluster.create(3);
    let leader = cluster.leader();
    let node = &cluster.nodes[&NodeId(leader % 3 + 1)];
    let mut follows = node.group(GROUP).follow(LogIndex(1));
    let writer = cluster.group(leader);
    let written = std::thread::spawn(move || {
        for number in 0..300_u32 {
            writer.propose(number.to_le_bytes().to_vec()).wait().expect("applied");
        }
    });
    let mut seen = Vec::new();
    while seen.len() < 300 {
        let position = follows.position();
        let entry = follows.wait().expect("it is on this node");
        assert_eq!(entry.index, position);
        if let Some(Ok(number)) = command(&entry).map(|data| <[u8; 4]>::try_from(&data[..])) {
            seen.push(u32::from_le_bytes(number));
            if seen.len() % 100 == 50 {
                let to = CoreId((node.core_of(GROUP).0 + 1) % node.cores());
                node.move_group(GROUP, to).wait().expect("it moves");
            }
        }
    }
    written.join().expect("all were applied");
    assert!(seen.iter().copied().eq(0..300));
}

#[test]
fn entries_include_membership_changes_and_report_compaction() {
    let cluster = Cluster::new(3, false);
    cluster.create(3);
    let group = cluster.group(cluster.leader());
    let change = || group.change_membership(vec![MemberChange::Demote(ReplicaId(3))], "why").wait().ok();
    let changed = eventually("a change of members", change);
    let entry = group.entries(changed.index..=changed.index, 0).wait().expect("it is here").remove(0);
    let EntryContent::Membership { configuration, context } = entry.content else { panic!("{:?}", entry.content) };
    assert_eq!((configuration.voters().count(), context), (2, Bytes::from_static(b"why")));
    assert!(configuration.members().contains(&member(3)));
    group.compact(changed.index).wait().expect("compacted");
    let compacted = Err(EntriesError::Compacted { first: changed.index.next() });
    assert_eq!(group.entries(.., 0).wait(), compacted);
    assert_eq!(group.follow(changed.index).wait().map(|entry| vec![entry]), compacted);
    let gone = cluster.nodes[&NodeId(1)].group(raftyard::GroupId(99)).entries(.., 0).wait();
    assert_eq!(gone, Err(Unavailable::NoSuchGroup.into()));
}
