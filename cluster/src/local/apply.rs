//! Applies committed commands to partitions and to the catalog.

mod deletion;
mod importing;
mod integrity;
mod migrate;

use super::gate::Scope;
use super::loads::Load;
use super::monitor::Work;
use super::trails::{self, Effect, Effects, EntryEffect};
use super::{Hosted, Local, Transaction, invalid_request, no_record, unknown_command};
use crate::catalog::CATALOG;
use crate::codec::{decode, encode, is_stray};
use crate::error::Rejection;
use crate::partition::{
    Attempt, Command, EPOCHS_KEPT, FailedCommand, Members, Phase, Record, Reply, Token, Verdict, Write,
};
use crate::store::Request;
use crate::store::error::StoreErrorKind;
use crate::store::events::PartitionEvent;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::store::GroupBatch;
use raftyard_raft::{Entry, EntryKind};
use std::hint::black_box;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The store gets data of at least this size as a slice of its entry. On a follower, the entries of an append share one
/// allocation, which a store keeps alive if it keeps the slice. This is a quarter of the default `append_bytes_max`.
const SLICED_BYTES_MIN: usize = 256 << 10;
/// Maximum number of characters that the caller receives of a failed command's error.
const ERROR_CHARS_MAX: usize = 1000;

/// The state that the parts of a batch share.
#[derive(Default)]
struct Scratch {
    loads: Vec<Load>,
    effects: Effects,
    /// The key and the data of the last write. Except for large data, they are copies, so that a store that keeps them
    /// does not keep a much larger buffer.
    key: Bytes,
    data: Bytes,
}

impl Scratch {
    /// Returns the key and the data for the store. Both arguments are parts of `entry`.
    #[inline(always)]
    fn arguments(&mut self, entry: &Bytes, key: &[u8], data: &[u8]) -> (&Bytes, &Bytes) {
        if data.len() >= SLICED_BYTES_MIN {
            self.data = entry.slice_ref(data);
        } else {
            overwrite(&mut self.data, data);
        }

        (overwrite(&mut self.key, key), &self.data)
    }
}

pub(super) fn apply(local: &Local, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
    if let [part] = batch
        && part.group() == CATALOG
    {
        apply_to_catalog(local, part);
        return Ok(());
    }
    if !local.integrity.may_have_quarantine() {
        return apply_together(local, batch);
    }

    // A command that meets corrupt data fails its whole write, which must not stop the sound replicas again and again.
    let may_fail = |part: &GroupBatch<'_>| {
        local.hosted(part.group()).is_some_and(|hosted| local.mark_of(&hosted.record).has_store_failed())
    };
    batch.sort_by_cached_key(may_fail);
    let (sound, faulty) = batch.split_at_mut(batch.iter().position(may_fail).unwrap_or(batch.len()));

    for part in faulty {
        if let Err(error) = local.catch_panic(|local| apply_together(local, std::slice::from_mut(part))) {
            local.monitor.note_error(&error);
            part.fail(error);
        }
    }
    apply_together(local, sound)
}

