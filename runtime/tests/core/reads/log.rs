//! Reads of a group's log.

use crate::harness::{SingleCore, config};
use asyncband::oneshot;
use raftyard_raft::{GroupId, LogIndex};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::{EntryContent, LogEntry};
use raftyard_runtime::request::{EntriesError, Request, Unavailable};
use std::time::Duration;

type PendingEntries = oneshot::Receiver<Result<Vec<LogEntry>, EntriesError>>;

fn read_from(sim: &mut SingleCore, first: u64, wait: bool) -> PendingEntries {
    let (reply, response) = oneshot::channel();
    let (group, first, last) = (GroupId(1), LogIndex(first), LogIndex(u64::MAX));
    sim.input(Input::Mail(Request::Entries { group, first, last, bytes_max: 0, wait, reply }));
    response
}

/// Returns the index of the single entry in a reply.
fn single_index(response: &PendingEntries) -> u64 {
    let entries = response.try_recv().expect("the request has completed").expect("the group exists");
    assert_eq!(entries.len(), 1);
    entries[0].index.0
}

#[test]
fn all_waiting_readers_get_an_entry_when_it_is_applied() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    let waiting: Vec<PendingEntries> = (0..10_000).map(|_| read_from(&mut sim, 2, true)).collect();
    sim.settle();
    drop(sim.propose(1, b"hello"));
    sim.settle();
    assert!(waiting.iter().all(|response| single_index(response) == 2));
    let later = read_from(&mut sim, 3, true);
    drop(sim.force_remove(1));
    sim.settle();
    assert_eq!(later.try_recv(), Ok(Err(Unavailable::NoSuchGroup.into())));
}

#[test]
fn concurrent_readers_get_entries_that_are_only_on_disk() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    for number in 0..50_u8 {
        drop(sim.propose(1, &[number]));
        sim.settle();
    }
    sim.restart();
    sim.advance(Duration::from_secs(1));
    let pending: Vec<(u64, PendingEntries)> =
        (0..500).map(|n| (n % 50 + 1, read_from(&mut sim, n % 50 + 1, false))).collect();
    sim.settle();
    assert!(pending.iter().all(|(first, response)| single_index(response) == *first));
    let command = read_from(&mut sim, 2, false);
    sim.settle();
    let entries = command.try_recv().expect("the request has completed").expect("the group exists");
    assert!(matches!(&entries[0].content, EntryContent::Command(data) if data[..] == [0]));
}
