//! Tracks a leader's view of one peer's log, and the flow control for that peer.

use crate::inflight::{Inflight, Recent};
use crate::pacing::{Channel, Offer};
use crate::settings::Settings;
use crate::types::{Instant, LogIndex, Member};
use alloc::boxed::Box;

/// How a leader sends to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The match point is unknown. The leader sends one append at a time until the peer accepts one.
    Probe {
        /// An append is in flight. The leader waits for a reply, or probes again after a heartbeat interval without one.
        outstanding: bool,
    },
    /// The logs match up to `matched`, and appends are pipelined (Raft thesis, section 10.2.2).
    Replicate,
    /// The peer needs compacted entries. A snapshot is in flight, and no entries are sent.
    Snapshot,
}

/// The peer keeps its promise for [`Progress::acked`] across a restart.
const PROMISES: u8 = 1 << 0;
/// The peer's match index has advanced since the leader last checked for progress.
const MOVED: u8 = 1 << 1;
/// A snapshot failed, and the peer's match index has not advanced since.
const FAILED: u8 = 1 << 2;
/// The caller holds back the automatic promotion of this learner.
const HELD: u8 = 1 << 3;
/// The peer was lagging at the last heartbeat and has not replied to any append since.
const SILENT: u8 = 1 << 4;
/// A request to campaign is owed.
const TIMEOUT_NOW: u8 = 1 << 5;
/// The last append was sent over the bulk channel.
const BULK: u8 = 1 << 6;
/// The caller has paused the entries for this peer.
const PAUSED: u8 = 1 << 7;

/// What a leader knows of one peer.
#[derive(Debug)]
pub(crate) struct Progress {
    /// Invariant: the peer has reported in this term that its durable log matches the leader's log up to this index. If its disk
    /// has lost those entries since, it still votes as if it had them.
    pub(crate) matched: LogIndex,
    /// The next entry to send. Invariant: above `matched`.
    pub(crate) next: LogIndex,
    pub(crate) mode: Mode,
    /// A heartbeat is owed.
    pub(crate) heartbeat: bool,
    /// An empty append is owed, to find out which entries have arrived.
    pub(crate) probe: bool,
    /// The flags from `PROMISES` to `PAUSED`. They share one byte, because a leader stores them for every peer.
    marks: u8,
    /// The send time of the last heartbeat that the peer acknowledged.
    pub(crate) acked: Instant,
    /// The appends in flight, unless `inflight` is set. The newest append ends just before `next`.
    recent: Recent,
    /// The appends in flight, if `recent` cannot represent them.
    inflight: Option<Box<Inflight>>,
}

impl Progress {
    /// A new leader knows nothing about its peers, and optimistically assumes that they are up to date (Raft paper, figure 2,
    /// nextIndex).
    pub(crate) fn new(next: LogIndex) -> Progress {
        Progress {
            matched: LogIndex(0),
            next,
            mode: Mode::Probe { outstanding: false },
            heartbeat: false,
            probe: false,
            marks: 0,
            acked: Instant(0),
            recent: Recent::default(),
            inflight: None,
        }
    }

    /// Whether the peer is owed a heartbeat, a probe or a request to campaign.
    #[inline]
    pub(crate) fn is_owed_request(&self) -> bool {
        self.heartbeat || self.probe || self.timeout_now()
    }

    /// Whether entries may go to this peer now.
    #[inline]
    pub(crate) fn may_send(&self, settings: &Settings) -> bool {
        match self.mode {
            _ if self.marks & PAUSED != 0 => false,
            Mode::Probe { outstanding } => !outstanding,
            Mode::Replicate if self.inflight.is_none() && self.recent.is_empty() => true,
            Mode::Replicate => {
                let (appends, bytes) = self.in_flight();
                appends < settings.inflight_appends_max && bytes < settings.inflight_bytes_max
            }
            Mode::Snapshot => false,
        }
    }

    /// The number and the size of the pipelined appends in flight.
    #[inline(always)]
    fn in_flight(&self) -> (usize, usize) {
        self.inflight.as_ref().map_or(self.recent.usage(), |all| all.usage())
    }

