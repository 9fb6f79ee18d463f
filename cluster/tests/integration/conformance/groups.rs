//! A `Store` and an `Engine` that keep each group in one range of a [`FlawedStore`], and so share its flaws.
//!
//! A request has the form `KEY=DATA`.

use super::flawed::{Flaw, FlawedStore};
use raftyard_cluster::{KeyRange, PartitionSink, PartitionStore, RecordChange, Request};
use raftyard_node::entries::{LogIndex, LogPosition, Term};
use raftyard_node::machine::{Base, Checksum, Command, Engine, EngineSink, SnapshotSource};
use raftyard_node::store::{GroupBatch, Offer, Snapshot, Store, StoreSink};
use raftyard_node::{Bytes, Commands, GroupId, Responses};
use std::io;

#[derive(Clone)]
pub(super) struct Groups(pub(super) FlawedStore);

fn range_of(group: GroupId) -> KeyRange {
    KeyRange::with_prefix(format!("{}:", group.0))
}

fn parse(group: GroupId, request: &Bytes) -> (Bytes, Bytes) {
    let data_start = request.iter().rposition(|byte| *byte == b'=').map_or(0, |separator| separator + 1);
    let key = [&range_of(group).start, &request[..data_start]].concat();

    (key.into(), request.slice(data_start..))
}

fn record(group: GroupId, position: Option<LogPosition>) -> [RecordChange; 1] {
    let encode = |position: LogPosition| [position.index.0, position.term.0].map(u64::to_le_bytes).concat().into();
    [RecordChange { key: range_of(group).start, value: position.map(encode) }]
}

impl Groups {
    fn write(&self, group: GroupId, commands: &[Command<'_>], position: LogPosition) -> io::Result<Vec<Bytes>> {
        let mut batch = self.0.begin()?;
        let mut responses = Vec::new();

        for command in commands {
            let (key, data) = parse(group, command.data);
            responses.push(batch.apply(Request::new(&key, &data, &range_of(group)))?);
        }
        batch.commit(&record(group, Some(position)))?;
        Ok(responses)
    }

    fn sink(&self, group: GroupId) -> io::Result<Box<Sink>> {
        Ok(Box::new(Sink { inner: self.0.restore(&range_of(group))?, groups: self.clone(), group }))
    }

    fn sync_unless(&self, flaw: Flaw) -> io::Result<()> {
        if self.0.flaw == flaw { Ok(()) } else { self.sync() }
    }

    pub(super) fn engine(&self, group: GroupId) -> io::Result<GroupEngine> {
        let durable = self.open(group)?;
        if durable.index.0 > 0 {
            self.sync_unless(Flaw::OpensWithoutSync)?;
        }
        Ok(GroupEngine { groups: self.clone(), group, durable })
    }
}

impl Store for Groups {
    fn open(&self, group: GroupId) -> io::Result<LogPosition> {
        let key = range_of(group).start;
        let Some((_, value)) = self.0.records()?.into_iter().find(|record| record.0 == key) else {
            return Ok(LogPosition::default());
        };

        let field = |number: usize| u64::from_le_bytes(value.as_chunks().0[number]);
        let term = if self.0.flaw == Flaw::GuessesTerm { 1 } else { field(1) };
        Ok(LogPosition { index: LogIndex(field(0)), term: Term(term) })
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        for part in batch {
            let writes = part.needs_responses() || self.0.flaw != Flaw::SkipsWritesOnFollowers;
            let commands: Vec<_> = part.commands().filter(|_| writes).collect();

            for response in self.write(part.group(), &commands, part.position())? {
                part.respond(response);
            }
        }
        Ok(())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        true
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn read(&self, group: GroupId, query: &Bytes) -> io::Result<Bytes> {
        let (key, data) = parse(group, query);
        self.0.read(Request::new(&key, &data, &range_of(group)))
    }

    fn snapshot(&self, group: GroupId) -> io::Result<Option<Snapshot>> {
        let source = Negotiated { inner: self.0.snapshot(&range_of(group))?, is_accepted: false };
        Ok(Some(Snapshot::new(source).with_header("header")))
    }

    fn offer(&self, group: GroupId, header: &[u8]) -> io::Result<Offer> {
        assert_eq!(header, b"header");
        Ok(Offer::Accept(self.sink(group)?))
    }

    fn destroy(&self, group: GroupId) -> io::Result<()> {
        let mut batch = self.0.begin()?;
        batch.clear(&range_of(group))?;
        batch.commit(&record(group, None))
    }

    fn checksum(&self, group: GroupId) -> io::Result<Option<Checksum>> {
        self.0.checksum(&range_of(group))
    }
}

pub(super) struct GroupEngine {
    groups: Groups,
    group: GroupId,
    durable: LogPosition,
}

impl Engine for GroupEngine {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(Some(Base::at(self.durable)))
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        let commands: Vec<_> = commands.collect();
        let Some(last) = commands.last() else { return Ok(()) };
        let position = LogPosition { index: last.index, term: last.term };

        for response in self.groups.write(self.group, &commands, position)? {
            responses.push(response);
        }

        // Small batches stay unsynced.
        if commands.len() > 2 {
            self.groups.sync()?;
            self.durable = position;
        }
        Ok(())
    }

    fn read(&mut self, query: &Bytes) -> io::Result<Bytes> {
        self.groups.read(self.group, query)
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        self.groups.destroy(self.group)?;
        self.groups.sync_unless(Flaw::DestroysWithoutSync)
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        self.groups.0.snapshot(&range_of(self.group)).map(Some)
    }

    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        self.groups.checksum(self.group)
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(self.groups.sink(self.group)?))
    }
}

/// A source that needs the reply of its sink.
struct Negotiated {
    inner: Box<dyn SnapshotSource + Send>,
    is_accepted: bool,
}

impl SnapshotSource for Negotiated {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        assert!(self.is_accepted);
        self.inner.next(bytes_max)
    }

    fn on_accepted(&mut self, reply: &[u8]) {
        self.is_accepted = reply == b"reply";
    }
}

struct Sink {
    inner: Box<dyn PartitionSink>,
    groups: Groups,
    group: GroupId,
}

impl StoreSink for Sink {
    fn reply(&self) -> Bytes {
        "reply".into()
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.inner.write(chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<()> {
        self.inner.finish(&range_of(self.group), &record(self.group, Some(base.position)))
    }
}

impl EngineSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.inner.write(chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        let engine = GroupEngine { groups: self.groups.clone(), group: self.group, durable: base.position };

        StoreSink::finish(self, base)?;
        engine.groups.sync_unless(Flaw::InstallsWithoutSync)?;
        Ok(Box::new(engine))
    }
}
