//! Times each feature twice with the same data: through a `Cluster` with default settings, and directly on the store.
//! The programs for RocksDB and Pebble have the same subjects, and print the same names.

use crate::nodes::{PARTITIONS, key, open_alone, start_alone};
use crate::{BATCH_WRITES, PAIR_BYTES, Result, noise, open, write};
use raftyard_cluster::{Cluster, Direction, KeyRange, Operation, PartitionStore, Request, RequestError};
use raftyard_lsm::LsmStore;
use raftyard_node::Bytes;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
/// Maximum number of bytes in the values that are in flight. The store alone syncs after this much.
const WINDOW_BYTES: u64 = 16 * MIB;
const SHORT_SCAN_PAIRS: usize = 50;
const BACKUP_PARTITIONS: u64 = 10_000;

/// Prints the figures of a node with the prefix `node_`, and those of the store alone with the prefix `engine_`.
pub(crate) fn measure(root: &Path, pairs: u64, length: Duration) -> Result<()> {
    for (name, value_bytes) in [("64k", 64 << 10), ("1m", MIB)] {
        let count = (pairs * PAIR_BYTES).div_ceil(value_bytes);
        large_values::<LsmStore>(root, name, value_bytes, count)?;
        large_values::<Cluster>(root, name, value_bytes, count)?;
    }

    hot_key::<LsmStore>(root, length)?;
    hot_key::<Cluster>(root, length)?;

    stored_pairs::<LsmStore>(root, pairs, length)?;
    stored_pairs::<Cluster>(root, pairs, length)
}

/// Backs up, restarts and restores many partitions. The baseline is a durable copy of the backup's file.
pub(crate) fn backup(root: &Path, pairs: u64) -> Result<()> {
    let file = root.join("backup");
    let source_dir = root.join("source");
    let start_source = || start_alone(&source_dir, open(&source_dir)?, BACKUP_PARTITIONS);

    let source = start_source()?;
    fill(&source, pairs, 1024)?;
    time("backup_s", || Ok(source.backup(&file).wait()?))?;
    source.shutdown()?;

    time("backup_copy_s", || {
        let mut copy = File::create(root.join("copy"))?;
        io::copy(&mut File::open(&file)?, &mut copy)?;
        Ok(copy.sync_all()?)
    })?;
    time("backup_restart_s", start_source)?.shutdown()?;

    let target = Cluster::start(&root.join("target"))?;
    time("restore_s", || Ok(target.restore(&file).wait()?))?;
    expect_pairs(target.count_pairs(KeyRange::default(), usize::MAX)?, pairs)?;
    target.stop()
}

fn large_values<T: Target>(root: &Path, name: &str, value_bytes: u64, count: u64) -> Result<()> {
    let root = tempfile::tempdir_in(root)?;
    let target = T::start(root.path())?;
    let mib = (count * value_bytes) as f64 / MIB as f64;

    let put = fill(&target, count, value_bytes)?;
    println!("{}_put_{name}_mib_per_s {:.0}", T::NAME, mib / put.as_secs_f64());

    let started = Instant::now();
    target.get((0..count).map(key), value_bytes)?;
    println!("{}_get_{name}_mib_per_s {:.0}", T::NAME, mib / started.elapsed().as_secs_f64());

    target.stop()
}

fn hot_key<T: Target>(root: &Path, length: Duration) -> Result<()> {
    let root = tempfile::tempdir_in(root)?;
    let target = T::start(root.path())?;
    let hot = key(0);
    let value = noise(b"", 128);

    let puts = rate(length, |numbers| target.put(numbers.map(|_| (hot.clone(), value.clone())), 128))?;
    println!("{}_put_hot_per_s {puts:.0}", T::NAME);

    let gets = rate(length, |numbers| target.get(numbers.map(|_| hot.clone()), 128))?;
    println!("{}_get_hot_per_s {gets:.0}", T::NAME);

    target.stop()
}

/// The restart empties the store's cache. The files stay in the page cache.
fn stored_pairs<T: Target>(root: &Path, pairs: u64, length: Duration) -> Result<()> {
    let root = tempfile::tempdir_in(root)?;
    let target = T::start(root.path())?;
    fill(&target, pairs, 1024)?;
    target.stop()?;

    let target = time(&format!("{}_startup_s", T::NAME), || {
        let target = T::reopen(root.path())?;
        target.get([key(0)].into_iter(), 1024)?;
        Ok(target)
    })?;

    let gets = rate(length, |numbers| target.get(numbers.map(|number| key(number % pairs)), 1024))?;
    println!("{}_get_cold_per_s {gets:.0}", T::NAME);

    let started = Instant::now();
    let mut scans = 0;
    while started.elapsed() < length {
        target.count_pairs(KeyRange { start: key(scans), end: None }, SHORT_SCAN_PAIRS)?;
        scans += 1;
    }
    println!("{}_scan_short_per_s {:.0}", T::NAME, scans as f64 / started.elapsed().as_secs_f64());

    let started = Instant::now();
    expect_pairs(target.count_pairs(KeyRange::default(), usize::MAX)?, pairs)?;
    let mib = (pairs * PAIR_BYTES) as f64 / MIB as f64;
    println!("{}_scan_all_mib_per_s {:.0}", T::NAME, mib / started.elapsed().as_secs_f64());

    // The small range is within one partition, and the large range has half of the keys.
    for (name, start, end) in [("small", b"\x10\0", b"\x10\x10"), ("large", b"\x41\0", b"\xc1\0")] {
        let range = KeyRange { start: Bytes::from_static(start), end: Some(Bytes::from_static(end)) };
        time(&format!("{}_delete_{name}_s", T::NAME), || target.delete(&range))?;
        expect_pairs(target.count_pairs(range, usize::MAX)?, 0)?;
    }

    target.stop()
}

