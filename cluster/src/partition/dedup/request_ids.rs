//! The ids that the application has given to its commands.
//!
//! Such a command may be repeated through any node, and nothing could recognise it after an eviction. An id therefore
//! stays until its epoch expires, in a compact form. Only long responses are evicted earlier.

use super::Fingerprint;
use super::page_queue::{Address, PAGE_BYTES, PageQueue, address_of};
use crate::codec::{ByteString, corrupt};
use crate::partition::{SessionId, Verdict};
use crate::range::KeyRange;
use bytes::Bytes;
use hashbrown::HashTable;
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::Range;
use std::sync::LazyLock;

/// A response up to this length stays as long as its id.
const SHORT_BYTES_MAX: usize = 32;
/// The entries may have this multiple of `session_bytes_max`. The limit protects against a huge `session_timeout`.
const ENTRIES_FACTOR: u64 = 32;
/// After the rate has fallen by this factor, a smaller index replaces the old index. The format does not depend on it.
const INDEX_EXCESS_MAX: usize = 4;

/// The application's clients choose the ids, so they must not be able to predict collisions. No index is ever iterated.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

#[derive(Debug, Default)]
pub(super) struct IdTable {
    /// The epochs that have ids, the oldest first. Each has its own index, so that it expires without a search.
    epochs: Vec<(Period, HashTable<Address>)>,
    /// The empty index of the epoch that has expired last. The next epoch reuses it, as it reuses that epoch's pages.
    spare_index: HashTable<Address>,
    entries: PageQueue,
    long_responses: PageQueue,
}

/// The first pages of an epoch. No page belongs to two epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Period {
    epoch: u64,
    entries_from: u64,
    responses_from: u64,
}

#[derive(Serialize, Deserialize)]
struct Entry<'a> {
    /// This field is first, so that a search does not decode the entry.
    id: SessionId,
    #[serde(borrow)]
    key: ByteString<'a>,
    outcome: Outcome<'a>,
}

