//! Replays the batches of a log into an index, even if some batches are lost. Replay makes no protocol decisions. It
//! keeps the last recorded state and identifies the groups that lost data.
//!
//! Every record and every echo of a group is a *proof* of the group's term, vote and newest position at that point. A
//! group has lost nothing if two conditions hold: no lost batch can have held a record of the group that is newer than
//! its newest proof, and its entries are contiguous from its base to the proven position.
//!
//! A lost batch may have replaced entries. After such a batch, a group's older entries are therefore *in doubt*, unless
//! a proof shows that its log still ends at the same position. That is sufficient because two logs that end with the
//! same index and term are identical (Raft paper, section 5.3). Entries that were recorded after the lost batch prove
//! nothing about the entries before them.

use super::parts::{Between, Parts, ended};
use crate::format::BatchSeq;
use crate::format::batch::{Batch, BatchHeader};
use crate::format::checkpoint::Item;
use crate::format::echo::{self, EchoState};
use crate::format::record::{
    CHUNK_OVERHEAD_BYTES, GroupRecord, Move, MoveStep, Record, RecordFault, State, decode_all,
};
use crate::format::segment::BatchPlace;
use crate::wal::index::{Away, Index, Location, Row, limited};
use raftyard_raft::{DiskLoss, GroupId, LogIndex, LogPosition, ReplicaId};
use std::sync::Arc;

/// A gap of lost batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hole {
    pub(crate) first: BatchSeq,
    pub(crate) last: BatchSeq,
    /// Whether the next batch has echoes for all groups that the lost batches touched. This is only possible if exactly
    /// one batch is lost.
    pub(crate) explained: bool,
}

/// The newest proof of a group's state.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Proof {
    /// The proof describes the state after this batch.
    after: BatchSeq,
    /// The group's newest position at that point.
    claim: LogPosition,
    /// Set while the group's initial members are unknown, because replay has not seen its creation record or the state
    /// record after its arrival. Holds the first batch with a record of the group.
    stub: Option<BatchSeq>,
    /// Entries up to this index are in doubt: they were recorded before lost batches, which may have replaced them.
    doubt: Option<LogIndex>,
    /// The newest position that was proven when the entries became doubtful. That position may itself have been a bound
    /// ([`DiskLoss::Bound`]).
    bound: Option<LogPosition>,
}

impl Proof {
    /// Returns the proof for a record that holds the group's complete state as of batch `after`.
    pub(super) fn whole(after: BatchSeq, claim: LogPosition) -> Proof {
        Proof { after, claim, ..Proof::default() }
    }
}

/// A complete checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Complete {
    pub(crate) begin: BatchPlace,
    pub(crate) previous: Option<BatchPlace>,
}

impl Complete {
    /// Returns where this checkpoint and the previous checkpoint start.
    pub(crate) fn places(self) -> [Option<BatchPlace>; 2] {
        [Some(self.begin), self.previous]
    }
}

/// The location of the batch that is being replayed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchAt {
    pub(crate) version: u16,
    pub(crate) segment: u32,
    pub(crate) offset: u64,
}

/// The state that replaying builds up.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    pub(crate) index: Index,
    /// The newest proof of each group, indexed by row.
    proofs: Vec<Proof>,
    /// The checkpoint whose parts are being read.
    pub(super) parts: Option<Parts>,
    /// The last complete checkpoint.
    pub(crate) complete: Option<Complete>,
    /// The last checkpoint whose end item was read, even if its first part was not.
    pub(crate) ended: Option<Complete>,
    pub(crate) holds_records: bool,
    /// The groups that the last batch touched.
    pub(crate) touched: Vec<(GroupId, ReplicaId)>,
    /// The most recent gap.
    hole: Option<Hole>,
    /// The first batch of the most recent unexplained gap.
    unexplained: Option<BatchSeq>,
}

impl Replay {
    pub(crate) fn batch(&mut self, at: BatchAt, batch: &Batch<'_>) -> Result<(), RecordFault> {
        let BatchHeader { sequence, record_count, opening, .. } = batch.header;
        self.touched.clear();
        if opening {
            // The process restarted here, so a checkpoint that was in progress will never be completed.
            self.parts = None;
        }
        if at.version > 1 {
            self.echoes(batch.echo, sequence)?;
        }
        let records_at = at.offset + batch.records_at as u64;
        decode_all(at.version, batch.records, record_count, |record, offset, len| {
            let fits = |value: u64| u32::try_from(value).map_err(|_| RecordFault::Length);
            let location =
                Location { segment: at.segment, offset: fits(records_at + offset as u64)?, len: fits(len as u64)? };
            if let Some((group, replica)) = record.replica() {
                self.touched.push((group, replica));
                self.keep_between(group, Between { sequence, at, location }, &batch.records[offset..offset + len]);
            }
            self.record(sequence, at, location, record)
        })
    }