    /// Describes the next append to this peer, which has `bytes` bytes of entries.
    #[inline(always)]
    pub(crate) fn offer(&self, to: Member, bytes: usize) -> Offer {
        if self.inflight.is_none() && self.recent.is_empty() {
            return Offer { to, bytes, in_flight_bytes: 0, in_flight_on: None };
        }
        let (appends, in_flight_bytes) = self.in_flight();
        Offer { to, bytes, in_flight_bytes, in_flight_on: (appends > 0).then(|| self.last_channel()) }
    }

    #[inline(always)]
    const fn last_channel(&self) -> Channel {
        if self.uses_bulk() { Channel::Bulk } else { Channel::Express }
    }

    /// Whether the last append was sent over the bulk channel.
    #[inline(always)]
    pub(crate) const fn uses_bulk(&self) -> bool {
        self.marks & BULK != 0
    }

    /// Whether appends wait for the caller's bulk channel, or are in flight on it.
    pub(crate) fn waits_for_bulk(&self) -> bool {
        self.marks & PAUSED != 0 || self.uses_bulk() && self.in_flight().0 > 0
    }

    #[inline(always)]
    pub(crate) fn set_channel(&mut self, channel: Channel) {
        self.mark(BULK, channel == Channel::Bulk);
    }

    /// Returns whether the entries were paused before.
    pub(crate) const fn set_paused(&mut self, is_paused: bool) -> bool {
        let was_paused = self.marks & PAUSED != 0;
        self.mark(PAUSED, is_paused);
        was_paused
    }

    /// Records that an append up to `last` is sent.
    #[inline(always)]
    pub(crate) fn sent(&mut self, last: LogIndex, bytes: usize) {
        self.probe = false;
        match &mut self.mode {
            Mode::Probe { outstanding } => *outstanding = true,
            Mode::Replicate => {
                let previous = self.next.previous();
                if self.inflight.is_some() || !self.recent.try_push(last.0 - previous.0, bytes) {
                    self.inflight.get_or_insert_with(|| self.recent.spill(previous)).push(last, bytes);
                }
                self.next = last.next();
            }
            Mode::Snapshot => unreachable!("no entries are sent during a snapshot"),
        }
    }

    /// Records that an empty append is sent, and returns its channel. It must not overtake the appends in flight.
    pub(crate) fn sent_probe(&mut self) -> Channel {
        self.probe = false;
        if self.in_flight().0 == 0 && self.mode != (Mode::Probe { outstanding: true }) {
            self.set_channel(Channel::Express);
        }
        if let Mode::Probe { outstanding } = &mut self.mode {
            *outstanding = true;
        }
        self.last_channel()
    }

    /// Records that a snapshot up to `index` is sent.
    pub(crate) fn sent_snapshot(&mut self, index: LogIndex) {
        self.probe = false;
        self.mode = Mode::Snapshot;
        self.next = index.next();
        self.nothing_inflight();
    }

    /// Records that the snapshot was not delivered.
    pub(crate) fn snapshot_failed(&mut self) {
        if self.mode == Mode::Snapshot {
            self.marks |= FAILED;
            self.become_probe();
        }
    }

    /// Returns whether the peer is catching up: a snapshot is in flight and no snapshot has failed since the peer last made
    /// progress, or its match index has advanced since the last call.
    pub(crate) fn take_catching_up(&mut self, can_send_snapshot: bool) -> bool {
        let moved = self.marks & MOVED != 0;
        self.marks &= !MOVED;
        moved || (can_send_snapshot && self.is_receiving_snapshot())
    }

    /// Whether a snapshot is in flight, and no snapshot has failed since the peer last made progress.
    pub(crate) fn is_receiving_snapshot(&self) -> bool {
        self.mode == Mode::Snapshot && self.marks & FAILED == 0
    }

    pub(crate) const fn is_promotion_held(&self) -> bool {
        self.marks & HELD != 0
    }

    pub(crate) const fn set_promotion_held(&mut self, held: bool) {
        self.mark(HELD, held);
    }

    /// Whether a request to campaign is owed.
    pub(crate) const fn timeout_now(&self) -> bool {
        self.marks & TIMEOUT_NOW != 0
    }

    pub(crate) const fn set_timeout_now(&mut self, is_owed: bool) {
        self.mark(TIMEOUT_NOW, is_owed);
    }

