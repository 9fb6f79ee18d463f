//! Scripted tests of fetching entries from disk, with results that are late, wrong or missing.

use crate::data_loss::{at, entry, persist, take};
use bytes::Bytes;
use raftyard_raft::{
    Body, Configuration, ConfigurationEntry, Entry, EntryKind, Fetch, GroupId, HardState, Instant, LogIndex, Member,
    NodeId, Paged, Purpose, Raft, ReplicaId, Restored, Settings, Term,
};
use std::sync::Arc;

/// Opens one replica of three. It has four entries on disk, with terms 1, 1, 2 and 2, and none in memory.
fn open() -> Raft {
    let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
    let configuration = Arc::new(Configuration::new((1..=3).map(member).collect()).unwrap());
    let paged = Paged { last: LogIndex(4), terms: vec![at(1, 1), at(3, 2)], configurations: Vec::new() };
    let hard_state = HardState { term: Term(5), vote: None };
    let restored = Restored { hard_state, paged, ..Restored::fresh(configuration) };
    Raft::new(GroupId(1), ReplicaId(1), restored, Arc::new(Settings::default()), Instant(0), 1).unwrap()
}

/// Returns a follower in term 5 whose first three entries are committed, and its fetch for them.
fn follower() -> (Raft, Fetch) {
    let mut raft = open();
    take(&mut raft, 5, Body::Append { previous: at(3, 2), commit: LogIndex(3), entries: (&[], &[]) });
    let fetch = raft.poll_fetch().unwrap();
    assert_eq!((fetch.first, fetch.last, fetch.purpose), (LogIndex(1), LogIndex(3), Purpose::Apply));
    assert_eq!((raft.poll_fetch(), raft.poll_committed(usize::MAX)), (None, None));
    (raft, fetch)
}

fn entries(positions: &[(u64, u64)]) -> Vec<Entry> {
    positions.iter().copied().map(entry).collect()
}

fn applied(raft: &mut Raft, bytes_max: usize) -> Vec<u64> {
    let (left, right) = raft.poll_committed(bytes_max).unwrap_or_default();
    left.iter().chain(right).map(|entry| entry.index.0).collect()
}

#[test]
fn fetched_entries_are_applied_and_then_freed() {
    let (mut raft, fetch) = follower();
    // Entries beyond the requested range are discarded.
    raft.handle_fetched(fetch, entries(&[(1, 1), (2, 1), (3, 2), (4, 2)]));
    let cost = entry((1, 1)).cost();
    assert_eq!(raft.log_bytes(), 3 * cost);
    assert_eq!(applied(&mut raft, 1), [1], "at least one entry");
    assert_eq!(raft.poll_fetch(), None, "there is more of it");
    assert_eq!((applied(&mut raft, usize::MAX), raft.applied()), (vec![2, 3], LogIndex(3)));
    assert_eq!((raft.poll_fetch(), raft.log_bytes()), (None, 0));
}

#[test]
fn fetched_entries_are_applied_only_up_to_the_apply_limit() {
    let (mut raft, fetch) = follower();
    raft.handle_fetched(fetch, entries(&[(1, 1), (2, 1), (3, 2)]));
    raft.limit_apply(Some(LogIndex(2)));
    assert_eq!(applied(&mut raft, usize::MAX), [1, 2]);
    assert_eq!(raft.poll_committed(usize::MAX), None);
    raft.limit_apply(None);
    assert_eq!(applied(&mut raft, usize::MAX), [3]);
}

/// The first entry of a term needs no disk read, unless it is a configuration.
#[test]
fn first_entry_of_a_term_needs_no_disk_read() {
    let (mut raft, fetch) = follower();
    let known = raft.known_entries(&fetch).unwrap();
    assert_eq!(known, [Entry { kind: EntryKind::Empty, data: Bytes::new(), ..entry((1, 1)) }]);
    assert_eq!(raft.unknown_until(&fetch), LogIndex(2));
    raft.handle_fetched(fetch, known);
    assert_eq!(applied(&mut raft, usize::MAX), [1]);
    let next = raft.poll_fetch().unwrap();
    assert_eq!((raft.known_entries(&next), raft.unknown_until(&next)), (None, LogIndex(2)));
}

