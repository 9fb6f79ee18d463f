//! A view of a simulated store whose calls take time in proportion to their bytes. It also reports the fate of copies.

use super::flaws::FlawedStore;
use crate::node::fibers::{prolong_next_pause, work_for};
use crate::world::World;
use bytes::Bytes;
use raftyard_cluster::{
    Direction, KeyRange, PairVisitor, PartitionEvent, PartitionSink, PartitionStore, RecordChange, Request, Size,
    Space, WriteBatch,
};
use raftyard_node::machine::Checksum;
use raftyard_runtime::group::SnapshotSource;
use raftyard_testkit::Rng;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// These choices have their own random stream.
const TIMING_STREAM: u64 = 21;
/// One in this many storms has stores with finite speeds.
const SEEDS_PER_TIMED_STORM: u64 = 4;
/// The size of a typical partition in a storm.
const STORM_PARTITION_BYTES: u32 = 40;
/// Maximum size of a snapshot's chunk, and of a step of a checksum.
pub(super) const CHUNK_BYTES_MAX: usize = 64;
/// One in this many storms has stores that fill a batch with one or two commands.
const SEEDS_PER_STORM_WITH_LARGE_WRITES: u64 = 3;
/// A store under pressure flushes its buffer when that has this many real bytes.
const BUFFER_BYTES: u64 = 64;
const FLUSH_TIME: Duration = Duration::from_millis(1500);
/// Maximum delay of a commit under pressure, unless it waits for a flush.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(200);
/// The response to this query continues with [`padding`].
pub(super) const PADDED_QUERY: &str = "padded";

/// Returns more bytes than any node's `entry_bytes_max`.
pub(super) fn padding() -> Vec<u8> {
    (0..251).collect::<Vec<u8>>().repeat(68)
}

/// The time that each kind of call takes per byte. The default is an instant store.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Speeds {
    pub(super) apply: Duration,
    pub(super) commit: Duration,
    /// The same for a store that slows down as its buffer fills. With an empty buffer, it is ten times as fast.
    pub(super) commit_under_pressure: Duration,
    sync: Duration,
    snapshot: Duration,
    read_chunk: Duration,
    write_chunk: Duration,
    install: Duration,
    clear: Duration,
    measure: Duration,
    checksum: Duration,
    /// Maximum time of one call. No node can distinguish an arbitrarily long call from a call that hangs.
    call_max: Duration,
    /// The number of calls that prepare each chunk of a snapshot, and return no data.
    preparing_steps: u32,
}

impl Speeds {
    /// Chooses speeds at which the installation of `bytes` takes the time `installation`. Commands take no time.
    pub(super) fn random(rng: &mut Rng, bytes: u32, installation: Duration, call_max: Duration) -> Speeds {
        let install = installation / bytes;
        // The copy leaves the later choices of a seed unchanged.
        let preparing_steps = if rng.clone().below(5) < 2 { 3 } else { 0 };
        let mut faster = |factor_min: u32| install / (factor_min << rng.below(6));

        Speeds {
            sync: faster(4),
            snapshot: faster(2),
            read_chunk: faster(1),
            write_chunk: faster(1),
            install,
            clear: faster(1),
            measure: faster(4),
            checksum: faster(1),
            call_max,
            preparing_steps,
            ..Speeds::default()
        }
    }

    /// The time for which a commit of `bytes` sleeps or blocks, if the store has committed `earlier` bytes before.
    fn pressure_time(&self, earlier: u64, bytes: u64) -> Duration {
        let buffered = earlier % BUFFER_BYTES;
        if buffered + bytes >= BUFFER_BYTES && !self.commit_under_pressure.is_zero() {
            return FLUSH_TIME;
        }

        let tenths = 1 + (buffered * 10 / BUFFER_BYTES) as u32;
        (self.commit_under_pressure * bytes as u32 * tenths / 10).min(COMMIT_DELAY_MAX)
    }

    fn time(&self, per_byte: Duration, bytes: u64) -> Duration {
        (per_byte * bytes as u32).min(self.call_max)
    }
}

/// Something that has happened to the data of a store.
#[derive(Debug)]
pub(super) enum StoreEvent {
    /// A sink was dropped after it had received data.
    Aborted(KeyRange),
    /// An installation has taken this long.
    Installed(Duration),
    /// A command was applied while a chunk of its range was being read.
    AppliedDuringChunk,
    Partition(PartitionEvent),
}

/// The properties of a node's store that outlive its process.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreTiming {
    pub(super) speeds: Speeds,
    /// The store shifts its sizes left by this many bits, so that few real bytes stand for many.
    pub(super) size_shift: u32,
    /// The bytes that a batch reports as written for each byte of its commands.
    pub(super) write_factor: usize,
    /// The nanoseconds that a commit takes per byte, instead of the `speeds` for commands. Zero has no effect.
    /// A running store sees every change.
    pub(super) commit_nanos: Arc<AtomicU64>,
    /// The node's index, and the receiver of its events.
    pub(super) observer: Option<(usize, Sender<(usize, StoreEvent)>)>,
}

