//! Serves callers that read a group's committed entries or wait for new ones.
//!
//! Readers must not delay the groups on their core, however many there are. Each turn therefore serves a bounded number of
//! readers, and a bounded number of disk reads is in flight. Other readers wait in a bounded queue.

pub(super) mod following;

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::log::reader::WalReader;
use crate::group::LogEntry;
use crate::request::{Answer, EntriesError, Limit, Reply, Request, Unavailable, Unknown};
use raftyard_raft::{Entry, GroupId, LogIndex};
use raftyard_storage::wal::{FetchError, FetchId, FetchedData};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// Maximum size of the entries in one response, so that no response takes long to build.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of requests that wait, either for an entry to be committed or for their turn.
const WAITING_MAX: usize = 1 << 16;
/// Maximum number of disk reads in flight for callers. The disk also serves replicas, which read entries to apply and send them.
const READING_MAX: usize = 64;
/// Maximum number of responses plus the entries in them. The limit applies once while a turn handles its inputs, and once more at
/// the end of the turn.
const SERVED_MAX: usize = 1 << 13;

/// A request for committed entries.
#[derive(Debug)]
pub(super) struct Query {
    pub(super) group: GroupId,
    pub(super) first: LogIndex,
    pub(super) last: LogIndex,
    pub(super) bytes_max: usize,
    /// Whether the caller waits until there is an entry.
    pub(super) wait: bool,
    /// Whether the caller also wants the durable entries that have not been applied, and may not be committed.
    pub(super) is_tail: bool,
    pub(super) reply: Reply<Result<Vec<LogEntry>, EntriesError>>,
}

/// The pending requests.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// Requests that can be served as soon as a turn has capacity.
    due: VecDeque<Query>,
    /// Requests that need a disk read and wait because `READING_MAX` reads are in flight.
    queued: VecDeque<Query>,
    /// Requests whose entries are being read from disk.
    reading: FxHashMap<FetchId, Query>,
    /// Requests whose first entry is not committed yet.
    waiting: FxHashMap<GroupId, Vec<Query>>,
    waiting_count: usize,
    /// The number of responses and entries that count towards `SERVED_MAX`.
    served: usize,
    /// Whether this turn has already scanned for cancelled requests. The scan is slow when many requests wait.
    swept: bool,
}

/// Where the entries of a request are.
enum EntryLookup {
    Here(Vec<LogEntry>),
    /// Only on disk. Read at most up to this index.
    OnDisk(LogIndex),
    NotYet,
    /// Not looked up, because this turn has reached `SERVED_MAX`.
    Unknown,
}

impl Readers {
    /// Whether the limit on waiting requests is reached.
    fn is_full(&mut self) -> bool {
        let others = self.due.len() + self.queued.len();
        if self.waiting_count + others >= WAITING_MAX && !std::mem::replace(&mut self.swept, true) {
            // Cancelled requests are detected only here.
            self.waiting.retain(|_, waiting| {
                waiting.retain(|query| !query.reply.is_disconnected());
                !waiting.is_empty()
            });
            self.waiting_count = self.waiting.values().map(Vec::len).sum();
        }
        self.waiting_count + others >= WAITING_MAX
    }

    /// Ends a disk read. Returns `None` if no reader requested it.
    pub(super) fn take_fetch(&mut self, id: FetchId) -> Option<Query> {
        self.reading.remove(&id)
    }

    /// Parks a request until its first entry is available.
    fn keep(&mut self, query: Query) {
        self.waiting_count += 1;
        self.waiting.entry(query.group).or_default().push(query);
    }

    /// Wakes a group's requests whose first entry is at or below `applied`.
    fn wake(&mut self, group: GroupId, applied: LogIndex) {
        let Some(waiting) = self.waiting.get_mut(&group) else { return };
        let before = waiting.len();
        self.due.extend(waiting.extract_if(.., |query| query.first <= applied));
        self.waiting_count -= before - waiting.len();
        if waiting.is_empty() {
            self.waiting.remove(&group);
        }
    }

