//! Snapshots that leaders send to this core. Their chunks go into the machine's sink and, for a machine in memory, into
//! the log too; a chunk is acknowledged when it is there. When all are, the protocol decides: only if it takes the
//! snapshot in place of its log does the new machine replace the old one, in the same turn, before anything is applied.
//!
//! A sender that has sent everything can only wait for the answer. So whatever ends a transfer here, its sender is told.
//!
//! Order. A machine with a disk of its own is durable before the record that resets the log is in a batch: a crash in
//! between leaves a machine ahead of its log, which the protocol accepts. The log has recorded the new members before
//! that: a machine may know its position alone, and by the old log's members the replica could elect itself outside the
//! group. A machine in memory is named by that very record, which stands behind its chunks: a crash anywhere before
//! leaves the old log and the old snapshot.

use super::budget::Budget;
use super::permits::Permit;
use super::saving::{CHUNK_BYTES_MAX, TURN_BYTES_MAX, empty_envelope, envelope};
use super::sending::{INSTALL_TIMEOUTS, REMINDERS, WINDOW_CHUNKS};
use super::streams::Sink;
use crate::core::config::CoreConfig;
use crate::core::group::deadlines::Slot;
use crate::core::group::machine::MachineFailed;
use crate::core::group::notes::Kept;
use crate::core::host::Host;
use crate::core::port::{CoreId, LinkId};
use crate::core::snapshot::Snapshots;
use crate::event::Event;
use crate::wire::{FrameKind, Said, SnapshotAnswer, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId};
use bytes::Bytes;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Base, Body, DiskLoss, Instant, LogIndex, LogPosition, Message, NodeId, Raft, Sender};
use raftyard_storage::wal::{BatchSeq, StateChange};
use std::collections::VecDeque;
use std::time::Duration;

/// A snapshot that is being received.
pub(super) struct Incoming {
    slot: Slot,
    /// `None`: it broke. The sender goes on over the next one.
    link: Option<LinkId>,
    sender: Sender,
    begin: SnapshotBegin,
    sink: Sink,
    /// `None` for what is imported.
    _permit: Option<Permit>,
    received: u64,
    /// What the sender was told that this node has taken.
    told: u64,
    checksum: u32,
    /// For a machine in memory: how much of the snapshot is in the log.
    log: Option<InLog>,
    /// For a machine with a disk of its own: the batch that records the members.
    members_in: Option<BatchSeq>,
    /// The last chunk was received.
    complete: bool,
    /// This node is a witness: it takes the position and the members, and waits for no chunk.
    without_data: bool,
    progress_at: Instant,
}

/// How much of it is in the log.
#[derive(Debug)]
struct InLog {
    /// Chunks to be recorded. Bounded by what may be sent ahead.
    waiting: VecDeque<Bytes>,
    /// Bytes recorded.
    recorded: u64,
    /// How many of them belong to the envelope.
    envelope_bytes: u64,
}

impl InLog {
    /// Bytes of the machine that are recorded.
    fn taken(&self) -> u64 {
        self.recorded.saturating_sub(self.envelope_bytes)
    }
}

impl Incoming {
    /// Whether the members have yet to be recorded.
    fn needs_members(&self) -> bool {
        self.log.is_none() && self.members_in.is_none()
    }

    /// How much of the snapshot is written wherever it has to be. It may not be more than this ahead for ever.
    fn taken(&self) -> Result<u64, MachineFailed> {
        let written = self.sink.written(self.received)?;
        Ok(self.log.as_ref().map_or(written, |log| log.taken().min(written)))
    }

    /// Whether the snapshot can be installed, given the last batch that is durable.
    fn is_ready(&self, released: BatchSeq) -> bool {
        let recorded = match &self.log {
            Some(log) => log.waiting.is_empty(),
            None => self.members_in.is_some_and(|seq| seq <= released),
        };
        self.complete && recorded && self.sink.written(self.received).is_ok_and(|written| written == self.received)
    }
}

/// A snapshot that an engine installs.
struct Installing {
    slot: Slot,
    sender: Sender,
    begin: SnapshotBegin,
    bytes: u64,
    /// What the replica had applied before.
    applied: LogIndex,
    /// When the sender was last told that this goes on.
    reminded_at: Instant,
}

/// A snapshot has taken the place of a replica's state machine, which had applied entries up to `before`.
fn note_installed(host: &mut Host, slot: Slot, sender: Sender, begin: &SnapshotBegin, before: LogIndex) {
    host.cx.counters.snapshots_installed += 1;
    let (group, from, index) = (begin.group, sender.node, begin.base.position.index);
    host.cx.report(Event::SnapshotInstalled { group, from, index });
    host.report_members(slot, before);
    host.note_applied(slot);
}