impl StoreTiming {
    fn command_speeds(&self) -> Speeds {
        match self.commit_nanos.load(Ordering::Relaxed) {
            0 => self.speeds,
            nanos => Speeds { commit: Duration::from_nanos(nanos), call_max: Duration::MAX, ..Speeds::default() },
        }
    }

    fn report(&self, event: StoreEvent) {
        if let Some((node, sender)) = &self.observer {
            let _ = sender.send((*node, event));
        }
    }
}

impl World {
    /// Gives the stores of some storms large writes or finite speeds.
    pub(super) fn choose_storm_speeds(&mut self, seed: u64) {
        if seed % SEEDS_PER_STORM_WITH_LARGE_WRITES == 1 {
            // Each node ends its batches after different commands.
            for (index, node) in self.nodes.iter_mut().enumerate() {
                node.store_timing.write_factor = (2 << 20) >> (index % 2);
            }
        }
        if seed % SEEDS_PER_TIMED_STORM != 2 {
            return;
        }

        let mut rng = Rng::stream(seed, TIMING_STREAM);
        for node in &mut self.nodes {
            let installation = Duration::from_millis(8 << rng.below(10));
            let speeds = Speeds::random(&mut rng, STORM_PARTITION_BYTES, installation, Duration::from_secs(5));
            node.store_timing.speeds = Speeds { commit: Duration::from_micros(50 << rng.below(8)), ..speeds };
        }

        self.coverage.record("storm with finite store speeds");
    }
}

/// The store that a simulated `Cluster` uses.
pub(super) struct TimedStore {
    store: FlawedStore,
    timing: StoreTiming,
    unsynced_bytes: Arc<AtomicU64>,
    committed_bytes: AtomicU64,
    chunk_reads: ChunkReads,
}

/// The ranges of the snapshots whose sources are in a call.
#[derive(Clone, Default)]
struct ChunkReads(Arc<Mutex<Vec<KeyRange>>>);

impl ChunkReads {
    fn lock(&self) -> MutexGuard<'_, Vec<KeyRange>> {
        self.0.lock().expect("no holder panics")
    }

    fn work_for(&self, time: Duration, range: &KeyRange) -> io::Result<()> {
        self.lock().push(range.clone());
        let result = work_for(time);

        self.lock().extract_if(.., |other| other == range).next();
        result
    }
}

impl TimedStore {
    pub(super) fn new(store: FlawedStore, timing: &StoreTiming) -> TimedStore {
        TimedStore {
            store,
            timing: timing.clone(),
            unsynced_bytes: Arc::default(),
            committed_bytes: AtomicU64::new(0),
            chunk_reads: ChunkReads::default(),
        }
    }

    fn bytes_in(&self, range: &KeyRange) -> u64 {
        self.store.0.current().measure(range).expect("the store is in memory").bytes
    }

    fn time_for(&self, per_byte: Duration, range: &KeyRange) -> Duration {
        self.timing.speeds.time(per_byte, self.bytes_in(range))
    }
}

impl PartitionStore for TimedStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.store.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { store: self, batch: self.store.begin()?, bytes: 0 }))
    }

    fn sync(&self) -> io::Result<()> {
        let speeds = &self.timing.speeds;
        prolong_next_pause(speeds.time(speeds.sync, self.unsynced_bytes.swap(0, Ordering::Relaxed)));
        self.store.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        let value = self.store.read(query)?;
        Ok(if query.data == PADDED_QUERY { [value.into(), padding()].concat().into() } else { value })
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        self.store.scan_pairs(range, direction, visit)
    }

    fn is_short_query(&self, key: &[u8], query: &[u8]) -> bool {
        self.store.is_short_query(key, query)
    }

    fn accepts_concurrent_reads(&self) -> bool {
        self.store.accepts_concurrent_reads()
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.store.accepts_concurrent_batches()
    }

    fn commits_partitions_separately(&self) -> bool {
        self.store.commits_partitions_separately()
    }

    fn on_event(&self, event: &PartitionEvent) {
        self.timing.report(StoreEvent::Partition(event.clone()));
    }

    fn has_cheap_snapshots(&self) -> bool {
        self.store.has_cheap_snapshots()
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let speeds = self.timing.speeds;
        prolong_next_pause(self.time_for(speeds.snapshot, range));

        let source = self.store.snapshot(range)?;
        if speeds.read_chunk.is_zero() {
            return Ok(source);
        }

        let reads = self.chunk_reads.clone();
        Ok(Box::new(Source { source, range: range.clone(), reads, speeds, prepared: None }))
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(Box::new(Sink {
            sink: Some(self.store.restore(range)?),
            timing: self.timing.clone(),
            unsynced_bytes: Arc::clone(&self.unsynced_bytes),
            range: range.clone(),
            bytes: 0,
        }))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        let Some(mut checksum) = self.store.checksum(range)? else { return Ok(None) };
        let speeds = self.timing.speeds;
        let mut remaining = if speeds.checksum.is_zero() { 0 } else { self.bytes_in(range) };

        Ok(Some(Checksum::in_steps(move || {
            let bytes = remaining.min(CHUNK_BYTES_MAX as u64);
            remaining -= bytes;

            work_for(speeds.time(speeds.checksum, bytes))?;
            if remaining > 0 { Ok(None) } else { checksum.step() }
        })))
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let size = self.store.measure(range)?;
        let speeds = &self.timing.speeds;

        work_for(speeds.time(speeds.measure, size.bytes))?;
        Ok(Size { bytes: size.bytes << self.timing.size_shift, ..size })
    }

    fn space(&self) -> io::Result<Option<Space>> {
        self.store.space()
    }

    fn unit_length(&self, key: &[u8]) -> Option<usize> {
        self.store.unit_length(key)
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        self.store.known_damage(range)
    }
}

