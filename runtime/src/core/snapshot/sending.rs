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

use super::budget::Budget;
use super::permits::Permit;
use super::receiving::Receiving;
use super::streams::EngineSource;
use crate::core::config::CoreConfig;
use crate::core::group::deadlines::Slot;
use crate::core::group::life::Life;
use crate::core::group::machine::{Contained, MachineFailed, contain};
use crate::core::group::replica::Snapshot;
use crate::core::host::Host;
use crate::core::port::LinkId;
use crate::core::snapshot::Snapshots;
use crate::event::Event;
use crate::group::SnapshotSource;
use crate::mail::{Answer, Unavailable};
use crate::wire::{FrameKind, Said, SnapshotAnswer, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId};
use bytes::Bytes;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Instant, NodeId, ReplicaId, Role, Term};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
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
    /// The protocol reports that a peer needs entries that the log no longer has.
    pub(in crate::core) fn want_snapshot(
        &mut self,
        host: &mut Host,
        slot: Slot,
        node: NodeId,
        to: ReplicaId,
        term: Term,
    ) {
        let same = |receiver: &Receiver| (receiver.slot, receiver.to) == (slot, to);
        while let Some(place) = self.sending.outgoing.iter().position(|out| same(&out.receiver)) {
            let out = self.sending.outgoing.swap_remove(place);
            host.abort(&out);
        }
        self.sending.due.retain(|due| !same(&due.receiver));
        self.sending.wanted.insert((slot, to), Wanted { node, term });
    }

    /// Begins the transfers that can begin, and sends more of those under way.
    pub(in crate::core) fn send_snapshots(&mut self, host: &mut Host) {
        self.export_snapshots(host);
        for _ in 0..CHECKED_MAX {
            // Who takes long to install one, or can't be heard, takes no place from the others.
            let busy = |out: &&Outgoing| out.patience == 0 && out.link.is_some();
            let sent = self.sending.outgoing.iter().filter(busy).count();
            if sent >= host.cx.config.snapshots_max {
                break;
            }
            let after = (Bound::Excluded(self.sending.hand), Bound::Unbounded);
            let next = self.sending.wanted.range(after).next().or_else(|| self.sending.wanted.iter().next());
            let Some((&(slot, to), &wanted)) = next else { break };
            self.sending.hand = (slot, to);
            if self.begin_sending(host, slot, to, wanted) {
                self.sending.wanted.remove(&(slot, to));
            }
        }
        self.sending.waits = false;
        for mut out in std::mem::take(&mut self.sending.outgoing) {
            let Receiver { slot, term, .. } = out.receiver;
            let group = &host.groups[slot];
            if group.raft.role() != Role::Leader || group.raft.term() != term {
                // The new leader sends the peer what it needs.
                host.cx.counters.snapshots_failed += 1;
                host.abort(&out);
                continue;
            }
            if !host.needs_snapshot(out.receiver) {
                // Its answer to the transfer is late or lost, or it took an earlier one after all.
                host.abort(&out);
                self.finish_sending(host, out.receiver);
                continue;
            }
            host.resume(&mut out);
            out.permit.take_if(|_| out.patience > 0);
            match host.send_more(&mut out, &mut self.sending.budget) {
                Ok(waits) => {
                    self.sending.waits |= waits;
                    self.sending.outgoing.push(out);
                }
                Err(failed) => {
                    host.abort(&out);
                    if !self.fail(host, slot, failed) {
                        self.fail_sending(host, out.receiver, host.cx.now, BACKOFF_MAX);
                    }
                }
            }
        }
    }

    /// Begins a transfer if its connection is up. Returns true if it began, or is not needed any more.
    fn begin_sending(&mut self, host: &mut Host, slot: Slot, to: ReplicaId, wanted: Wanted) -> bool {
        let group = &mut host.groups[slot];
        let Wanted { node, term } = wanted;
        let (id, from) = (group.raft.group(), group.raft.replica());
        if matches!(group.life, Life::Moving(_) | Life::Stranded(_)) && !planted(Bug::WaitForgotten) {
            // The group is paused for a move to another core, and may stay here after all.
            return false;
        }
        if !group.runs() || group.raft.role() != Role::Leader || group.raft.term() != term {
            return true;
        }
        let receiver = Receiver { slot, to, node, term };
        let Some(link) = host.links.snapshot_link(node, id) else { return false };
        let Some(base) = group.raft.base_at(group.raft.applied()) else { return false };
        let Some(permit) = host.cx.config.snapshots_out.take() else { return false };
        let (base, source) = match host.snapshot_of(slot, base) {
            Ok(Snapshot::OnCore(base, source)) => (base, source),
            // The log begins later by now, so that the peer would lack what is between.
            Ok(Snapshot::OfEngine(base, source))
                if base.position.index < host.groups[slot].raft.base().position.index =>
            {
                host.cx.jobs.discard(id, source);
                return false;
            }
            Ok(Snapshot::OfEngine(base, source)) => {
                let source = EngineSource::new(source, id, &host.cx.jobs);
                (base, Contained::new(Box::new(source) as Box<dyn SnapshotSource>))
            }
            Ok(Snapshot::Later { begins }) => {
                if begins {
                    host.poll_again(slot);
                }
                return false;
            }
            Ok(Snapshot::None) => {
                tracing::warn!(group = %id, replica = %to, "a peer needs a snapshot, and the machine has none now");
                if !planted(Bug::NoneForEver) {
                    self.fail_sending(host, receiver, host.cx.now, BACKOFF_MAX);
                }
                return true;
            }
            Err(failed) => {
                self.fail(host, slot, failed);
                return true;
            }
        };
        let transfer = TransferId(self.sending.next);
        self.sending.next = self.sending.next.wrapping_add(1);
        let begin = SnapshotBegin { transfer, group: id, from, to, term, base };
        host.begin_transfer(link, &begin);
        self.sending.outgoing.push(Outgoing {
            receiver,
            begin,
            link: Some(link),
            permit: Some(permit),
            source,
            rest: Bytes::new(),
            unacked: VecDeque::new(),
            unacked_at: 0,
            sent: 0,
            taken: 0,
            checksum: 0,
            ended: false,
            progress_at: host.cx.now,
            reminders: 0,
            patience: 0,
        });
        true
    }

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
    fn begin_transfer(&mut self, link: LinkId, begin: &SnapshotBegin) {
        let mut body = Vec::new();
        begin.write(&mut body);
        self.links.send_snapshot(link, FrameKind::SnapshotBegin, &[], &body);
    }

    /// Goes on with a transfer whose connection broke, if there is another one: says again what the peer may not have heard.
    fn resume(&mut self, out: &mut Outgoing) {
        if out.link.is_some() {
            return;
        }
        let Some(link) = self.links.snapshot_link(out.receiver.node, out.begin.group) else { return };
        out.link = Some(link);
        self.cx.counters.snapshots_resumed += 1;
        self.begin_transfer(link, &out.begin);
        let mut offset = out.unacked_at;
        for chunk in &out.unacked {
            self.send_chunk(link, out.begin.transfer, offset, chunk);
            offset += chunk.len() as u64;
        }
        if out.ended {
            self.end_transfer(link, &out.end());
        }
    }

    fn send_chunk(&mut self, link: LinkId, transfer: TransferId, offset: u64, chunk: &Bytes) {
        let mut body = Vec::new();
        SnapshotChunk { transfer, offset }.write(&mut body);
        self.links.send_snapshot(link, FrameKind::SnapshotChunk, chunk, &body);
    }

    fn end_transfer(&mut self, link: LinkId, end: &SnapshotEnd) {
        let mut body = Vec::new();
        end.write(&mut body);
        self.links.send_snapshot(link, FrameKind::SnapshotEnd, &[], &body);
    }

    /// Sends what the peer has room for. Returns whether it would be more with a larger budget.
    fn send_more(&mut self, out: &mut Outgoing, budget: &mut Budget) -> Result<bool, MachineFailed> {
        let (chunk_bytes_max, rate) = (self.chunk_bytes_max(), self.cx.config.snapshot_bytes_per_second);
        let Some(link) = out.link else { return Ok(false) };
        while !out.ended && out.sent < out.taken + WINDOW_CHUNKS * chunk_bytes_max as u64 {
            if budget.left(self.cx.now, rate) == 0 {
                return Ok(true);
            }
            if out.rest.is_empty() {
                match contain(|| out.source.next(chunk_bytes_max))? {
                    None => {
                        out.ended = true;
                        self.end_transfer(link, &out.end());
                        break;
                    }
                    // The machine has no chunk ready now.
                    Some(chunk) if chunk.is_empty() => break,
                    Some(chunk) => out.rest = chunk,
                }
            }
            let chunk = out.rest.split_to(out.rest.len().min(chunk_bytes_max));
            self.send_chunk(link, out.begin.transfer, out.sent, &chunk);
            budget.spend(chunk.len() as u64);
            out.sent += chunk.len() as u64;
            out.checksum = crc32c::crc32c_append(out.checksum, &chunk);
            out.unacked.push_back(chunk);
        }
        Ok(false)
    }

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

    /// Notifies the peer that no more chunks will follow.
    fn abort(&mut self, out: &Outgoing) {
        let Some(link) = out.link else { return };
        let mut body = Vec::new();
        out.begin.transfer.write(&mut body);
        self.links.send_snapshot(link, FrameKind::SnapshotAbort, &[], &body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use raftyard_raft::{Body, GroupId};

    const PIECE: u64 = 64 << 10;

    /// The leader of a group with so many bytes, and a learner that needs a snapshot.
    fn leader(bytes: usize) -> (Snapshots, TestHost) {
        let mut host = TestHost::with(|config| config.retain_entries = 2);
        host.lead_group(1, &[1], &[2]);
        for _ in 0..bytes / 50_000 {
            host.take_proposal(Instant(u64::MAX), 0, Bytes::from(vec![7; 50_000]), oneshot::channel().0);
            host.settle(0);
        }
        let last = host.groups[0].raft.last().index;
        host.groups[0].raft.compact(last).expect("it is applied");
        host.connect(2);
        host.links.snapshot_link(NodeId(2), GroupId(1));
        host.connect(2);
        let mut snapshots = Snapshots::new(1);
        snapshots.want_snapshot(&mut host, 0, NodeId(2), ReplicaId(2), Term(1));
        (snapshots, host)
    }

    /// What is sent now: transfers that begin, and bytes.
    fn send(snapshots: &mut Snapshots, host: &mut TestHost) -> (Vec<TransferId>, u64) {
        snapshots.send_snapshots(host);
        let sent = host.sent();
        let begun = sent.iter().filter(|frame| frame.kind == FrameKind::SnapshotBegin);
        let begun = begun.map(|frame| SnapshotBegin::read(&frame.body).expect("it can be read").transfer).collect();
        (begun, sent.iter().map(|frame| frame.payload.len() as u64).sum())
    }

    fn answer(snapshots: &mut Snapshots, host: &mut TestHost, transfer: TransferId, said: Said) {
        let now = host.cx.now;
        snapshots.handle_snapshot_answer(host, now, NodeId(2), &SnapshotAnswer { transfer, said });
    }

    #[test]
    fn a_peer_that_takes_no_snapshot_is_offered_one_ever_more_seldom() {
        let busy = [200, 400, 800, 1600, 1600, 1600, 1600, 1600];
        let failed = [200, 400, 800, 1600, 3200, 6400, 12_800, 12_800];
        for (said, expected) in [(Said::Busy, busy), (Said::Failed, failed)] {
            let (mut snapshots, mut host) = leader(0);
            let pauses = expected.map(|_| {
                let (begun, _) = send(&mut snapshots, &mut host);
                answer(&mut snapshots, &mut host, begun[0], said);
                let next = snapshots.sending.next_deadline(&host.cx.config).expect("it is tried again");
                let pause = next.since(host.cx.now);
                assert_eq!(send(&mut snapshots, &mut host).0, [], "not before");
                let now = host.pass(pause);
                snapshots.handle_transfer_deadline(&mut host, now);
                snapshots.want_snapshot(&mut host, 0, NodeId(2), ReplicaId(2), Term(1));
                pause.as_millis()
            });
            assert_eq!(pauses, expected);
        }
    }

    #[test]
    fn only_so_much_is_sent_ahead_of_what_the_peer_has_taken() {
        let (mut snapshots, mut host) = leader(1_000_000);
        let (begun, bytes) = send(&mut snapshots, &mut host);
        assert_eq!(bytes, WINDOW_CHUNKS * PIECE);
        assert_eq!(send(&mut snapshots, &mut host).1, 0);
        answer(&mut snapshots, &mut host, begun[0], Said::Taken(PIECE));
        assert_eq!(send(&mut snapshots, &mut host).1, PIECE);
        answer(&mut snapshots, &mut host, begun[0], Said::Taken(u64::MAX));
        assert_eq!((send(&mut snapshots, &mut host).1, host.cx.counters.messages_refused), (0, 1));
    }

    #[test]
    fn a_broken_connection_costs_what_was_on_its_way() {
        let (mut snapshots, mut host) = leader(1_000_000);
        let (begun, _) = send(&mut snapshots, &mut host);
        answer(&mut snapshots, &mut host, begun[0], Said::Taken(2 * PIECE));
        let link = snapshots.sending.outgoing[0].link.expect("it stands");
        snapshots.handle_transfers_down(link);
        // The next one stands at once. Two chunks were on their way, and there is room for two more.
        assert_eq!(send(&mut snapshots, &mut host), (begun, 4 * PIECE));
        assert_eq!(host.cx.counters.snapshots_resumed, 1);
    }

    #[test]
    fn a_transfer_goes_on_after_a_broken_connection_though_others_wait_for_its_permit() {
        let (mut snapshots, mut host) = leader(1_000_000);
        host.cx.config.snapshots_out = crate::core::Permits::new(1);
        let (begun, _) = send(&mut snapshots, &mut host);
        let link = snapshots.sending.outgoing[0].link.expect("it stands");
        snapshots.handle_transfers_down(link);
        let _of_another_core = host.cx.config.snapshots_out.take();
        assert_eq!(send(&mut snapshots, &mut host).0, begun);
    }

    #[test]
    fn a_core_sends_so_many_bytes_in_a_second() {
        let (mut snapshots, mut host) = leader(1_000_000);
        host.cx.config.snapshot_bytes_per_second = 10 * PIECE;
        let (begun, first) = send(&mut snapshots, &mut host);
        answer(&mut snapshots, &mut host, begun[0], Said::Taken(first));
        assert_eq!(send(&mut snapshots, &mut host).1, 0);
        assert!(snapshots.sending.next_deadline(&host.cx.config) < Some(host.cx.now.after(Duration::from_millis(50))));
        host.pass(Duration::from_millis(100));
        assert_eq!(send(&mut snapshots, &mut host).1, PIECE);
    }

    #[test]
    fn a_snapshot_that_moves_no_more_is_given_up_and_said_so() {
        let (mut snapshots, mut host) = leader(1_000_000);
        send(&mut snapshots, &mut host);
        let timeout = host.cx.config.snapshot_timeout;
        let now = host.pass(timeout);
        snapshots.handle_transfer_deadline(&mut host, now);
        assert!(host.sent().iter().any(|frame| frame.kind == FrameKind::SnapshotAbort));
        assert_eq!(snapshots.sending.next_deadline(&host.cx.config), Some(now.after(RETRY_PAUSE)));
    }

    #[test]
    fn a_peer_that_was_sent_everything_has_time_to_install_it() {
        let (mut snapshots, mut host) = leader(100_000);
        let (begun, bytes) = send(&mut snapshots, &mut host);
        assert!(bytes < WINDOW_CHUNKS * PIECE, "it was sent at once");
        let timeout = host.cx.config.snapshot_timeout;
        for _ in 1..INSTALL_TIMEOUTS {
            let now = host.pass(timeout);
            snapshots.handle_transfer_deadline(&mut host, now);
            assert!(host.sent().is_empty() && snapshots.keeps_log(&host, 0), "its log goes on from there");
            assert!(snapshots.sending.next_deadline(&host.cx.config) > Some(now));
        }
        answer(&mut snapshots, &mut host, begun[0], Said::Done);
        assert_eq!(host.cx.counters.snapshots_sent, 1);
    }

    #[test]
    fn a_peer_that_takes_long_to_install_a_snapshot_keeps_no_other_from_one() {
        let (mut snapshots, mut host) = leader(100_000);
        host.cx.config.snapshots_max = 1;
        host.connect(3);
        host.lead_group(2, &[1], &[3]);
        host.take_proposal(Instant(u64::MAX), 1, Bytes::from_static(b"x"), oneshot::channel().0);
        host.settle(1);
        let last = host.groups[1].raft.last().index;
        host.groups[1].raft.compact(last).expect("it is applied");
        host.links.snapshot_link(NodeId(3), GroupId(2));
        host.connect(3);
        assert_eq!(send(&mut snapshots, &mut host).0.len(), 1);
        snapshots.want_snapshot(&mut host, 1, NodeId(3), ReplicaId(3), Term(1));
        assert_eq!(send(&mut snapshots, &mut host).0.len(), 0, "one at a time");
        let now = host.pass(host.cx.config.snapshot_timeout);
        snapshots.handle_transfer_deadline(&mut host, now);
        assert_eq!(send(&mut snapshots, &mut host).0.len(), 1);
    }

    #[test]
    fn a_peer_that_installs_nothing_or_takes_for_ever_is_sent_another() {
        for (speaks, expected) in [(true, 1), (false, INSTALL_TIMEOUTS)] {
            let (mut snapshots, mut host) = leader(100_000);
            send(&mut snapshots, &mut host);
            let given_up = (1..).find(|_| {
                let now = host.pass(host.cx.config.snapshot_timeout);
                if speaks {
                    host.groups[0].raft.send_heartbeats(now);
                    host.hear(0, 2, 1, Body::HeartbeatAnswer { sent: now, lost: false });
                }
                snapshots.handle_transfer_deadline(&mut host, now);
                host.sent().iter().any(|frame| frame.kind == FrameKind::SnapshotAbort)
            });
            assert_eq!(given_up, Some(expected));
        }
    }

    #[test]
    fn a_transfer_ends_when_the_protocol_hears_that_its_peer_goes_on() {
        let (mut snapshots, mut host) = leader(500_000);
        send(&mut snapshots, &mut host);
        let last = host.groups[0].raft.last().index;
        host.hear(0, 2, 1, Body::AppendAccepted { matched: last });
        let (_, bytes) = send(&mut snapshots, &mut host);
        assert_eq!((bytes, host.cx.counters.snapshots_sent), (0, 1));
        assert!(snapshots.sending.outgoing.is_empty());
    }

    #[test]
    fn the_log_is_kept_for_who_took_a_snapshot_as_long_as_it_catches_up() {
        let (mut snapshots, mut host) = leader(500_000);
        let (begun, _) = send(&mut snapshots, &mut host);
        assert!(snapshots.keeps_log(&host, 0));
        answer(&mut snapshots, &mut host, begun[0], Said::Done);
        let timeout = host.cx.config.snapshot_timeout;
        let kept = [(); 3].map(|()| {
            let kept = snapshots.keeps_log(&host, 0);
            let now = host.pass(timeout);
            snapshots.handle_transfer_deadline(&mut host, now);
            kept
        });
        assert_eq!(kept, [true, true, false], "it takes nothing of what came behind the snapshot");
    }
}
