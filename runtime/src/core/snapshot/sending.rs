//! Snapshots for peers that need entries which the log no longer has. They go over connections of their own, with a
//! bounded number of bytes ahead of what the peer has acknowledged.
//!
//! A connection that breaks costs no more than what was on its way: the transfer goes on over the next one. A peer that knows
//! nothing of it any more says so, and is sent everything anew.
//!
//! It must never keep a peer waiting for a snapshot that will not come: whatever goes wrong, the protocol is notified
//! and tries again. After each failure it waits longer, because every attempt costs the machine a snapshot of itself.
//!
//! Nor may a log give up the entries behind a snapshot before the peer has them, too: it would need the next snapshot
//! as soon as it has this one, for as long as the group is written to. Only a full disk comes first. And the log must
//! not be kept for a peer that receives less than is written: that would fill the disk.

mod frames;
mod schedule;
#[cfg(test)]
mod tests;

use super::budget::Budget;
use super::permits::Permit;
use super::receiving::Receiving;
use crate::core::config::CoreConfig;
use crate::core::group::deadlines::Slot;
use crate::core::group::machine::{Contained, MachineFailed};
use crate::core::host::Host;
use crate::core::port::LinkId;
use crate::core::snapshot::Snapshots;
use crate::event::Event;
use crate::group::SnapshotSource;
use crate::mail::{Answer, Unavailable};
use crate::wire::{Said, SnapshotAnswer, SnapshotBegin, SnapshotEnd};
use bytes::Bytes;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Instant, NodeId, ReplicaId, Term};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How many of the largest chunks may be sent ahead of the peer's acknowledgements.
pub(super) const WINDOW_CHUNKS: u64 = 4;
/// A peer that was sent everything, and says nothing, may take so many times `snapshot_timeout` to install it.
pub(super) const INSTALL_TIMEOUTS: u32 = 10;
/// A peer that installs a snapshot says so as often in each `snapshot_timeout`, and is believed for as long as one that
/// says nothing.
pub(super) const REMINDERS: u32 = 4;
const REMINDERS_MAX: u32 = REMINDERS * INSTALL_TIMEOUTS;
/// Peers that need a snapshot and are checked in one turn.
const CHECKED_MAX: usize = 16;
/// The back-off after a failed transfer. Each further failure doubles it, up to 2 to these powers: where a peer took
/// none, and where it was only busy with others.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const BACKOFF_MAX: u32 = 6;
const BUSY_BACKOFF_MAX: u32 = 3;

/// A peer that needs a snapshot.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    node: NodeId,
    term: Term,
}

/// A peer of a group that this core leads, and the term in which it does.
#[derive(Clone, Copy, Debug)]
struct Receiver {
    slot: Slot,
    to: ReplicaId,
    node: NodeId,
    term: Term,
}

/// A snapshot that is being sent.
struct Outgoing {
    receiver: Receiver,
    begin: SnapshotBegin,
    /// `None`: it broke, or did not stand yet.
    link: Option<LinkId>,
    /// Held until the peer installs the snapshot. Also without a connection: the transfer would time out while it waits for
    /// another permit, and begin anew.
    permit: Option<Permit>,
    source: Contained<dyn SnapshotSource>,
    /// Bytes that were read from the machine and are not sent yet.
    rest: Bytes,
    /// Chunks that were sent, and that the peer has not said to have, and the offset of the first.
    unacked: VecDeque<Bytes>,
    unacked_at: u64,
    sent: u64,
    taken: u64,
    checksum: u32,
    ended: bool,
    /// When the transfer last made progress.
    progress_at: Instant,
    /// How often the peer said that it is still installing the snapshot.
    reminders: u32,
    /// How often `snapshot_timeout` has passed since, while the peer seemed to install the snapshot.
    patience: u32,
}