/// The final answer to a transfer that ended.
struct FinalAnswer {
    sender: Sender,
    begin: SnapshotBegin,
    said: Said,
    at: Instant,
}

/// Final answers that are kept, to be sent again if one is lost.
const FINAL_ANSWERS_MAX: usize = 64;

/// The snapshots that are being received.
#[derive(Default)]
pub(super) struct Receiving {
    /// Bounded by `snapshots_max`; at most one a group.
    incoming: Vec<Incoming>,
    /// At most one a group.
    installing: Vec<Installing>,
    budget: Budget,
    /// Somebody waits for the budget.
    waits: bool,
    /// Final answers, kept until their senders have given up. Bounded by `FINAL_ANSWERS_MAX`.
    final_answers: Vec<FinalAnswer>,
}

impl Receiving {
    /// Whether something waits for room in a batch.
    pub(in crate::core) fn wants_room(&self) -> bool {
        let unrecorded = |incoming: &Incoming| incoming.log.as_ref().is_some_and(|log| !log.waiting.is_empty());
        self.incoming.iter().any(|incoming| unrecorded(incoming) || incoming.needs_members())
    }

    pub(in crate::core) fn next_deadline(&self, config: &CoreConfig) -> Option<Instant> {
        let stalled = self.incoming.iter().map(|incoming| incoming.progress_at.after(config.snapshot_timeout));
        let reminders =
            self.installing.iter().map(|installing| installing.reminded_at.after(reminder_interval(config)));
        stalled.chain(reminders).chain(self.waits.then(|| self.budget.next())).min()
    }

    pub(super) fn push(&mut self, incoming: Incoming) {
        self.incoming.push(incoming);
    }

    /// How much of a snapshot has come, and its checksum.
    pub(super) fn received(&self, link: LinkId, transfer: TransferId) -> Option<(u64, u32)> {
        self.find(link, transfer).map(|place| (self.incoming[place].received, self.incoming[place].checksum))
    }

    /// A connection ended.
    pub(super) fn note_broken(&mut self, link: LinkId) {
        for incoming in self.incoming.iter_mut().filter(|incoming| incoming.link == Some(link)) {
            incoming.link = None;
        }
    }

    /// Whether a group receives or installs a snapshot from that node.
    fn has_from(&self, slot: Slot, node: NodeId) -> bool {
        self.incoming.iter().any(|other| (other.slot, other.sender.node) == (slot, node))
            || self.installing.iter().any(|other| (other.slot, other.sender.node) == (slot, node))
    }

    fn find(&self, link: LinkId, transfer: TransferId) -> Option<usize> {
        self.incoming.iter().position(|incoming| incoming.link == Some(link) && incoming.begin.transfer == transfer)
    }
}

fn reminder_interval(config: &CoreConfig) -> Duration {
    config.snapshot_timeout / REMINDERS
}

impl Snapshots {
    pub(in crate::core) fn handle_snapshot_begin(
        &mut self,
        host: &mut Host,
        now: Instant,
        link: LinkId,
        sender: Sender,
        begin: SnapshotBegin,
    ) {
        let same = |incoming: &Incoming| {
            (incoming.sender.node, incoming.begin.transfer, incoming.begin.group)
                == (sender.node, begin.transfer, begin.group)
        };
        if let Some(place) = self.receiving.incoming.iter().position(same) {
            // Its connection broke. What the sender was told may have been lost with it.
            let incoming = &mut self.receiving.incoming[place];
            (incoming.link, incoming.sender, incoming.progress_at) = (Some(link), sender, now);
            let taken = incoming.told;
            return self.answer_snapshot(host, place, Said::Taken(taken));
        }
        match self.begin_receiving(host, now, link, sender, &begin) {
            Ok(incoming) => self.receiving.incoming.push(incoming),
            Err(said) => self.send_final_answer(host, sender, begin, said),
        }
    }

    pub(super) fn begin_receiving(
        &mut self,
        host: &mut Host,
        now: Instant,
        link: LinkId,
        sender: Sender,
        begin: &SnapshotBegin,
    ) -> Result<Incoming, Said> {
        // What is imported has no leader; its term is that of its last entry.
        let imported = sender.node == host.cx.config.node;
        let slot = self.check_begin(host, now, sender, begin, imported)?;
        let permit = self.make_room(host, slot, imported)?;
        let (in_memory, sink) = self.open_sink(host, slot)?;
        if let Some(place) = self.saving.iter().position(|saving| saving.slot == slot) {
            // The log takes one snapshot a group at a time, and the received one goes further.
            let saving = self.saving.swap_remove(place);
            host.end_saving(saving, crate::mail::CompactError::Overtaken);
        }
        let head = envelope(&begin.base);
        let envelope_bytes = head.len() as u64;
        let log = in_memory.then(|| InLog { waiting: VecDeque::from([head]), recorded: 0, envelope_bytes });
        let (link, begin, members_in) = (Some(link), begin.clone(), None);
        let without_data = host.groups[slot].is_witness && !imported;
        let (received, told, checksum, complete, progress_at) = (0, 0, 0, without_data, now);
        Ok(Incoming {
            slot,
            link,
            sender,
            begin,
            sink,
            _permit: permit,
            received,
            told,
            checksum,
            log,
            members_in,
            complete,
            without_data,
            progress_at,
        })
    }

