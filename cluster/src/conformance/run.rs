//! Runs one sequence of steps on new instances, and checks an instance after each of its steps.

use super::instance::{Kind, Storage};
use super::outcome::{Checked, Rule, blame, list, require};
use super::reference::Reference;
use super::replica::Replica;
use super::steps::{Action, Step};
use super::transfer::Transfer;
use super::workload::{Call, Part, Shard, Workload, range_of};
use super::{Fixture, concurrency, layout, partitions, ranges};
use crate::store::PartitionStore;
use crate::store::error::StoreErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::{fs, slice};

const NAMES: [&str; 2] = ["A", "B"];
/// With the default timeout, a call pauses for up to 30 ms so that another call can overlap with it.
const PAUSES_PER_TIMEOUT: u32 = 2000;

/// A message from the thread that calls the storage.
pub(super) enum Event {
    /// A step has started. Its failures break this rule, unless they name another rule.
    Started(Rule, String),
    /// The storage has supported an optional check.
    Covered(Feature),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Feature {
    Restarts,
    PowerFailures,
    Snapshots,
    Checksums,
    ConcurrentBatches,
    ConcurrentReads,
    Scans,
    MiddleKey,
}

/// The surroundings of one sequence.
pub(super) struct Context {
    pub(super) fixture: Fixture,
    pub(super) directory: PathBuf,
    pub(super) events: flume::Sender<Event>,
}

impl Context {
    pub(super) fn announce(&self, instance: usize, rule: Rule, text: &str) {
        let _ = self.events.send(Event::Started(rule, format!("{}: {text}", NAMES[instance])));
    }

    pub(super) fn create(&self, instance: usize) -> Checked<Storage> {
        let open = |directory: &Path| fs::create_dir(directory).and_then(|()| (self.fixture.open)(directory));
        open(&self.directory_of(instance)).map_err(blame(Rule::Fixture, "opening the storage"))
    }

    fn cover(&self, feature: Feature) {
        let _ = self.events.send(Event::Covered(feature));
    }