    const fn mark(&mut self, flag: u8, is_set: bool) {
        self.marks = if is_set { self.marks | flag } else { self.marks & !flag };
    }

    /// Records that the peer acknowledged the heartbeat sent at `sent`. Returns whether that is its latest acknowledgement.
    pub(crate) fn note_heartbeat_ack(&mut self, sent: Instant, promises: bool) -> bool {
        let news = sent > self.acked;
        if news {
            self.acked = sent;
            self.mark(PROMISES, promises);
        }
        news
    }

    /// Returns the start of the peer's latest promise not to elect another leader, or zero if a restart would make the peer
    /// forget that promise.
    pub(crate) const fn promised(&self) -> Instant {
        if self.marks & PROMISES != 0 { self.acked } else { Instant(0) }
    }

    /// Records that the peer has all entries up to `matched`. Returns whether the match index advanced.
    #[inline(always)]
    pub(crate) fn accepted(&mut self, matched: LogIndex) -> bool {
        self.mark(SILENT, false);
        let news = matched > self.matched;
        if news {
            self.matched = matched;
            self.next = self.next.max(matched.next());
            self.marks = (self.marks | MOVED) & !FAILED;
        }
        match self.mode {
            Mode::Probe { .. } if matched == self.matched => {
                self.mode = Mode::Replicate;
                self.next = self.matched.next();
            }
            // The snapshot has arrived. If the log has been compacted past it since, the peer needs another snapshot.
            Mode::Snapshot if self.matched.next() >= self.next => self.become_probe(),
            Mode::Probe { .. } | Mode::Snapshot => {}
            Mode::Replicate => {
                if self.matched.next() == self.next {
                    // Free the queue, so that the next append uses `recent` and does not touch memory that is no longer cached.
                    self.nothing_inflight();
                } else if let Some(inflight) = &mut self.inflight {
                    inflight.free(self.matched);
                } else {
                    self.recent.free(self.next.previous(), self.matched);
                }
            }
        }
        news
    }

    /// Handles a rejection of the append whose previous index was `rejected`. `agree` is the highest index at which the logs can
    /// match, and is at most `rejected`.
    pub(crate) fn rejected(&mut self, rejected: LogIndex, agree: LogIndex) {
        self.mark(SILENT, false);
        match self.mode {
            // The rejection is stale, or refers to an append that was never sent.
            Mode::Replicate if rejected <= self.matched || rejected >= self.next => {}
            Mode::Replicate => self.become_probe(),
            Mode::Probe { .. } if rejected != self.next.previous() || rejected <= self.matched => {}
            Mode::Probe { .. } => {
                self.next = rejected.min(agree.next()).max(self.matched.next());
                self.mode = Mode::Probe { outstanding: false };
            }
            // The peer was probed at the log's new base. It lacks that entry, but its hint shows that it has the snapshot.
            Mode::Snapshot if rejected >= self.next && agree.next() >= self.next => self.become_probe(),
            Mode::Snapshot => {}
        }
    }

    /// Lowers the match index to `held`, because the peer's disk lost entries. Entries that were committed with the peer's
    /// acknowledgement stay committed.
    pub(crate) fn lost_entries(&mut self, held: LogIndex) {
        self.matched = self.matched.min(held);
    }

    /// Handles a lost connection. Probing already assumes that appends may be lost, so it is unaffected. A snapshot uses a
    /// separate connection, and its sender reports a failure.
    pub(crate) fn handle_disconnected(&mut self) {
        if self.mode == Mode::Replicate {
            self.become_probe();
        }
    }

    /// Handles a new connection. Nothing that was sent earlier is still in flight.
    pub(crate) fn handle_connected(&mut self) {
        match &mut self.mode {
            Mode::Replicate => self.become_probe(),
            Mode::Probe { outstanding } => *outstanding = false,
            Mode::Snapshot => {}
        }
    }

    /// Restarts from the match index, because the appends in flight may have been lost.
    fn become_probe(&mut self) {
        self.next = self.matched.next();
        self.mode = Mode::Probe { outstanding: false };
        self.nothing_inflight();
    }

    #[inline(always)]
    fn nothing_inflight(&mut self) {
        self.recent = Recent::default();
        if self.inflight.is_some() {
            self.inflight = None;
        }
    }

