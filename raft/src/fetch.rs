//! Fetches entries that are only on disk and are needed again, either to be applied after a restart or to be sent to a lagging
//! peer.
//!
//! The protocol cannot read from disk, so it asks the caller. At most one fetch is in flight for each peer, and one for applying.
//! Fetched entries are held for as long as they are useful. They are always checked against the log, which may have been
//! truncated or compacted since the request. Fetches are rare, so this state takes no memory while it is unused.

use crate::leader::Leadership;
use crate::log::prefix;
use crate::message::Entries;
use crate::progress::Mode;
use crate::raft::{Raft, State};
use crate::types::{Entry, EntryKind, LogIndex, ReplicaId};
use alloc::vec::Vec;
use bytes::Bytes;

/// A request to read entries from disk. Complete it with [`Raft::handle_fetched`] or [`Raft::handle_fetch_failed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The index of the first entry. At least this entry must be returned.
    pub first: LogIndex,
    /// The index of the last entry that the replica needs.
    pub last: LogIndex,
    /// Approximate maximum number of bytes ([`Entry::cost`]) to return.
    pub bytes_max: usize,
    /// Why the entries are needed.
    pub purpose: Purpose,
    /// The log's generation at the time of the request. Entries that were read before a truncation are stale.
    pub(crate) generation: u32,
}

/// The reason why entries are fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// The entries will be applied to the state machine.
    Apply,
    /// The entries will be sent to this peer.
    Append(ReplicaId),
}

/// A fetch and its result.
#[derive(Debug)]
pub(crate) struct Page {
    fetch: Fetch,
    content: Content,
}

#[derive(Debug)]
enum Content {
    /// The fetch is in flight. The page stays until the caller completes it, even if the entries are no longer needed, so that
    /// there are never two fetches in flight for one purpose.
    InFlight,
    /// The read failed. It is retried after the next heartbeat.
    Failed,
    /// The fetched entries, starting at the first requested index, and their size in bytes.
    Held(Vec<Entry>, usize),
}

impl Raft {
    /// Evicts the entries up to `upto` from memory. Only entries that are both applied and durable are evicted. They are
    /// read from disk if they are needed again ([`poll_fetch`](Raft::poll_fetch)). Returns the number of bytes
    /// ([`Entry::cost`]) freed. The running time is proportional to the number of evicted entries.
    pub fn evict(&mut self, upto: LogIndex) -> usize {
        let freed = self.evict_keeping_capacity(upto);
        if freed > 0 {
            self.shrink_to_fit();
        }
        freed
    }

    /// Like [`evict`](Raft::evict), but keeps a small buffer for the next entries, so that a busy replica does not allocate a
    /// buffer for each entry. Call [`shrink_to_fit`](Raft::shrink_to_fit) when the replica becomes idle.
    #[inline]
    pub fn evict_keeping_capacity(&mut self, upto: LogIndex) -> usize {
        self.evict_into(upto, drop)
    }

    /// Like [`evict_keeping_capacity`](Raft::evict_keeping_capacity), and passes each evicted entry to `evicted`, which can
    /// reuse its memory.
    #[inline(always)]
    pub fn evict_into(&mut self, upto: LogIndex, evicted: impl FnMut(Entry)) -> usize {
        self.log.evict_into(upto.min(self.applied).min(self.log.durable()), evicted)
    }

    /// Frees the buffer for entries if no entry is in memory.
    #[inline]
    pub fn shrink_to_fit(&mut self) {
        self.log.free_if_empty();
    }

    /// Like [`evict`](Raft::evict), but evicts all durable entries, even if they are not applied. Use it when memory is full
    /// of entries that cannot be committed. An evicted entry is read from disk again when it has to be sent or applied.
    pub fn evict_unapplied(&mut self) -> usize {
        let durable = self.log.durable();
        let bytes = self.log.bytes_between(self.commit, durable);
        if matches!(self.state, State::Leader(_)) && bytes > 0 {
            let left = &mut self.rare().evicted_uncommitted;
            *left = (durable, left.1 + bytes);
        }
        self.log.evict(durable)
    }

    /// Returns an index to pass to [`evict`](Raft::evict). The entries up to this index are unlikely to be needed again,
    /// because this replica has applied them. On a leader, the index covers only entries that every member has. If a later
    /// leader needs the entries, it reads them from its own disk.
    #[must_use]
    #[inline(always)]
    pub fn needed_by_none(&self) -> LogIndex {
        match &self.state {
            State::Leader(leadership) => match &*leadership.peers {
                [first, second] => self.applied.min(first.matched).min(second.matched),
                peers => peers.iter().map(|peer| peer.matched).fold(self.applied, LogIndex::min),
            },
            _ => self.applied,
        }
    }

    /// Returns the index of the first entry in memory, or of the next entry if none is in memory. Earlier entries are only on
    /// disk.
    #[must_use]
    pub fn first_in_memory(&self) -> LogIndex {
        self.log.floor().index.next()
    }