impl Outgoing {
    /// The peer has so many bytes.
    fn trim(&mut self) {
        while let Some(chunk) = self.unacked.front()
            && self.unacked_at + chunk.len() as u64 <= self.taken
        {
            self.unacked_at += chunk.len() as u64;
            self.unacked.pop_front();
        }
    }

    fn end(&self) -> SnapshotEnd {
        SnapshotEnd { transfer: self.begin.transfer, bytes: self.sent, checksum: self.checksum }
    }

    /// When to give the transfer up, unless it makes progress or the peer seems to install the snapshot.
    fn deadline(&self, timeout: Duration) -> Instant {
        self.progress_at.after(timeout * (1 + self.patience))
    }
}

/// When to notify the protocol that a peer may have no snapshot. This changes nothing if the peer has gone on by
/// itself.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Due {
    receiver: Receiver,
    at: Instant,
    /// The peer took the snapshot, and was so many entries behind at the last check: the log is kept for it while they
    /// get fewer.
    behind: Option<u64>,
}

/// The snapshots that are being sent, and the peers that need one.
pub(super) struct Sending {
    /// Peers that need a snapshot. At most one entry for each peer of each group that is led here.
    wanted: BTreeMap<(Slot, ReplicaId), Wanted>,
    /// The peer that was checked last.
    hand: (Slot, ReplicaId),
    /// At most one for each peer of each group that is led here. `snapshots_max` bounds those that are not being installed.
    outgoing: Vec<Outgoing>,
    due: Vec<Due>,
    /// How many transfers to a peer have failed in succession.
    failures: BTreeMap<(Slot, ReplicaId), u32>,
    budget: Budget,
    /// Somebody waits for the budget.
    waits: bool,
    next: u64,
}

impl Sending {
    pub(in crate::core) fn new(seed: u64) -> Sending {
        // An answer from before a restart must match no transfer.
        let next = seed.rotate_left(17) | 1;
        Sending {
            wanted: BTreeMap::new(),
            hand: Default::default(),
            outgoing: Vec::new(),
            due: Vec::new(),
            failures: BTreeMap::new(),
            budget: Budget::default(),
            waits: false,
            next,
        }
    }

    /// When [`Snapshots::handle_transfer_deadline`] has something to do.
    pub(in crate::core) fn next_deadline(&self, config: &CoreConfig) -> Option<Instant> {
        let stalled = self.outgoing.iter().map(|out| out.deadline(config.snapshot_timeout));
        let budget = self.waits.then(|| self.budget.next());
        stalled.chain(self.due.iter().map(|due| due.at)).chain(budget).min()
    }

    fn forget(&mut self, slot: Slot) {
        self.wanted.retain(|(of, _), _| *of != slot);
        self.outgoing.retain(|out| out.receiver.slot != slot);
        self.due.retain(|due| due.receiver.slot != slot);
        self.failures.retain(|(of, _), _| *of != slot);
    }
}

impl Snapshots {
    /// Handles a peer's answer to a transfer.
    pub(in crate::core) fn handle_snapshot_answer(
        &mut self,
        host: &mut Host,
        now: Instant,
        node: NodeId,
        answer: &SnapshotAnswer,
    ) {
        let same = |out: &Outgoing| out.begin.transfer == answer.transfer && out.receiver.node == node;
        let Some(place) = self.sending.outgoing.iter().position(same) else { return };
        let out = &mut self.sending.outgoing[place];
        match answer.said {
            // No peer has received more than it was sent.
            Said::Taken(bytes) if bytes > out.sent => host.cx.counters.messages_refused += 1,
            Said::Taken(bytes) => {
                if bytes > out.taken {
                    (out.taken, out.progress_at, out.patience) = (bytes, now, 0);
                    out.trim();
                } else if out.ended && out.reminders < REMINDERS_MAX {
                    // It says that it is still installing the snapshot.
                    (out.progress_at, out.patience, out.reminders) = (now, 1, out.reminders + 1);
                }
            }
            Said::Done => {
                let out = self.sending.outgoing.swap_remove(place);
                self.finish_sending(host, out.receiver);
            }
            Said::Busy | Said::Failed => {
                let out = self.sending.outgoing.swap_remove(place);
                let backoff_max = if answer.said == Said::Busy { BUSY_BACKOFF_MAX } else { BACKOFF_MAX };
                self.fail_sending(host, out.receiver, now, backoff_max);
            }
        }
    }