    /// Scans a batch for the end items of checkpoints and ignores all other records.
    pub(crate) fn examine(&mut self, at: BatchAt, batch: &Batch<'_>) -> Result<(), RecordFault> {
        decode_all(at.version, batch.records, batch.header.record_count, |record, _, _| match record {
            Record::Checkpoint(part) if part.last => {
                let each = |item| self.ended = ended(&item).or(self.ended);
                Item::read_all(part.items, each).map(drop).ok_or(RecordFault::Field)
            }
            _ => Ok(()),
        })
    }

    fn echoes(&mut self, section: &[u8], sequence: BatchSeq) -> Result<(), RecordFault> {
        let after = sequence.previous();
        for echo in echo::decode_all(section).ok_or(RecordFault::Length)? {
            let (group, replica) = (echo.group, echo.replica);
            match echo.state {
                EchoState::Removed => {
                    if let Ok(row) = self.index.replica(group, replica) {
                        self.index.remove(row);
                    }
                    self.index.note_removed(group, replica);
                }
                EchoState::Moved { epoch, to } => self.index.depart(group, Away { replica, epoch, to }),
                EchoState::Amnesia => {
                    let row = self.row_of(group, replica, sequence);
                    self.index.at_mut(row).set_limit(DiskLoss::Amnesia);
                    self.index.at_mut(row).set_arriving(echo.arriving);
                    self.prove(row, after, LogPosition::default());
                }
                EchoState::There { hard_state, claim, limited } => {
                    let row = self.row_of(group, replica, sequence);
                    let tracked = self.index.at_mut(row);
                    tracked.hard_state = hard_state;
                    tracked.set_arriving(echo.arriving);
                    if limited && tracked.limit() == DiskLoss::None {
                        // The record that restricted the replica is lost. If the claim differs from the end of the log,
                        // the claim is the bound. Otherwise the log may have passed the bound, which is then unknown.
                        let known = claim != tracked.last;
                        tracked.set_limit(if known { DiskLoss::Bound(claim) } else { DiskLoss::Amnesia });
                    }
                    if self.hole.is_some_and(|hole| hole.last == after) {
                        self.echo_of_lost(row, claim);
                    }
                    self.prove(row, after, claim);
                }
            }
        }
        Ok(())
    }

    /// Handles the echo of a lost batch. `claim` is the group's newest position after that batch, which is either the
    /// position of its last entry or its bound.
    fn echo_of_lost(&mut self, row: Row, claim: LogPosition) {
        let tracked = self.index.at(row);
        // The claim of a restricted replica may be its bound, which does not reveal where its log ended.
        if tracked.last != claim || tracked.limit() != DiskLoss::None {
            self.doubt(row);
            let bound = self.proof(row).bound.unwrap_or_default();
            self.proof_mut(row).bound = Some(newer(bound, claim));
        }
    }

    /// Marks all of the group's entries as in doubt, because lost batches may have replaced any of them.
    fn doubt(&mut self, row: Row) {
        if let Some(doubt) = self.proof(row).doubt {
            // Some entries were already in doubt. The entries after them may come from a different log, so drop those
            // later entries.
            self.index.truncate(row, self.index.at(row).contiguous_upto().min(doubt));
        }
        self.proof_mut(row).doubt = Some(LogIndex::MAX);
    }

    /// Returns whether an unexplained gap comes after the group's newest proof, so that records of the group may be
    /// lost.
    fn may_have_lost(&self, row: Row) -> bool {
        self.unexplained.is_some_and(|first| self.proof(row).after < first)
    }

    /// Checks a record that may follow lost records of its group. `last` is the group's last position before the
    /// record, if the record specifies it. The entries are in doubt unless `last` matches the replayed log.
    fn compare(&mut self, row: Row, last: Option<LogPosition>) {
        if self.may_have_lost(row) && last != Some(self.index.at(row).last) {
            self.doubt(row);
        }
    }

