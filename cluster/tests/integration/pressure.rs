//! A store that reports the bytes that it writes, and that slows down under pressure.

use crate::config;
use crate::simulated::{BatchCost, Driver, Simulation, WaitOn, catch_up_clock};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Cluster, KeyRange, PartitionSink, PartitionStore, RecordChange, Request, RequestError, Size, WriteBatch,
};
use raftyard_node::errors::Cause;
use raftyard_node::machine::SnapshotSource;
use raftyard_node::{Bytes, NodeId};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const MIB: usize = 1 << 20;
/// About the size of a log entry with a command of one byte.
pub(crate) const ENTRY_BYTES: usize = 64;
const KEYS: &[u8] = b"abcdefghijklmnopqrstuvwxyz";

#[derive(Clone, Default)]
pub(crate) struct PressedStore {
    pub(crate) inner: MemoryStore,
    is_concurrent: bool,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    bytes_per_command: usize,
    largest_commit: usize,
    /// Replaces the response to each command.
    response: Option<Bytes>,
    /// The size of the records in the commit that has had the most.
    record_bytes_max: usize,
    /// The number of commits with commands that succeed before one fails.
    commits_until_failure: Option<usize>,
}

impl PressedStore {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn set_bytes_per_command(&self, bytes: usize) {
        self.state().bytes_per_command = bytes;
    }
}

impl PartitionStore for PressedStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.inner.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { store: self, inner: self.inner.begin()?, bytes: 0 }))
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.is_concurrent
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

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        self.inner.restore(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.inner.measure(range)
    }
}

struct Batch<'a> {
    store: &'a PressedStore,
    inner: Box<dyn WriteBatch + 'a>,
    bytes: usize,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        let response = self.inner.apply(command)?;
        let state = self.store.state();

        self.bytes += state.bytes_per_command;
        Ok(state.response.clone().unwrap_or(response))
    }

    fn written_bytes(&self) -> Option<usize> {
        Some(self.bytes)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.inner.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        catch_up_clock();
        let mut state = self.store.state();
        state.largest_commit = state.largest_commit.max(self.bytes);

        let record_bytes = records.iter().flat_map(|record| &record.value).map(Bytes::len).sum();
        state.record_bytes_max = state.record_bytes_max.max(record_bytes);

        if let Some(remaining) = state.commits_until_failure.filter(|_| self.bytes > 0) {
            state.commits_until_failure = remaining.checked_sub(1);
            if remaining == 0 {
                return Err(io::Error::other("the disk has failed"));
            }
        }
        self.inner.commit(records)
    }
}

struct Fixture {
    simulation: Simulation,
    nodes: Vec<Cluster>,
    stores: Vec<PressedStore>,
}

impl Fixture {
    fn start(count: u64, splits: &str, is_concurrent: bool) -> Fixture {
        let mut simulation = Simulation::default();
        simulation.has_default_timeouts = true;

        let stores: Vec<_> = (0..count).map(|_| PressedStore { is_concurrent, ..PressedStore::default() }).collect();
        let open = |(id, store)| simulation.open(id, &config(count, splits), store);
        let nodes: Vec<_> = (1..).zip(&stores).map(open).collect();

        simulation.settled(&nodes[0], "the cluster has started", |_| true);
        Fixture { simulation, nodes, stores }
    }

    fn set_speed(&self, bytes_per_command: usize, mib_per_second: f64) {
        let per_command = Duration::from_secs_f64(bytes_per_command as f64 / MIB as f64 / mib_per_second);
        let cost = BatchCost { per_byte: per_command / ENTRY_BYTES as u32, is_measured: true, ..BatchCost::default() };

        for (id, store) in (1..).zip(&self.stores) {
            store.set_bytes_per_command(bytes_per_command);
            self.simulation.set_batch_cost(id, cost);
        }
    }

    fn propose(&self, number: usize) -> impl Future<Output = Result<Bytes, RequestError>> {
        self.nodes[number % self.nodes.len()].propose(vec![KEYS[number % KEYS.len()]], "x")
    }
}

#[track_caller]
fn assert_applied_or_overloaded(result: &Result<Bytes, RequestError>, case: &str) {
    if let Err(error) = result {
        let is_overloaded = matches!(error, RequestError::Unavailable(_)) && error.root_cause() == Cause::Overloaded;
        assert!(is_overloaded, "{case}: {error:?}");
    }
}