    /// Finds the replica that needs this snapshot, and ends an older transfer to it.
    fn check_begin(
        &mut self,
        host: &mut Host,
        now: Instant,
        sender: Sender,
        begin: &SnapshotBegin,
        imported: bool,
    ) -> Result<Slot, Said> {
        let position = begin.base.position;
        let Some(&slot) = host.groups.index.get(&begin.group) else {
            host.cx.counters.messages_without_group += 1;
            return Err(Said::Failed);
        };
        // A snapshot of an earlier leader must not end the transfer of a later one.
        let terms = self.receiving.incoming.iter().filter(|other| other.slot == slot).map(|other| other.begin.term);
        let newest = terms.max().max(Some(host.groups[slot].raft.term()));
        if !imported && self.receiving.has_from(slot, host.cx.config.node) {
            // The other members were sooner with theirs. Their leader will find that this one needs no snapshot.
            return Err(Said::Busy);
        }
        let late = newest > Some(begin.term) && !imported && !planted(Bug::LateSnapshotHeard);
        if !late {
            self.end_receiving_of(host, slot);
        }
        let raft = &host.groups[slot].raft;
        if !host.groups[slot].runs() || raft.limit() == DiskLoss::Amnesia || raft.replica() != begin.to {
            return Err(Said::Failed);
        }
        if begin.base.configuration.is_empty() || position.index == LogIndex(0) || position.term > begin.term {
            host.cx.counters.messages_refused += 1;
            return Err(Said::Failed);
        }
        if has(raft, position) || begin.term < raft.term() && !imported {
            // The replica needs no snapshot, and its own answer tells the leader.
            host.notify_protocol(now, sender, slot, begin);
            return Err(Said::Done);
        }
        if late { Err(Said::Failed) } else { Ok(slot) }
    }

    /// Finds room for another transfer. An import needs no permit.
    fn make_room(&mut self, host: &mut Host, slot: Slot, imported: bool) -> Result<Option<Permit>, Said> {
        let snapshots_max = host.cx.config.snapshots_max;
        if self.receiving.incoming.len() >= snapshots_max
            && let Some(place) = self.receiving.incoming.iter().position(|incoming| incoming.link.is_none())
        {
            // Its sender may never come back.
            self.fail_receiving(host, place);
        }
        let permit = if imported { None } else { host.cx.config.snapshots_in.take() };
        let full = self.receiving.incoming.len() >= snapshots_max || permit.is_none() && !imported;
        if full || host.groups[slot].kept.reset_due || host.log.wal.is_full() { Err(Said::Busy) } else { Ok(permit) }
    }

    /// Returns whether the replica's machine is in memory, and its sink.
    fn open_sink(&mut self, host: &mut Host, slot: Slot) -> Result<(bool, Sink), Said> {
        let group = &mut host.groups[slot];
        let opened = group.durable().and_then(|durable| Ok((durable.is_none(), Sink::of(group, &host.cx.jobs)?)));
        let (in_memory, sink) = match opened {
            Ok(opened) => opened,
            Err(failed) => {
                self.fail(host, slot, failed);
                return Err(Said::Failed);
            }
        };
        let Some(sink) = sink else {
            tracing::warn!(group = %host.groups[slot].raft.group(), "this replica needs a snapshot, and its state machine takes none");
            return Err(Said::Failed);
        };
        Ok((in_memory, sink))
    }

