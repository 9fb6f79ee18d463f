//! Drives a [`Store`] or a set of engines as a node does.

use super::instance::{Capture, Instance, Responses, Sink};
use super::outcome::{Checked, Rule, blame, require};
use super::workload::{Call, Part, Shard};
use crate::lock::lock;
use bytes::Bytes;
use raftyard_node::machine::{Base, Checksum, Engine, EngineFactory, EngineSink};
use raftyard_node::service::direct;
use raftyard_node::store::{Offer, Snapshot, Store, StoreSink};
use raftyard_raft::{Configuration, ConfigurationEntry, Entry, EntryKind, LogPosition, Member, NodeId, ReplicaId};
use std::io;
use std::sync::{Arc, Mutex};

pub(super) struct Groups(pub(super) Arc<dyn Store>);

pub(super) struct Engines {
    slots: Vec<Slot>,
    factory: Arc<dyn EngineFactory>,
}

/// The engine of one shard. It is absent only while it is being replaced.
type Slot = Arc<Mutex<Option<Box<dyn Engine>>>>;

struct Replacing {
    sink: Box<dyn EngineSink>,
    slot: Slot,
}

impl Instance for Groups {
    fn write(&self, parts: &[Part<'_>], before_commit: &mut dyn FnMut()) -> Checked<Responses> {
        // Some parts are applied as on a follower. The reference applies single entries, so it always responds.
        let needs_responses = |part: &Part<'_>| !part.offsets.len().is_multiple_of(3);
        let entries: Vec<_> = parts.iter().map(log_entries).collect();
        let mut results: Vec<_> = parts.iter().map(|_| Ok(Default::default())).collect();

        let mut batch = Vec::new();
        for ((part, entries), result) in parts.iter().zip(&entries).zip(&mut results) {
            batch.push(direct::group_batch(part.shard.group, entries, needs_responses(part), result));
        }
        before_commit();
        self.0.apply(&mut batch).map_err(blame(Rule::BadInput, "apply"))?;

        let mut all = Vec::new();
        for (part, result) in parts.iter().zip(results) {
            let responses = result.map_err(blame(Rule::BadInput, "apply"))?;
            all.push(needs_responses(part).then(|| direct::unpack_responses(responses, part.commands().count())));
        }
        Ok(all)
    }

    fn read(&self, shard: &Shard, query: &Call) -> io::Result<Bytes> {
        self.0.read(shard.group, &query.data)
    }

    fn offsets(&self, shards: &[Shard]) -> Checked<Option<Vec<usize>>> {
        let mut offsets = Vec::new();

        for shard in shards {
            let offset = shard.offset_of(self.0.open(shard.group)?)?;
            let expected = (members(), base_at(shard, offset).configuration_index);

            let is_right = offset == 0 || self.0.members(shard.group)?.is_none_or(|stored| stored == expected);
            require!(is_right, Rule::Reopening, "the members of group {} are not those at its position", shard.group.0);
            offsets.push(offset);
        }
        Ok(Some(offsets))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn checksum(&self, shard: &Shard) -> io::Result<Option<Checksum>> {
        self.0.checksum(shard.group)
    }

    fn snapshot(&self, shards: &[Shard]) -> io::Result<Option<Capture>> {
        match self.0.snapshot(shards[0].group)?.map(direct::unpack_snapshot) {
            Some((header, _)) if header.len() > Snapshot::HEADER_BYTES_MAX => {
                Err(io::Error::other("the snapshot's header is larger than Snapshot::HEADER_BYTES_MAX"))
            }
            capture => Ok(capture),
        }
    }

    fn restore(&self, shards: &[Shard], header: &[u8]) -> io::Result<Option<Box<dyn Sink>>> {
        match self.0.offer(shards[0].group, header)? {
            Offer::Accept(sink) => Ok(Some(Box::new(sink))),
            _ => Ok(None),
        }
    }

    fn remove(&self, shards: &[Shard]) -> Checked {
        for shard in shards {
            self.0.destroy(shard.group)?;
            require!(self.0.open(shard.group)?.index.0 == 0, None, "group {} has kept its position", shard.group.0);
        }
        Ok(())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.0.accepts_concurrent_batches()
    }
}

impl Sink for Box<dyn StoreSink> {
    fn reply(&self) -> Option<Bytes> {
        Some(StoreSink::reply(&**self))
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        StoreSink::write(&mut **self, chunk)
    }

    fn finish(self: Box<Self>, replaced: &[Shard], offsets: &[usize]) -> io::Result<()> {
        StoreSink::finish(*self, &base_at(&replaced[0], offsets[0]))
    }
}

impl Engines {
    pub(super) fn open(factory: Arc<dyn EngineFactory>, shards: &[Shard]) -> Checked<Engines> {
        let engines = Engines { slots: shards.iter().map(|_| Slot::default()).collect(), factory };
        shards.iter().try_for_each(|shard| engines.open_engine(shard))?;
        Ok(engines)
    }

    fn open_engine(&self, shard: &Shard) -> Checked {
        let mut engine = self.factory.open(shard.group)?;
        let offset = shard.offset_of(engine.durable()?.map(|base| base.position).unwrap_or_default())?;
        require!(offset > 0 || engine.is_empty()?, None, "group {} has no position, but is not empty", shard.group.0);

        let base = base_at(shard, offset);
        engine.on_open(&base, base.position.term)?;
        *lock(&self.slots[shard.number]) = Some(engine);
        Ok(())
    }

    fn with<T>(&self, shard: &Shard, call: impl FnOnce(&mut dyn Engine) -> T) -> T {
        call(lock(&self.slots[shard.number]).as_deref_mut().expect("the engine is open"))
    }
}

impl Instance for Engines {
    fn write(&self, parts: &[Part<'_>], before_commit: &mut dyn FnMut()) -> Checked<Responses> {
        before_commit();

        let mut all = Vec::new();
        for part in parts {
            let apply = |entries: &[Entry]| self.with(part.shard, |engine| direct::apply_to_engine(engine, entries));
            let entries = log_entries(part);
            let responses = apply(&entries).map_err(blame(Rule::BadInput, "apply"))?;
            all.push(Some(direct::unpack_responses(responses, entries.len())));

            if part.offsets.end.is_multiple_of(4) {
                apply(&[]).map_err(blame(Rule::AtomicWrites, "a batch without commands"))?;
            }
        }
        Ok(all)
    }

    fn read(&self, shard: &Shard, query: &Call) -> io::Result<Bytes> {
        self.with(shard, |engine| engine.read(&query.data))
    }

    fn offsets(&self, shards: &[Shard]) -> Checked<Option<Vec<usize>>> {
        let mut offsets = Vec::new();

        for shard in shards {
            let Some(base) = self.with(shard, |engine| engine.durable())? else { continue };
            // A running engine may report any index that it has fsynced, even if no batch has ended there.
            offsets.push(shard.log.partition_point(|entry| entry.position.index <= base.position.index));
        }

        require!([0, shards.len()].contains(&offsets.len()), Rule::Durability, "durable returns None only sometimes");
        Ok(Some(offsets).filter(|offsets| !offsets.is_empty()))
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn checksum(&self, shard: &Shard) -> io::Result<Option<Checksum>> {
        self.with(shard, |engine| engine.checksum())
    }

    fn snapshot(&self, shards: &[Shard]) -> io::Result<Option<Capture>> {
        Ok(self.with(&shards[0], |engine| engine.snapshot())?.map(|source| (Bytes::new(), source)))
    }

    fn restore(&self, shards: &[Shard], _: &[u8]) -> io::Result<Option<Box<dyn Sink>>> {
        let slot = Arc::clone(&self.slots[shards[0].number]);
        let sink = self.with(&shards[0], |engine| engine.restore())?;
        Ok(sink.map(|sink| Box::new(Replacing { sink, slot }) as _))
    }

    fn remove(&self, shards: &[Shard]) -> Checked {
        for shard in shards {
            let engine = lock(&self.slots[shard.number]).take();
            engine.expect("the engine is open").destroy()?;
            self.open_engine(shard)?;
        }
        Ok(())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        true
    }
}

impl Sink for Replacing {
    fn reply(&self) -> Option<Bytes> {
        None
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.sink.write(chunk)
    }

    fn finish(self: Box<Self>, replaced: &[Shard], offsets: &[usize]) -> io::Result<()> {
        let base = base_at(&replaced[0], offsets[0]);
        let engine = self.sink.finish(&base)?;

        if engine.durable()?.is_some_and(|durable| durable.position.index != base.position.index) {
            return Err(io::Error::other("the new engine does not report the snapshot's position as durable"));
        }
        *lock(&self.slot) = Some(engine);
        Ok(())
    }
}

fn log_entries(part: &Part<'_>) -> Vec<Entry> {
    let new = |LogPosition { index, term }, kind, data| Entry { term, index, kind, data };
    let mut entries: Vec<_> =
        part.commands().map(|command| new(command.position, EntryKind::Command, command.data.clone())).collect();

    if let Some(last) = part.entries().last().filter(|last| last.commands.is_empty()) {
        let change = ConfigurationEntry { configuration: members(), context: Bytes::new(), forced: false };
        entries.push(new(last.position, EntryKind::Configuration, change.encode()));
    }
    entries
}

fn base_at(shard: &Shard, offset: usize) -> Base {
    let change = shard.log[..offset].iter().rfind(|entry| entry.commands.is_empty());
    let configuration_index = change.map(|entry| entry.position).unwrap_or_default().index;

    Base { position: shard.position(offset), configuration: Arc::new(members()), configuration_index }
}

fn members() -> Configuration {
    let voters = (1..=3).map(|id| Member { replica: ReplicaId(id), node: NodeId(id) });
    Configuration::new(voters.collect()).expect("the members are distinct")
}
