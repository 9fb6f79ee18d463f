//! Drives a [`PartitionStore`] as a cluster does.

use super::instance::{Capture, Instance, Responses, Sink};
use super::layout;
use super::outcome::{Checked, Rule, blame, quote, require};
use super::workload::{Call, Part, Shard, range_of};
use crate::erased::OrderedMap;
use crate::range::Descriptor;
use crate::store::error::StoreErrorKind;
use crate::store::events::PartitionEvent;
use crate::store::{PartitionSink, PartitionStore, RecordChange, Request, WriteBatch};
use bytes::Bytes;
use raftyard_node::machine::Checksum;
use std::io;
use std::sync::Arc;

/// Takes the place of the response to a command that has failed alone.
const BAD_COMMAND: Bytes = Bytes::from_static(b"(an error of the kind BadCommand)");

pub(super) struct Partitions(pub(super) Arc<dyn PartitionStore>);

struct Receiving {
    sink: Box<dyn PartitionSink>,
    store: Arc<dyn PartitionStore>,
}

impl Instance for Partitions {
    fn write(&self, parts: &[Part<'_>], before_commit: &mut dyn FnMut()) -> Checked<Responses> {
        let mut batch = self.0.begin()?;
        let responses = apply(&mut *batch, parts)?;

        // The reference writes one entry at a time. It omits the failed commands, so their remains show in any other
        // instance.
        if let ([part], [Some(responses)]) = (parts, &responses[..])
            && part.entries().len() == 1
            && responses.contains(&BAD_COMMAND)
        {
            drop(batch);
            batch = self.0.begin()?;

            for (command, _) in part.commands().zip(responses).filter(|(_, response)| **response != BAD_COMMAND) {
                apply_one(&mut *batch, &descriptor(part.shard), command)?;
            }
        }
        before_commit();

        let records: Vec<_> = parts.iter().flat_map(|part| records_at(part.shard, part.offsets.end)).collect();
        if self.0.commits_partitions_separately() {
            batch.commit_separately(&records)?;
        } else {
            batch.commit(&records)?;
        }
        Ok(responses)
    }

    fn read(&self, shard: &Shard, query: &Call) -> io::Result<Bytes> {
        self.0.read(Request::of(&query.key, &query.data, &descriptor(shard), query.position))
    }

    fn offsets(&self, shards: &[Shard]) -> Checked<Option<Vec<usize>>> {
        let mut stored = OrderedMap::new();
        for (key, value) in self.0.records()? {
            require!(!stored.contains_key(&key), None, "records returns the key {} twice", quote(&key));
            stored.insert(key, value);
        }

        if self.0.commits_partitions_separately() {
            layout::take(&mut stored, shards)?;
        }

        let mut offsets = Vec::new();
        for shard in shards {
            let offset = stored.get(&shard.record_keys[0]).and_then(|value| value.first());
            let offset = offset.map_or(0, |offset| shard.log.len().min(usize::from(*offset)));

            for RecordChange { key, value } in records_at(shard, offset) {
                let found = stored.remove(&key);
                let show = |value: Option<Bytes>| value.as_deref().map_or("absent".to_owned(), quote);
                require!(
                    found == value,
                    None,
                    "the record {} is {} instead of {}",
                    quote(&key),
                    show(found),
                    show(value)
                );
            }
            offsets.push(offset);
        }

        let unknown = stored.into_keys().next();
        require!(
            unknown.is_none(),
            None,
            "records returns {}, which is not a record",
            quote(&unknown.unwrap_or_default())
        );
        Ok(Some(offsets))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn checksum(&self, shard: &Shard) -> io::Result<Option<Checksum>> {
        self.0.checksum(&shard.range)
    }

    fn snapshot(&self, shards: &[Shard]) -> io::Result<Option<Capture>> {
        Ok(Some((Bytes::new(), self.0.snapshot(&range_of(shards))?)))
    }

    fn restore(&self, shards: &[Shard], _: &[u8]) -> io::Result<Option<Box<dyn Sink>>> {
        let sink = self.0.restore(&range_of(shards))?;
        Ok(Some(Box::new(Receiving { sink, store: Arc::clone(&self.0) })))
    }

    fn remove(&self, shards: &[Shard]) -> Checked {
        let mut batch = self.0.begin()?;
        for merged in shards.chunks(2) {
            batch.clear(&range_of(merged))?;
        }

        let records: Vec<_> = shards.iter().flat_map(|shard| records_at(shard, 0)).collect();
        batch.commit(&records)?;

        for shard in shards {
            self.0.on_event(&PartitionEvent::Removed { partition: descriptor(shard) });
        }
        Ok(())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.0.accepts_concurrent_batches()
    }
}

impl Sink for Receiving {
    fn reply(&self) -> Option<Bytes> {
        Some(self.sink.reply())
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.sink.write(chunk)
    }

    fn finish(self: Box<Self>, replaced: &[Shard], offsets: &[usize]) -> io::Result<()> {
        let changes = replaced.iter().zip(offsets);
        let records: Vec<_> = changes.clone().flat_map(|(shard, offset)| records_at(shard, *offset)).collect();
        self.sink.finish(&range_of(replaced), &records)?;

        for (shard, offset) in changes {
            let position = shard.position(*offset);
            self.store.on_event(&PartitionEvent::Replaced { partition: descriptor(shard), position });
        }
        Ok(())
    }
}

/// Applies the commands of `parts`, without committing them.
pub(super) fn apply(batch: &mut dyn WriteBatch, parts: &[Part<'_>]) -> Checked<Responses> {
    let mut all = Vec::new();

    for part in parts {
        let partition = descriptor(part.shard);
        let responses = part.commands().map(|command| apply_one(batch, &partition, command));
        all.push(Some(responses.collect::<Checked<_>>()?));
    }
    Ok(all)
}

fn apply_one(batch: &mut dyn WriteBatch, partition: &Descriptor, command: &Call) -> Checked<Bytes> {
    match batch.apply(Request::of(&command.key, &command.data, partition, command.position)) {
        Err(error) if StoreErrorKind::of(&error) == Some(StoreErrorKind::BadCommand) => Ok(BAD_COMMAND),
        result => result.map_err(blame(Rule::BadInput, "apply")),
    }
}

pub(super) fn descriptor(shard: &Shard) -> Descriptor {
    Descriptor { group: shard.group, range: shard.range.clone(), generation: 1, next: None }
}

/// Returns the records of a shard. The first record stores the offset. The second record is in turn absent, empty and
/// large.
fn records_at(shard: &Shard, offset: usize) -> [RecordChange; 2] {
    let [short_key, long_key] = shard.record_keys.clone();
    let value = |length| Bytes::from(vec![offset as u8; length]);

    [
        RecordChange { key: short_key, value: (offset > 0).then(|| value(1)) },
        RecordChange { key: long_key, value: [None, Some(0), Some(5000)][offset % 3].map(value) },
    ]
}