    fn take_waiting(&mut self, group: GroupId) -> Vec<Query> {
        let waiting = self.waiting.remove(&group).unwrap_or_default();
        self.waiting_count -= waiting.len();
        waiting
    }

    /// Whether no request was served or queued since the last turn. Most cores have no readers.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.served == 0 && !self.swept && self.due.is_empty() && self.queued.is_empty()
    }

    /// Whether any request can be served now.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.due.is_empty() || (!self.queued.is_empty() && self.reading.len() < READING_MAX)
    }
}

impl Query {
    pub(super) fn tail(group: GroupId, first: LogIndex, reply: Reply<Result<Vec<LogEntry>, EntriesError>>) -> Query {
        let last = LogIndex(u64::MAX);
        Query { group, first, last, bytes_max: RESPONSE_BYTES_MAX, wait: false, is_tail: true, reply }
    }
}

impl From<Query> for Request {
    fn from(query: Query) -> Request {
        let Query { group, first, last, bytes_max, wait, is_tail, reply } = query;
        if is_tail {
            return Request::LogTail { group, first, reply };
        }
        Request::Entries { group, first, last, bytes_max, wait, reply }
    }
}

impl Readers {
    pub(super) fn handle_entries(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        wal: &mut WalReader<'_>,
        query: Query,
    ) {
        let served = self.served >= SERVED_MAX;
        let found = if served { Ok(EntryLookup::Unknown) } else { find_entries(cx, replicas, &query) };
        let waits = match found {
            Ok(EntryLookup::Unknown) => true,
            Ok(EntryLookup::OnDisk(_)) => self.reading.len() >= READING_MAX,
            Ok(EntryLookup::NotYet) => query.wait,
            Ok(EntryLookup::Here(_)) | Err(_) => false,
        };
        if waits && self.is_full() {
            let full = Unavailable::Overloaded(cx.overload(Limit::Reads));
            return self.respond(cx, query, Err(full.into()));
        }
        match found {
            Ok(EntryLookup::Unknown) => self.due.push_back(query),
            Ok(EntryLookup::OnDisk(_)) if waits => self.queued.push_back(query),
            Ok(EntryLookup::OnDisk(last)) => {
                let bytes_max = query.bytes_max.min(RESPONSE_BYTES_MAX);
                let id = wal.fetch(query.group, query.first, last, bytes_max);
                self.reading.insert(id, query);
            }
            Ok(EntryLookup::NotYet) if waits => self.keep(query),
            Ok(EntryLookup::NotYet) => self.respond(cx, query, Ok(Vec::new())),
            Ok(EntryLookup::Here(entries)) => self.respond(cx, query, Ok(entries)),
            Err(error) => self.respond(cx, query, Err(error)),
        }
    }

    fn respond(&mut self, cx: &mut Context, query: Query, result: Result<Vec<LogEntry>, EntriesError>) {
        self.served += 1 + result.as_ref().map_or(0, Vec::len);
        cx.answer(Answer::Entries(query.reply, result));
    }

    /// Resets the serving budget. Called after a turn has handled its inputs, and at the end of the turn.
    pub(super) fn reset_budget(&mut self) {
        (self.served, self.swept) = (0, false);
    }

    /// The next request that is ready to be served. Its group may be moving, or have moved, to another core by now.
    pub(super) fn next_ready(&mut self) -> Option<Request> {
        if self.served >= SERVED_MAX || !self.has_work() {
            return None;
        }
        self.due.pop_front().or_else(|| self.queued.pop_front()).map(Request::from)
    }
}

