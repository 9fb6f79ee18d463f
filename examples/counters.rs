//! Named counters in redb, partitioned and replicated on three nodes. A command increments the counter of its key.

use raftyard::cluster::{Cluster, ClusterConfig, KeyRange, NodeSpec, OperationError, Rejection};
use raftyard::cluster::{PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch, checksum_of};
use raftyard::machine::{Checksum, SnapshotSource};
use raftyard::{Bytes, Node, NodeId};
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use std::{error::Error, io, process::ExitCode, sync::Arc};

type BoxError = Box<dyn Error + Send + Sync>;

/// The value of each counter, by name.
const COUNTS: TableDefinition<&[u8], u64> = TableDefinition::new("counts");
/// Raftyard's records, which describe the partitions on this node.
const RECORDS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("records");

#[derive(Clone)]
pub(crate) struct Counters(Arc<Database>);

impl Counters {
    pub(crate) fn open(path: &str) -> Result<Counters, BoxError> {
        let database = Database::create(path)?;
        let transaction = database.begin_write()?;
        transaction.open_table(COUNTS)?;
        transaction.open_table(RECORDS)?;
        transaction.commit()?;
        Ok(Counters(Arc::new(database)))
    }

    /// Starts a transaction that does not fsync, because Raftyard's log already has the commands.
    fn batch(&self) -> io::Result<Batch> {
        let mut transaction = self.0.begin_write().map_err(io::Error::other)?;
        transaction.set_durability(Durability::None).map_err(io::Error::other)?;
        Ok(Batch(transaction))
    }

    /// The iterator holds a read transaction, so it does not see later writes.
    fn scan(&self, range: &KeyRange) -> io::Result<redb::OwnedRange<&'static [u8], u64>> {
        try_io(|| Ok(self.0.begin_read()?.open_table(COUNTS)?.range_owned(range.bounds())?))
    }
}

impl PartitionStore for Counters {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        try_io(|| {
            let mut records = Vec::new();
            for row in self.0.begin_read()?.open_table(RECORDS)?.iter()? {
                let (key, value) = row?;
                records.push((key.value().to_vec().into(), value.value().to_vec().into()));
            }
            Ok(records)
        })
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(self.batch()?))
    }

    fn sync(&self) -> io::Result<()> {
        // In redb, a durable commit also makes all earlier commits durable.
        try_io(|| Ok(self.0.begin_write()?.commit()?))
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        let count = try_io(|| Ok(self.0.begin_read()?.open_table(COUNTS)?.get(&query.key[..])?.map(|row| row.value())));
        Ok(count?.unwrap_or(0).to_string().into())
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        Ok(Box::new(SnapshotReader(self.scan(range)?)))
    }

    fn restore(&self, _range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(Box::new(SnapshotWriter { counters: self.clone(), bytes: Vec::new() }))
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let names = self.scan(range)?.map(|row| Ok(Bytes::from(row.map_err(io::Error::other)?.0.value().to_vec())));
        let names = names.collect::<io::Result<Vec<Bytes>>>()?;
        let bytes = names.iter().map(|name| name.len() as u64 + 8).sum();
        Ok(Size { bytes, middle: (names.len() > 1).then(|| names[names.len() / 2].clone()) })
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        Ok(Some(checksum_of(self.snapshot(range)?)))
    }
}

struct Batch(WriteTransaction);

impl WriteBatch for Batch {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        try_io(|| {
            let mut counts = self.0.open_table(COUNTS)?;
            let count = counts.get(&command.key[..])?.map_or(0, |row| row.value()) + 1;
            counts.insert(&command.key[..], count)?;
            Ok(count.to_string().into())
        })
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        try_io(|| Ok(self.0.open_table(COUNTS)?.retain_in(range.bounds(), |_, _| false)?))
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        try_io(|| {
            let mut table = self.0.open_table(RECORDS)?;
            for RecordChange { key, value } in records {
                match value {
                    Some(value) => table.insert(&key[..], &value[..])?,
                    None => table.remove(&key[..])?,
                };
            }
            drop(table);
            Ok(self.0.commit()?)
        })
    }
}

/// Streams a range out of the database, as a sequence of JSON arrays.
struct SnapshotReader(redb::OwnedRange<&'static [u8], u64>);

impl SnapshotSource for SnapshotReader {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let mut chunk = Vec::new();
        while chunk.len() < bytes_max
            && let Some(row) = self.0.next()
        {
            let (name, count) = row.map_err(io::Error::other)?;
            serde_json::to_writer(&mut chunk, &(name.value(), count.value()))?;
        }
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}

/// Collects an incoming snapshot in memory, so an abandoned transfer leaves nothing behind.
struct SnapshotWriter {
    counters: Counters,
    bytes: Vec<u8>,
}

impl PartitionSink for SnapshotWriter {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let mut batch = Box::new(self.counters.batch()?);
        batch.clear(replaced)?;
        try_io(|| {
            let mut counts = batch.0.open_table(COUNTS)?;
            for row in serde_json::Deserializer::from_slice(&self.bytes).into_iter::<(Vec<u8>, u64)>() {
                let (name, count) = row?;
                counts.insert(&name[..], count)?;
            }
            Ok(())
        })?;
        batch.commit(records)
    }
}

/// Converts redb's various error types to the `io::Error` that a store returns.
fn try_io<T>(operation: impl FnOnce() -> Result<T, BoxError>) -> io::Result<T> {
    operation().map_err(io::Error::other)
}

fn main() -> ExitCode {
    run().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run() -> Result<(), BoxError> {
    // Node N listens on the base port plus N.
    let port: u16 = std::env::args().nth(1).map_or(Ok(7100), |port| port.parse())?;
    let specs = [1, 2, 3].map(|id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], port + id).into()));

    // In production, each node is a separate process on a separate host.
    std::fs::create_dir_all("counters")?;
    let mut nodes = Vec::new();
    for NodeSpec { id, address, .. } in &specs {
        let builder = Node::builder(*id, format!("counters/log-{id}")).listen(*address);
        let config = ClusterConfig::join(specs.iter().map(|spec| spec.address));
        nodes.push(Cluster::open(builder, config, Counters::open(&format!("counters/{id}.redb"))?)?);
    }
    match nodes[0].create(specs).wait() {
        Ok(_) | Err(OperationError::Rejected(Rejection::ClusterExists(_))) => {}
        Err(error) => return Err(error.into()),
    }

    // Any node accepts any request.
    for name in ["apples", "pears"] {
        nodes[1].propose_exactly_once(name, "").wait()?;
    }
    let partition = nodes[1].route(b"pears").ok_or("the partition is not known")?;
    if partition.range().contains(b"apples") {
        nodes[1].split(&partition, "m").wait()?;
        println!("split the partition at m");
    }
    for name in ["apples", "pears"] {
        println!("{name}: {}", String::from_utf8_lossy(&nodes[2].read(name, "").wait()?));
    }
    Ok(nodes.into_iter().try_for_each(Cluster::shutdown)?)
}