fn apply_together(local: &Local, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
    let mut commands = 0;
    let mut bytes = 0;

    // The core has written the commands, so they are not in this CPU's cache. Their cache misses overlap in this loop.
    batch.iter().flat_map(GroupBatch::commands).for_each(|command| {
        commands += 1;
        bytes += command.data.len();
        black_box([0, 64, 128].map(|offset| command.data.get(offset).copied()));
    });
    let has_only_writes = batch
        .iter()
        .all(|part| part.commands().all(|command| Command::is_write(command.data)) && part.membership().is_none());
    let mut transaction = if has_only_writes {
        Transaction::begin(local, Work::Batch, &|| Scope::Batch(batch.iter().map(GroupBatch::group).collect()))
    } else {
        Transaction::begin(local, Work::Transaction, &|| scope_of(local, batch))
    }?;

    let mut scratch = Scratch {
        loads: Vec::with_capacity(batch.len()),
        effects: Effects::with_capacity(commands),
        ..Scratch::default()
    };
    transaction.timer.set_size(commands, bytes + commands * size_of::<Entry>());
    transaction.trim_journal();

    if has_only_writes {
        transaction.reserve_delta(batch.len())?;

        // No part can change another part's record, so one visit to the table is enough.
        let all = local.partitions().get_many(batch.iter().map(GroupBatch::group));
        for (part, hosted) in batch.iter_mut().zip(all) {
            apply_part(&mut transaction, part, hosted, &mut scratch)?;
        }
    } else {
        for part in batch {
            let hosted = transaction.get(part.group());
            apply_part(&mut transaction, part, hosted, &mut scratch)?;
        }
    }
    local.loads.count(scratch.loads);

    // The commit publishes the positions, and a replica that has applied an entry must know its effect.
    local.trails.add(&scratch.effects);
    transaction.end()
}

/// The scope of a batch that may split or merge its partitions.
fn scope_of(local: &Local, batch: &[GroupBatch<'_>]) -> Scope {
    let commands = batch.iter().flat_map(GroupBatch::commands);
    let others = commands.filter_map(|command| Command::other_partition(command.data));
    let groups = batch.iter().map(GroupBatch::group).chain(others).collect();

    Scope::of(&local.table(), groups, None)
}

#[inline(always)]
fn new_members(part: &GroupBatch<'_>) -> Option<Members> {
    let change = part.membership()?;
    Some(Members { configuration: Arc::new(change.configuration), index: part.position().index })
}

fn apply_part(
    transaction: &mut Transaction<'_>,
    part: &mut GroupBatch<'_>,
    hosted: Option<Hosted>,
    scratch: &mut Scratch,
) -> io::Result<()> {
    let group = part.group();
    let Some(hosted) = hosted else {
        part.fail(no_record(group));
        return Ok(());
    };
    let mut partition = Applying { transaction, hosted, has_new_record: false };
    let (mut requests, mut bytes) = (0, 0);
    for command in part.commands() {
        if partition.transaction.is_batch_full() {
            partition.commit_so_far(&mut scratch.effects)?;
        }

        let position = LogPosition { index: command.index, term: command.term };
        if let Some(Write { key, data, token, is_checked }) = Write::decode(command.data) {
            requests += 1;
            bytes += command.data.len() as u64;

            let (key, data) = scratch.arguments(command.data, key, data);
            let mut writes = is_checked.then(AtomicU64::default);
            let call = Call { key, data, position, writes: writes.as_ref() };
            let reply = partition.write_with(call, token.as_ref())?;

            if let Some(writes) = &mut writes {
                let effect = effect_of(&reply, *writes.get_mut());
                scratch.effects.push(EntryEffect { group, index: position.index, effect });
            }
            partition.respond(part, reply);
            partition.hosted.position = position;
            continue;
        }
        let reply = match decode(command.data) {
            Ok(Command::Write { key, data, session }) => {
                (requests, bytes) = (requests + 1, bytes + command.data.len() as u64);
                partition.write(&key, &data, session, position)?
            }
            Ok(Command::WriteOnce { key, data, ticket }) => {
                (requests, bytes) = (requests + 1, bytes + command.data.len() as u64);
                partition.write_once(&key, &data, &ticket, position)?
            }
            Ok(Command::Expire { epoch }) => partition.expire(epoch, 1),
            Ok(Command::EndEpoch { epoch }) => partition.expire(epoch, EPOCHS_KEPT),
            Ok(Command::SetFull(is_full)) => partition.set_full(is_full),
            Ok(command) => {
                // Any other command gets a separate batch, because it may clear a range or take a view of the store.
                partition.commit_so_far(&mut scratch.effects)?;
                if let Err(problem) = partition.check_local_state(&command) {
                    part.fail(io::Error::other(problem));
                    return Ok(());
                }
                partition.restructure(command, position)?
            }
            Err(_) if is_stray(command.data) => invalid_request(),
            Err(_) => {
                partition.save();
                part.fail(unknown_command(group, position));
                return Ok(());
            }
        };
        partition.hosted.position = position;
        partition.respond(part, reply);
    }
    if let Some(members) = new_members(part) {
        partition.set_record(partition.hosted.record.with_members(members));
    }
    partition.hosted.position = part.position();
    partition.save();
    scratch.loads.push((group, requests, bytes));
    Ok(())
}

#[inline]
const fn effect_of(reply: &Reply, writes: u64) -> Effect {
    match reply {
        Reply::CommandFailed(_) => trails::FAILED,
        _ => trails::effect_of_writes(writes),
    }
}

/// Replaces `buffer` with a copy of `data`. Reuses the allocation if it has the same size and the store has not kept it.
#[inline]
fn overwrite<'a>(buffer: &'a mut Bytes, data: &[u8]) -> &'a Bytes {
    *buffer = if buffer.len() == data.len() && buffer.is_unique() {
        let mut reused = Vec::from(std::mem::take(buffer));
        reused.copy_from_slice(data);
        reused.into()
    } else {
        Bytes::copy_from_slice(data)
    };
    buffer
}