    pub(super) fn record(
        &mut self,
        sequence: BatchSeq,
        at: BatchAt,
        location: Location,
        record: Record<'_>,
    ) -> Result<(), RecordFault> {
        match record {
            Record::Creation { group, replica, configuration } => {
                self.holds_records = true;
                // The existing state belongs to an earlier replica, whose removal record is lost.
                if let Some(row) = self.index.row(group)
                    && (self.proof(row).stub.is_some() || self.index.at(row).replica < replica)
                {
                    self.index.remove(row);
                    self.index.removed.remove(&group);
                }
                let row = self.index.create(group, replica, Arc::new(configuration))?;
                *self.proof_mut(row) = Proof { after: sequence, ..Proof::default() };
            }
            Record::Group(record) => self.group(sequence, location, &record),
            Record::Relocated(record) => self.relocated(sequence, location, &record),
            Record::State(state) => {
                let row = self.row_of(state.group, state.replica, sequence);
                self.state(row, &state);
                self.prove(row, sequence, state.claim());
            }
            Record::Removal { group, replica } => {
                if let Ok(row) = self.index.replica(group, replica) {
                    self.index.remove(row);
                }
                self.index.away.remove(&group);
                self.index.note_removed(group, replica);
            }
            Record::Chunk(chunk) => {
                let row = self.row_of(chunk.group, chunk.replica, sequence);
                let bytes = u64::from(location.len) - CHUNK_OVERHEAD_BYTES as u64;
                self.index.chunk(row, chunk.snapshot, chunk.offset, bytes, location);
            }
            Record::Commit { group, replica, position } => {
                let row = self.row_of(group, replica, sequence);
                self.index.at_mut(row).set_commit(position);
            }
            Record::Peer { node, store } => {
                self.holds_records = true;
                // The last record wins, because an operator may have replaced the node.
                self.index.peers.insert(node, store);
            }
            Record::Promise { wait } => self.index.promise = wait,
            Record::Checkpoint(part) => return self.part(sequence, at, &part),
            Record::Move(step) => self.moved(sequence, &step),
        }
        Ok(())
    }

    fn moved(&mut self, sequence: BatchSeq, step: &Move) {
        let Move { group, replica, epoch, other, .. } = *step;
        self.holds_records = true;
        match step.step {
            MoveStep::Arrival => {
                let row = self.index.arrive(group, replica, epoch, other);
                *self.proof_mut(row) = Proof { after: sequence, stub: Some(sequence), ..Proof::default() };
            }
            // A moved-in record proves nothing about the entries.
            MoveStep::In => {
                let row = self.row_of(group, replica, sequence);
                let tracked = self.index.at_mut(row);
                (tracked.epoch, tracked.arriving) = (epoch, None);
            }
            MoveStep::Out => self.index.depart(group, Away { replica, epoch, to: other }),
        }
    }

    /// Applies a state record. It holds everything except the entries, so afterwards only a loss of entries still
    /// matters.
    fn state(&mut self, row: Row, state: &State) {
        self.compare(row, Some(state.last));
        let Proof { doubt, .. } = self.proof(row);
        let base_known = self.index.at(row).term(state.base.index) == Some(state.base.term);
        if let Some(doubt) = doubt.filter(|_| !base_known) {
            // The doubtful entries do not contain the record's base, so they cannot be shown to belong to this log.
            self.index.forget_entries(row, doubt);
        }
        if state.base.index < self.index.at(row).base.index {
            // An earlier recovery dropped the group's whole log because it could not read data that is readable now.
            self.index.forget_log(row);
        }
        self.index.set_state(row, state);
        let tracked = self.index.at(row);
        let (base, last) = (tracked.base.index, tracked.last);
        // The record confirms the doubtful entries if the log ends at the record's last position and has no newer
        // entries. Either the log already ended there, or an earlier recovery dropped the rest.
        let agrees = |doubt: LogIndex| last == state.last && last.index <= doubt;
        let proof = self.proof_mut(row);
        proof.stub = None;
        proof.bound = None;
        proof.doubt = doubt.filter(|doubt| !state.reset && base < *doubt && !agrees(*doubt));
        // An earlier recovery dropped entries that are readable now, and the group's log continued without them.
        if last != state.last && proof.doubt.is_none() {
            proof.doubt = Some(LogIndex::MAX);
        }
    }

    fn group(&mut self, sequence: BatchSeq, location: Location, record: &GroupRecord<'_>) {
        let row = self.row_of(record.group, record.replica, sequence);
        self.compare(row, record.last);
        self.group_head(row, record);
        self.index.group_mut(row).append(location, record.entries.iter());
        if !record.entries.is_empty() {
            let (base, before) = (self.index.at(row).base.index, record.entries.first().previous());
            let proof = self.proof_mut(row);
            proof.doubt = proof.doubt.map(|doubt| doubt.min(before)).filter(|doubt| base < *doubt);
            if proof.doubt.is_none() && !record.limited {
                proof.bound = None;
            }
        }
        let claim = record.last.unwrap_or_else(|| self.index.at(row).last);
        self.prove(row, sequence, claim);
    }

    fn relocated(&mut self, sequence: BatchSeq, location: Location, record: &GroupRecord<'_>) {
        let row = self.row_of(record.group, record.replica, sequence);
        self.compare(row, record.last);
        self.group_head(row, record);
        let doubt = self.proof(row).doubt.unwrap_or_default();
        // An entry in doubt may differ from the relocated entry with the same index, so its location must not be
        // updated.
        if !record.entries.is_empty() && record.entries.first() > doubt {
            let entries = record.entries;
            self.index.relocate(row, entries.first()..=entries.last(), location);
        }
        let claim = record.last.unwrap_or_else(|| self.index.at(row).last);
        self.prove(row, sequence, claim);
    }