    pub(in crate::core) fn handle_snapshot_chunk(
        &mut self,
        host: &mut Host,
        now: Instant,
        link: LinkId,
        chunk: SnapshotChunk,
        data: &[u8],
    ) {
        let Some(place) = self.receiving.find(link, chunk.transfer) else { return };
        let incoming = &mut self.receiving.incoming[place];
        if chunk.offset < incoming.received || incoming.without_data {
            return;
        }
        let bytes_max = WINDOW_CHUNKS * CHUNK_BYTES_MAX as u64;
        let ahead = incoming.received - incoming.taken().unwrap_or(incoming.received);
        // What is imported comes in pieces of any size, and the next one when this is taken.
        let in_window = ahead < bytes_max || incoming.sender.node == host.cx.config.node;
        let fits = (1..=CHUNK_BYTES_MAX).contains(&data.len()) && in_window;
        if chunk.offset > incoming.received || incoming.complete || !fits {
            return self.fail_receiving(host, place);
        }
        if let Err(failed) = incoming.sink.write(data) {
            let slot = incoming.slot;
            self.fail_receiving(host, place);
            self.fail(host, slot, failed);
            return;
        }
        let incoming = &mut self.receiving.incoming[place];
        incoming.received += data.len() as u64;
        incoming.checksum = crc32c::crc32c_append(incoming.checksum, data);
        incoming.progress_at = now;
        if let Some(log) = &mut incoming.log {
            // The sender's log may take larger ones than this.
            log.waiting.extend(data.chunks(host.chunk_bytes_max()).map(Bytes::copy_from_slice));
        }
    }

    pub(in crate::core) fn handle_snapshot_end(
        &mut self,
        host: &mut Host,
        now: Instant,
        link: LinkId,
        end: &SnapshotEnd,
    ) {
        let Some(place) = self.receiving.find(link, end.transfer) else { return };
        let incoming = &mut self.receiving.incoming[place];
        if incoming.without_data {
            return;
        }
        if (end.bytes, end.checksum) != (incoming.received, incoming.checksum) {
            return self.fail_receiving(host, place);
        }
        (incoming.complete, incoming.progress_at) = (true, now);
    }

    pub(in crate::core) fn handle_snapshot_abort(&mut self, host: &mut Host, link: LinkId, transfer: TransferId) {
        if let Some(place) = self.receiving.find(link, transfer) {
            self.end_receiving(host, place);
        }
    }

    /// Records chunks, as far as the batch has room, and installs the snapshots that are complete.
    pub(in crate::core) fn receive_snapshots(&mut self, host: &mut Host) {
        let mut budget = TURN_BYTES_MAX;
        for incoming in &mut self.receiving.incoming {
            let Some(log) = &mut incoming.log else { continue };
            let replica = incoming.begin.to;
            let (group, position) = (incoming.begin.group, incoming.begin.base.position);
            while host.log.wal.has_room()
                && budget > 0
                && let Some(chunk) = log.waiting.pop_front()
            {
                host.log.wal.record_chunk(group, replica, position, log.recorded, &chunk);
                log.recorded += chunk.len() as u64;
                budget = budget.saturating_sub(chunk.len());
            }
        }
        self.answer_taken(host);
        self.record_members(host);
        host.finish_imports();
        let released = host.log.wal.released();
        while let Some(place) = self.receiving.incoming.iter().position(|incoming| incoming.is_ready(released)) {
            let incoming = self.receiving.incoming.swap_remove(place);
            self.install(host, incoming);
        }
    }

    /// Tells the senders what was taken since they were last told.
    fn answer_taken(&mut self, host: &mut Host) {
        let (mut place, rate) = (0, host.cx.config.snapshot_bytes_per_second);
        self.receiving.waits = false;
        while let Some(incoming) = self.receiving.incoming.get_mut(place) {
            if incoming.sink.is_refused() {
                tracing::warn!(group = %incoming.begin.group, "this replica needs a snapshot, and its engine takes none");
                self.fail_receiving(host, place);
                continue;
            }
            match incoming.taken() {
                Err(failed) => {
                    let slot = incoming.slot;
                    self.fail_receiving(host, place);
                    self.fail(host, slot, failed);
                    continue;
                }
                Ok(taken) if taken > incoming.told => {
                    // Who is told of less sends less.
                    let budget = &mut self.receiving.budget;
                    let taken = taken.min(incoming.told + budget.left(host.cx.now, rate));
                    incoming.progress_at = host.cx.now;
                    if taken == incoming.told {
                        self.receiving.waits = true;
                        return;
                    }
                    budget.spend(taken - incoming.told);
                    incoming.told = taken;
                    // If this answer is lost, the next one includes it, or the transfer times out and begins anew.
                    self.answer_snapshot(host, place, Said::Taken(taken));
                }
                Ok(_) => {}
            }
            place += 1;
        }
    }

