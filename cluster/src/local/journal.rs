//! Stores the [deduplication tables](Dedup) of all partitions with few records per write.
//!
//! A partition's tables are stored as an *image*, which is a head and pages, plus the commands since that image. A
//! write puts the commands of all its partitions into one numbered *journal record*. From time to time, a partition
//! updates its image in one of its own writes, and thereby releases its journal records. A record that all partitions
//! have released is deleted by a write that begins afterwards, so no crash can keep the deletion and lose an image.
//!
//! A head has the number of the first journal record that counts for its partition. Without a head, no record counts.
//! Concurrent writes share only a counter and a lock-free queue.
//!
//! If the store commits partitions separately, each partition numbers and owns its journal records, and deletes them in
//! the write that updates its image. The node's counter starts above all stored numbers, so the order of the records
//! stays right if the store later commits all partitions together.

use super::aux_state::{AuxState, Changes};
use super::records::Key;
use crate::codec::{ByteString, append, corrupt, decode, encode};
use crate::erased::OrderedMap;
use crate::partition::{Dedup, PAGE_BYTES, PageQueue, Summary, Token, key_prefix};
use bytes::Bytes;
use crossbeam_queue::SegQueue;
use raftyard_node::GroupId;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// An image is due when its partition holds this many journal records, or has this many bytes in them.
const HELD_RECORDS_DUE: usize = 32;
const HELD_BYTES_DUE: usize = 16 << 10;
/// Maximum number of journal records that a partition holds, however large its image is.
const HELD_RECORDS_MAX: usize = 1024;
/// An image is also due after this many writes of the node, so that a rarely used partition holds no records.
const IMAGE_AGE_DUE: u64 = 4096;
/// Writing this many bytes costs about as much as adding and deleting a record.
const RECORD_COST_BYTES: usize = 256;
/// Maximum number of journal records that one write deletes.
const DELETIONS_MAX: usize = 4096;

/// The first journal record that counts, the numbers of the pages, and the rest of the tables.
type Head<'a> = (u64, [Range<u64>; 2], Summary<'a>);
/// A command in a journal record, with its key and its response.
type Entry<'a> = (GroupId, Token, ByteString<'a>, ByteString<'a>);

/// The state that all partitions share.
#[derive(Debug, Default)]
pub(super) struct Journal {
    next: AtomicU64,
    /// The records that no partition holds.
    obsolete: SegQueue<u64>,
    /// Whether each new record belongs to one partition.
    is_per_partition: bool,
}

#[derive(Debug)]
struct JournalRecord {
    number: u64,
    /// The count of the `Arc` cannot replace this one, because a failed write must release nothing.
    holders: AtomicUsize,
}

/// A partition's tables, and the state of their records.
#[derive(Debug, Default)]
pub(super) struct StoredDedup {
    tables: Dedup,
    /// The first journal record that counts, if the partition has a head.
    first_record: Option<u64>,
    held: Vec<Arc<JournalRecord>>,
    /// The numbers of the journal records that this partition owns, in ascending order.
    owned: Vec<u64>,
    /// The size of this partition's commands in the records that it holds or owns.
    held_bytes: usize,
    /// Whether the tables have a change that the journal cannot express.
    needs_image: bool,
    pages: [StoredPages; 2],
}

#[derive(Debug, Default)]
struct StoredPages {
    numbers: Range<u64>,
    /// The last stored page and its length. All earlier pages are up to date.
    last: (u64, usize),
}

/// The journal's part in one write.
#[derive(Default)]
pub(super) struct JournalWrite {
    record: Option<Arc<JournalRecord>>,
    entries: Vec<u8>,
    /// The entries after this offset belong to the current partition.
    settled: usize,
    released: Vec<Arc<JournalRecord>>,
}

/// Collects the records of a store, in any order.
#[derive(Default)]
pub(super) struct JournalReader {
    pub(super) heads: Vec<(GroupId, Bytes)>,
    pub(super) pages: OrderedMap<(GroupId, u8, u64), Bytes>,
    /// The journal records, by their numbers and the partitions that own them.
    pub(super) records: OrderedMap<(u64, Option<GroupId>), Bytes>,
}

impl Journal {
    pub(super) fn per_partition(self, is_per_partition: bool) -> Journal {
        Journal { is_per_partition, ..self }
    }

    /// No write may be in flight.
    pub(super) fn replace(&self, loaded: Journal) {
        self.next.fetch_max(loaded.next.into_inner(), Ordering::Relaxed);

        while self.obsolete.pop().is_some() {}
        loaded.obsolete.into_iter().for_each(|number| self.obsolete.push(number));
    }

    #[inline]
    pub(super) fn has_obsolete(&self) -> bool {
        !self.obsolete.is_empty()
    }

    /// The batch that stores `records` must begin after this call.
    pub(super) fn delete_obsolete(&self, records: &mut Changes) {
        let numbers = std::iter::from_fn(|| self.obsolete.pop()).take(DELETIONS_MAX);
        records.extend(numbers.map(|number| (Key::Journal(number), None)));
    }
}

