//! Counters on redb, replicated on three nodes. A command is the name of a counter, and adds one to it.

use raftyard::*;
use redb::{Database, ReadableDatabase, ReadableTable, Table, TableDefinition};
use std::{collections::BTreeMap, error::Error, io, sync::Arc, time::Duration};

type Failure = Box<dyn Error + Send + Sync>;
const COUNTS: TableDefinition<&str, u64> = TableDefinition::new("counts");
const APPLIED: TableDefinition<(), (u64, u64)> = TableDefinition::new("applied");

#[derive(Clone)]
struct Counters(Arc<Database>);

impl Counters {
    /// Changes the data and the position of the last command in one durable transaction.
    fn write(&self, at: LogPosition, change: impl FnOnce(Table<&str, u64>) -> Result<(), Failure>) -> io::Result<()> {
        attempt(|| {
            let write = self.0.begin_write()?;
            change(write.open_table(COUNTS)?)?;
            write.open_table(APPLIED)?.insert((), (at.index.0, at.term.0))?;
            Ok(write.commit()?)
        })
    }
}

impl Engine for Counters {
    fn durable(&self) -> io::Result<Option<Base>> {
        let applied = attempt(|| Ok(self.0.begin_read()?.open_table(APPLIED)?.get(())?.map(|at| at.value())))?;
        let (index, term) = applied.unwrap_or_default();
        let position = LogPosition { index: LogIndex(index), term: Term(term) };
        Ok(Some(Base { position, ..Base::initial(Arc::new(Configuration::joining())) }))
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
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
        let count = attempt(|| Ok(self.0.begin_read()?.open_table(COUNTS)?.get(&*name)?.map(|count| count.value())))?;
        Ok(count.unwrap_or(0).to_string().into())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        let counts = attempt(|| Ok(self.0.begin_read()?.open_table(COUNTS)?.range_owned(..)?))?;
        Ok(Some(Box::new(Sent(counts))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(Received(self.clone(), Vec::new()))))
    }
}

/// A snapshot for a member that lacks what the log no longer has: one counter after the other.
struct Sent(redb::OwnedRange<&'static str, u64>);

impl SnapshotSource for Sent {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        let Some((name, count)) = self.0.next().transpose().map_err(io::Error::other)? else { return Ok(None) };
        Ok(Some(serde_json::to_vec(&(name.value(), count.value()))?.into()))
    }
}

struct Received(Counters, Vec<u8>);

impl EngineSink for Received {
    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        io::Write::write_all(&mut self.1, piece)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        self.0.write(base.position, |mut counts| {
            counts.retain(|_, _| false)?;
            for counter in serde_json::Deserializer::from_slice(&self.1).into_iter::<(String, u64)>() {
                let (name, count) = counter?;
                counts.insert(&*name, count)?;
            }
            Ok(())
        })?;
        Ok(Box::new(self.0))
    }
}

fn attempt<T>(work: impl FnOnce() -> Result<T, Failure>) -> io::Result<T> {
    work().map_err(io::Error::other)
}

fn open(path: &str) -> Result<Counters, Failure> {
    let database = Database::create(path)?;
    let write = database.begin_write()?;
    drop((write.open_table(COUNTS)?, write.open_table(APPLIED)?));
    write.commit()?;
    Ok(Counters(Arc::new(database)))
}

fn main() -> Result<(), Failure> {
    let port: u16 = std::env::args().nth(1).map_or(Ok(7100), |port| port.parse())?;
    let peers = BTreeMap::from([1, 2, 3].map(|id: u16| (NodeId(id.into()), ([127, 0, 0, 1], port + id).into())));
    let members = Configuration::new(peers.keys().map(|&node| Member { replica: ReplicaId(node.0), node }).collect())?;
    let (group, mut nodes) = (GroupId(1), Vec::new());
    // In production each of them is a process on a machine of its own.
    for (&node, &listen) in &peers {
        let data_dir = format!("counters/log-{node}").into();
        let config = NodeConfig { node, data_dir, listen, peers: peers.clone(), pin: false, ..NodeConfig::default() };
        let engines = move |group| attempt(|| open(&format!("counters/{node}-{group}.redb")));
        let node = Node::open(config, ApplyThreads::new(2, engines))?;
        match node.create_group(GroupConfig { group, configuration: members.clone(), preferred_leader: None }).wait() {
            Ok(()) | Err(CreateGroupError::Exists(_)) => nodes.push(node),
            Err(error) => return Err(error.into()),
        }
    }
    let leader = nodes[0].group(group).wait_for_leader(Duration::from_secs(30))?.ok_or("nobody leads")?;
    nodes[leader.0 as usize - 1].group(group).propose("visits").wait()?;
    for node in &nodes {
        node.group(group).wait_for_leader(Duration::from_secs(30))?;
        let count = node.group(group).read(ReadMode::Follower, "visits").wait()?.response;
        println!("node {}: {}", node.id(), String::from_utf8_lossy(&count));
    }
    Ok(nodes.into_iter().try_for_each(Node::shutdown)?)
}