    /// Handles a heartbeat tick of the leader, whose last index is `last`. A lagging peer that has not replied for a whole
    /// interval gets an empty append, and its reply reveals which entries were lost. The same applies to a peer that was sent a
    /// snapshot: if its only acknowledgement was lost, the leader has no other way to learn that the snapshot arrived.
    pub(crate) fn beat(&mut self, last: LogIndex) {
        self.heartbeat = true;
        let behind = self.matched < last;
        // If the appends are paused and none is in flight, none can be lost. Probes would only take space on a saturated link.
        let awaits_reply = behind && (self.marks & PAUSED == 0 || self.next > self.matched.next());
        self.probe |= awaits_reply && self.marks & SILENT != 0;
        self.mark(SILENT, awaits_reply);
        // Free the queue of an idle group. A busy group has appends in flight at most ticks, so it keeps its queue.
        self.inflight.take_if(|inflight| inflight.usage().0 == 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicating(settings: &Settings) -> Progress {
        let mut progress = Progress::new(LogIndex(1));
        assert!(progress.may_send(settings));
        progress.sent(LogIndex(1), 10);
        assert!(!progress.may_send(settings), "one append while probing");
        assert!(progress.accepted(LogIndex(1)));
        progress
    }

    #[test]
    fn paused_peer_without_appends_in_flight_is_not_probed() {
        let mut progress = replicating(&Settings::default());
        progress.set_paused(true);
        (0..2).for_each(|_| progress.beat(LogIndex(2)));
        assert!(!progress.probe, "nothing was sent, so nothing can be lost");
    }

    #[test]
    fn inflight_window_limits_appends_and_bytes_until_they_are_acknowledged() {
        let settings = Settings { inflight_appends_max: 2, inflight_bytes_max: 100, ..Settings::default() };
        let mut progress = replicating(&settings);
        progress.sent(LogIndex(2), 10);
        assert!(progress.may_send(&settings));
        progress.sent(LogIndex(4), 10);
        assert!(!progress.may_send(&settings), "two appends are in flight");
        progress.accepted(LogIndex(3));
        assert!(progress.may_send(&settings), "one arrived");
        progress.sent(LogIndex(5), 95);
        progress.accepted(LogIndex(4));
        assert!(progress.may_send(&settings), "95 bytes are below the limit");
        progress.accepted(LogIndex(5));
        progress.sent(LogIndex(6), 1_000);
        assert!(!progress.may_send(&settings), "too many bytes are in flight");
    }

    #[test]
    fn single_inflight_append_counts_without_an_allocation() {
        let settings = Settings { inflight_appends_max: 1, inflight_bytes_max: 10_000, ..Settings::default() };
        let mut progress = replicating(&settings);
        progress.sent(LogIndex(3), 10);
        assert!(!progress.may_send(&settings), "one append is in flight");
        progress.accepted(LogIndex(2));
        assert!(!progress.may_send(&settings), "only a part of it arrived");
        progress.accepted(LogIndex(3));
        assert!(progress.may_send(&settings) && progress.inflight.is_none());

        let settings = Settings { inflight_appends_max: 3, ..settings };
        progress.sent(LogIndex(4), 10_000);
        assert!(!progress.may_send(&settings), "its bytes count, too");
        progress.accepted(LogIndex(4));
        progress.sent(LogIndex(5), 5_000);
        progress.sent(LogIndex(6), 5_000);
        assert!(!progress.may_send(&settings), "the bytes of both appends count");
        progress.accepted(LogIndex(5));
        assert!(progress.may_send(&settings), "the first arrived");
        progress.sent(LogIndex(7), usize::MAX / 2);
        progress.accepted(LogIndex(7));
        assert!(progress.may_send(&settings), "all arrived");
    }

    #[test]
    fn two_small_appends_in_flight_count_without_an_allocation() {
        let settings = Settings { inflight_appends_max: 2, ..Settings::default() };
        let mut progress = replicating(&settings);
        progress.sent(LogIndex(3), 400);
        for last in (5..50).step_by(2) {
            progress.sent(LogIndex(last), 400);
            progress.accepted(LogIndex(last - 3));
            assert!(!progress.may_send(&settings), "only a part of the older append has arrived");
            progress.accepted(LogIndex(last - 2));
            assert!(progress.may_send(&settings) && progress.inflight.is_none());
        }
    }

    #[test]
    fn third_append_in_flight_keeps_the_ends_of_the_first_two() {
        let mut progress = replicating(&Settings::default());
        [3, 6, 7].into_iter().for_each(|last| progress.sent(LogIndex(last), 400));
        for (matched, appends) in [(2, 3), (3, 2), (5, 2), (6, 1)] {
            progress.accepted(LogIndex(matched));
            let allows =
                |inflight_appends_max| progress.may_send(&Settings { inflight_appends_max, ..Settings::default() });
            assert!(!allows(appends) && allows(appends + 1), "after index {matched}");
        }
    }

    #[test]
    fn stale_rejections_are_ignored() {
        let settings = Settings::default();
        let mut progress = replicating(&settings);
        progress.sent(LogIndex(5), 10);
        progress.rejected(LogIndex(1), LogIndex(0));
        progress.rejected(LogIndex(9), LogIndex(0));
        assert_eq!((progress.mode, progress.next), (Mode::Replicate, LogIndex(6)));
        progress.rejected(LogIndex(5), LogIndex(0));
        assert_eq!((progress.mode, progress.next), (Mode::Probe { outstanding: false }, LogIndex(2)));
        progress.sent(LogIndex(5), 10);
        progress.rejected(LogIndex(5), LogIndex(0));
        assert_eq!(progress.mode, Mode::Probe { outstanding: true }, "the rejection is for an older append");
    }

    #[test]
    fn peer_is_probed_after_a_full_silent_interval() {
        let mut progress = replicating(&Settings::default());
        progress.beat(LogIndex(2));
        assert!(!progress.probe, "the peer has had no time to reply");
        progress.beat(LogIndex(2));
        assert!(progress.probe);
        progress.sent_probe();
        progress.accepted(LogIndex(1));
        progress.beat(LogIndex(3));
        assert!(!progress.probe, "the peer has replied since");
        progress.accepted(LogIndex(3));
        progress.beat(LogIndex(3));
        progress.beat(LogIndex(3));
        assert!(!progress.probe, "it lacks nothing");
    }

    #[test]
    fn snapshot_pauses_appends_until_it_arrives_or_fails() {
        let settings = Settings::default();
        let mut progress = Progress::new(LogIndex(9));
        progress.sent_snapshot(LogIndex(7));
        assert!(!progress.may_send(&settings));
        progress.accepted(LogIndex(3));
        progress.rejected(LogIndex(7), LogIndex(3));
        assert_eq!(progress.mode, Mode::Snapshot, "these replies are stale");
        progress.snapshot_failed();
        assert_eq!((progress.mode, progress.next), (Mode::Probe { outstanding: false }, LogIndex(4)));
        progress.sent_snapshot(LogIndex(7));
        progress.accepted(LogIndex(7));
        assert_eq!((progress.mode, progress.next), (Mode::Probe { outstanding: false }, LogIndex(8)));
    }

    #[test]
    fn peer_is_probed_when_its_snapshot_acknowledgement_is_lost() {
        let mut progress = Progress::new(LogIndex(9));
        progress.sent_snapshot(LogIndex(7));
        progress.beat(LogIndex(9));
        assert!(!progress.probe, "the peer has had no time to reply");
        progress.beat(LogIndex(9));
        assert!(progress.probe);
        progress.sent_probe();
        progress.rejected(LogIndex(7), LogIndex(7));
        assert_eq!(progress.mode, Mode::Snapshot, "it lacks what the snapshot holds");
        progress.rejected(LogIndex(8), LogIndex(7));
        assert_eq!(
            progress.mode,
            Mode::Probe { outstanding: false },
            "the log begins later now, and it has the snapshot"
        );
    }

    #[test]
    fn promise_counts_only_if_the_latest_acknowledgement_made_it() {
        let mut progress = Progress::new(LogIndex(1));
        assert!(progress.note_heartbeat_ack(Instant(5), true));
        assert_eq!(progress.promised(), Instant(5));
        assert!(progress.note_heartbeat_ack(Instant(9), false));
        assert!(!progress.note_heartbeat_ack(Instant(7), true), "the acknowledgement is stale");
        assert_eq!((progress.acked, progress.promised()), (Instant(9), Instant(0)));
    }
}