    /// A connection ended, dialled or accepted. The transfers over it go on when the next one stands.
    pub(in crate::core) fn handle_transfers_down(&mut self, link: LinkId) {
        if link.is_accepted() {
            return self.receiving.note_broken(link);
        }
        for out in self.sending.outgoing.iter_mut().filter(|out| out.link == Some(link)) {
            out.link = None;
        }
    }

    /// A node can't be reached. It may have lost snapshots that it acknowledged, so the protocol is notified soon.
    pub(in crate::core) fn retry_soon(&mut self, now: Instant, node: NodeId) {
        for due in self.sending.due.iter_mut().filter(|due| due.receiver.node == node) {
            due.at = due.at.min(now.after(RETRY_PAUSE));
        }
    }

    pub(in crate::core) fn handle_transfer_deadline(&mut self, host: &mut Host, now: Instant) {
        let timeout = host.cx.config.snapshot_timeout;
        for out in &mut self.sending.outgoing {
            while out.deadline(timeout) <= now && out.patience + 1 < INSTALL_TIMEOUTS && host.installs(out, now) {
                out.patience += 1;
            }
        }
        while let Some(place) = self.sending.outgoing.iter().position(|out| out.deadline(timeout) <= now) {
            let out = self.sending.outgoing.swap_remove(place);
            let Receiver { to, node, .. } = out.receiver;
            tracing::warn!(replica = %to, %node, "a snapshot transfer makes no progress; it is tried again");
            host.abort(&out);
            self.fail_sending(host, out.receiver, now, 0);
        }
        while let Some(place) = self.sending.due.iter().position(|due| due.at <= now) {
            let Due { receiver, behind, .. } = self.sending.due.swap_remove(place);
            if host.groups[receiver.slot].raft.term() == receiver.term {
                host.update(receiver.slot, |replica, _| replica.raft.handle_snapshot_failed(receiver.to));
                // The peer is catching up: it gets more time.
                let left = host.entries_behind(receiver).filter(|left| behind.is_some_and(|before| *left < before));
                if left.is_some() {
                    self.sending.due.push(Due { receiver, at: now.after(timeout.max(RETRY_PAUSE)), behind: left });
                }
            }
        }
        self.end_stalled_receiving(host, now);
    }

    /// Whether a group's log must not be compacted now: a peer is being sent a snapshot, or the entries behind it.
    pub(super) fn keeps_log(&self, host: &Host, slot: Slot) -> bool {
        let Sending { outgoing, due, .. } = &self.sending;
        let sent = outgoing.iter().any(|out| out.receiver.slot == slot);
        let behind = |due: &Due| {
            due.receiver.slot == slot && due.behind.is_some() && host.entries_behind(due.receiver).is_some()
        };
        (sent || due.iter().any(behind)) && !planted(Bug::CutUnderSnapshot)
    }

    /// A state machine failed amid a snapshot. Returns whether its group ran: one that is paused for a move may go on,
    /// and fails then.
    pub(super) fn fail(&mut self, host: &mut Host, slot: Slot, failed: MachineFailed) -> bool {
        let ran = host.fail_replica(slot, failed);
        if ran {
            self.drop_snapshots(host, slot);
        }
        ran
    }