    /// Records the members in snapshots of machines with a disk of their own, as snapshots without a machine's bytes.
    fn record_members(&mut self, host: &mut Host) {
        while host.log.wal.has_room_for(0)
            && let Some(place) = self.receiving.incoming.iter().position(Incoming::needs_members)
        {
            let Incoming { slot, begin, .. } = &self.receiving.incoming[place];
            let (slot, group, replica, position) = (*slot, begin.group, begin.to, begin.base.position);
            // If the same snapshot came before and was not installed, the log has them already.
            if host.groups[slot].kept.snapshot.is_none_or(|(known, _)| known != position) {
                let envelope = empty_envelope(&begin.base);
                let snapshot = Some((position, envelope.len() as u64));
                host.log.wal.record_chunk(group, replica, position, 0, &envelope);
                let seq = host.log.wal.record_state(group, replica, StateChange { snapshot, ..StateChange::default() });
                host.groups[slot].kept.snapshot = snapshot;
                host.note_recorded(slot, seq, 0);
            }
            self.receiving.incoming[place].members_in = Some(host.groups[slot].last_batch);
        }
    }

    /// A snapshot is complete: the protocol takes it in place of its log, or does not need it any more.
    fn install(&mut self, host: &mut Host, incoming: Incoming) {
        let Incoming { slot, sender, begin, sink, log, received: bytes, .. } = incoming;
        let position = begin.base.position;
        let (before, applied) = (host.groups[slot].raft.base().position, host.groups[slot].raft.applied());
        host.notify_protocol(host.cx.now, sender, slot, &begin);
        let group = &mut host.groups[slot];
        let taken = before != position && group.raft.base().position == position;
        if taken || planted(Bug::SnapshotUnasked) {
            let recorded = group.kept.snapshot.filter(|(known, _)| *known == position);
            let snapshot = log.map(|log| (position, log.recorded)).or(recorded);
            let kept = Kept { base: position.index, snapshot, reset_due: true, ..Kept::default() };
            let queued = group.kept.queued;
            group.kept = Kept { queued, ..kept };
            let sink = match sink {
                Sink::OnCore(sink) => sink,
                Sink::OfEngine(writer) => {
                    if let Some(engine) = &mut group.engine {
                        engine.installing = true;
                    }
                    group.begin_after(&begin.base, &mut host.cx.outputs);
                    writer.install(slot, begin.base.clone());
                    let reminded_at = host.cx.now;
                    let installing = Installing { slot, sender, begin, bytes, applied, reminded_at };
                    return self.receiving.installing.push(installing);
                }
            };
            if let Err(failed) = group.install(sink, &begin.base, &mut host.cx.outputs) {
                self.send_final_answer(host, sender, begin, Said::Failed);
                self.fail(host, slot, failed);
                return;
            }
            note_installed(host, slot, sender, &begin, applied);
        } else {
            host.log.wal.abandon_snapshot(begin.group);
            if sender.node == host.cx.config.node {
                tracing::warn!(group = %begin.group, "nothing was imported: the replica has a log by now, or lost one");
                return self.send_final_answer(host, sender, begin, Said::Failed);
            }
        }
        self.send_final_answer(host, sender, begin, Said::Done);
    }

    /// An engine was replaced by a snapshot, or failed at that. `result` is what it holds durably.
    pub(in crate::core) fn engine_installed(
        &mut self,
        host: &mut Host,
        slot: Slot,
        result: Result<Option<Base>, MachineFailed>,
    ) {
        let place = self.receiving.installing.iter().position(|installing| installing.slot == slot);
        let ended = place.map(|place| self.receiving.installing.swap_remove(place));
        let said = if result.is_ok() { Said::Done } else { Said::Failed };
        match result {
            Ok(durable) => {
                host.update(slot, |held, _| held.end_installation(durable));
                if let Some(Installing { sender, begin, applied, .. }) = &ended {
                    note_installed(host, slot, *sender, begin, *applied);
                }
            }
            Err(failed) => {
                self.fail(host, slot, failed);
            }
        }
        if let Some(Installing { sender, begin, .. }) = ended {
            self.send_final_answer(host, sender, begin, said);
        }
    }

    /// Tells the senders of snapshots that are being installed that this goes on.
    fn remind_senders(&mut self, host: &mut Host, now: Instant) {
        let interval = reminder_interval(&host.cx.config);
        for installing in &mut self.receiving.installing {
            if installing.reminded_at.after(interval) <= now {
                installing.reminded_at = now;
                let answer =
                    SnapshotAnswer { transfer: installing.begin.transfer, said: Said::Taken(installing.bytes) };
                host.send_snapshot_answer(installing.sender, installing.begin.group, &answer);
            }
        }
    }

    /// Sends the final answer to a transfer, and keeps it in case the sender can't be reached now.
    fn send_final_answer(&mut self, host: &mut Host, sender: Sender, begin: SnapshotBegin, said: Said) {
        host.send_snapshot_answer(sender, begin.group, &SnapshotAnswer { transfer: begin.transfer, said });
        let answered = &mut self.receiving.final_answers;
        if answered.len() == FINAL_ANSWERS_MAX {
            answered.remove(0);
        }
        answered.push(FinalAnswer { sender, begin, said, at: host.cx.now });
    }