fn find_entries(cx: &Context, replicas: &ReplicaTable, query: &Query) -> Result<EntryLookup, EntriesError> {
    let row = replicas.available(cx, query.group)?;
    let raft = &replicas[row].raft;
    let base = raft.base().position.index;
    let last = query.last.min(if query.is_tail { raft.durable() } else { replicas[row].applied_index() });

    if query.first <= base {
        return Err(EntriesError::Compacted { first: base.next() });
    }
    if query.first > last {
        // An empty range returns immediately instead of waiting.
        return Ok(if query.first > query.last { EntryLookup::Here(Vec::new()) } else { EntryLookup::NotYet });
    }
    if query.first < raft.first_in_memory() {
        return Ok(EntryLookup::OnDisk(last));
    }
    let (left, right) = raft.entries(query.first, last);
    let mut room = query.bytes_max.min(RESPONSE_BYTES_MAX);
    let fits = |(index, entry): &(usize, &Entry)| {
        let fits = *index == 0 || entry.cost() <= room;
        room = room.saturating_sub(entry.cost());
        fits
    };
    let entries = left.iter().chain(right).enumerate().take_while(fits);
    Ok(EntryLookup::Here(entries.map(|(_, entry)| LogEntry::of(entry)).collect()))
}

impl Readers {
    /// Handles the completed disk read of a request. Returns the replica and the index if the disk has lost entries.
    pub(super) fn handle_fetched(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        query: Query,
        result: Result<FetchedData, FetchError>,
    ) -> Option<(Row, LogIndex)> {
        let group = query.group;
        let (result, lost) = match result {
            Ok(FetchedData::Entries(entries)) => (Ok(entries.iter().map(LogEntry::of).collect()), None),
            Ok(FetchedData::Chunk(_)) | Err(FetchError::Gone) => {
                // The log was compacted meanwhile, or the group has left.
                self.due.push_front(query);
                return None;
            }
            Err(FetchError::Io(_)) => (Err(EntriesError::Unreadable), None),
            Err(FetchError::Lost { first }) => (Err(EntriesError::Unreadable), Some(first)),
        };
        self.respond(cx, query, result);
        replicas.index.get(&group).copied().zip(lost)
    }

    /// Wakes the readers of a replica that has applied more entries. They are served at the end of the turn.
    #[inline(always)]
    pub(super) fn note_applied(&mut self, replicas: &ReplicaTable, row: Row) {
        self.note_replica_applied(&replicas[row]);
    }

    /// Like [`note_applied`](Self::note_applied), for a caller that has borrowed the replica.
    #[inline(always)]
    pub(super) fn note_replica_applied(&mut self, replica: &Replica) {
        if !self.waiting.is_empty() {
            self.wake(replica.raft.group(), replica.applied_index());
        }
    }

    /// Removes and returns the requests that wait for entries of a group that leaves this core.
    pub(super) fn take_requests(&mut self, group: GroupId) -> impl Iterator<Item = Request> + use<> {
        self.take_waiting(group).into_iter().map(Request::from)
    }

    /// Fails the requests that wait for entries of a group that stops.
    pub(super) fn fail_group(&mut self, cx: &mut Context, group: GroupId, why: Unknown) {
        if self.waiting.is_empty() {
            return;
        }
        for query in self.take_waiting(group) {
            cx.answer(Answer::Entries(query.reply, Err(Unavailable::from(why).into())));
        }
    }

