//! Reading the log through the API: by range, and by following entries as they commit.

use crate::support::single_group::{GROUP, counters, create_group};
use raftyard::cores::CoreId;
use raftyard::entries::{EntryContent, LogEntry, LogIndex};
use raftyard::errors::{EntriesError, Unavailable};
use raftyard::requests::MemberChange;
use raftyard::{Bytes, GroupHandle, ReplicaId};
use raftyard_testkit::cluster::member;
use raftyard_testkit::eventually;

fn command(entry: &LogEntry) -> Option<&Bytes> {
    if let EntryContent::Command(data) = &entry.content { Some(data) } else { None }
}

fn all_entries(group: &GroupHandle, first: u64) -> Result<Vec<LogEntry>, EntriesError> {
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
    let mut cluster = counters(3).with_config(|config| config.retain_entries = 1 << 20).with_stable_leaders().started();
    create_group(&cluster, 3);
    let leader = cluster.group(cluster.leader(GROUP), GROUP);
    // Write more than fits into one response.
    let large = vec![7; 200_000];
    for _ in 0..9 {
        leader.propose(large.clone()).wait().expect("applied");
    }
    let read = all_entries(&leader, 1).expect("nothing is compacted");
    assert!(read.iter().enumerate().all(|(offset, entry)| entry.index.0 == offset as u64 + 1));
    assert_eq!(read.iter().filter_map(command).filter(|data| data[..] == large).count(), 9);
    for node in [1, 2, 3] {
        let same = || all_entries(&cluster.group(node, GROUP), 1).ok().filter(|entries| entries.len() >= read.len());
        assert_eq!(eventually("the same log", same)[..read.len()], read);
    }
    cluster.stop_all();
    cluster.start_all();
    // After the restart, the entries must be read from disk.
    let recovered = || all_entries(&cluster.group(2, GROUP), 1).ok().filter(|entries| entries.len() >= read.len());
    assert_eq!(eventually("the recovered log", recovered)[..read.len()], read);
}

#[test]
fn follow_yields_each_entry_once_while_the_group_moves() {
    let cluster = counters(3).with_config(|config| config.cores = 2).with_stable_leaders().started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let node = cluster.node(leader % 3 + 1);
    let mut subscription = node.group(GROUP).follow(LogIndex(1));
    let writer = cluster.group(leader, GROUP);
    let written = std::thread::spawn(move || {
        for number in 0..300_u32 {
            writer.propose(number.to_le_bytes().to_vec()).wait().expect("applied");
        }
    });
    let mut seen = Vec::new();
    while seen.len() < 300 {
        let position = subscription.position();
        let entry = subscription.wait().expect("the group is on this node");
        assert_eq!(entry.index, position);
        if let Some(Ok(number)) = command(&entry).map(|data| <[u8; 4]>::try_from(&data[..])) {
            seen.push(u32::from_le_bytes(number));
            if seen.len() % 100 == 50 {
                let to = CoreId((node.core_of(GROUP).0 + 1) % node.cores());
                node.move_group(GROUP, to).wait().expect("the group moves");
            }
        }
    }
    written.join().expect("all were applied");
    assert!(seen.iter().copied().eq(0..300));
}

#[test]
fn entries_include_membership_changes_and_report_compaction() {
    let cluster = counters(3).started();
    create_group(&cluster, 3);
    let group = cluster.group(cluster.leader(GROUP), GROUP);
    let change = || group.change_membership(vec![MemberChange::Demote(ReplicaId(3))], "why").wait().ok();
    let changed = eventually("a change of members", change);
    let entry = group.entries(changed.index..=changed.index, 0).wait().expect("the group exists").remove(0);
    let EntryContent::Membership { configuration, context } = entry.content else { panic!("{:?}", entry.content) };
    assert_eq!((configuration.voters().count(), context), (2, Bytes::from_static(b"why")));
    assert!(configuration.members().contains(&member(3)));
    group.compact(changed.index).wait().expect("compacted");
    let compacted = Err(EntriesError::Compacted { first: changed.index.next() });
    assert_eq!(group.entries(.., 0).wait(), compacted);
    assert_eq!(group.follow(changed.index).wait().map(|entry| vec![entry]), compacted);
    let gone = cluster.node(1).group(raftyard::GroupId(99)).entries(.., 0).wait();
    assert_eq!(gone, Err(Unavailable::NoSuchGroup.into()));
}