impl JournalRecord {
    fn new(number: u64) -> Arc<JournalRecord> {
        Arc::new(JournalRecord { number, holders: AtomicUsize::new(0) })
    }
}

impl StoredDedup {
    pub(super) const fn tables(&self) -> &Dedup {
        &self.tables
    }

    /// Gives access for any change. All pages are then stored again.
    pub(super) fn rewrite(&mut self) -> &mut Dedup {
        self.needs_image = true;
        self.pages.iter_mut().for_each(|stored| stored.last = (0, 0));
        &mut self.tables
    }

    /// Every end of an epoch stores an image, so all commands in the journal belong to the current epoch.
    pub(super) fn expire(&mut self, first_kept: u64) {
        self.needs_image = true;
        self.tables.expire(first_kept);

        // Without any ids, the numbers of the pages start again.
        if self.tables.pages()[0].numbers().is_empty() {
            self.rewrite();
        }
    }

    /// Makes the current write update the image.
    pub(super) const fn require_image(&mut self) {
        self.needs_image = true;
    }

    /// Updates the image of freshly loaded tables, in a write that deletes all of the node's journal records.
    pub(super) fn leave_journal(&mut self, group: GroupId, records: &mut Changes) {
        if !self.held.is_empty() {
            self.store_image(group, self.next_owned(), records);
        }
    }

    #[cfg(feature = "simulation")]
    pub(super) const fn uses_journal(&self) -> bool {
        !self.held.is_empty() || !self.owned.is_empty()
    }

    /// Stores new commands in records that the partition owns.
    fn store_separately(&mut self, group: GroupId, entries: &[u8], records: &mut Changes) {
        let number = self.next_owned();
        self.held_bytes += entries.len();

        if self.prefers_image(number, true) {
            self.store_image(group, number, records);
        } else {
            records.insert(Key::PartitionJournal(group, number), Some(encode(&ByteString(entries))));
            self.owned.push(number);
        }
    }

    fn next_owned(&self) -> u64 {
        self.owned.last().map(|last| last + 1).or(self.first_record).unwrap_or(0)
    }

    fn hold(&mut self, record: &Arc<JournalRecord>) {
        if self.held.last().is_none_or(|last| !Arc::ptr_eq(last, record)) {
            record.holders.fetch_add(1, Ordering::Relaxed);
            self.held.push(Arc::clone(record));
        }
    }

    /// Whether write `number` updates the image. `is_alone` means that no other partition would share its record.
    fn prefers_image(&self, number: u64, is_alone: bool) -> bool {
        let Some(age) = self.first_record.and_then(|first| number.checked_sub(first)) else { return true };

        // No epoch ends for empty tables, so they would hold their records permanently.
        if self.needs_image || self.tables.is_empty() || self.held.len() + self.owned.len() >= HELD_RECORDS_MAX {
            return true;
        }

        let is_old = age >= IMAGE_AGE_DUE;
        if !is_alone && !is_old && self.held.len() < HELD_RECORDS_DUE && self.held_bytes < HELD_BYTES_DUE {
            return false;
        }

        // An image writes the head and the open pages again, so a large image waits for enough commands.
        let open_pages = self.pages.iter().map(|stored| stored.last.1).filter(|length| *length < PAGE_BYTES);
        let rewritten = self.tables.summary_bytes() + open_pages.sum::<usize>();
        let allowance = if is_old { 2 * PAGE_BYTES } else { RECORD_COST_BYTES };
        rewritten <= 2 * self.held_bytes + allowance
    }

    fn store_image(&mut self, group: GroupId, first_record: u64, records: &mut Changes) {
        for ((kind, queue), stored) in (0..).zip(self.tables.pages()).zip(&mut self.pages) {
            stored.update(queue, |number| Key::DedupPage(group, kind, number), records);
        }

        // A store of an earlier format must not even see the key.
        if !self.tables.is_unused() {
            let head: Head<'_> = (first_record, self.tables.pages().map(PageQueue::numbers), self.tables.summary());
            records.insert(Key::DedupHead(group), Some(encode(&head)));
            self.first_record = Some(first_record);
        } else if self.first_record.take().is_some() {
            records.insert(Key::DedupHead(group), None);
        }

        records.extend(self.owned.drain(..).map(|number| (Key::PartitionJournal(group, number), None)));
        self.held_bytes = 0;
        self.needs_image = false;
    }
}

impl StoredPages {
    fn of(queue: &PageQueue) -> StoredPages {
        let last = queue.numbers().end.saturating_sub(1);
        StoredPages { numbers: queue.numbers(), last: (last, queue.page(last).map_or(0, <[u8]>::len)) }
    }

    fn update(&mut self, queue: &PageQueue, key: impl Fn(u64) -> Key, records: &mut Changes) {
        let Range { start, end } = queue.numbers();
        let before = self.numbers.start..self.numbers.end.min(start);
        let after = self.numbers.start.max(end)..self.numbers.end;
        records.extend(before.chain(after).map(|number| (key(number), None)));

        for number in start.max(self.last.0)..end {
            let page = queue.page(number).expect("the number is in the queue's range");
            if (number, page.len()) != self.last {
                records.insert(key(number), Some(encode(&ByteString(page))));
            }
        }
        *self = StoredPages::of(queue);
    }
}