    /// Ends the transfers and saves of a group that was removed, stopped or replaced.
    pub(in crate::core) fn drop_snapshots(&mut self, host: &mut Host, slot: Slot) {
        self.sending.forget(slot);
        while let Some(place) = self.saving.iter().position(|saving| saving.slot == slot) {
            let saving = self.saving.swap_remove(place);
            host.end_saving(saving, Unavailable::GroupFailed.into());
        }
        self.end_receiving_of(host, slot);
        self.end_exports(host, Unavailable::GroupFailed, |of| of == slot);
    }

    /// Ends all transfers and saves, because the core stops or its log failed.
    pub(in crate::core) fn drop_all_snapshots(&mut self, host: &mut Host, why: Unavailable) {
        (self.sending.wanted, self.sending.outgoing, self.sending.due) = Default::default();
        self.sending.failures.clear();
        while let Some(saving) = self.saving.pop() {
            host.end_saving(saving, why.into());
        }
        while let Some(request) = self.requests.pop_front() {
            host.cx.answer(Answer::Compact(request.reply, Err(why.into())));
        }
        self.receiving = Receiving::default();
        self.end_exports(host, why, |_| true);
        host.end_imports(why);
    }

    /// A peer has a snapshot.
    fn finish_sending(&mut self, host: &mut Host, receiver: Receiver) {
        host.cx.counters.snapshots_sent += 1;
        let group = host.groups[receiver.slot].raft.group();
        host.cx.report(Event::SnapshotSent { group, to: receiver.node });
        self.sending.failures.remove(&(receiver.slot, receiver.to));
        // The peer may lose it before it is durable there, and the protocol's answer may be lost.
        if !planted(Bug::SnapshotForgotten) {
            let (at, behind) = (host.cx.now.after(host.cx.config.snapshot_timeout), Some(u64::MAX));
            self.sending.due.push(Due { receiver, at, behind });
        }
    }

    /// A transfer failed. The protocol tries again after a while, if the peer still needs a snapshot.
    fn fail_sending(&mut self, host: &mut Host, receiver: Receiver, now: Instant, backoff_max: u32) {
        host.cx.counters.snapshots_failed += 1;
        let times = self.sending.failures.entry((receiver.slot, receiver.to)).or_default();
        let backoff = if planted(Bug::OfferedAtOnce) { 0 } else { backoff_max.min(*times) };
        *times += 1;
        self.sending.due.push(Due { receiver, at: now.after(RETRY_PAUSE * (1 << backoff)), behind: None });
    }
}

impl Host {
    /// Whether a peer seems to install a snapshot: it was sent everything, and its core answers no heartbeats, though the
    /// connection stands. If the transfer began anew, the log would not be kept for what the peer has just taken, and
    /// everything would be sent again and again.
    fn installs(&self, out: &Outgoing, now: Instant) -> bool {
        let raft = &self.groups[out.receiver.slot].raft;
        let acked = raft.peers().find(|peer| peer.member.replica == out.receiver.to).map(|peer| peer.acked);
        out.ended && acked.is_some_and(|acked| acked.after(self.cx.config.snapshot_timeout / 2) <= now)
    }

    /// Whether a peer lacks entries that this log no longer has, as far as the protocol knows.
    fn needs_snapshot(&self, receiver: Receiver) -> bool {
        let raft = &self.groups[receiver.slot].raft;
        let peer = raft.peers().find(|peer| peer.member.replica == receiver.to);
        peer.is_some_and(|peer| peer.needs_snapshot || peer.matched < raft.base().position.index)
    }

    /// How many entries a peer is behind, if that is more than half of what is kept for lagging peers.
    fn entries_behind(&self, receiver: Receiver) -> Option<u64> {
        let held = &self.groups[receiver.slot];
        let (raft, last) = (&held.raft, held.raft.last().index);
        let matched = raft.peers().find(|peer| peer.member.replica == receiver.to)?.matched;
        let retained = held.retained(&self.cx.config, false);
        let behind = last.0 - matched.0;
        (raft.term() == receiver.term && behind > retained / 2).then_some(behind)
    }
}
