//! Runs the same workloads on the store, on fjall and on redb. `scripts/store_power_loss.sh` uses `load` and `verify`.

use clap::{Parser, Subcommand, ValueEnum};
use raftyard_cluster::{KeyRange, PartitionStore, Request};
use raftyard_lsm::LsmStore;
use raftyard_node::Bytes;
use redb::{ReadableDatabase, ReadableTable};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn Error>>;
type Pair = (Bytes, Bytes);

const SPEED_BATCHES: u64 = 1024;
const SPEED_BATCH_WRITES: u64 = 1024;
/// Batch N of the load replaces all keys of slot N modulo this number.
const SLOTS: u64 = 64;
const SLOT_KEYS: u64 = 128;
/// Whether a sync follows a batch. The store writes a single batch to its journal, and flushes several batches.
const SYNC_PATTERN: [bool; 7] = [true, true, true, true, false, false, false];
const LOAD_TIME_MAX: Duration = Duration::from_secs(60);
const LOAD_PAUSE: Duration = Duration::from_millis(10);
const TABLE: redb::TableDefinition<&[u8], &[u8]> = redb::TableDefinition::new("pairs");

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(about = "Compares storage engines")]
struct Arguments {
    engine: Name,
    directory: PathBuf,
    #[command(subcommand)]
    workload: Workload,
}

#[derive(Clone, Copy, ValueEnum)]
enum Name {
    Store,
    Fjall,
    Redb,
}

#[derive(Subcommand)]
enum Workload {
    /// Write a million scattered pairs, sync once, and print the rate
    Speed,
    /// Write numbered batches for a minute, and print the last number after each sync
    Load,
    /// Check that the data is the result of a prefix of the batches, which includes the given batch
    Verify { synced: u64 },
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let engine = Engine::open(arguments.engine, &arguments.directory)?;

    match arguments.workload {
        Workload::Speed => speed(&engine),
        Workload::Load => load(&engine),
        Workload::Verify { synced } => verify(&engine, synced),
    }
}

fn speed(engine: &Engine) -> Result<()> {
    let writes = SPEED_BATCHES * SPEED_BATCH_WRITES;
    let pair = |number: u64| (format!("{:016}", number * 2_654_435_761 % writes).into(), Bytes::from_static(&[7; 128]));

    let started = Instant::now();
    for first in (0..writes).step_by(SPEED_BATCH_WRITES as usize) {
        engine.write((first..first + SPEED_BATCH_WRITES).map(pair))?;
    }
    engine.sync()?;

    println!("{:.0} writes per second", writes as f64 / started.elapsed().as_secs_f64());
    Ok(())
}

fn load(engine: &Engine) -> Result<()> {
    let started = Instant::now();

    for number in (last_batch(engine)? + 1..).take_while(|_| started.elapsed() < LOAD_TIME_MAX) {
        match engine {
            Engine::Store(store) if number % 3 == 0 => install(store, number)?,
            _ => engine.write(batch(number))?,
        }

        if SYNC_PATTERN[number as usize % SYNC_PATTERN.len()] {
            engine.sync()?;
            println!("{number}");
        }
        std::thread::sleep(LOAD_PAUSE);
    }

    Ok(())
}

/// Writes a batch as a snapshot.
fn install(store: &LsmStore, number: u64) -> Result<()> {
    let range = KeyRange::with_prefix(slot_prefix(number));

    let mut sink = store.restore(&range)?;
    for field in batch(number).flat_map(<[Bytes; 2]>::from) {
        sink.write(&(field.len() as u32).to_le_bytes())?;
        sink.write(&field)?;
    }

    Ok(sink.finish(&range, &[])?)
}