#[test]
fn a_batch_is_committed_in_parts_and_each_command_is_applied_once_although_a_later_part_fails() {
    const ROUNDS: usize = 4;

    for is_concurrent in [false, true] {
        for commits_until_failure in [None, Some(1), Some(2), Some(5)] {
            let Fixture { simulation, nodes, stores } = Fixture::start(1, "hp", is_concurrent);
            *stores[0].state() = State { bytes_per_command: MIB, commits_until_failure, ..State::default() };
            simulation.set_batch_cost(1, BatchCost { fixed: Duration::from_millis(1), ..BatchCost::default() });

            let propose = |key: &u8| nodes[0].propose_exactly_once(vec![*key], "x");
            let burst = futures_util::future::join_all(KEYS.repeat(ROUNDS).iter().map(propose));
            let lengths: usize = burst.wait_on(&simulation).into_iter().map(|response| response.unwrap().len()).sum();

            assert_eq!(lengths, KEYS.len() * (1..=ROUNDS).sum::<usize>());
            assert_eq!(stores[0].state().largest_commit, 4 * MIB);
            assert_eq!(stores[0].state().commits_until_failure, None);

            simulation.kill(1);
            let restarted = simulation.open(1, &config(1, "hp"), &stores[0]);
            for key in KEYS {
                assert_eq!(restarted.read(vec![*key], "").wait_on(&simulation).unwrap().len(), ROUNDS);
            }
        }
    }
}

#[test]
fn no_outcome_is_unknown_although_a_saturated_store_becomes_ten_times_slower() {
    const CLIENTS: usize = 1200;

    for (count, splits) in [(1, ""), (3, "dgjmpsv")] {
        let fixture = Fixture::start(count, splits, true);
        let mut numbers = 0..;
        let mut requests: FuturesUnordered<_> = numbers.by_ref().take(CLIENTS).map(|n| fixture.propose(n)).collect();
        let mut applied = [0; 2];

        // Each step has 100 ms. The speed falls from 200 to 20 MiB/s in the fifth second.
        for step in 0..110 {
            let slowdown = 10f64.powf(f64::from((step - 40).clamp(0, 10)) / 10.0);
            fixture.set_speed(MIB / 2, 200.0 / slowdown);

            let end = fixture.simulation.now() + Duration::from_millis(100);
            fixture.simulation.wait_until("the end of a step", || {
                while let Some(result) = requests.next().now_or_never().flatten() {
                    assert_applied_or_overloaded(&result, &format!("{count} nodes, {splits:?}, step {step}"));
                    applied[usize::from(step >= 50)] += usize::from(result.is_ok());
                    requests.extend(numbers.next().filter(|_| result.is_ok()).map(|number| fixture.propose(number)));
                }
                fixture.simulation.now() >= end
            });
        }

        // The store could have applied about 1,750 and 240 commands.
        assert!(applied[0] > 1300 && applied[1] > 200, "{count} nodes, {splits:?}: {applied:?}");
    }
}

#[test]
fn a_burst_of_cheap_commands_is_not_delayed_for_long() {
    let fixture = Fixture::start(1, "dgjmpsv", true);
    fixture.set_speed(MIB, 200.0);
    fixture.propose(0).wait_on(&fixture.simulation).unwrap();

    fixture.set_speed(100, 10.0);
    let started = fixture.simulation.now();
    let burst = futures_util::future::join_all((0..1000).map(|number| fixture.propose(number)));

    assert!(burst.wait_on(&fixture.simulation).iter().all(Result::is_ok));
    let took = fixture.simulation.now() - started;
    assert!(took < Duration::from_millis(300), "{took:?}");
}