#[test]
fn configuration_at_the_start_of_a_term_is_read_from_disk() {
    let configuration = Arc::clone(follower().0.configuration());
    let held = ConfigurationEntry { configuration: (*configuration).clone(), context: Bytes::new(), forced: true };
    let paged =
        Paged { last: LogIndex(1), terms: vec![at(1, 1)], configurations: vec![(LogIndex(1), held.configuration)] };
    let restored =
        Restored { hard_state: HardState { term: Term(5), vote: None }, paged, ..Restored::fresh(configuration) };
    let settings = Arc::new(Settings::default());
    let mut raft = Raft::new(GroupId(1), ReplicaId(1), restored, settings, Instant(0), 1).unwrap();
    take(&mut raft, 5, Body::Append { previous: at(1, 1), commit: LogIndex(1), entries: (&[], &[]) });
    let fetch = raft.poll_fetch().unwrap();
    assert_eq!((fetch.first, raft.known_entries(&fetch)), (LogIndex(1), None));
}

#[test]
fn rest_of_a_partial_fetch_is_requested_again() {
    let (mut raft, fetch) = follower();
    raft.handle_fetched(fetch, entries(&[(1, 1)]));
    assert_eq!(applied(&mut raft, usize::MAX), [1]);
    assert_eq!(raft.poll_fetch().map(|fetch| (fetch.first, fetch.last)), Some((LogIndex(2), LogIndex(3))));
}

/// The disk returns the wrong entries. The fetch is retried after the next heartbeat.
#[test]
fn mismatched_entries_count_as_a_failed_fetch() {
    for wrong in [&[][..], &[(1, 1), (2, 2)], &[(1, 1), (3, 2)], &[(2, 1)], &[(1, 2)]] {
        let (mut raft, fetch) = follower();
        raft.handle_fetched(fetch, entries(wrong));
        assert_eq!((raft.log_bytes(), raft.poll_fetch(), applied(&mut raft, 9)), (0, None, vec![]), "{wrong:?}");
        take(&mut raft, 5, Body::Heartbeat { commit: LogIndex(3), sent: Instant(7) });
        assert_eq!(raft.poll_fetch(), Some(fetch), "{wrong:?}");
    }
}

/// A result for a fetch that was never requested, or that is already complete, is ignored.
#[test]
fn unrequested_fetch_results_are_ignored() {
    let (mut raft, fetch) = follower();
    let all = entries(&[(1, 1), (2, 1), (3, 2)]);
    let mut other = fetch;
    other.purpose = Purpose::Append(ReplicaId(2));
    raft.handle_fetched(other, all.clone());
    assert_eq!(raft.log_bytes(), 0);
    raft.handle_fetched(fetch, all);
    assert!(raft.log_bytes() > 0);
    raft.handle_fetch_failed(fetch);
    assert_eq!(applied(&mut raft, usize::MAX), [1, 2, 3]);
}

/// The log is truncated during the read. The result is discarded, even though it happens to be correct, and fetched again.
#[test]
fn fetch_from_before_a_truncation_is_discarded() {
    let (mut raft, fetch) = follower();
    let cut = [entry((4, 5))];
    take(&mut raft, 5, Body::Append { previous: at(3, 2), commit: LogIndex(3), entries: (&cut, &[]) });
    assert_eq!(raft.first_in_memory(), LogIndex(4));
    assert_eq!(raft.poll_fetch(), None, "the first fetch is still in flight");
    raft.handle_fetched(fetch, entries(&[(1, 1), (2, 1), (3, 2)]));
    assert_eq!(raft.log_bytes(), cut[0].cost());
    let again = raft.poll_fetch().unwrap();
    assert_eq!((again.first, again == fetch), (fetch.first, false));
}

/// Only applied and durable entries are evicted, whatever index is requested.
#[test]
fn unapplied_entries_are_not_evicted() {
    let (mut raft, fetch) = follower();
    raft.handle_fetched(fetch, entries(&[(1, 1), (2, 1), (3, 2)]));
    let more = entries(&[(5, 5), (6, 5)]);
    take(&mut raft, 5, Body::Append { previous: at(4, 2), commit: LogIndex(5), entries: (&more, &[]) });
    assert_eq!(persist(&mut raft), []);
    assert_eq!(applied(&mut raft, usize::MAX), [1, 2, 3]);
    assert_eq!(raft.evict(LogIndex(9)), 0, "5 is not applied");
    let fetch = raft.poll_fetch().unwrap();
    raft.handle_fetched(fetch, entries(&[(4, 2)]));
    assert_eq!((applied(&mut raft, usize::MAX), applied(&mut raft, usize::MAX)), (vec![4], vec![5]));
    assert_eq!((raft.evict(LogIndex(9)), raft.first_in_memory()), (more[0].cost(), LogIndex(6)));
    assert_eq!((raft.evict(LogIndex(9)), raft.evict(LogIndex(0))), (0, 0));
}
