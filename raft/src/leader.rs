//! The leader's side of replication: tracks the peers' logs, advances the commit index, and decides what to send next.
//!
//! A leader must never commit an entry of an earlier term by counting replicas, and never count its own entries before they are
//! durable. `output` builds the appends and heartbeats when they are polled.

use crate::configuration::{Configuration, median};
use crate::fetch::{self, Purpose};
use crate::log::{Log, prefix};
use crate::pacing::{Channel, Offer, Pace};
use crate::progress::{Mode, Progress};
use crate::raft::{Raft, Rare, State};
use crate::settings::Settings;
use crate::types::{Entry, Instant, LogIndex, LogPosition, Member, ReplicaId};
use alloc::boxed::Box;

/// The state that only a leader has.
#[derive(Debug)]
pub(crate) struct Leadership {
    /// The progress of every member except the leader, in the order of the members.
    pub(crate) peers: Box<[Progress]>,
    /// Size in bytes of the uncommitted entries that were in memory at the election or were appended since. This includes entries
    /// that were evicted before they committed, which [`Rare::evicted_uncommitted`] tracks.
    pub(crate) uncommitted_bytes: usize,
    /// The timestamp of the last heartbeat round. Every round has a distinct timestamp.
    pub(crate) round: Instant,
    /// The largest amount, in nanoseconds, by which a round's timestamp has been ahead of its real start time.
    pub(crate) round_lead_nanos: u32,
    /// The time of the last quorum check at which the commit index had advanced or nothing was waiting to commit. It is zero
    /// before the first check with the current configuration.
    pub(crate) progress_at: Instant,
    /// Whether the commit index has advanced since the last quorum check, or only waits for a slow channel that delivers data.
    pub(crate) has_progressed: bool,
    /// No heartbeat of the last round was polled yet.
    pub(crate) round_unsent: bool,
    /// A peer was asked to campaign regardless of all promises, so the promises no longer support a lease.
    pub(crate) lease_ended: bool,
}

/// The next message that a leader sends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Next {
    Heartbeat {
        member_index: usize,
        commit: LogIndex,
        sent: Instant,
    },
    /// The entries after `previous`, up to `last`. The append is empty if the two are equal.
    Append {
        member_index: usize,
        previous: LogIndex,
        last: LogIndex,
        channel: Channel,
    },
    TimeoutNow {
        member_index: usize,
    },
    Snapshot {
        member_index: usize,
    },
}

impl Leadership {
    pub(crate) fn new(peers: usize, next: LogIndex, uncommitted_bytes: usize) -> Leadership {
        Leadership {
            peers: (0..peers).map(|_| Progress::new(next)).collect(),
            uncommitted_bytes,
            round: Instant(0),
            round_lead_nanos: 0,
            progress_at: Instant(0),
            has_progressed: false,
            round_unsent: false,
            lease_ended: false,
        }
    }

    /// Returns the progress of the member at `member_index`, or `None` if that is the leader's `own` member index.
    pub(crate) fn at(&self, own: Option<usize>, member_index: usize) -> Option<&Progress> {
        peer_index(own, member_index).map(|peer_index| &self.peers[peer_index])
    }

    pub(crate) fn at_mut(&mut self, own: Option<usize>, member_index: usize) -> Option<&mut Progress> {
        peer_index(own, member_index).map(|peer_index| &mut self.peers[peer_index])
    }