    /// Returns the next range of entries to read from disk. The caller completes each fetch exactly once, at any time, with
    /// [`handle_fetched`](Raft::handle_fetched) or [`handle_fetch_failed`](Raft::handle_fetch_failed). Until then, no other fetch
    /// is issued for the same purpose. Poll this last in a turn, because it also frees fetched entries that are no longer needed.
    #[inline]
    pub fn poll_fetch(&mut self) -> Option<Fetch> {
        if self.may_fetch() { self.next_fetch() } else { None }
    }

    /// Returns whether [`poll_fetch`](Raft::poll_fetch) may have an effect. There can be false positives.
    #[must_use]
    #[inline]
    pub fn may_fetch(&self) -> bool {
        let floor = self.log.floor().index;
        let sends = matches!(&self.state, State::Leader(leadership) if leadership.has_peer(|peer| peer.next <= floor));
        sends || self.applied < floor || self.rare.is_some()
    }

    #[inline(never)]
    fn next_fetch(&mut self) -> Option<Fetch> {
        self.drop_pages();
        if !self.log.is_paged() {
            return None;
        }
        let (purpose, first, last) = self.wanted_to_apply().or_else(|| self.wanted_to_send())?;
        let (bytes_max, generation) = (self.settings.append_bytes_max, self.log.generation());
        let fetch = Fetch { first, last, bytes_max, purpose, generation };
        self.rare().pages.push(Page { fetch, content: Content::InFlight });
        Some(fetch)
    }

    /// Returns the leading entries of `fetch` that can be reconstructed without a disk read. This is possible for the first
    /// entry of a term, which is empty unless it is a configuration. After a restart, most groups of a large node need only
    /// such entries, so those groups avoid reading the disk.
    #[must_use]
    pub fn known_entries(&self, fetch: &Fetch) -> Option<Vec<Entry>> {
        let mut known = Vec::new();
        for index in (fetch.first.0..=fetch.last.0).map(LogIndex) {
            let (before, term) = (self.log.term(index.previous())?, self.log.term(index)?);
            if before == term || self.is_configuration_at(index) {
                break;
            }
            known.push(Entry { term, index, kind: EntryKind::Empty, data: Bytes::new() });
        }
        (!known.is_empty()).then_some(known)
    }

    /// Returns the index at which the disk read for `fetch` can stop. This is the last index of `fetch` that has the same
    /// term as its first entry. The first entry of the next term can usually be reconstructed without a read.
    #[must_use]
    pub fn unknown_until(&self, fetch: &Fetch) -> LogIndex {
        self.log.term(fetch.first).map_or(fetch.last, |term| self.log.highest_at_most(fetch.last, term))
    }

    /// Completes `fetch`. `entries` must contain at least one entry and start at `fetch.first`. It should stay within
    /// `fetch.last` and `fetch.bytes_max`. The replica keeps the entries until a poll has returned them or they are no
    /// longer needed. Until then, they count towards [`log_bytes`](Raft::log_bytes). The call is ignored if `fetch` is not
    /// in flight. Entries that do not match the log count as a failed fetch.
    pub fn handle_fetched(&mut self, fetch: Fetch, mut entries: Vec<Entry>) {
        let most = fetch.last.0.saturating_sub(fetch.first.0).saturating_add(1);
        entries.truncate(usize::try_from(most).unwrap_or(usize::MAX));
        let in_order = |(at, entry): (usize, &Entry)| entry.index.0.checked_sub(fetch.first.0) == Some(at as u64);
        let held = |entry: &Entry| self.log.contains(entry.position());
        let good = !entries.is_empty() && entries.iter().enumerate().all(in_order) && entries.iter().all(held);
        let bytes = entries.iter().map(Entry::cost).sum();
        self.complete_fetch(fetch, if good { Content::Held(entries, bytes) } else { Content::Failed });
    }

    /// Reports that the entries of `fetch` cannot be read now. They are requested again after the next heartbeat if they are
    /// still needed.
    pub fn handle_fetch_failed(&mut self, fetch: Fetch) {
        self.complete_fetch(fetch, Content::Failed);
    }

    /// Allows failed fetches to be retried. Called on every heartbeat. Returns whether there were any.
    pub(crate) fn fetch_again(&mut self) -> bool {
        let Some(rare) = &mut self.rare else { return false };
        let before = rare.pages.len();
        rare.pages.retain(|page| !matches!(page.content, Content::Failed));
        let again = rare.pages.len() < before;
        if again {
            self.free_rare_if_empty();
        }
        again
    }

    fn is_configuration_at(&self, index: LogIndex) -> bool {
        let former = self.rare.as_ref().map_or(&[][..], |rare| &rare.former);
        index == self.configuration_index || former.iter().any(|(at, _)| *at == index)
    }