impl JournalWrite {
    /// Adds a new command to the tables of the current partition.
    #[inline]
    pub(super) fn record(&mut self, group: GroupId, state: &mut AuxState, token: &Token, key: &[u8], response: &[u8]) {
        state.dedup.tables.record(token, key, response, state.epoch());

        let entry: Entry<'_> = (group, *token, ByteString(key_prefix(key)), ByteString(response));
        append(&mut self.entries, &entry);
    }

    /// Stores the changes of the current partition, either in the journal or in its image.
    pub(super) fn settle(
        &mut self,
        journal: &Journal,
        group: GroupId,
        dedup: &mut StoredDedup,
        is_last: bool,
        records: &mut Changes,
    ) {
        let added = self.entries.len() - self.settled;
        if added == 0 && !dedup.needs_image {
            return;
        }

        if journal.is_per_partition {
            dedup.store_separately(group, &self.entries, records);
            self.entries.clear();
            return;
        }

        // The write holds its partitions already, so the numbers of a partition's writes increase.
        let record =
            self.record.get_or_insert_with(|| JournalRecord::new(journal.next.fetch_add(1, Ordering::Relaxed)));
        dedup.held_bytes += added;

        if dedup.prefers_image(record.number, is_last && self.settled == 0) {
            dedup.store_image(group, record.number + 1, records);
            self.released.append(&mut dedup.held);
            self.entries.truncate(self.settled);
        } else {
            dedup.hold(record);
            self.settled = self.entries.len();
        }
    }

    /// Adds the journal record. All partitions must be settled.
    pub(super) fn store(&self, records: &mut Changes) {
        if let Some(record) = self.record.as_ref().filter(|_| !self.entries.is_empty()) {
            records.insert(Key::Journal(record.number), Some(encode(&ByteString(&self.entries))));
        }
    }

    /// Notes that the write has succeeded.
    pub(super) fn confirm(self, journal: &Journal) {
        for record in self.released {
            if record.holders.fetch_sub(1, Ordering::AcqRel) == 1 {
                journal.obsolete.push(record.number);
            }
        }
    }
}

impl JournalReader {
    /// Adds the tables to `states`, which must have their epochs already.
    pub(super) fn finish(mut self, states: &mut OrderedMap<GroupId, AuxState>) -> io::Result<Journal> {
        let journal = Journal::default();

        for (group, head) in std::mem::take(&mut self.heads) {
            let (first_record, [entries, responses], summary): Head<'_> = decode(&head)?;
            let pages = [self.take_pages(group, 0, entries)?, self.take_pages(group, 1, responses)?];

            let dedup = &mut states.entry(group).or_default().dedup;
            dedup.pages = pages.each_ref().map(StoredPages::of);
            dedup.tables = Dedup::from_parts(summary, pages)?;
            dedup.first_record = Some(first_record);
            journal.next.fetch_max(first_record, Ordering::Relaxed);
        }

        for ((number, owner), value) in self.records {
            let entries = decode::<Bytes>(&value)?;

            if let Some(owner) = owner {
                replay(number, &entries, states, &|_| {})?;
                states.entry(owner).or_default().dedup.owned.push(number);
            } else {
                let record = JournalRecord::new(number);
                replay(number, &entries, states, &|dedup| dedup.hold(&record))?;

                if record.holders.load(Ordering::Relaxed) == 0 {
                    journal.obsolete.push(number);
                }
            }
            journal.next.fetch_max(number.saturating_add(1), Ordering::Relaxed);
        }
        Ok(journal)
    }

    fn take_pages(&mut self, group: GroupId, kind: u8, numbers: Range<u64>) -> io::Result<PageQueue> {
        let take = |number| match self.pages.remove(&(group, kind, number)) {
            Some(value) => decode(&value),
            None => Err(corrupt(&format!("a page of the request ids of group {group} is missing"))),
        };

        Ok(PageQueue::new(numbers.start, numbers.map(take).collect::<io::Result<_>>()?))
    }
}

/// Adds the commands of journal record `number` to the tables for which it counts, and calls `hold` with those tables.
fn replay(
    number: u64,
    mut entries: &[u8],
    states: &mut OrderedMap<GroupId, AuxState>,
    hold: &dyn Fn(&mut StoredDedup),
) -> io::Result<()> {
    while !entries.is_empty() {
        let ((group, token, key, response), rest): (Entry<'_>, _) =
            postcard::take_from_bytes(entries).map_err(|error| corrupt(&error.to_string()))?;

        if let Some(state) = states.get_mut(&group)
            && state.dedup.first_record.is_some_and(|first| first <= number)
        {
            state.dedup.tables.record(&token, key.0, response.0, state.epoch());
            state.dedup.held_bytes += entries.len() - rest.len();
            hold(&mut state.dedup);
        }
        entries = rest;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