    /// Fails all requests, because the log failed.
    pub(super) fn fail_all(&mut self, cx: &mut Context) {
        let Readers { due, queued, reading, waiting, .. } = std::mem::take(self);
        let others = reading.into_values().chain(waiting.into_values().flatten());
        for query in due.into_iter().chain(queued).chain(others) {
            cx.answer(Answer::Entries(query.reply, Err(Unavailable::WalFailed.into())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::group::state::MoveStep;
    use crate::core::host::fetches::FetchOutcome;
    use crate::core::testing::{TestHost, is_awaited};
    use crate::group::EntryContent;
    use asyncband::oneshot;
    use bytes::Bytes;
    use raftyard_raft::{Instant, ReplicaId};
    use raftyard_storage::wal::StateChange;

    type Waits = oneshot::Receiver<Result<Vec<LogEntry>, EntriesError>>;

    fn ask(host: &mut TestHost, first: u64, last: u64, bytes_max: usize, wait: bool) -> Waits {
        let (reply, answer) = oneshot::channel();
        let (first, last) = (LogIndex(first), LogIndex(last));
        host.parts.readers.handle_entries(
            &mut host.parts.cx,
            &host.parts.replicas,
            &mut WalReader::new(&mut host.parts.log.wal),
            Query { group: GroupId(1), first, last, bytes_max, wait, is_tail: false, reply },
        );
        host.deliver();
        answer
    }

    fn read(host: &mut TestHost, first: u64, last: u64, bytes_max: usize) -> Vec<u64> {
        let answer = ask(host, first, last, bytes_max, false).try_recv().expect("answered").expect("they are here");
        answer.iter().map(|entry| entry.index.0).collect()
    }

    /// The leader of a single-voter group, whose log has the initial entry of its term and `commands` commands.
    fn written(commands: u64) -> TestHost {
        let mut host = TestHost::new();
        host.lead_group(1, &[1], &[]);
        (0..commands).for_each(|_| write(&mut host));
        host
    }

    fn write(host: &mut TestHost) {
        host.append_proposal(Instant(u64::MAX), 0, Bytes::from(vec![7; 1000]), oneshot::channel().0);
        host.settle(0);
        host.parts.readers.note_applied(&host.parts.replicas, 0);
        serve(host);
    }

    /// Runs the part of the end of a turn that serves readers.
    fn serve(host: &mut TestHost) {
        host.readers.reset_budget();
        while let Some(Request::Entries { group, first, last, bytes_max, wait, reply }) = host.readers.next_ready() {
            host.parts.readers.handle_entries(
                &mut host.parts.cx,
                &host.parts.replicas,
                &mut WalReader::new(&mut host.parts.log.wal),
                Query { group, first, last, bytes_max, wait, is_tail: false, reply },
            );
        }
        host.readers.reset_budget();
        host.deliver();
    }

    #[test]
    fn response_is_limited_by_size_but_has_at_least_one_available_entry() {
        let mut host = written(4);
        assert_eq!(read(&mut host, 1, u64::MAX, usize::MAX), [1, 2, 3, 4, 5]);
        assert_eq!(read(&mut host, 2, 3, usize::MAX), [2, 3]);
        assert_eq!(read(&mut host, 2, 5, 2200), [2, 3]);
        assert_eq!(read(&mut host, 4, 5, 0), [4]);
        assert_eq!(read(&mut host, 6, 9, usize::MAX), [0; 0]);
        assert_eq!(read(&mut host, 4, 3, usize::MAX), [0; 0]);
        let compacted = ask(&mut host, 0, 3, 0, false).try_recv();
        assert_eq!(compacted, Ok(Err(EntriesError::Compacted { first: LogIndex(1) })));
    }

    #[test]
    fn waiting_reader_gets_the_next_entry_or_fails_when_the_group_is_removed() {
        let mut host = written(1);
        let (next, later) = (ask(&mut host, 3, 9, usize::MAX, true), ask(&mut host, 5, 9, usize::MAX, true));
        assert!(is_awaited(&next));
        write(&mut host);
        let told = next.try_recv().expect("answered").expect("it is here");
        assert_eq!(told.len(), 1);
        assert_eq!(told[0].content, EntryContent::Command(Bytes::from(vec![7; 1000])));
        assert!(is_awaited(&later));
        host.parts.readers.fail_group(&mut host.parts.cx, GroupId(1), Unknown::GroupRemoved);
        host.deliver();
        assert_eq!(later.try_recv(), Ok(Err(Unavailable::NoSuchGroup.into())));
        assert_eq!(host.readers.waiting_count, 0);
    }

    #[test]
    fn cancelled_requests_free_capacity_for_new_readers() {
        let mut host = written(1);
        let ask = |host: &mut TestHost| ask(host, 9, 9, 0, true);
        let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| ask(&mut host)).collect();
        let refused = ask(&mut host).try_recv().expect("answered");
        assert!(matches!(refused, Err(EntriesError::Unavailable(Unavailable::Overloaded(_)))), "{refused:?}");
        waiting.truncate(10);
        assert!(ask(&mut host).try_recv().is_ok_and(|answer| answer.is_err()), "only one scan runs per turn");
        serve(&mut host);
        assert!(is_awaited(&ask(&mut host)));
        assert!(waiting.iter().all(is_awaited));
        assert_eq!(host.readers.waiting_count, 11);
    }

    /// Completes the pending disk reads and delivers their results.
    fn read_disk(host: &mut TestHost) {
        host.write();
        while let Some(fetched) = host.log.wal.poll_fetched() {
            assert!(matches!(host.handle_fetch_result(fetched), FetchOutcome::Taken));
        }
        host.deliver();
    }

    #[test]
    fn reader_of_a_paused_group_is_rerouted_instead_of_failed() {
        let mut host = written(4);
        host.replicas[0].raft.evict(LogIndex(5));
        let answer = ask(&mut host, 1, 5, usize::MAX, false);
        let base = host.replicas[0].raft.base_at(LogIndex(3)).expect("it is there");
        let begins = Some((base.position, (*base.configuration).clone(), base.configuration_index));
        let change = StateChange { base: begins, ..StateChange::default() };
        host.log.wal.record_state(GroupId(1), ReplicaId(1), change);
        host.replicas[0].raft.compact(LogIndex(3)).expect("it is applied");
        host.pause(0, MoveStep::Copying);
        read_disk(&mut host);
        assert!(is_awaited(&answer), "it has not failed");
        // The request is returned to the core, which routes requests for moving groups.
        assert!(matches!(host.readers.next_ready(), Some(Request::Entries { first: LogIndex(1), .. })));
    }

    #[test]
    fn disk_reads_and_waiting_readers_are_bounded() {
        let mut host = written(4);
        host.replicas[0].raft.evict(LogIndex(5));
        let waiting: Vec<_> = (0..READING_MAX + WAITING_MAX).map(|_| ask(&mut host, 2, 2, 0, false)).collect();
        assert!(waiting.iter().all(is_awaited) && host.readers.reading.len() == READING_MAX);
        let refused = ask(&mut host, 2, 2, 0, false).try_recv().expect("answered");
        assert!(matches!(refused, Err(EntriesError::Unavailable(Unavailable::Overloaded(_)))), "{refused:?}");
        for round in 1..4 {
            read_disk(&mut host);
            serve(&mut host);
            assert_eq!(waiting.iter().filter(|answer| !is_awaited(answer)).count(), round * READING_MAX);
        }
    }

    #[test]
    fn readers_beyond_the_turn_limit_are_served_in_the_next_turn() {
        let mut host = written(1);
        let waiting: Vec<_> = (0..SERVED_MAX).map(|_| ask(&mut host, 3, 9, usize::MAX, true)).collect();
        write(&mut host);
        let served = |waiting: &[Waits]| waiting.iter().filter(|answer| !is_awaited(answer)).count();
        // Each gets one entry.
        assert_eq!(served(&waiting), SERVED_MAX / 2);
        assert!(host.readers.has_work());
        serve(&mut host);
        assert_eq!((served(&waiting), host.readers.has_work()), (SERVED_MAX, false));
        // The limit also applies to requests that do not wait for an entry.
        let asked: Vec<_> = (0..SERVED_MAX).map(|_| ask(&mut host, 3, 3, 0, false)).collect();
        assert_eq!(served(&asked), SERVED_MAX / 2);
        serve(&mut host);
        assert_eq!((served(&asked), host.readers.has_work()), (SERVED_MAX, false));
    }
}