    /// Repeats the answers to a core that can be reached again. They may have been lost, and the protocol's own with
    /// them: without them the transfers would time out.
    pub(in crate::core) fn answer_again(&mut self, host: &mut Host, now: Instant, node: NodeId, core: Option<CoreId>) {
        if planted(Bug::AnsweredOnce) {
            return;
        }
        for place in 0..self.receiving.incoming.len() {
            let incoming = &self.receiving.incoming[place];
            if incoming.sender.node == node {
                let taken = incoming.told;
                self.answer_snapshot(host, place, Said::Taken(taken));
            }
        }
        let timeout = host.cx.config.snapshot_timeout * INSTALL_TIMEOUTS;
        self.receiving.final_answers.retain(|answered| answered.at.after(timeout) > now);
        let links = &host.links;
        let there = |answered: &mut FinalAnswer| {
            answered.sender.node == node && links.core_hosting(node, answered.begin.group) == core
        };
        let again: Vec<FinalAnswer> = self.receiving.final_answers.extract_if(.., there).collect();
        for FinalAnswer { sender, begin, said, .. } in again {
            let slot = host.groups.index.get(&begin.group).copied();
            let here = slot.filter(|&slot| {
                let held = &host.groups[slot];
                held.runs() && held.raft.replica() == begin.to && held.raft.term() == begin.term
            });
            // The disk may have lost the snapshot since. The protocol would take it for present again, with an empty
            // machine.
            let has_it = here.is_none_or(|slot| has(&host.groups[slot].raft, begin.base.position));
            let said = if said == Said::Done && !has_it { Said::Failed } else { said };
            host.send_snapshot_answer(sender, begin.group, &SnapshotAnswer { transfer: begin.transfer, said });
            if let Some(slot) = here.filter(|_| said == Said::Done) {
                host.notify_protocol(now, sender, slot, &begin);
            }
        }
    }

    /// Whether a snapshot is being received for this group.
    pub(super) fn is_receiving(&self, slot: Slot) -> bool {
        self.receiving.incoming.iter().any(|incoming| incoming.slot == slot)
    }

    pub(super) fn end_receiving_of(&mut self, host: &mut Host, slot: Slot) {
        while let Some(place) = self.receiving.incoming.iter().position(|incoming| incoming.slot == slot) {
            self.fail_receiving(host, place);
        }
        while let Some(place) = self.receiving.installing.iter().position(|installing| installing.slot == slot) {
            let Installing { sender, begin, .. } = self.receiving.installing.swap_remove(place);
            self.send_final_answer(host, sender, begin, Said::Failed);
        }
    }

    pub(super) fn end_stalled_receiving(&mut self, host: &mut Host, now: Instant) {
        self.remind_senders(host, now);
        let timeout = host.cx.config.snapshot_timeout;
        while let Some(place) =
            self.receiving.incoming.iter().position(|incoming| incoming.progress_at.after(timeout) <= now)
        {
            self.fail_receiving(host, place);
        }
    }

    fn fail_receiving(&mut self, host: &mut Host, place: usize) {
        let Incoming { sender, begin, .. } = self.end_receiving(host, place);
        self.send_final_answer(host, sender, begin, Said::Failed);
    }

    /// Drops what was received of a snapshot. The machine and its log stay as they were.
    fn end_receiving(&mut self, host: &mut Host, place: usize) -> Incoming {
        let incoming = self.receiving.incoming.swap_remove(place);
        host.log.wal.abandon_snapshot(incoming.begin.group);
        incoming
    }

    fn answer_snapshot(&mut self, host: &mut Host, place: usize, said: Said) {
        let incoming = &self.receiving.incoming[place];
        let (sender, group) = (incoming.sender, incoming.begin.group);
        let answer = SnapshotAnswer { transfer: incoming.begin.transfer, said };
        host.send_snapshot_answer(sender, group, &answer);
    }
}

impl Host {
    fn notify_protocol(&mut self, now: Instant, sender: Sender, slot: Slot, begin: &SnapshotBegin) {
        if sender.node == self.cx.config.node {
            self.update(slot, |replica, _| replica.raft.begin_with(now, begin.base.clone()));
            return;
        }
        let (last, configuration) = (begin.base.position, &*begin.base.configuration);
        let body = Body::Snapshot { last, configuration, configuration_index: begin.base.configuration_index };
        let message = Message { group: begin.group, from: begin.from, to: begin.to, term: begin.term, body };
        self.update(slot, |replica, cx| {
            if let Err(error) = replica.raft.handle_message(now, sender, message) {
                cx.counters.messages_refused += 1;
                tracing::debug!(node = %sender.node, group = %begin.group, %error, "snapshot refused");
            }
        });
    }