/// Applies only the commands that affect the application's data and its sessions. A recovery replaces all other state.
pub(super) fn replay(transaction: &mut Transaction<'_>, group: GroupId, entries: &[Entry]) -> io::Result<()> {
    let hosted = transaction.get(group).ok_or_else(|| no_record(group))?;
    let mut partition = Applying { transaction, hosted, has_new_record: false };
    for entry in entries {
        if partition.transaction.is_batch_full() {
            partition.commit_so_far(&mut Effects::new())?;
        }

        match decode(&entry.data).ok().filter(|_| entry.kind == EntryKind::Command) {
            Some(Command::Write { key, data, session }) => {
                drop(partition.write(&key, &data, session, entry.position())?)
            }
            Some(Command::WriteOnce { key, data, ticket }) => {
                drop(partition.write_once(&key, &data, &ticket, entry.position())?)
            }
            Some(Command::WriteUnique { key, data, token }) => {
                partition.replay_write(Call::unchecked(&key, &data, entry.position()), Some(token))?;
            }
            Some(Command::Apply { key, data, token }) => {
                let call =
                    Call { key: &key, data: &data, position: entry.position(), writes: Some(&AtomicU64::new(0)) };
                partition.replay_write(call, token)?;
            }
            Some(Command::Expire { epoch }) => drop(partition.expire(epoch, 1)),
            Some(Command::EndEpoch { epoch }) => drop(partition.expire(epoch, EPOCHS_KEPT)),
            Some(Command::SetFull(is_full)) => drop(partition.set_full(is_full)),
            Some(Command::Judge { range, rulings }) => drop(partition.judge(&range, &rulings, entry.index)),
            Some(Command::DeleteRange { range, token }) => {
                partition.commit_so_far(&mut Effects::new())?;
                partition.delete_range(&range, &token, entry.position())?;
            }
            _ => {}
        }
        partition.hosted.position = entry.position();
    }
    partition.save();
    Ok(())
}

/// The arguments for one call of the store's `apply`.
#[derive(Clone, Copy)]
struct Call<'a> {
    key: &'a Bytes,
    data: &'a Bytes,
    position: LogPosition,
    /// Receives the hash of the writes. Only a [checked](Request::is_checked) command has it.
    writes: Option<&'a AtomicU64>,
}

impl<'a> Call<'a> {
    const fn unchecked(key: &'a Bytes, data: &'a Bytes, position: LogPosition) -> Call<'a> {
        Call { key, data, position, writes: None }
    }
}

/// A partition whose commands are being applied.
struct Applying<'a, 'b> {
    transaction: &'a mut Transaction<'b>,
    hosted: Hosted,
    /// Whether the record has changed since it was saved.
    has_new_record: bool,
}

