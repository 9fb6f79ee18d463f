//! Named counters in redb, replicated on three nodes. A command is the name of the counter to increment.

use raftyard::entries::{LogIndex, LogPosition, Term};
use raftyard::errors::CreateGroupError;
use raftyard::machine::{Base, Command, Engine, EngineSink, SnapshotSource};
use raftyard::{Bytes, Commands, Configuration, GroupConfig, GroupId, Member};
use raftyard::{Node, NodeId, ReadMode, ReplicaId, Responses};
use redb::{Database, ReadableDatabase, ReadableTable, Table, TableDefinition};
use std::io::{self, BufReader, Seek, Write};
use std::{collections::BTreeMap, error::Error, fs::File, process::ExitCode, sync::Arc, time::Duration};

type BoxError = Box<dyn Error + Send + Sync>;

/// The directory for the logs and databases of all three nodes.
const DIRECTORY: &str = "durable";
/// The value of each counter, by name.
const COUNTS: TableDefinition<&str, u64> = TableDefinition::new("counts");
/// A single row with the index and term of the last applied command.
const APPLIED: TableDefinition<(), (u64, u64)> = TableDefinition::new("applied");

#[derive(Clone)]
struct Counters(Arc<Database>);

impl Counters {
    fn open(path: &str) -> Result<Counters, BoxError> {
        let database = Database::create(path)?;
        let transaction = database.begin_write()?;
        transaction.open_table(COUNTS)?;
        transaction.open_table(APPLIED)?;
        transaction.commit()?;
        Ok(Counters(Arc::new(database)))
    }

    /// Changes the counters and stores the log position in one transaction. redb fsyncs on commit.
    fn write(&self, at: LogPosition, change: impl FnOnce(Table<&str, u64>) -> Result<(), BoxError>) -> io::Result<()> {
        try_io(|| {
            let transaction = self.0.begin_write()?;
            change(transaction.open_table(COUNTS)?)?;
            transaction.open_table(APPLIED)?.insert((), (at.index.0, at.term.0))?;
            Ok(transaction.commit()?)
        })
    }
}

impl Engine for Counters {
    fn durable(&self) -> io::Result<Option<Base>> {
        let applied = try_io(|| Ok(self.0.begin_read()?.open_table(APPLIED)?.get(())?.map(|row| row.value())))?;
        // A new database is at position zero.
        let (index, term) = applied.unwrap_or_default();
        Ok(Some(Base::at(LogPosition { index: LogIndex(index), term: Term(term) })))
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        // A batch can be empty, because the log also contains entries that are not commands.
        let Some(Command { index, term, .. }) = commands.clone().last() else { return Ok(()) };
        self.write(LogPosition { index, term }, |mut counts| {
            for name in commands.map(|command| String::from_utf8_lossy(command.data)) {
                let count = counts.get(&*name)?.map_or(0, |count| count.value()) + 1;
                counts.insert(&*name, count)?;
                responses.push(count.to_string().into());
            }
            Ok(())
        })
    }

    fn read(&mut self, name: &Bytes) -> io::Result<Bytes> {
        let name = String::from_utf8_lossy(name);
        let count = try_io(|| Ok(self.0.begin_read()?.open_table(COUNTS)?.get(&*name)?.map(|count| count.value())))?;
        Ok(count.unwrap_or(0).to_string().into())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        // The iterator holds a read transaction, so it does not see the commands that are applied later.
        let counts = try_io(|| Ok(self.0.begin_read()?.open_table(COUNTS)?.range_owned(..)?))?;
        Ok(Some(Box::new(SnapshotReader(counts))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(SnapshotWriter { counters: self.clone(), file: tempfile::tempfile_in(DIRECTORY)? })))
    }
}

/// Streams a snapshot out of the database, as a sequence of JSON arrays such as `["visits",3]`.
struct SnapshotReader(redb::OwnedRange<&'static str, u64>);

impl SnapshotSource for SnapshotReader {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let mut chunk = Vec::new();
        for row in &mut self.0 {
            let (name, count) = row.map_err(io::Error::other)?;
            serde_json::to_writer(&mut chunk, &(name.value(), count.value()))?;
            if chunk.len() >= bytes_max {
                break;
            }
        }
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}

/// Streams an incoming snapshot to an unnamed temporary file, which disappears if the transfer is abandoned.
struct SnapshotWriter {
    counters: Counters,
    file: File,
}

impl EngineSink for SnapshotWriter {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.file.write_all(chunk)
    }

    fn finish(mut self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        self.file.rewind()?;
        let rows = serde_json::Deserializer::from_reader(BufReader::new(&self.file)).into_iter::<(String, u64)>();
        // One transaction replaces all counters, so a crash leaves either the old state or the new state.
        self.counters.write(base.position, |mut counts| {
            counts.retain(|_, _| false)?;
            for row in rows {
                let (name, count) = row?;
                counts.insert(&*name, count)?;
            }
            Ok(())
        })?;
        Ok(Box::new(self.counters))
    }
}

/// Converts redb's various error types to the `io::Error` that an engine returns.
fn try_io<T>(operation: impl FnOnce() -> Result<T, BoxError>) -> io::Result<T> {
    operation().map_err(io::Error::other)
}

fn main() -> ExitCode {
    run().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run() -> Result<(), BoxError> {
    // Node N listens on the base port plus N.
    let port: u16 = std::env::args().nth(1).map_or(Ok(7100), |port| port.parse())?;
    let peers = BTreeMap::from([1, 2, 3].map(|id: u16| (NodeId(id.into()), ([127, 0, 0, 1], port + id).into())));
    let members = Configuration::new(peers.keys().map(|&node| Member { replica: ReplicaId(node.0), node }).collect())?;
    let group = GroupId(1);

    // In production, each node is a separate process on a separate host.
    let mut nodes = Vec::new();
    for (&node, &listen) in &peers {
        let data_dir = format!("{DIRECTORY}/log-{node}");
        let builder = Node::builder(node, data_dir).listen(listen).peers(peers.clone());
        let open_engine = move |group| try_io(|| Counters::open(&format!("{DIRECTORY}/{node}-{group}.redb")));
        let node = builder.apply_threads(2).open_engines(open_engine)?;
        match node.create_group(GroupConfig { group, configuration: members.clone(), preferred_leader: None }).wait() {
            Ok(()) | Err(CreateGroupError::Exists(_)) => nodes.push(node),
            Err(error) => return Err(error.into()),
        }
    }

    // Write through the leader.
    let leader = nodes[0].group(group).wait_for_leader(Duration::from_secs(30))?.ok_or("no leader was elected")?;
    nodes[leader.0 as usize - 1].group(group).propose("visits").wait()?;

    // Read from every replica.
    for node in &nodes {
        node.group(group).wait_for_leader(Duration::from_secs(30))?;
        let count = node.group(group).read(ReadMode::Follower, "visits").wait()?.response;
        println!("node {}: {}", node.id(), String::from_utf8_lossy(&count));
    }
    Ok(nodes.into_iter().try_for_each(Node::shutdown)?)
}