    /// Like [`poll_committed`](Raft::poll_committed), for fetched entries.
    #[cold]
    pub(crate) fn poll_fetched(&mut self, last: LogIndex, bytes_max: usize) -> Option<Entries<'_>> {
        let first = self.applied.next();
        let pages = &self.rare.as_ref()?.pages;
        let entries = held(pages, Purpose::Apply, self.log.generation(), first)?;
        // An apply limit may end within the fetched entries.
        self.applied = prefix(entries.iter(), first, bytes_max).0.min(last);
        Some((&entries[..(self.applied.0 + 1 - first.0) as usize], &[]))
    }

    /// Returns the entries after `previous`, up to `last`, that were fetched for a peer. The append was planned from these
    /// entries, so they are present.
    #[cold]
    pub(crate) fn fetched(&self, replica: ReplicaId, previous: LogIndex, last: LogIndex) -> Entries<'_> {
        let pages = self.rare.as_ref().map_or(&[][..], |rare| &rare.pages);
        let entries = held(pages, Purpose::Append(replica), self.log.generation(), previous.next());
        (&entries.expect("the append was planned from fetched entries")[..(last.0 - previous.0) as usize], &[])
    }

    /// Returns the size in bytes of the fetched entries that are held.
    #[inline(always)]
    pub(crate) fn fetched_bytes(&self) -> usize {
        let bytes = |page: &Page| if let Content::Held(_, bytes) = page.content { bytes } else { 0 };
        self.rare.as_ref().map_or(0, |rare| rare.pages.iter().map(bytes).sum())
    }

    /// Records the result of a fetch. The result is discarded if the log has since been truncated, or compacted past its start.
    fn complete_fetch(&mut self, fetch: Fetch, content: Content) {
        let Some(rare) = &mut self.rare else { return };
        let asked = |page: &Page| page.fetch == fetch && matches!(page.content, Content::InFlight);
        let Some(place) = rare.pages.iter().position(asked) else { return };
        let current = fetch.generation == self.log.generation() && fetch.first > self.log.base().index;
        if current {
            rare.pages[place].content = content;
        } else {
            rare.pages.swap_remove(place);
        }
        self.free_rare_if_empty();
    }

    fn wanted_to_apply(&self) -> Option<(Purpose, LogIndex, LogIndex)> {
        let (first, last) = (self.applied.next(), self.commit.min(self.log.durable()).min(self.log.floor().index));
        (first <= last && self.is_free(Purpose::Apply)).then_some((Purpose::Apply, first, last))
    }

    /// Fetches only for a peer whose log is known to match up to the first entry. A peer that is being probed may turn out to
    /// need a different range.
    fn wanted_to_send(&self) -> Option<(Purpose, LogIndex, LogIndex)> {
        let State::Leader(leadership) = &self.state else { return None };
        let last = self.log.floor().index;
        self.others(leadership).find_map(|(replica, peer)| {
            let paged = peer.next <= last && peer.next > self.log.base().index;
            let wanted = paged && peer.mode == Mode::Replicate && peer.may_send(&self.settings);
            let purpose = Purpose::Append(replica);
            (wanted && self.is_free(purpose)).then_some((purpose, peer.next, last))
        })
    }

    fn is_free(&self, purpose: Purpose) -> bool {
        self.rare.as_ref().is_none_or(|rare| rare.pages.iter().all(|page| page.fetch.purpose != purpose))
    }

    /// Drops fetched entries that have been handed out or are obsolete.
    fn drop_pages(&mut self) {
        let Some(rare) = &mut self.rare else { return };
        if rare.pages.is_empty() {
            return;
        }
        let mut pages = core::mem::take(&mut rare.pages);
        pages.retain(|page| !matches!(page.content, Content::Held(..)) || self.is_needed(page));
        self.rare().pages = pages;
        self.free_rare_if_empty();
    }

    fn is_needed(&self, page: &Page) -> bool {
        let next = match page.fetch.purpose {
            Purpose::Apply => Some(self.applied.next()),
            Purpose::Append(replica) => match &self.state {
                State::Leader(leadership) => {
                    let peer = self.others(leadership).find(|(other, _)| *other == replica);
                    peer.filter(|(_, peer)| peer.mode == Mode::Replicate).map(|(_, peer)| peer.next)
                }
                _ => None,
            },
        };
        next.is_some_and(|next| next > self.log.base().index && page.held(self.log.generation(), next).is_some())
    }

    /// Returns this leader's peers with their progress.
    fn others<'a>(
        &'a self,
        leadership: &'a Leadership,
    ) -> impl Iterator<Item = (ReplicaId, &'a crate::progress::Progress)> {
        let own = self.own_index.map(usize::from);
        let members = self.configuration.members().iter().enumerate();
        members.filter_map(move |(member_index, member)| Some((member.replica, leadership.at(own, member_index)?)))
    }
}

impl Page {
    /// The entries from `next` on, if they are held.
    fn held(&self, generation: u32, next: LogIndex) -> Option<&[Entry]> {
        let Content::Held(entries, _) = &self.content else { return None };
        let place = usize::try_from(next.0.checked_sub(self.fetch.first.0)?).ok()?;
        entries.get(place..).filter(|rest| !rest.is_empty() && self.fetch.generation == generation)
    }
}

/// The entries from `next` on that were fetched for `purpose`.
pub(crate) fn held(pages: &[Page], purpose: Purpose, generation: u32, next: LogIndex) -> Option<&[Entry]> {
    pages.iter().find(|page| page.fetch.purpose == purpose)?.held(generation, next)
}