/// Writes new scattered keys, and returns the time that it took.
fn fill(target: &impl Target, count: u64, value_bytes: u64) -> Result<Duration> {
    let values: Vec<Bytes> =
        (0..WINDOW_BYTES / value_bytes).map(|number| noise(&number.to_le_bytes(), value_bytes)).collect();
    let pair = |number| (key(number), values[number as usize % values.len()].clone());

    let started = Instant::now();
    target.put((0..count).map(pair), value_bytes)?;
    Ok(started.elapsed())
}

/// Passes consecutive numbers to `run` for about this long, and returns the numbers per second.
fn rate(length: Duration, run: impl Fn(Range<u64>) -> Result<()>) -> Result<f64> {
    const STEP: u64 = 16 * BATCH_WRITES;
    let started = Instant::now();

    let mut count = 0;
    while started.elapsed() < length {
        run(count..count + STEP)?;
        count += STEP;
    }

    Ok(count as f64 / started.elapsed().as_secs_f64())
}

fn time<T>(name: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    let result = work()?;

    println!("{name} {:.4}", started.elapsed().as_secs_f64());
    Ok(result)
}

fn expect_pairs(found: u64, expected: u64) -> Result<()> {
    if found == expected { Ok(()) } else { Err(format!("a scan found {found} pairs instead of {expected}").into()) }
}

fn expect_length(value: &[u8], expected: u64) -> Result<()> {
    if value.len() as u64 == expected { Ok(()) } else { Err(format!("a read returned {} bytes", value.len()).into()) }
}

/// The number of requests in flight.
fn window(value_bytes: u64) -> usize {
    (WINDOW_BYTES / value_bytes).min(BATCH_WRITES) as usize
}

/// A node or a store. Each change is durable when its method returns.
trait Target: Sized {
    const NAME: &str;

    fn start(root: &Path) -> Result<Self>;

    /// Unlike `start`, this does not wait for background work.
    fn reopen(root: &Path) -> Result<Self>;

    fn put(&self, pairs: impl Iterator<Item = (Bytes, Bytes)>, value_bytes: u64) -> Result<()>;

    fn get(&self, keys: impl Iterator<Item = Bytes>, value_bytes: u64) -> Result<()>;

    fn count_pairs(&self, range: KeyRange, limit: usize) -> Result<u64>;

    fn delete(&self, range: &KeyRange) -> Result<()>;

    fn stop(self) -> Result<()>;
}

impl Target for LsmStore {
    const NAME: &str = "engine";

    fn start(root: &Path) -> Result<LsmStore> {
        Ok(open(root)?)
    }

    fn reopen(root: &Path) -> Result<LsmStore> {
        LsmStore::start(root)
    }

    fn put(&self, pairs: impl Iterator<Item = (Bytes, Bytes)>, value_bytes: u64) -> Result<()> {
        let mut pairs = pairs.peekable();

        while pairs.peek().is_some() {
            write(self, pairs.by_ref().take(window(value_bytes)))?;
            self.sync()?;
        }
        Ok(())
    }

    fn get(&self, mut keys: impl Iterator<Item = Bytes>, value_bytes: u64) -> Result<()> {
        let range = KeyRange::default();
        keys.try_for_each(|key| expect_length(&self.read(Request::new(&key, &Bytes::new(), &range))?, value_bytes))
    }

    fn count_pairs(&self, range: KeyRange, limit: usize) -> Result<u64> {
        let mut count = 0;
        self.scan_pairs(&range, Direction::Forward, &mut |_, _| {
            count += 1;
            count < limit
        })?;

        Ok(count as u64)
    }

    fn delete(&self, range: &KeyRange) -> Result<()> {
        let mut batch = self.begin()?;
        batch.clear(range)?;
        batch.commit(&[])?;

        Ok(self.sync()?)
    }

    fn stop(self) -> Result<()> {
        Ok(())
    }
}

impl Target for Cluster {
    const NAME: &str = "node";

    fn start(root: &Path) -> Result<Cluster> {
        start_alone(root, open(root)?, PARTITIONS)
    }

    fn reopen(root: &Path) -> Result<Cluster> {
        open_alone(root, open(root)?, PARTITIONS)
    }

    fn put(&self, pairs: impl Iterator<Item = (Bytes, Bytes)>, value_bytes: u64) -> Result<()> {
        pipeline(pairs.map(|(key, value)| self.propose(key, value)), window(value_bytes), 0)
    }

    fn get(&self, keys: impl Iterator<Item = Bytes>, value_bytes: u64) -> Result<()> {
        pipeline(keys.map(|key| self.read(key, "")), window(value_bytes), value_bytes)
    }

    fn count_pairs(&self, range: KeyRange, limit: usize) -> Result<u64> {
        self.scan(range, Direction::Forward).limit(limit).map(|pair| Ok(pair.map(|_| 1)?)).sum()
    }

    fn delete(&self, range: &KeyRange) -> Result<()> {
        Ok(self.delete_range(range.clone()).wait()?)
    }

    fn stop(self) -> Result<()> {
        Ok(self.shutdown()?)
    }
}

fn pipeline(
    requests: impl Iterator<Item = Operation<std::result::Result<Bytes, RequestError>>>,
    window: usize,
    response_bytes: u64,
) -> Result<()> {
    let complete = |request: Operation<std::result::Result<Bytes, _>>| expect_length(&request.wait()?, response_bytes);

    let mut in_flight = VecDeque::new();
    for request in requests {
        in_flight.push_back(request.start());
        in_flight.drain(..in_flight.len().saturating_sub(window - 1)).try_for_each(complete)?;
    }

    in_flight.into_iter().try_for_each(complete)
}