/// The first three variants are a [`Response`] to a command that had no fingerprint.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Outcome<'a> {
    Short(#[serde(borrow)] ByteString<'a>),
    Long(Address),
    Evicted,
    Of(Fingerprint, Response<'a>),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Response<'a> {
    Short(#[serde(borrow)] ByteString<'a>),
    Long(Address),
    Evicted,
}

impl<'a> Outcome<'a> {
    const fn new(command: Option<Fingerprint>, response: Response<'a>) -> Outcome<'a> {
        match (command, response) {
            (Some(command), _) => Outcome::Of(command, response),
            (None, Response::Short(response)) => Outcome::Short(response),
            (None, Response::Long(address)) => Outcome::Long(address),
            (None, Response::Evicted) => Outcome::Evicted,
        }
    }

    const fn command(self) -> Option<Fingerprint> {
        if let Outcome::Of(command, _) = self { Some(command) } else { None }
    }

    const fn response(self) -> Response<'a> {
        match self {
            Outcome::Short(response) => Response::Short(response),
            Outcome::Long(address) => Response::Long(address),
            Outcome::Evicted => Response::Evicted,
            Outcome::Of(_, response) => response,
        }
    }
}

impl IdTable {
    pub(super) fn from_parts(periods: &[Period], [entries, long_responses]: [PageQueue; 2]) -> io::Result<IdTable> {
        let mut epochs = Vec::new();

        for (period, pages) in with_pages(periods, &entries) {
            let mut addresses = Vec::new();
            visit_entries(&entries, pages, |address, _| addresses.push(address))
                .ok_or_else(|| corrupt("a page of request ids is invalid"))?;

            let mut index = HashTable::with_capacity(addresses.len());
            addresses.into_iter().for_each(|address| add_to_index(&mut index, &entries, address));
            epochs.push((period, index));
        }
        Ok(IdTable { epochs, spare_index: HashTable::new(), entries, long_responses })
    }

    pub(super) fn periods(&self) -> Vec<Period> {
        self.epochs.iter().map(|(period, _)| *period).collect()
    }

    pub(super) const fn pages(&self) -> [&PageQueue; 2] {
        [&self.entries, &self.long_responses]
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.epochs.is_empty()
    }

    pub(super) const fn is_full(&self, bytes_max: u64) -> bool {
        self.entries.bytes() >= bytes_max.saturating_mul(ENTRIES_FACTOR)
    }

    pub(super) fn find(&self, id: &SessionId, command: Option<Fingerprint>) -> Option<Verdict> {
        let hash = HASHER.hash_one(id);
        let is_match = |address: &Address| id_at(&self.entries, *address) == id;
        let address = self.epochs.iter().find_map(|(_, index)| index.find(hash, is_match))?;

        let entry = self.entries.get(*address).and_then(|bytes| postcard::from_bytes(bytes).ok());
        let entry: Entry<'_> = entry.expect("the index has only valid entries");
        if command.zip(entry.outcome.command()).is_some_and(|(new, first)| new != first) {
            return Some(Verdict::IdReused);
        }

        Some(match self.response_of(&entry) {
            Some(response) => Verdict::Duplicate(Bytes::copy_from_slice(response)),
            None => Verdict::ResponseEvicted,
        })
    }

    /// Adds an unknown id. The epochs of the calls must not decrease.
    pub(super) fn insert(
        &mut self,
        id: &SessionId,
        command: Option<Fingerprint>,
        key: &[u8],
        response: Option<&[u8]>,
        epoch: u64,
    ) {
        if self.epochs.last().is_none_or(|(period, _)| period.epoch != epoch) {
            self.start_epoch(epoch);
        }
        let (period, index) = self.epochs.last_mut().expect("the epoch has started");

        let response = match response.map(ByteString) {
            Some(short) if short.0.len() <= SHORT_BYTES_MAX => Response::Short(short),
            Some(long) => Response::Long(self.long_responses.push(&long, period.responses_from)),
            None => Response::Evicted,
        };
        let entry = Entry { id: *id, key: ByteString(key), outcome: Outcome::new(command, response) };
        let address = self.entries.push(&entry, period.entries_from);
        add_to_index(index, &self.entries, address);
    }

    pub(super) fn limit_responses(&mut self, bytes_max: u64) {
        self.long_responses.keep_last(bytes_max);
    }

    pub(super) fn expire(&mut self, first_kept: u64) {
        let expired = self.epochs.extract_if(.., |(period, _)| period.epoch < first_kept);
        self.spare_index = expired.last().map(|(_, index)| index).unwrap_or_default();
        self.spare_index.clear();

        match self.epochs.first() {
            Some((oldest, _)) => {
                self.entries.drop_before(oldest.entries_from);
                self.long_responses.drop_before(oldest.responses_from);
            }
            None => *self = IdTable::default(),
        }
    }

    pub(super) fn split_off(&mut self, range: &KeyRange) -> IdTable {
        let whole = std::mem::take(self);
        let mut child = IdTable::default();

        whole.visit(|entry, epoch| {
            let half = if range.contains(entry.key.0) { &mut child } else { &mut *self };
            half.insert(&entry.id, entry.outcome.command(), entry.key.0, whole.response_of(entry), epoch);
        });
        child
    }

    /// An id belongs to its key, so the two tables have no id in common.
    pub(super) fn absorb(&mut self, source: &IdTable, epoch: u64) {
        source.visit(|entry, _| {
            self.insert(&entry.id, entry.outcome.command(), entry.key.0, source.response_of(entry), epoch)
        });
    }

    fn start_epoch(&mut self, epoch: u64) {
        let entries_from = self.entries.numbers().end;
        let responses_from = self.long_responses.numbers().end;

        // Growing a large index would delay a batch.
        let expected = self.epochs.last().map_or(0, |(_, index)| index.len());
        let spare = std::mem::take(&mut self.spare_index);
        let is_suitable = (expected..INDEX_EXCESS_MAX * expected).contains(&spare.capacity());
        let index = if is_suitable { spare } else { HashTable::with_capacity(expected) };

        self.epochs.push((Period { epoch, entries_from, responses_from }, index));
    }

    fn response_of<'a>(&'a self, entry: &Entry<'a>) -> Option<&'a [u8]> {
        match entry.outcome.response() {
            Response::Short(response) => Some(response.0),
            Response::Long(address) => postcard::from_bytes(self.long_responses.get(address)?).ok(),
            Response::Evicted => None,
        }
    }

    /// Visits each entry with its epoch, the oldest first.
    fn visit(&self, mut visit: impl FnMut(&Entry<'_>, u64)) {
        for (period, pages) in with_pages(&self.periods(), &self.entries) {
            visit_entries(&self.entries, pages, |_, entry| visit(entry, period.epoch)).expect("the pages are valid");
        }
    }
}

impl PartialEq for IdTable {
    fn eq(&self, other: &IdTable) -> bool {
        self.periods() == other.periods() && self.pages() == other.pages()
    }
}

impl Eq for IdTable {}

/// Returns each period with the numbers of its pages of entries.
fn with_pages(periods: &[Period], entries: &PageQueue) -> impl Iterator<Item = (Period, Range<u64>)> {
    let ends = periods.iter().skip(1).map(|next| next.entries_from).chain([entries.numbers().end]);
    periods.iter().zip(ends).map(|(period, end)| (*period, period.entries_from..end))
}

/// Returns `None` if a page is missing or invalid.
fn visit_entries(entries: &PageQueue, pages: Range<u64>, mut visit: impl FnMut(Address, &Entry<'_>)) -> Option<()> {
    for number in pages {
        let page = entries.page(number)?;
        let mut offset = 0;

        while offset < page.len() {
            let (entry, rest) = postcard::take_from_bytes(&page[offset..]).ok().filter(|_| offset < PAGE_BYTES)?;
            visit(address_of(number, offset), &entry);
            offset = page.len() - rest.len();
        }
    }
    Some(())
}

fn add_to_index(index: &mut HashTable<Address>, entries: &PageQueue, address: Address) {
    let hash = |address: &Address| HASHER.hash_one(id_at(entries, *address));
    index.insert_unique(hash(&address), address, hash);
}

fn id_at(entries: &PageQueue, address: Address) -> &SessionId {
    entries.get(address).and_then(<[u8]>::first_chunk).expect("the index has only valid entries")
}