impl Applying<'_, '_> {
    /// Adds the partition to the transaction's next commit. It must not be saved twice for one commit.
    fn save(&mut self) {
        if std::mem::take(&mut self.has_new_record) {
            self.transaction.put(self.hosted.clone());
        } else {
            self.transaction.set_position(self.hosted.record.group(), self.hosted.position);
        }
    }

    /// Commits the earlier partitions of the batch, and this partition up to its last command. A crash or a failure of
    /// the next commit then looks as if the job had ended here.
    #[cold]
    fn commit_so_far(&mut self, effects: &mut Effects) -> io::Result<()> {
        self.transaction.local.trails.add(effects);
        effects.clear();

        self.save();
        self.transaction.commit()
    }

    #[inline]
    fn respond(&self, part: &mut GroupBatch<'_>, reply: Reply) {
        match reply {
            _ if !part.needs_responses() => {}
            Reply::Response(_) if self.transaction.local.is_quarantined(&self.hosted.record) => {
                part.respond(encode(&Reply::Withheld(part.group())));
            }
            Reply::Response(response) if response.is_empty() => part.respond(Reply::EMPTY_RESPONSE),
            reply => part.respond(encode(&reply)),
        }
    }

    fn set_record(&mut self, record: Record) {
        (self.hosted.record, self.has_new_record) = (Arc::new(record), true);
    }

    #[inline]
    fn write_with(&mut self, call: Call<'_>, token: Option<&Token>) -> io::Result<Reply> {
        match token {
            Some(token) => self.write_unique(call, token),
            None => self.write_if_new(call, Verdict::New),
        }
    }

    fn replay_write(&mut self, call: Call<'_>, token: Option<Token>) -> io::Result<()> {
        // A skipped `Relink` has raised the generation in the later fences, but has moved no key.
        let token = token.map(|token| token.with_generation_max(self.hosted.record.descriptor.generation));
        self.write_with(call, token.as_ref()).map(drop)
    }

    /// A failed command leaves no session, so its repetition runs again.
    #[inline(never)]
    fn write_unique(&mut self, call: Call<'_>, token: &Token) -> io::Result<Reply> {
        let descriptor = &self.hosted.record.descriptor;
        let group = descriptor.group;
        let verdict = self.transaction.with_aux_state(group, |aux_state, _| aux_state.check(token, descriptor));
        let is_new = matches!(verdict, Verdict::New);

        let reply = self.write_if_new(call, verdict)?;
        if is_new && let Reply::Response(response) = &reply {
            self.transaction.record_response(group, token, call.key, response, call.writes.is_some());
        }
        Ok(reply)
    }

    #[inline]
    fn write_if_new(&mut self, call: Call<'_>, verdict: Verdict) -> io::Result<Reply> {
        let Call { key, data, position, writes } = call;
        let (record, range) = (&self.hosted.record, &self.hosted.record.descriptor.range);
        if !record.is_serving() || !range.contains(key) {
            return Ok(Reply::Elsewhere(Arc::clone(record)));
        }
        self.transaction.local.sampler.note_request(record.group(), key);
        if let Some(reply) = verdict.into_reply() {
            return Ok(reply);
        }

        let is_checked = writes.is_some();
        let is_full = is_checked && record.is_full;
        let request = Request { is_checked, is_full, writes, ..Request::of(key, data, &record.descriptor, position) };

        match self.transaction.batch()?.apply(request) {
            Ok(response) => Ok(Reply::Response(response)),
            Err(error) => self.handle_error(error, position.index, is_checked),
        }
    }