    /// Returns the next message to send. Each peer's heartbeat goes first, because it is small and prevents an election.
    #[inline(always)]
    pub(crate) fn next(
        &mut self,
        (own, members): (Option<u8>, &Configuration),
        (log, rare): (&Log, Option<&Rare>),
        commit: LogIndex,
        settings: &Settings,
        mut pace: impl FnMut(&Offer) -> Pace,
    ) -> Option<Next> {
        for (i, peer) in self.peers.iter_mut().enumerate() {
            let member_index = if own.is_some_and(|own| i >= usize::from(own)) { i + 1 } else { i };
            if core::mem::take(&mut peer.heartbeat) {
                self.round_unsent = false;
                return Some(Next::Heartbeat { member_index, commit: commit.min(peer.matched), sent: self.round });
            }
            let previous = peer.next.previous();
            // The earlier appends may have been lost, and their entries are compacted. A silent peer therefore gets the snapshot
            // without waiting for a reply to them.
            let is_reprobing = peer.probe && peer.mode != Mode::Snapshot;
            let is_compacted = log.is_below_base(previous);
            if is_compacted && (is_reprobing || peer.may_send(settings)) {
                peer.sent_snapshot(log.base().index);
                return Some(Next::Snapshot { member_index });
            }
            if peer.probe && (!is_compacted || peer.mode == Mode::Snapshot) {
                let previous = previous.max(log.base().index);
                return Some(Next::Append { member_index, previous, last: previous, channel: peer.sent_probe() });
            }
            if peer.next <= log.last_index() && peer.may_send(settings) {
                let to = members.members()[member_index];
                let entries = if peer.next > log.floor().index {
                    Some(log.prefix(peer.next, log.last_index(), settings.append_bytes_max))
                } else if peer.mode == Mode::Replicate {
                    fetched_prefix(peer, to, (log, rare), settings)
                } else {
                    // The match point is first probed with empty appends, so that no entry is read before it is known to be needed.
                    return Some(Next::Append { member_index, previous, last: previous, channel: peer.sent_probe() });
                };
                match entries.map(|(last, bytes)| (last, bytes, pace(&peer.offer(to, bytes)))) {
                    Some((last, bytes, Pace::Send(channel))) => {
                        peer.set_channel(channel);
                        peer.sent(last, bytes);
                        return Some(Next::Append { member_index, previous, last, channel });
                    }
                    Some((_, _, Pace::Pause)) => drop(peer.set_paused(true)),
                    Some((_, _, Pace::Later)) | None => {}
                }
            }
            // The log may have grown since the request was queued, by the entry that leaves a joint configuration. The peer would
            // ignore the request until it has that entry.
            if peer.matched >= log.last_index() && peer.timeout_now() {
                peer.set_timeout_now(false);
                return Some(Next::TimeoutNow { member_index });
            }
        }
        None
    }

    /// Returns whether any peer has a message waiting to be sent.
    #[inline]
    pub(crate) fn has_message_due(&self, last: LogIndex, settings: &Settings) -> bool {
        self.has_peer(|peer| peer.is_owed_request() || (peer.next <= last && peer.may_send(settings)))
    }

    /// Returns whether `test` holds for any peer. Most leaders have two peers, which need no loop.
    #[inline(always)]
    pub(crate) fn has_peer(&self, test: impl Fn(&Progress) -> bool) -> bool {
        match &*self.peers {
            [first, second] => test(first) || test(second),
            peers => peers.iter().any(test),
        }
    }

    /// Rebuilds the progress list after a configuration change. Remaining members keep their progress, and new members start at
    /// `next`.
    pub(crate) fn reassign_members(
        &mut self,
        (old, old_own): (&Configuration, Option<u8>),
        (new, new_own): (&Configuration, Option<u8>),
        next: LogIndex,
    ) {
        let own = new_own.map(|own| new.members()[usize::from(own)].replica);
        let others = new.members().iter().filter(|member| Some(member.replica) != own);
        let mut progress = |replica: ReplicaId| {
            let before =
                old.member_index(replica).and_then(|member_index| self.at_mut(old_own.map(usize::from), member_index));
            before.map(|known| core::mem::replace(known, Progress::new(next)))
        };
        self.peers = others.map(|m| progress(m.replica).unwrap_or_else(|| Progress::new(next))).collect();
    }
}

/// Plans an append for a peer that needs entries which are only on disk. Returns the last index and the size of the append, or
/// `None` if the entries have not been fetched yet.
#[cold]
fn fetched_prefix(
    peer: &Progress,
    to: Member,
    (log, rare): (&Log, Option<&Rare>),
    settings: &Settings,
) -> Option<(LogIndex, usize)> {
    let entries = fetch::held(&rare?.pages, Purpose::Append(to.replica), log.generation(), peer.next)?;
    Some(prefix(entries.iter(), peer.next, settings.append_bytes_max))
}

