//! The workload of `scripts/disks/store_power_loss.sh`, and the check of the store after the power loss.

use clap::{Parser, Subcommand};
use raftyard_cluster::{KeyRange, PartitionStore, Request};
use raftyard_lsm::LsmStore;
use raftyard_node::Bytes;
use std::error::Error;
use std::path::PathBuf;
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn Error>>;
type Pair = (Bytes, Bytes);

/// Batch N of the load replaces all keys of slot N modulo this number.
const SLOTS: u64 = 64;
const SLOT_KEYS: u64 = 128;
/// Whether a sync follows a batch. The store writes a single batch to its journal, and flushes several batches.
const SYNC_PATTERN: [bool; 7] = [true, true, true, true, false, false, false];
const LOAD_TIME_MAX: Duration = Duration::from_secs(60);
const LOAD_PAUSE: Duration = Duration::from_millis(10);

#[derive(Parser)]
#[command(about = "Writes to the store until the power fails, or checks the store afterwards")]
struct Arguments {
    directory: PathBuf,
    #[command(subcommand)]
    workload: Workload,
}

#[derive(Subcommand)]
enum Workload {
    /// Write numbered batches for a minute, and print the last number after each sync
    Load,
    /// Check that the data is the result of a prefix of the batches, which includes the given batch
    Verify { synced: u64 },
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let store = LsmStore::open(
        &arguments.directory,
        |command, transaction| transaction.put(command.key, command.data).map(|()| Bytes::new()),
        |query, view| Ok(view.get(query.key)?.unwrap_or_default()),
    )?;

    match arguments.workload {
        Workload::Load => load(&store),
        Workload::Verify { synced } => verify(&store, synced),
    }
}

fn load(store: &LsmStore) -> Result<()> {
    let started = Instant::now();

    for number in (last_batch(store)? + 1..).take_while(|_| started.elapsed() < LOAD_TIME_MAX) {
        if number % 3 == 0 {
            install(store, number)?;
        } else {
            write(store, number)?;
        }

        if SYNC_PATTERN[number as usize % SYNC_PATTERN.len()] {
            store.sync()?;
            println!("{number}");
        }
        std::thread::sleep(LOAD_PAUSE);
    }

    Ok(())
}

/// Writes a batch atomically, without a sync.
fn write(store: &LsmStore, number: u64) -> Result<()> {
    let mut writes = store.begin()?;
    for (key, value) in batch(number) {
        writes.apply(Request::new(&key, &value, &KeyRange::default()))?;
    }

    Ok(writes.commit(&[])?)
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

fn verify(store: &LsmStore, synced: u64) -> Result<()> {
    let last = last_batch(store)?;
    if last < synced {
        return Err(format!("batch {synced} was synced, but the last batch is {last}").into());
    }

    for number in last.saturating_sub(SLOTS) + 1..=last {
        for (key, value) in batch(number) {
            if get(store, &key)? != value {
                return Err(format!("batch {number} of {last} is incomplete").into());
            }
        }
    }

    println!("intact up to batch {last}");
    Ok(())
}

fn last_batch(store: &LsmStore) -> Result<u64> {
    let mut last = 0;
    for (key, _) in (0..SLOTS).flat_map(batch) {
        last = last.max(get(store, &key)?.first_chunk().map_or(0, |number| u64::from_le_bytes(*number)));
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

/// Returns an empty value for a missing key.
fn get(store: &LsmStore, key: &Bytes) -> Result<Bytes> {
    Ok(store.read(Request::new(key, &Bytes::new(), &KeyRange::default()))?)
}