    /// Returns the reply to a command that fails alone. Any other error stops the replica.
    #[cold]
    fn handle_error(&self, mut error: io::Error, index: LogIndex, is_checked: bool) -> io::Result<Reply> {
        let kind = StoreErrorKind::of(&error);
        let needs_space = kind == Some(StoreErrorKind::PartitionFull);

        if needs_space || kind == Some(StoreErrorKind::BadCommand) {
            if is_checked {
                let record = &self.hosted.record;
                let error = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
                let failure =
                    FailedCommand { group: record.group(), index, members: record.members.clone(), error, needs_space };
                return Ok(Reply::CommandFailed(Box::new(failure)));
            }

            // A replica on version 0.1.5 stops at this entry, so no other replica may pass it.
            error = io::Error::other(error.to_string());
        }

        self.note_failed_command(&error, index);
        Err(error)
    }

    /// A frozen source must not change, because the replicas of its target absorb it at different positions of its log.
    fn expire(&mut self, epoch: u64, kept: u64) -> Reply {
        let (group, is_serving) = (self.hosted.record.group(), self.hosted.record.is_serving());
        if is_serving && self.transaction.with_aux_state(group, |aux_state, _| aux_state.expire(epoch, kept)) {
            self.limit_legacy_sessions(0);
        }
        Reply::Record(Arc::clone(&self.hosted.record))
    }

    /// A frozen source must not change, as in [`expire`](Self::expire).
    fn set_full(&mut self, is_full: bool) -> Reply {
        let record = &self.hosted.record;
        if record.is_serving() && record.is_full != is_full {
            self.set_record(Record { is_full, ..Record::clone(record) });
        }
        Reply::Record(Arc::clone(&self.hosted.record))
    }

    /// Checks that this node has the state that a step depends on. If not, only this replica can be at fault.
    fn check_local_state(&self, command: &Command) -> Result<(), String> {
        let (record, phase_of) =
            (&self.hosted.record, |group| self.transaction.get(group).map(|other| other.record.phase));
        match command {
            Command::Split { generation, key, child, leader }
                if record.split(*generation, key, *child, *leader).is_ok()
                    && phase_of(*child).is_some_and(|phase| phase != Phase::Merged) =>
            {
                Err(format!("a split of partition {} reuses the id of partition {child}", record.group()))
            }
            // Every member has confirmed that it has the frozen source. This replica was added later, or has lost data.
            &Command::CommitMerge(attempt @ Attempt { target, source, .. })
                if record.phase == Phase::Merging(attempt) && phase_of(source) != Some(Phase::Frozen(attempt)) =>
            {
                self.transaction.local.activities().note_missing_source(target);
                Err(format!(
                    "partition {target} has absorbed partition {source}, whose data is not on this node; replace this replica"
                ))
            }
            Command::StepImport(import, step) if self.lacks_imported_data(*import, step) => {
                self.transaction.local.activities().note_missing_source(record.group());
                Err(format!(
                    "this replica has missed the restore of partition {}, and needs a snapshot",
                    record.group()
                ))
            }
            _ => Ok(()),
        }
    }