fn verify(engine: &Engine, synced: u64) -> Result<()> {
    let last = last_batch(engine)?;
    if last < synced {
        return Err(format!("batch {synced} was synced, but the last batch is {last}").into());
    }

    for number in last.saturating_sub(SLOTS) + 1..=last {
        for (key, value) in batch(number) {
            if engine.get(&key)? != value {
                return Err(format!("batch {number} of {last} is incomplete").into());
            }
        }
    }

    println!("intact up to batch {last}");
    Ok(())
}

fn last_batch(engine: &Engine) -> Result<u64> {
    let mut last = 0;
    for (key, _) in (0..SLOTS).flat_map(batch) {
        last = last.max(engine.get(&key)?.first_chunk().map_or(0, |number| u64::from_le_bytes(*number)));
    }

    Ok(last)
}

fn batch(number: u64) -> impl Iterator<Item = Pair> {
    let value = Bytes::from(number.to_le_bytes().repeat(400));
    (0..SLOT_KEYS).map(move |index| (format!("{}{index:03}", slot_prefix(number)).into(), value.clone()))
}

fn slot_prefix(number: u64) -> String {
    format!("{:02}/", number % SLOTS)
}

enum Engine {
    Store(LsmStore),
    Fjall(fjall::Database, fjall::Keyspace),
    Redb(redb::Database),
}

impl Engine {
    fn open(name: Name, directory: &Path) -> Result<Engine> {
        Ok(match name {
            Name::Store => Engine::Store(LsmStore::open(
                directory,
                |command, transaction| transaction.put(command.key, command.data).map(|()| Bytes::new()),
                |query, view| Ok(view.get(query.key)?.unwrap_or_default()),
            )?),
            Name::Fjall => {
                let database = fjall::Database::builder(directory).open()?;
                let keyspace = database.keyspace("pairs", fjall::KeyspaceCreateOptions::default)?;
                Engine::Fjall(database, keyspace)
            }
            Name::Redb => {
                std::fs::create_dir_all(directory)?;
                let engine = Engine::Redb(redb::Database::create(directory.join("pairs.redb"))?);

                // The first write creates the table.
                engine.write(std::iter::empty())?;
                engine
            }
        })
    }

    /// Writes an atomic batch without a sync.
    fn write(&self, pairs: impl Iterator<Item = Pair>) -> Result<()> {
        match self {
            Engine::Store(store) => {
                let mut batch = store.begin()?;
                for (key, value) in pairs {
                    batch.apply(Request::new(&key, &value, &KeyRange::default()))?;
                }
                Ok(batch.commit(&[])?)
            }
            Engine::Fjall(database, keyspace) => {
                let mut batch = database.batch();
                pairs.for_each(|(key, value)| batch.insert(keyspace, &key[..], &value[..]));
                Ok(batch.commit()?)
            }
            Engine::Redb(database) => {
                let mut transaction = database.begin_write()?;
                transaction.set_durability(redb::Durability::None)?;

                let mut table = transaction.open_table(TABLE)?;
                for (key, value) in pairs {
                    table.insert(&key[..], &value[..])?;
                }

                drop(table);
                Ok(transaction.commit()?)
            }
        }
    }

    fn sync(&self) -> Result<()> {
        match self {
            Engine::Store(store) => Ok(store.sync()?),
            Engine::Fjall(database, _) => Ok(database.persist(fjall::PersistMode::SyncData)?),
            Engine::Redb(database) => Ok(database.begin_write()?.commit()?),
        }
    }

    /// Returns an empty value for a missing key.
    fn get(&self, key: &Bytes) -> Result<Vec<u8>> {
        Ok(match self {
            Engine::Store(store) => store.read(Request::new(key, &Bytes::new(), &KeyRange::default()))?.into(),
            Engine::Fjall(_, keyspace) => keyspace.get(key)?.unwrap_or_default().to_vec(),
            Engine::Redb(database) => {
                let table = database.begin_read()?.open_table(TABLE)?;
                table.get(&key[..])?.map(|value| value.value().to_vec()).unwrap_or_default()
            }
        })
    }
}