#[test]
fn no_outcome_is_unknown_in_a_burst_of_tiny_commands_that_write_a_lot() {
    let cases = [(1, "", 1000.0), (3, "dgjmpsv", 1000.0), (3, "dgjmpsv", 20.0)];

    for ((count, splits, first_speed), earlier_commands) in cases.into_iter().flat_map(|case| [(case, 50), (case, 0)]) {
        let fixture = Fixture::start(count, splits, true);
        fixture.set_speed(100, 200.0);
        (0..earlier_commands).for_each(|number| _ = fixture.propose(number).wait_on(&fixture.simulation).unwrap());

        // A store may be fast until its buffers are full.
        fixture.set_speed(MIB, first_speed);
        let burst = futures_util::future::join_all((0..300).map(|number| fixture.propose(number)));
        let results = fixture.simulation.interrupt(burst, Duration::from_millis(100), || fixture.set_speed(MIB, 20.0));

        let case = format!("{count} nodes, {first_speed} MiB/s, {earlier_commands} earlier commands");
        results.iter().for_each(|result| assert_applied_or_overloaded(result, &case));
        assert!(results.iter().filter(|result| result.is_ok()).count() > 200);
    }
}

#[test]
fn the_responses_of_exactly_once_commands_fill_a_batch() {
    let Fixture { simulation, nodes, stores } = Fixture::start(1, "dgjmpsv", true);
    *stores[0].state() = State { bytes_per_command: 1, response: Some(vec![7; MIB].into()), ..State::default() };
    simulation.set_batch_cost(1, BatchCost { fixed: Duration::from_millis(1), ..BatchCost::default() });

    let propose = |key: &u8| nodes[0].propose_exactly_once(vec![*key], "x");
    let burst = futures_util::future::join_all(KEYS.repeat(2).iter().map(propose));
    assert!(burst.wait_on(&simulation).iter().all(Result::is_ok));

    let state = stores[0].state();
    assert_eq!(state.largest_commit, 4, "a commit had {} bytes of records", state.record_bytes_max);
}

#[test]
fn saturated_partitions_share_the_store_equally() {
    const CLIENTS_PER_PARTITION: usize = 40;

    for splits in ["dgjmpsv", "bcdefghijklmnopqrstuvwxyz"] {
        let fixture = Fixture::start(1, splits, true);
        fixture.set_speed(MIB, 40.0);
        fixture.propose(0).wait_on(&fixture.simulation).unwrap();

        let keys = format!("a{splits}").into_bytes();
        let propose = |at: usize| fixture.nodes[0].propose(vec![keys[at]], "x").map(move |result| (at, result));
        let mut requests: FuturesUnordered<_> =
            (0..keys.len()).flat_map(|at| [at; CLIENTS_PER_PARTITION]).map(propose).collect();
        let mut applied = vec![0; keys.len()];

        let end = fixture.simulation.now() + Duration::from_secs(8);
        fixture.simulation.wait_until("the end of the load", || {
            while let Some((at, result)) = requests.next().now_or_never().flatten() {
                assert_applied_or_overloaded(&result, splits);
                applied[at] += usize::from(result.is_ok());
                requests.push(propose(at));
            }
            fixture.simulation.now() >= end
        });

        // The store could have applied 320 commands.
        assert!(applied.iter().all(|count| *count >= 200 / keys.len()), "{applied:?}");
    }
}

#[test]
fn partitions_without_a_majority_do_not_keep_another_partition_from_the_store() {
    let fixture = Fixture::start(5, "bcdefghijklmno", true);
    let Fixture { simulation, nodes, .. } = &fixture;

    let propose = |key: &'static str| nodes[0].propose(key, "x");
    fixture.set_speed(MIB, 40.0);
    ["a", "d", "f", "k"].into_iter().for_each(|key| _ = propose(key).wait_on(simulation).unwrap());

    // The first node leads "a", "f" and "k" with the next two nodes, and now also "d" with the last two nodes.
    let group = nodes[0].status().wait_on(simulation).unwrap().partitions[3].descriptor.group();
    nodes[3].node().group(group).transfer_leadership(NodeId(1)).wait_on(simulation).unwrap();

    [2, 3].into_iter().for_each(|node| simulation.cut_off(node, true));
    let _stuck: Vec<_> = ["a", "f", "k"].repeat(20).into_iter().map(|key| propose(key).start()).collect();
    simulation.run_for(Duration::from_millis(10));

    // The store needs half a second for these commands.
    let started = simulation.now();
    let burst = futures_util::future::join_all(["d"; 20].map(propose));
    burst.wait_on(simulation).into_iter().for_each(|result| _ = result.unwrap());

    let took = simulation.now() - started;
    assert!(took < Duration::from_millis(950), "{took:?}");
    assert_eq!(nodes[0].leader_of(b"d"), Some(NodeId(1)));
}