    fn directory_of(&self, instance: usize) -> PathBuf {
        self.directory.join(NAMES[instance])
    }
}

pub(super) struct Run<'a> {
    context: &'a Context,
    workload: &'a Workload,
    reference: &'a Reference,
    /// The sources and sinks must be dropped before their instances.
    transfers: Vec<Transfer>,
    replicas: [Option<Replica<'a>>; 2],
}

impl<'a> Run<'a> {
    pub(super) const fn new(context: &'a Context, workload: &'a Workload, reference: &'a Reference) -> Run<'a> {
        Run { context, workload, reference, transfers: Vec::new(), replicas: [None, None] }
    }

    pub(super) fn execute(&mut self, step: &Step) -> Checked {
        use Action::*;

        if self.replicas[step.instance].is_none() {
            self.create(step.instance)?;
        }

        match step.action {
            Write => self.write(step),
            DropBatch | DropClear => self.drop_batch(step),
            ReadDuringBatch | WriteDuringScan | WriteConcurrently | WriteUnderLoad => self.overlap_calls(step),
            ReplaceConcurrently => self.replace_concurrently(step),
            Remove | RemoveInParts => self.remove(step),
            Fsync => self.sync(step),
            Reopen | ReopenEngines | LosePower => self.restart(step),
            LosePowerInMerge | LosePowerInSplit => self.restructure(step),
            Capture => self.capture(step),
            ReceiveChunk | ReceiveAll | DropSink | Install => self.receive(step),
            Inspect | CheckMiddle => self.inspect(step),
            QueryMalformed => self.query_malformed(step),
        }?;

        let Some(sender) = &self.replicas[step.instance] else { return Ok(()) };
        for transfer in self.transfers.iter_mut().filter(|transfer| transfer.receiver != step.instance) {
            transfer.is_outdated |= sender.offsets[transfer.shards.clone()] != transfer.offsets;
        }
        Ok(())
    }

    fn create(&mut self, instance: usize) -> Checked {
        self.context.announce(instance, Rule::Removal, "open an empty directory");
        let replica = Replica::open(self.context.create(instance)?, self.workload, self.reference)?;

        require!(replica.offsets.iter().all(|offset| *offset == 0), None, "the new instance already has a position");
        replica.check_all_data()?;
        self.replicas[instance] = Some(replica);
        Ok(())
    }

    fn write(&mut self, step: &Step) -> Checked {
        let parts = self.replica(step).next_parts(self.shards(step), step.count);
        if parts.is_empty() {
            return Ok(());
        }

        // A panic counts like an error of `apply`.
        self.announce(step, Rule::BadInput, &format!("write {}", self.describe(&parts)));
        let replica = self.replica_mut(step);
        replica.write(&parts, &mut || {}).map_err(|failure| failure.or_rule(Rule::Determinism))?;
        replica.record_write(&parts, true);
        self.check_positions(step).map_err(|failure| failure.or_rule(Rule::AtomicWrites))?;

        // The second round finds queries that change the data.
        let replica = self.replica(step);
        for part in parts.iter().chain(&parts) {
            replica.check_data(part.shard).map_err(|failure| failure.or_rule(Rule::Determinism))?;
        }

        let mut others = replica.workload.shards.iter().filter(|shard| !step.shards.contains(&shard.number));
        others.try_for_each(|shard| replica.check_data(shard)).map_err(|failure| failure.or_rule(Rule::Confinement))
    }

    fn drop_batch(&mut self, step: &Step) -> Checked {
        let replica = self.replica(step);
        let Some(store) = replica.partition_store() else { return Ok(()) };
        let shards = self.shards(step);
        let parts = replica.next_parts(shards, step.count);

        if step.action == Action::DropClear || parts.is_empty() {
            let text = format!("clear {}, and drop the batch", self.workload.describe(shards));
            self.announce(step, Rule::AtomicWrites, &text);
            store.begin()?.clear(&range_of(shards))?;
        } else {
            self.announce(step, Rule::AtomicWrites, &format!("apply {}, and drop the batch", self.describe(&parts)));
            partitions::apply(&mut *store.begin()?, &parts)?;
        }
        self.check(step)
    }

    fn overlap_calls(&mut self, step: &Step) -> Checked {
        let replica = self.replica(step);
        let accepts_reads = replica.partition_store().is_some_and(|store| store.accepts_concurrent_reads());
        let parts = replica.next_parts(self.shards(step), step.count);
        let Some(first) = parts.first() else { return Ok(()) };
        let pause_max = self.context.fixture.timeout / PAUSES_PER_TIMEOUT;
        let announce =
            |rule, others| self.announce(step, rule, &format!("write {}, {others}", self.describe(&parts[..1])));

        match step.action {
            Action::ReadDuringBatch if accepts_reads => {
                announce(Rule::ConsistentReads, "with queries before the commit");
                self.context.cover(Feature::ConcurrentReads);
                concurrency::read_during_batch(self.replica_mut(step), first, pause_max)?;
            }
            Action::WriteDuringScan if accepts_reads => {
                announce(Rule::ConsistentReads, "while a scan is at its first pair");
                concurrency::write_during_scan(self.replica_mut(step), first, pause_max)?;
            }
            Action::WriteUnderLoad => {
                announce(Rule::ConsistentReads, "while other threads read and sync");
                concurrency::write_under_load(self.replica_mut(step), first, accepts_reads)?;
            }
            Action::WriteConcurrently if parts.len() > 1 && replica.instance.accepts_concurrent_batches() => {
                let others = format!("while another thread writes {}", self.describe(&parts[1..]));
                announce(Rule::ConcurrentBatches, &others);
                self.context.cover(Feature::ConcurrentBatches);

                let is_nested = self.workload.kind == Kind::Partitions && step.count % 2 == 1;
                concurrency::write_concurrently(self.replica_mut(step), &parts, is_nested.then_some(pause_max))?;
            }
            _ => return Ok(()),
        }
        self.check(step)
    }

    fn replace_concurrently(&mut self, step: &Step) -> Checked {
        if !self.replica(step).partition_store().is_some_and(PartitionStore::accepts_concurrent_batches) {
            return Ok(());
        }

        let mut transfers: Vec<_> = self.transfers.extract_if(.., |own| own.receiver == step.instance).collect();
        let is_free = |shard: &&Shard| !transfers.iter().any(|transfer| transfer.shards.contains(&shard.number));
        let mut cleared: Vec<_> = self.shards(step).iter().filter(is_free).collect();
        let written = self.replica(step).next_parts(cleared.pop().map_or(&[], slice::from_ref), step.count);

        let installed = transfers.iter().map(|own| self.workload.describe(&self.workload.shards[own.shards.clone()]));
        let mut calls: Vec<_> = installed.map(|name| format!("install the snapshot of {name}")).collect();
        calls.extend(cleared.iter().map(|shard| format!("clear {}", self.workload.name(shard))));
        calls.extend(written.chunks(1).map(|part| format!("write {}", self.describe(part))));
        self.announce(step, Rule::ConcurrentBatches, &format!("{}, and sync, all at once", calls.join(", ")));

        for transfer in &mut transfers {
            transfer.accept(self.replica(step))?;
            transfer.send(usize::MAX)?;
        }

        let pause_max = (step.count % 2 == 1).then(|| self.context.fixture.timeout / PAUSES_PER_TIMEOUT);
        concurrency::replace_concurrently(self.replica_mut(step), transfers, &cleared, &written, pause_max)?;
        self.check(step)
    }

    fn remove(&mut self, step: &Step) -> Checked {
        let shards = self.shards(step);
        let is_in_parts = step.action == Action::RemoveInParts;
        let verb = if self.workload.kind == Kind::Partitions { "clear" } else { "destroy" };
        self.announce(step, Rule::Removal, &format!("{verb} {}", self.workload.describe(shards)));

        // A removal ends the replica's transfers. Only the snapshot of a range must survive the deletion of its data.
        let keeps_sources = self.workload.kind == Kind::Partitions;
        self.transfers.retain(|transfer| {
            !transfer.overlaps(&step.shards) || (keeps_sources && transfer.receiver != step.instance)
        });

        let replica = self.replica_mut(step);
        if let Some(store) = replica.partition_store().filter(|_| is_in_parts) {
            ranges::clear_in_parts(store, &shards[0])?;
        }
        replica.instance.remove(shards)?;
        replica.record_replacement(step.shards.clone(), &vec![0; shards.len()])?;
        self.check(step)?;

        // A partly cleared shard has no offset, so a crash must not return to that state.
        if is_in_parts { self.sync(step) } else { Ok(()) }
    }

    fn sync(&mut self, step: &Step) -> Checked {
        if self.workload.kind == Kind::Engines {
            return Ok(());
        }

        self.announce(step, Rule::Durability, "sync");
        self.replica_mut(step).sync()?;
        self.check(step)
    }

    fn restart(&mut self, step: &Step) -> Checked {
        let fixture = &self.context.fixture;
        let directory = self.context.directory_of(step.instance);
        if fixture.is_in_memory || !self.replica(step).has_positions {
            return Ok(());
        }

        match (step.action, &fixture.lose_power) {
            (Action::LosePower, Some(hook)) => {
                self.announce(step, Rule::AtomicWrites, "lose power, and open the directory again");
                self.context.cover(Feature::PowerFailures);
                hook(&directory).map_err(blame(Rule::Fixture, "the hook for power failures"))?;
            }
            (Action::ReopenEngines, _) if self.workload.kind == Kind::Engines => {
                self.announce(step, Rule::Reopening, "drop the engines, and open them again with the same factory");
            }
            (Action::Reopen, _) => self.announce(step, Rule::Reopening, "close, and open the directory again"),
            _ => return Ok(()),
        }
        self.context.cover(Feature::Restarts);

        self.transfers.clear();
        let (mut storage, history) = self.replicas[step.instance].take().expect("the instance is open").close();
        if step.action != Action::ReopenEngines {
            drop(storage);
            storage = (fixture.open)(&directory).map_err(blame(Rule::Reopening, "opening the storage"))?;
        }

        let replica = self.replicas[step.instance].insert(Replica::open(storage, self.workload, self.reference)?);
        let rule = if step.action == Action::LosePower { Rule::Durability } else { Rule::Reopening };
        replica.check_recovery(&history, rule)?;
        replica.check_all_data()
    }

    fn restructure(&mut self, step: &Step) -> Checked {
        let shards = &self.workload.shards;
        let left = step.shards.start;
        if left + 1 == shards.len() {
            return Ok(());
        }
        let name = self.workload.describe(&shards[left..left + 2]);

        self.announce(step, Rule::AtomicWrites, &format!("merge the two partitions of {name}"));
        let right = &shards[left + 1];
        let responses = self.replica(step).read(right)?;
        layout::merge(self.partition_store(step), shards, left)?;

        let found = self.replica(step).read(&right.absorbed_by(&shards[left]))?;
        require!(found == responses, None, "the merged partition lacks the data of its right half");

        if step.action == Action::LosePowerInSplit {
            self.announce(step, Rule::AtomicWrites, &format!("sync, and split {name} again"));
            self.replica_mut(step).sync()?;
            layout::divide(self.partition_store(step), shards)?;
        }

        // Opening an instance splits the shards again, but a fixture without power failures does not reopen it.
        let offsets = self.replica(step).offsets.clone();
        self.restart(&Step { action: Action::LosePower, ..step.clone() })?;
        layout::divide(self.partition_store(step), shards)?;

        let replica = self.replica(step);
        require!(
            !replica.was_merged || replica.offsets == offsets,
            Rule::AtomicWrites,
            "the store has kept a merge although it has lost an earlier write"
        );
        self.check(step)
    }

    fn capture(&mut self, step: &Step) -> Checked {
        let is_group = self.workload.kind != Kind::Partitions;
        let first = step.shards.start;
        let shards = if is_group || self.workload.is_separate { first..first + 1 } else { step.shards.clone() };

        let is_in_flight = self.transfers.iter().any(|transfer| transfer.overlaps(&shards));
        if is_in_flight || (is_group && self.replica(step).offsets[first] == 0) {
            return Ok(());
        }

        let name = self.workload.describe(&self.workload.shards[shards.clone()]);
        self.announce(step, Rule::PointInTime, &format!("take a snapshot of {name}"));
        let transfer = Transfer::capture(self.replica(step), 1 - step.instance, shards, step.count)?;
        self.transfers.extend(transfer);
        self.check(step)
    }

    fn receive(&mut self, step: &Step) -> Checked {
        let incoming = (0..self.transfers.len()).filter(|index| self.transfers[*index].receiver == step.instance);
        let Some(index) = incoming.min_by_key(|index| !self.transfers[*index].overlaps(&step.shards)) else {
            return Ok(());
        };
        let mut transfer = self.transfers.remove(index);
        let name = self.workload.describe(&self.workload.shards[transfer.shards.clone()]);

        // A group never installs a snapshot that is older than its data.
        let is_newer = transfer.offsets[0] > self.replica(step).offsets[transfer.shards.start];
        let (text, chunks_max) = match step.action {
            Action::Install if is_newer || self.workload.kind == Kind::Partitions => {
                return self.install(step, transfer, &name);
            }
            Action::ReceiveChunk => ("receive one chunk", Some(1)),
            Action::ReceiveAll => ("receive all chunks", Some(usize::MAX)),
            _ => ("drop the sink", None),
        };

        self.announce(step, Rule::Installation, &format!("{text} of the snapshot of {name}, without finish"));
        match (transfer.accept(self.replica(step))?, chunks_max) {
            (true, Some(chunks_max)) => {
                transfer.send(chunks_max)?;
                self.transfers.push(transfer);
            }
            _ => drop(transfer),
        }
        self.check(step)
    }

    fn install(&mut self, step: &Step, mut transfer: Transfer, name: &str) -> Checked {
        let mut replaced = transfer.shards.start.min(step.shards.start)..transfer.shards.end.max(step.shards.end);
        let is_contested = |other: &Transfer| other.receiver == step.instance && other.overlaps(&replaced);
        if self.workload.kind != Kind::Partitions || self.transfers.iter().any(is_contested) {
            replaced = transfer.shards.clone();
        }

        let rule = if transfer.is_outdated { Rule::PointInTime } else { Rule::Installation };
        let replaced_name = self.workload.describe(&self.workload.shards[replaced.clone()]);
        self.announce(step, rule, &format!("install the snapshot of {name}, replacing {replaced_name}"));

        if transfer.accept(self.replica(step))? {
            self.context.cover(Feature::Snapshots);
            transfer.send(usize::MAX)?;
            let offsets = transfer.finish(self.replica(step), replaced.clone())?;
            self.replica_mut(step).record_replacement(replaced, &offsets)?;
        }
        self.check(step)
    }

    fn inspect(&self, step: &Step) -> Checked {
        let Some(store) = self.replica(step).partition_store() else { return Ok(()) };

        if step.action == Action::Inspect {
            let name = self.workload.describe(self.shards(step));
            self.announce(step, Rule::Estimates, &format!("scan and measure parts of {name}"));
            return ranges::inspect(store, self.shards(step));
        }

        self.announce(step, Rule::Estimates, "measure all keys");
        if ranges::check_middle(store, &self.context.fixture, &self.workload.shards)? {
            self.context.cover(Feature::MiddleKey);
        }
        Ok(())
    }

    fn query_malformed(&mut self, step: &Step) -> Checked {
        let shard = &self.shards(step)[0];

        for query in (0..Call::MALFORMATIONS).map(|way| shard.queries[0].malformed(way)) {
            self.announce(step, Rule::BadInput, &format!("query {}", query.describe()));
            let read = || self.replica(step).instance.read(shard, &query);

            if self.workload.kind != Kind::Partitions {
                read()?;
            } else if let Ok(Err(error)) = catch_unwind(AssertUnwindSafe(read)) {
                let kind = StoreErrorKind::of(&error).unwrap_or(StoreErrorKind::BadQuery);
                require!(kind == StoreErrorKind::BadQuery, None, "the query fails as {kind:?} instead of BadQuery");
            }
        }
        self.check(step)
    }

    fn check(&mut self, step: &Step) -> Checked {
        self.replica(step).check_all_data()?;
        self.check_positions(step)
    }

    fn check_positions(&mut self, step: &Step) -> Checked {
        // A `Store` reports a position only by opening the group, which may discard the group's unfinished transfers.
        if self.workload.kind == Kind::Store && !self.transfers.is_empty() {
            return Ok(());
        }
        self.replica_mut(step).check_positions()
    }

    fn announce(&self, step: &Step, rule: Rule, text: &str) {
        self.context.announce(step.instance, rule, text);
    }

    fn describe(&self, parts: &[Part<'_>]) -> String {
        let describe = |part: &Part<'_>| {
            let commands = list(&mut part.commands().map(Call::describe));
            format!(
                "{commands} in {} up to index {}",
                self.workload.name(part.shard),
                part.shard.index(part.offsets.end)
            )
        };

        parts.iter().map(describe).collect::<Vec<_>>().join(" and ")
    }

    fn shards(&self, step: &Step) -> &'a [Shard] {
        &self.workload.shards[step.shards.clone()]
    }

    fn partition_store(&self, step: &Step) -> &dyn PartitionStore {
        self.replica(step).partition_store().expect("only a partition store gets this step")
    }

    fn replica(&self, step: &Step) -> &Replica<'a> {
        self.replicas[step.instance].as_ref().expect("the instance is open")
    }

    fn replica_mut(&mut self, step: &Step) -> &mut Replica<'a> {
        self.replicas[step.instance].as_mut().expect("the instance is open")
    }
}