    /// Applies a command that has its own batch, such as a step of a split or a merge.
    fn restructure(&mut self, command: Command, position: LogPosition) -> io::Result<Reply> {
        let record = Arc::clone(&self.hosted.record);
        let (group, phase) = (record.group(), record.phase);
        let changed = match command {
            Command::Split { generation, key, child, leader } => match record.split(generation, &key, child, leader) {
                Ok([parent, child]) => {
                    let (left, right) = (parent.descriptor.clone(), child.descriptor.clone());
                    self.transaction.notify(PartitionEvent::Split { left, right, position });
                    self.create_child(child).map(|()| Ok(parent))?
                }
                Err(rejection) => Err(rejection),
            },
            Command::BeginMerge { generation, source, source_generation } => {
                let attempt = Attempt { target: group, index: position.index, source, generation: source_generation };
                record.begin_merge(generation, attempt)
            }
            Command::Freeze(attempt) => record.freeze(attempt),
            Command::Unfreeze(attempt) => Ok(record.unfreeze(attempt)),
            Command::Thaw { attempt, generation } => record.thaw(attempt, generation),
            Command::Relink { generation, next } => record.relink(generation, next),
            Command::CommitMerge(attempt) if phase == Phase::Merging(attempt) => Ok(self.absorb(attempt, position)),
            Command::AbortMerge(attempt) if phase == Phase::Merging(attempt) => {
                Ok(record.with_phase(Phase::Aborting(attempt)))
            }
            Command::EndMerge(attempt) if phase == Phase::Aborting(attempt) => Ok(record.with_phase(Phase::Serving)),
            Command::CommitMerge(_) | Command::AbortMerge(_) | Command::EndMerge(_) => Err(Rejection::Stale(group)),
            Command::Stage { generation, attempt, number, chunk } => record.check_idle(generation).and_then(|()| {
                let is_staged = self.transaction.with_aux_state(group, |aux_state, records| {
                    aux_state.stage(group, (attempt, number), chunk, records)
                });
                if is_staged { Ok(Record::clone(&record)) } else { Err(Rejection::Stale(group)) }
            }),
            Command::Import { generation, attempt, chunks } => match record.check_idle(generation) {
                Ok(()) => return self.import(attempt, chunks, position),
                Err(rejection) => Err(rejection),
            },
            Command::StepImport(import, step) => self.step_import(import, &step, position)?,
            Command::Capture { range, content, nonce } => {
                return Ok(self.capture(&range, content, nonce, position.index));
            }
            Command::Judge { range, rulings } => return Ok(self.judge(&range, &rulings, position.index)),
            Command::DeleteRange { range, token } => return self.delete_range(&range, &token, position),
            Command::Apply { .. }
            | Command::Write { .. }
            | Command::WriteOnce { .. }
            | Command::WriteUnique { .. }
            | Command::Expire { .. }
            | Command::EndEpoch { .. }
            | Command::SetFull(_) => {
                unreachable!("the caller applies the commands that can share a batch")
            }
        };
        let changed = match changed {
            Ok(changed) => changed,
            Err(rejection) => return Ok(Reply::Rejected(rejection)),
        };
        self.set_record(changed);
        self.hosted.position = position;
        self.limit_legacy_sessions(self.hosted.record.sessions_max);
        self.save();
        self.transaction.commit()?;
        Ok(Reply::Record(Arc::clone(&self.hosted.record)))
    }

    fn create_child(&mut self, child: Record) -> io::Result<()> {
        let (parent, group, local) = (self.hosted.record.group(), child.group(), self.transaction.local);
        let sessions = self.transaction.with_aux_state(parent, |own, _| own.split_off(&child.descriptor.range));

        // A new member of the parent may replay a split that happened before it was added.
        let is_member = child.members.configuration.member_on(local.own).is_some();
        if self.transaction.get(group).is_some() || !is_member {
            self.transaction.notify(PartitionEvent::Removed { partition: child.descriptor.clone() });
            return self.transaction.clear(&child.descriptor.range);
        }
        self.transaction.with_aux_state(group, |own, records| own.inherit(group, sessions, records));
        local.routes().set_leader(group, child.members.configuration.preferred_leader());
        local.activities().note_split(parent, group);
        self.transaction.create(child);
        Ok(())
    }

    fn absorb(&mut self, attempt: Attempt, position: LogPosition) -> Record {
        let source = self.transaction.get(attempt.source).expect("check_local_state has found the source");
        self.transaction.merge_sessions(attempt.target, attempt.source, position.index);
        let merged = self.hosted.record.absorb(&source.record);
        self.transaction.mark_merged(source, &merged.descriptor, position);
        merged
    }
}

fn apply_to_catalog(local: &Local, part: &mut GroupBatch<'_>) {
    let members = new_members(part);
    let has_new_members = members.is_some();

    match local.catalog.apply(part, members) {
        Ok(()) if has_new_members => local.activities().wake(CATALOG),
        Ok(()) => {}
        Err(error) => part.fail(error),
    }
}

#[cfg(test)]
mod tests;
