//! A retry storm: impatient clients meet one pause of the stores. The nodes run in memory, and their stores sleep for each
//! command, so the capacity does not depend on the host.

use crate::Failure;
use bytes::Bytes;
use futures_util::FutureExt;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Cluster, ClusterConfig, KeyRange, NodeSpec, Operation, PartitionEvent, PartitionSink, PartitionStore, RecordChange,
    Request, RequestError, Size, WriteBatch,
};
use raftyard_node::NodeId;
use raftyard_node::machine::SnapshotSource;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::wait_until;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The commands that a store applies per second.
const CAPACITY: u32 = 250;
const SECOND: Duration = Duration::from_secs(1);
const CLIENT_TIMEOUT: Duration = SECOND;
const TRIES_MAX: u32 = 4;
/// The seconds at which the pause starts and ends, and at which the last request starts.
const PAUSE_START: u32 = 3;
const PAUSE_END: u32 = 6;
const LOAD_END: u32 = 18;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of partitions, which replaces --groups
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    partitions: u32,
    /// Load without retries, as a share of the capacity
    #[arg(long, value_name = "PERCENT", default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..=100))]
    load: u32,
    /// Clients pass no deadline, and only drop a request when their timeout expires
    #[arg(long)]
    drop_only: bool,
}

/// The outcomes of the requests that started in one second.
#[derive(Clone, Default)]
struct Outcomes {
    first_try: u32,
    retried: u32,
    failed: u32,
}

/// One try of a client's request.
struct Try {
    request: u32,
    number: u32,
    started: Instant,
    operation: Operation<Result<Bytes, RequestError>>,
}

pub(crate) fn run(common: &crate::Options, options: &Options) -> Result<(), Failure> {
    let network = TestCluster::with_settings(common.nodes, |builder| builder.segment_bytes(1 << 20));
    let ids = || (1..=common.nodes).map(NodeId);
    let mut config = ClusterConfig::new(ids().map(|id| NodeSpec::new(id, (Ipv4Addr::LOCALHOST, id.0 as u16).into())));
    config.initial_splits = (1..options.partitions).map(key).collect();

    let started = Arc::new(OnceLock::new());
    let open = |id| {
        let store = SlowStore { inner: MemoryStore::default(), started: Arc::clone(&started) };
        Cluster::open(network.builder(id), config.clone(), store)
    };
    let nodes = ids().map(open).collect::<Result<Vec<_>, _>>()?;
    wait_until("a settled cluster", || nodes[0].status().wait().is_ok_and(|status| status.is_settled));

    let command = Bytes::from(vec![0; common.value_bytes]);
    report(&offer_load(&nodes[0], options, &command, *started.get_or_init(Instant::now)));
    Ok(())
}

/// Starts requests at a fixed rate, and returns their outcomes by second.
fn offer_load(node: &Cluster, options: &Options, command: &Bytes, started: Instant) -> Vec<Outcomes> {
    let rate = CAPACITY * options.load / 100;
    let start_try = |request, number| {
        let key = key(request % options.partitions);
        let operation = match options.drop_only {
            true => node.propose(key, command.clone()),
            false => node.with_timeout(CLIENT_TIMEOUT).propose(key, command.clone()),
        };
        Try { request, number, started: Instant::now(), operation }
    };

    let mut seconds = vec![Outcomes::default(); LOAD_END as usize];
    let mut requests = (0..rate * LOAD_END).peekable();
    let mut tries = Vec::new();

    while requests.peek().is_some() || !tries.is_empty() {
        while let Some(request) = requests.next_if(|request| SECOND * *request / rate <= started.elapsed()) {
            tries.push(start_try(request, 1));
        }

        for mut current in std::mem::take(&mut tries) {
            let outcomes = &mut seconds[(current.request / rate) as usize];
            match (&mut current.operation).now_or_never() {
                None if current.started.elapsed() < CLIENT_TIMEOUT => tries.push(current),
                Some(Ok(_)) if current.number == 1 => outcomes.first_try += 1,
                Some(Ok(_)) => outcomes.retried += 1,
                _ if current.number < TRIES_MAX => tries.push(start_try(current.request, current.number + 1)),
                _ => outcomes.failed += 1,
            }
        }

        sleep(Duration::from_millis(2));
    }

    seconds
}

fn report(seconds: &[Outcomes]) {
    println!("The stores pause from second {PAUSE_START} to {PAUSE_END}.");
    println!("second  first try  retried  failed");
    for (second, Outcomes { first_try, retried, failed }) in seconds.iter().enumerate() {
        println!("{second:6}  {first_try:9}  {retried:7}  {failed:6}");
    }

    let calm = seconds.iter().rev().take_while(|outcomes| outcomes.retried + outcomes.failed == 0).count() as u32;
    if calm == 0 {
        println!("The storm has not ended.");
    } else {
        let lasted = (LOAD_END - PAUSE_END).saturating_sub(calm);
        println!("From {lasted} s after the pause, every new request succeeded at its first try.");
    }
}

fn key(partition: u32) -> Bytes {
    format!("{partition:05}").into()
}

/// Discards the commands, but takes time for them.
struct SlowStore {
    inner: MemoryStore,
    /// When the load has started.
    started: Arc<OnceLock<Instant>>,
}

impl PartitionStore for SlowStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.inner.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        let elapsed = self.started.get().map(Instant::elapsed).unwrap_or_default();
        if elapsed >= SECOND * PAUSE_START {
            sleep((SECOND * PAUSE_END).saturating_sub(elapsed));
        }

        Ok(Box::new(SlowBatch { inner: self.inner.begin()?, commands: 0 }))
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.inner.read(query)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        self.inner.snapshot(range)
    }

    fn has_cheap_snapshots(&self) -> bool {
        self.inner.has_cheap_snapshots()
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        self.inner.restore(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.inner.measure(range)
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        self.inner.known_damage(range)
    }

    fn on_event(&self, event: &PartitionEvent) {
        self.inner.on_event(event);
    }
}

struct SlowBatch<'a> {
    inner: Box<dyn WriteBatch + 'a>,
    commands: u32,
}

impl WriteBatch for SlowBatch<'_> {
    fn apply(&mut self, _: Request<'_>) -> io::Result<Bytes> {
        self.commands += 1;
        Ok(Bytes::new())
    }

    fn written_bytes(&self) -> Option<usize> {
        self.inner.written_bytes()
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.inner.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        sleep(SECOND * self.commands / CAPACITY);
        self.inner.commit(records)
    }
}