    /// Applies the fields of a group record other than its entries.
    fn group_head(&mut self, row: Row, record: &GroupRecord<'_>) {
        let may_have_lost = self.may_have_lost(row);
        let tracked = self.index.at_mut(row);
        if let Some(hard_state) = record.hard_state {
            tracked.hard_state = hard_state;
        }
        if record.limited && (tracked.limit() == DiskLoss::None || may_have_lost) {
            // The record that restricted the replica is lost, so the bound is unknown.
            tracked.set_limit(DiskLoss::Amnesia);
        }
    }

    /// Notes a gap of lost batches. A checkpoint that started before the gap can no longer be completed.
    pub(crate) fn interrupted(&mut self, hole: Hole) {
        self.parts = None;
        self.hole = Some(hole);
        if !hole.explained {
            self.unexplained = Some(hole.first);
        }
    }

    fn row_of(&mut self, group: GroupId, replica: ReplicaId, sequence: BatchSeq) -> Row {
        if let Ok(row) = self.index.replica(group, replica) {
            return row;
        }
        self.holds_records = true;
        let row = self.index.stub(group, replica);
        *self.proof_mut(row) = Proof { stub: Some(sequence), ..Proof::default() };
        row
    }

    fn proof(&self, row: Row) -> Proof {
        self.proofs.get(row as usize).copied().unwrap_or_default()
    }

    pub(super) fn proof_mut(&mut self, row: Row) -> &mut Proof {
        let at = row as usize;
        if at >= self.proofs.len() {
            self.proofs.resize(at + 1, Proof::default());
        }
        &mut self.proofs[at]
    }

    fn prove(&mut self, row: Row, after: BatchSeq, claim: LogPosition) {
        let proof = self.proof_mut(row);
        (proof.after, proof.claim) = (after, claim);
    }

    /// Finishes the replay. Drops the entries that are in doubt, restricts the replicas that lost data, and returns the
    /// groups whose restriction changed. `exists` returns whether a segment exists.
    ///
    /// If data is missing although no batch or segment was lost, the log is invalid and the result is an error.
    pub(crate) fn assess_losses(
        &mut self,
        holes: &[Hole],
        exists: impl Fn(u32) -> bool,
    ) -> Result<Vec<GroupId>, RecordFault> {
        let mut touched = Vec::new();
        for row in 0..self.index.rows_end() {
            let Some(tracked) = self.index.get(row) else { continue };
            let (group, replica, proof) = (tracked.group, tracked.replica, self.proof(row));
            let before = tracked.limit();
            // A copy that has not moved in does not participate in the group yet.
            let is_stub = proof.stub.is_some() && tracked.arriving.is_none();
            let claim = newer(proof.claim, proof.bound.unwrap_or_default());
            if holes.is_empty() && is_stub {
                return Err(RecordFault::NoSuchReplica { group, replica });
            }
            let unknown = holes.iter().any(|hole| proof.after < hole.first && !hole.explained);
            let gone = tracked.runs.iter().find(|run| !exists(run.location.segment)).map(|run| run.first);
            let end = gone.map_or(LogIndex::MAX, |gone| gone.previous());
            let end = end.min(proof.doubt.unwrap_or(LogIndex::MAX)).min(tracked.contiguous_upto());
            let no_machine = tracked.snapshot_lost(&exists);
            if end < tracked.last.index {
                if holes.is_empty() && gone.is_none() && before == DiskLoss::None {
                    let last = end;
                    return Err(RecordFault::Gap { group, last, first: last.next().next() });
                }
                self.index.truncate(row, end);
            }
            if no_machine {
                self.index.forget_log(row);
            }
            let tracked = self.index.at_mut(row);
            // A replica with amnesia already has the strongest restriction.
            let as_claimed = tracked.last == claim || before == DiskLoss::Bound(claim);
            let whole = before == DiskLoss::Amnesia || (as_claimed && proof.doubt.is_none());
            if holes.is_empty() && gone.is_none() && !no_machine && !whole && before == DiskLoss::None {
                let (last, first) = (tracked.last.index, claim.index.next());
                return Err(RecordFault::Gap { group, last, first });
            }
            let limit = match before {
                // A stub is unknown too, because its initial members were in the lost creation record.
                _ if unknown || is_stub => DiskLoss::Amnesia,
                _ if whole => before,
                _ => limited(before, claim),
            };
            tracked.set_limit(limit);
            if limit != before {
                touched.push(group);
            }
        }
        touched.sort_unstable();
        Ok(touched)
    }
}

fn newer(a: LogPosition, b: LogPosition) -> LogPosition {
    if a.at_least_as_new_as(b) { a } else { b }
}
