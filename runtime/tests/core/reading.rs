//! Reads of a group's log.

use super::rig::{Rig, config};
use raftyard_raft::{GroupId, LogIndex};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::{EntryContent, LogEntry};
use raftyard_runtime::mail::{EntriesError, Mail, Unavailable};
use std::time::Duration;

type Read = oneshot::Receiver<Result<Vec<LogEntry>, EntriesError>>;

fn ask(rig: &mut Rig, first: u64, wait: bool) -> Read {
    let (reply, answer) = oneshot::channel();
    let (group, first, last) = (GroupId(1), LogIndex(first), LogIndex(u64::MAX));
    rig.input(Input::Mail(Mail::Entries { group, first, last, bytes_max: 0, wait, reply }));
    answer
}

/// Returns the index of the single entry in a reply.
fn told(answer: &Read) -> u64 {
    let entries = answer.try_recv().expect("answered").expect("it is there");
    assert_eq!(entries.len(), 1);
    entries[0].index.0
}

#[test]
fn all_waiting_readers_get_an_entry_when_it_is_applied() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    let waiting: Vec<Read> = (0..10_000).map(|_| ask(&mut rig, 2, true)).collect();
    rig.settle();
    drop(rig.propose(1, b"hello"));
    rig.settle();
    assert!(waiting.iter().all(|answer| told(answer) == 2));
    let later = ask(&mut rig, 3, true);
    drop(rig.remove_anyway(1));
    rig.settle();
    assert_eq!(later.try_recv(), Ok(Err(Unavailable::NoSuchGroup.into())));
}

#[test]
fn concurrent_readers_get_entries_that_are_only_on_disk() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    for number in 0..50_u8 {
        drop(rig.propose(1, &[number]));
        rig.settle();
    }
    rig.restart();
    rig.pass(Duration::from_secs(1));
    let asked: Vec<(u64, Read)> = (0..500).map(|n| (n % 50 + 1, ask(&mut rig, n % 50 + 1, false))).collect();
    rig.settle();
    assert!(asked.iter().all(|(first, answer)| told(answer) == *first));
    let command = ask(&mut rig, 2, false);
    rig.settle();
    let entries = command.try_recv().expect("answered").expect("it is there");
    assert!(matches!(&entries[0].content, EntryContent::Command(data) if data[..] == [0]));
}