struct Batch<'a> {
    store: &'a TimedStore,
    batch: Box<dyn WriteBatch + 'a>,
    bytes: u64,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        let speeds = self.store.timing.command_speeds();
        let bytes = command.data.len() as u64;
        self.bytes += bytes;

        if self.store.chunk_reads.lock().iter().any(|range| range.contains(command.key)) {
            self.store.timing.report(StoreEvent::AppliedDuringChunk);
        }

        work_for(speeds.time(speeds.apply, bytes))?;
        self.batch.apply(command)
    }

    fn written_bytes(&self) -> Option<usize> {
        Some(self.bytes as usize * self.store.timing.write_factor)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.batch.clear(range)?;
        work_for(self.store.time_for(self.store.timing.speeds.clear, range))
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.commit_with(|batch| batch.commit(records))
    }

    fn commit_separately(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.commit_with(|batch| batch.commit_separately(records))
    }
}

impl<'a> Batch<'a> {
    fn commit_with(self, commit: impl FnOnce(Box<dyn WriteBatch + 'a>) -> io::Result<()>) -> io::Result<()> {
        let speeds = self.store.timing.command_speeds();
        let earlier = self.store.committed_bytes.fetch_add(self.bytes, Ordering::Relaxed);
        prolong_next_pause(speeds.time(speeds.commit, self.bytes) + speeds.pressure_time(earlier, self.bytes));
        commit(self.batch)?;

        self.store.unsynced_bytes.fetch_add(self.bytes, Ordering::Relaxed);
        Ok(())
    }
}

struct Source {
    source: Box<dyn SnapshotSource + Send>,
    range: KeyRange,
    reads: ChunkReads,
    speeds: Speeds,
    /// The next chunk, and the number of steps that it still needs before the call that returns it.
    prepared: Option<(Bytes, u32)>,
}

impl SnapshotSource for Source {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let steps = self.speeds.preparing_steps;
        if self.prepared.is_none() {
            self.prepared = self.source.next(bytes_max.min(CHUNK_BYTES_MAX))?.map(|chunk| (chunk, steps));
        }

        let bytes = self.prepared.as_ref().map_or(0, |(chunk, _)| chunk.len()) as u64;
        let time = self.speeds.time(self.speeds.read_chunk, bytes) / (steps + 1);
        self.reads.work_for(time, &self.range)?;

        if let Some((_, remaining @ 1..)) = &mut self.prepared {
            *remaining -= 1;
            return Ok(Some(Bytes::new()));
        }
        Ok(self.prepared.take().map(|(chunk, _)| chunk))
    }
}

struct Sink {
    /// `None` once the installation has started.
    sink: Option<Box<dyn PartitionSink>>,
    timing: StoreTiming,
    unsynced_bytes: Arc<AtomicU64>,
    range: KeyRange,
    bytes: u64,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let speeds = &self.timing.speeds;
        self.bytes += chunk.len() as u64;

        prolong_next_pause(speeds.time(speeds.write_chunk, chunk.len() as u64));
        self.sink.as_mut().expect("the sink is unfinished").write(chunk)
    }

    fn finish(mut self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let time = self.timing.speeds.time(self.timing.speeds.install, self.bytes);
        prolong_next_pause(time);
        self.sink.take().expect("the sink is unfinished").finish(replaced, records)?;

        self.unsynced_bytes.fetch_add(self.bytes, Ordering::Relaxed);
        self.timing.report(StoreEvent::Installed(time));
        Ok(())
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        if self.sink.is_some() && self.bytes > 0 {
            self.timing.report(StoreEvent::Aborted(self.range.clone()));
        }
    }
}