fn peer_index(own: Option<usize>, member_index: usize) -> Option<usize> {
    match own {
        Some(own) if member_index == own => None,
        Some(own) if member_index > own => Some(member_index - 1),
        _ => Some(member_index),
    }
}

impl Raft {
    /// Records that the peer's durable log matches this log up to `matched`.
    #[inline]
    pub(crate) fn handle_append_accepted(&mut self, now: Instant, replica: ReplicaId, matched: LogIndex) {
        let Some(peer) = self.peer(replica) else { return };
        // An acknowledgement of committed entries cannot advance the commit index.
        if peer.accepted(matched) && matched > self.commit {
            self.advance_commit();
        }
        self.push_transfer(now);
    }

    /// Handles a peer that lacks the entry before an append. The leader backs up a whole term at a time (Raft paper, end of
    /// section 5.3): starting at the hint, it finds its last entry whose term is not higher than the hint's term. If the peer's
    /// disk `lost` entries, the leader may also back up past entries that the peer has acknowledged.
    pub(crate) fn handle_append_rejected(
        &mut self,
        replica: ReplicaId,
        rejected: LogIndex,
        hint: LogPosition,
        lost: bool,
    ) {
        let agree = self.log.highest_at_most(hint.index.min(self.log.last_index()), hint.term);
        if let Some(peer) = self.peer(replica) {
            if lost {
                peer.lost_entries(agree.min(rejected.previous()));
            }
            peer.rejected(rejected, agree);
        }
    }

    /// Returns the progress of `replica`, if this replica is the leader and `replica` is one of its peers.
    #[inline]
    pub(crate) fn peer(&mut self, replica: ReplicaId) -> Option<&mut Progress> {
        let member_index = self.configuration.member_index(replica)?;
        match &mut self.state {
            State::Leader(leadership) => leadership.at_mut(self.own_index.map(usize::from), member_index),
            _ => None,
        }
    }

    #[inline(always)]
    pub(crate) fn append_as_leader(&mut self, entry: Entry) {
        let State::Leader(leadership) = &mut self.state else { panic!("only a leader appends") };
        leadership.uncommitted_bytes += entry.cost();
        self.log.push(entry);
    }

    /// Commits the highest entry that a majority has, if that entry is from the current term. An entry from an earlier term can
    /// still be overwritten even when a majority has it (Raft paper, section 5.4.2 and figure 8).
    #[inline(always)]
    pub(crate) fn advance_commit(&mut self) {
        let State::Leader(leadership) = &self.state else { return };
        let durable = self.log.durable();
        let held = match &*leadership.peers {
            // The order of three voters does not matter, so their member indexes need not be looked up.
            [first, second] if self.own_index.is_some() && self.configuration.has_three_voters() => {
                median(durable, first.matched, second.matched)
            }
            _ => {
                let own = self.own_index.map(usize::from);
                self.configuration
                    .agreed(|member_index| leadership.at(own, member_index).map_or(durable, |peer| peer.matched))
            }
        };
        if held > self.commit {
            self.commit_as_leader(held);
        }
    }

    #[inline(never)]
    fn commit_as_leader(&mut self, held: LogIndex) {
        if self.log.term(held) == Some(self.term) {
            let bytes = self.log.bytes_between(self.commit, held) + self.take_evicted_uncommitted(held);
            self.commit = held;
            if let State::Leader(leadership) = &mut self.state {
                leadership.has_progressed = true;
                leadership.uncommitted_bytes -= bytes;
            }
            self.finish_change();
        }
    }

    /// Takes the byte count of the entries that were evicted while uncommitted, once all of them are committed. Returns zero
    /// until then.
    fn take_evicted_uncommitted(&mut self, commit: LogIndex) -> usize {
        let Some(rare) =
            self.rare.as_mut().filter(|rare| rare.evicted_uncommitted.1 > 0 && rare.evicted_uncommitted.0 <= commit)
        else {
            return 0;
        };
        core::mem::take(&mut rare.evicted_uncommitted).1
    }

    /// Returns whether an entry of the current term is committed. Only then is the leader's commit index known to be up to date
    /// (Raft paper, section 8).
    pub(crate) fn knows_commit(&self) -> bool {
        self.log.term(self.commit) == Some(self.term)
    }
}