    fn send_snapshot_answer(&mut self, sender: Sender, group: raftyard_raft::GroupId, answer: &SnapshotAnswer) {
        if sender.node == self.cx.config.node {
            return self.answer_import(group, answer.said);
        }
        let mut body = Vec::new();
        answer.write(&mut body);
        // If this answer is lost, the transfer times out at the sender.
        self.links.send_apart(sender.node, group, FrameKind::SnapshotAnswer, &body);
    }
}

/// Whether a replica has everything that is in a snapshot up to `position`.
fn has(raft: &Raft, position: LogPosition) -> bool {
    position.index <= raft.commit() || raft.entry_term(position.index) == Some(position.term)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::group::replica::Snapshot;
    use crate::core::testing::{Forgetful, TestHost};
    use raftyard_raft::{Configuration, GroupId, ReplicaId, Term};
    use std::sync::Arc;

    /// A follower of node 2, and a snapshot for it.
    fn follower(groups: u64) -> (Snapshots, TestHost) {
        let mut host = TestHost::with(|config| config.snapshots_max = 1);
        for group in 1..=groups {
            host.add_group(group, &[1, 2, 3], &[]);
        }
        host.connect(2);
        host.connect(3);
        (Snapshots::new(1), host)
    }

    fn begin(snapshots: &mut Snapshots, host: &mut TestHost, group: u64, from: u64, term: u64) -> LinkId {
        let configuration = Arc::clone(host.groups[0].raft.configuration());
        let position = LogPosition { index: LogIndex(10), term: Term(1) };
        let base = Base { position, configuration, configuration_index: LogIndex(0) };
        let (from, to, transfer) = (ReplicaId(from), ReplicaId(1), TransferId(from));
        let begin = SnapshotBegin { transfer, group: GroupId(group), from, to, term: Term(term), base };
        let sender = Sender { node: NodeId(from.0), keeps_promises: true };
        let (now, link) = (host.cx.now, LinkId::accepted(from.0));
        snapshots.handle_snapshot_begin(host, now, link, sender, begin);
        link
    }

    fn piece(snapshots: &mut Snapshots, host: &mut TestHost, link: LinkId, offset: u64, piece: &[u8]) {
        let (now, transfer) = (host.cx.now, TransferId(2));
        snapshots.handle_snapshot_chunk(host, now, link, SnapshotChunk { transfer, offset }, piece);
    }

    /// The last piece came. What the sender is told at last, and what the machine holds.
    fn end(snapshots: &mut Snapshots, host: &mut TestHost, link: LinkId, whole: &[u8]) -> (Vec<Said>, Bytes) {
        let (now, transfer, checksum) = (host.cx.now, TransferId(2), crc32c::crc32c(whole));
        snapshots.handle_snapshot_end(host, now, link, &SnapshotEnd { transfer, bytes: whole.len() as u64, checksum });
        snapshots.receive_snapshots(host);
        let Ok(Snapshot::OnCore(_, mut source)) =
            host.groups[0].snapshot(Base::initial(Arc::new(Configuration::joining())))
        else {
            panic!()
        };
        let held = source.next(usize::MAX).expect("it is in memory");
        (said(host), held.unwrap_or_default())
    }

    fn said(host: &mut TestHost) -> Vec<Said> {
        let answers = host.sent().into_iter().filter(|frame| frame.kind == FrameKind::SnapshotAnswer);
        answers.map(|frame| SnapshotAnswer::read(&frame.body).expect("it can be read").said).collect()
    }

    #[test]
    fn a_whole_snapshot_takes_the_place_of_the_machine() {
        let (mut snapshots, mut host) = follower(1);
        let link = begin(&mut snapshots, &mut host, 1, 2, 1);
        piece(&mut snapshots, &mut host, link, 0, b"one");
        snapshots.receive_snapshots(&mut host);
        assert_eq!(said(&mut host), [Said::Taken(3)]);
        // The sender could not know that, and says it once more.
        piece(&mut snapshots, &mut host, link, 0, b"one");
        piece(&mut snapshots, &mut host, link, 3, b"two");
        let (said, held) = end(&mut snapshots, &mut host, link, b"onetwo");
        assert_eq!((&said[..], &held[..]), (&[Said::Taken(6), Said::Done][..], &b"onetwo"[..]));
        assert_eq!(host.groups[0].raft.applied(), LogIndex(10));
    }

    #[test]
    fn a_sender_may_have_larger_chunks_than_this_node() {
        let (mut snapshots, mut host) = follower(1);
        host.cx.config.entry_bytes_max = 2;
        let link = begin(&mut snapshots, &mut host, 1, 2, 1);
        piece(&mut snapshots, &mut host, link, 0, b"state");
        assert_eq!(end(&mut snapshots, &mut host, link, b"state").1, "state");
    }

    #[test]
    fn what_was_damaged_on_the_way_changes_nothing() {
        let (mut snapshots, mut host) = follower(1);
        let link = begin(&mut snapshots, &mut host, 1, 2, 1);
        piece(&mut snapshots, &mut host, link, 0, b"one");
        let (said, held) = end(&mut snapshots, &mut host, link, b"onf");
        assert_eq!((&said[..], &held[..]), (&[Said::Failed][..], &b""[..]));
        assert_eq!(host.groups[0].raft.applied(), LogIndex(0));
    }

    #[test]
    fn a_late_leader_ends_nothing_that_comes_from_the_next() {
        let (mut snapshots, mut host) = follower(1);
        let link = begin(&mut snapshots, &mut host, 1, 2, 5);
        begin(&mut snapshots, &mut host, 1, 3, 4);
        assert_eq!(said(&mut host), [Said::Failed]);
        piece(&mut snapshots, &mut host, link, 0, b"one");
        assert_eq!(end(&mut snapshots, &mut host, link, b"one").1, b"one"[..]);
    }

    #[test]
    fn a_sender_is_told_when_its_snapshot_comes_to_nothing() {
        let (mut snapshots, mut host) = follower(1);
        let link = begin(&mut snapshots, &mut host, 1, 2, 1);
        piece(&mut snapshots, &mut host, link, 0, b"one");
        // The group stops: the disk lost something, or its machine failed.
        snapshots.drop_snapshots(&mut host, 0);
        assert_eq!(said(&mut host), [Said::Failed]);
        let mut host = TestHost::new();
        host.cx.machines = Arc::new(|_| Forgetful);
        host.add_group(1, &[1, 2, 3], &[]);
        host.connect(2);
        let link = begin(&mut snapshots, &mut host, 1, 2, 1);
        piece(&mut snapshots, &mut host, link, 0, b"one");
        let (now, transfer, checksum) = (host.cx.now, TransferId(2), crc32c::crc32c(b"one"));
        snapshots.handle_snapshot_end(&mut host, now, link, &SnapshotEnd { transfer, bytes: 3, checksum });
        snapshots.receive_snapshots(&mut host);
        assert_eq!(said(&mut host), [Said::Taken(3), Said::Failed]);
    }

    #[test]
    fn the_last_word_is_kept_for_as_long_as_a_sender_waits_for_it() {
        let (mut snapshots, mut host) = (Snapshots::new(1), TestHost::new());
        host.add_group(1, &[1, 2, 3], &[]);
        let link = begin(&mut snapshots, &mut host, 1, 2, 1);
        piece(&mut snapshots, &mut host, link, 1, b"one");
        host.connect(2);
        let timeout = host.cx.config.snapshot_timeout;
        let now = host.pass(timeout * (INSTALL_TIMEOUTS - 1));
        snapshots.answer_again(&mut host, now, NodeId(2), Some(CoreId(0)));
        assert_eq!(said(&mut host), [Said::Failed]);
    }

    #[test]
    fn whoever_comes_when_all_places_are_taken_is_told_to_come_again() {
        let (mut snapshots, mut host) = follower(2);
        let link = begin(&mut snapshots, &mut host, 1, 2, 1);
        begin(&mut snapshots, &mut host, 2, 3, 1);
        assert_eq!(said(&mut host), [Said::Busy]);
        snapshots.handle_transfers_down(link);
        begin(&mut snapshots, &mut host, 2, 3, 1);
        assert_eq!(said(&mut host), [Said::Failed], "whose connection broke, has no place before others");
        assert!(snapshots.is_receiving(1));
    }

    #[test]
    fn a_transfer_goes_on_over_the_next_connection() {
        let (mut snapshots, mut host) = follower(1);
        let link = begin(&mut snapshots, &mut host, 1, 2, 1);
        piece(&mut snapshots, &mut host, link, 0, b"one");
        snapshots.receive_snapshots(&mut host);
        said(&mut host);
        snapshots.handle_transfers_down(link);
        let link = begin(&mut snapshots, &mut host, 1, 2, 1);
        assert_eq!(said(&mut host), [Said::Taken(3)], "the first answer may be lost");
        piece(&mut snapshots, &mut host, link, 0, b"one");
        piece(&mut snapshots, &mut host, link, 3, b"two");
        assert_eq!(end(&mut snapshots, &mut host, link, b"onetwo").1, b"onetwo"[..]);
    }
}
