//! The clients and the operator of each node. They use only the public API, and die with their process.

use super::backups::PartialBackup;
use super::deletions::Deletions;
use super::executor::{Clock, Executor};
use super::history::{History, Started};
use super::life::Story;
use super::timing::{PADDED_QUERY, padding};
use super::{KEYS, node_spec};
use crate::shape::Shape;
use bytes::Bytes;
use futures_lite::FutureExt;
use raftyard_cluster::simulation::Environment;
use raftyard_cluster::{Cluster, Descriptor, OperationError, Problem, RequestError};
use raftyard_node::errors::Cause;
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_raft::{GroupId, Instant, NodeId};
use raftyard_testkit::Rng;
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// The reads of one in this many keys have large responses.
const KEYS_PER_LARGE_VALUE: u8 = 5;
const JOINT_POLLS_MAX: usize = 600;

/// The state that the tasks of all nodes share with the world.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) is_over: bool,
    pub(super) history: History,
    /// The number of clients of a heavy load that have not finished.
    pub(super) bulk_writers: usize,
    pub(super) has_range_requests: bool,
    pub(super) deletions: Deletions,
    /// It is alive while the latest deletion runs.
    pub(super) latest_deletion: Weak<()>,
    /// The node whose store corrupts its data.
    pub(super) victim: Option<usize>,
    /// The only node that an operator removes during the storm.
    pub(super) leaving: Option<NodeId>,
    /// The classes that were hit, each with a line for the trace.
    pub(super) events: Vec<(&'static str, String)>,
    /// The descriptors that splits have returned.
    pub(super) descriptors: Vec<Descriptor>,
    /// The partitions that are being split or merged, and should get a learner now.
    pub(super) learners_due: Vec<GroupId>,
    /// The pairs of nodes whose connections should break now.
    pub(super) resets_due: Vec<[NodeId; 2]>,
    pub(super) story: Story,
    /// The true time.
    pub(super) now: Instant,
    pub(super) session_timeout: Duration,
    /// A write with a request id, which the next client of any node repeats until this time.
    to_repeat: Option<(Started, Instant)>,
    /// The new writes that have a timeout, each with the time on its node's clock.
    pub(super) timed_writes: Vec<(Bytes, Instant, Duration)>,
    pub(super) cancelled_writes: Vec<Bytes>,
    /// The backup to restore, until a restore has succeeded. The clients wait for that.
    pub(super) backup: Option<Vec<u8>>,
    /// It is alive while the latest restore runs.
    pub(super) restores: Weak<()>,
    pub(super) partial_backup: Option<PartialBackup>,
    /// The replicas of a settled status.
    pub(super) settled: Vec<(NodeId, GroupId)>,
    pub(super) violation: Option<String>,
}

pub(super) struct Task {
    pub(super) cluster: Rc<Cluster>,
    pub(super) shared: Rc<RefCell<Shared>>,
    pub(super) clock: Arc<Clock>,
    pub(super) rng: Rng,
}

pub(super) fn spawn(
    executor: &mut Executor,
    cluster: &Rc<Cluster>,
    shared: &Rc<RefCell<Shared>>,
    shape: &Shape,
    rng: &mut Rng,
) {
    let clock = executor.environment();
    let mut task = || Task {
        cluster: Rc::clone(cluster),
        shared: Rc::clone(shared),
        clock: Arc::clone(&clock),
        rng: Rng::new(rng.next_u64()),
    };

    let clients = if shape.is_small || shared.borrow().story == Story::LostMajority { 1 } else { 2 };
    let operator_pause_max_micros = if shape.is_small { 1_500_000 } else { 500_000 };

    (0..clients).for_each(|_| executor.spawn(task().run_client()));
    executor.spawn(task().run_operator(shape.node_count() as u64, operator_pause_max_micros));
    executor.spawn(task().run_upkeep());

    if shared.borrow().has_range_requests {
        executor.spawn(task().scan_ranges());
        executor.spawn(task().delete_ranges());
        executor.spawn(task().refill_deletable_keys());
        executor.spawn(task().repartition_deletable_keys());
    }
}

impl Shared {
    /// Returns the write, and the class that its success hits.
    fn next_write_with_id(&mut self, key: u8) -> (Started, &'static str) {
        if let Some((started, _)) = self.to_repeat.take().filter(|(_, until)| self.now < *until) {
            return (started, "request id repeated");
        }

        // A jump of the leader's clock can end an epoch early, so the repetition must start well within `session_timeout`.
        let started = self.history.start(key, true);
        self.to_repeat = Some((started.clone(), self.now.after(self.session_timeout / 4)));
        (started, "partition written")
    }
}

impl Task {
    async fn run_client(mut self) {
        while self.pause(1_000, 80_000).await {
            let (key, is_write) = (self.any_key(), self.rng.chance(60));
            if self.shared.borrow().backup.is_some() {
                continue;
            }

            if is_write && self.rng.chance(15) {
                self.write_with_id(key).await;
            } else if is_write && self.rng.chance(8) {
                self.send_bad_command(key).await;
            } else if self.rng.chance(20) {
                self.request_impatiently(key, is_write).await;
            } else {
                self.request(key, is_write).await;
            }
        }
    }

    /// Starts a write with a request id, or repeats that of another client, which may still be in flight. The call may last
    /// much longer than `session_timeout`.
    async fn write_with_id(&mut self, key: u8) {
        let (started, class) = self.shared.borrow_mut().next_write_with_id(key);
        let write = started.write.clone().expect("the request is a write");

        match self.cluster.propose_with_id(write.clone(), vec![started.key], write).await {
            Ok(value) => {
                self.record(class, format!("{started:?}"));
                let result = self.shared.borrow_mut().history.finish(started, &value);
                self.check(result);
            }
            Err(error) if error.root_cause() == Cause::SessionExpired => {
                self.record("request id outlived", format!("{started:?}"))
            }
            Err(_) => {}
        }
    }

    /// Sends a request with a short timeout, and may cancel it even earlier.
    async fn request_impatiently(&mut self, key: u8, is_write: bool) {
        let longest = if self.rng.chance(30) { 3_000 } else { 500_000 };
        let timeout = self.rng.micros(10, longest);
        let patience = self.rng.micros(10, longest);

        let started = self.shared.borrow_mut().history.start(key, is_write);
        let timed = started.write.clone().map(|write| (write, Instant(0).after(self.clock.now()), timeout));
        self.shared.borrow_mut().timed_writes.extend(timed);

        let requests = self.cluster.with_timeout(timeout);
        let operation = match started.write.clone() {
            Some(write) if self.rng.chance(50) => requests.propose_exactly_once(vec![key], write),
            Some(write) => requests.propose(vec![key], write),
            None => requests.read(vec![key], ""),
        };
        let cancel = async {
            self.clock.sleep(patience).await;
            None
        };

        let line = format!("{started:?} with a timeout of {timeout:?}");
        match async { Some(operation.await) }.or(cancel).await {
            Some(result) => {
                if result.as_ref().is_err_and(|error| error.root_cause() == Cause::TimedOut) {
                    self.record("partition request expired", line);
                }
                self.finish(started, result);
            }
            None if patience > timeout => self.check(Err(format!("{line} has not ended at its deadline"))),
            None => {
                self.shared.borrow_mut().cancelled_writes.extend(started.write);
                self.record("partition request cancelled", line);
            }
        }
    }

    /// Returns whether the request has succeeded.
    pub(super) async fn request(&mut self, key: u8, is_write: bool) -> bool {
        let started = self.shared.borrow_mut().history.start(key, is_write);
        let result = match started.write.clone() {
            Some(write) if self.rng.chance(70) => self.cluster.propose_exactly_once(vec![key], write).await,
            Some(write) => self.cluster.propose(vec![key], write).await,
            None if key.is_multiple_of(KEYS_PER_LARGE_VALUE) => self.read_padded(key).await,
            None => self.cluster.read(vec![key], "").await,
        };

        self.finish(started, result)
    }

    /// Reads a value in a response that needs several frames.
    async fn read_padded(&self, key: u8) -> Result<Bytes, RequestError> {
        let response = self.cluster.read(vec![key], PADDED_QUERY).await?;
        let value = response.strip_suffix(&padding()[..]);

        self.check(value.map(drop).ok_or_else(|| "a large response is corrupt".to_owned()));
        Ok(response.slice_ref(value.unwrap_or_default()))
    }

    /// Returns whether the write has succeeded.
    pub(super) async fn write_exactly_once(&self, key: u8) -> bool {
        let started = self.shared.borrow_mut().history.start(key, true);
        let write = started.write.clone().expect("the request is a write");

        self.finish(started, self.cluster.propose_exactly_once(vec![key], write).await)
    }

    /// Records a result in the history, and returns whether it is a success.
    pub(super) fn finish(&self, started: Started, result: Result<Bytes, RequestError>) -> bool {
        let key = started.key;
        let is_write = started.write.is_some();
        let line = || format!("key {key}: {:?} returns {:?}", started.write, result.as_ref().map(|value| value.len()));
        match &result {
            Ok(_) => self.record(if is_write { "partition written" } else { "partition read" }, line()),
            Err(RequestError::Unknown(_)) => self.record("write outcome unknown", line()),
            Err(_) => {}
        }
        let mut shared = self.shared.borrow_mut();
        match &result {
            Ok(value) => shared.violation = shared.history.finish(started, value).err().or(shared.violation.take()),
            Err(RequestError::Unknown(_)) => {}
            Err(_) => shared.history.reject(started),
        }
        result.is_ok()
    }

    async fn run_operator(mut self, nodes: u64, pause_max_micros: u64) {
        while self.pause(20_000, pause_max_micros).await {
            // A restore would never get its ranges against so many splits and merges.
            if self.shared.borrow().backup.is_some() && self.rng.chance(95) {
                continue;
            }

            let (key, node) = (self.any_key(), NodeId(1 + self.rng.below(nodes)));
            let (left, right) = (self.cluster.route(&[key - 1]), self.cluster.route(&[key]));
            // The descriptors may become outdated meanwhile.
            if self.rng.chance(20) && !self.pause(1_000, 200_000).await {
                return;
            }
            let (class, result) = match (self.rng.below(100), left, right) {
                (0..70, Some(left), Some(right)) if left == right => ("split requested", self.split(&left, key).await),
                (0..80, Some(left), Some(right)) => {
                    ("merge requested", self.cluster.merge(&left, &right).await.map(drop))
                }
                (80..83, _, Some(partition)) => ("replica closed", self.close(&partition).await),
                (83..88, ..) => ("cluster node drained", self.cluster.drain_node(node).await),
                (88..90, ..) if nodes > 4 && self.shared.borrow().story != Story::LostMajority => {
                    let leaving = *self.shared.borrow_mut().leaving.get_or_insert(node);
                    ("cluster node removed", self.cluster.remove_node(leaving).await)
                }
                _ if node.0 > 3 => ("cluster node added", self.cluster.add_node(node_spec(node)).await),
                _ => ("cluster node added", self.cluster.activate_node(node).await),
            };
            let line = format!("{class} (key {key}, node {node}): {result:?}");
            match result {
                Ok(()) => self.record(class, line),
                Err(OperationError::Rejected(_)) => self.record("operation rejected", line),
                Err(_) => {}
            }
        }
    }

    async fn split(&mut self, partition: &Descriptor, key: u8) -> Result<(), OperationError> {
        self.wait_for_joint_change(partition).await;
        let mut reader = Task {
            cluster: Rc::clone(&self.cluster),
            shared: Rc::clone(&self.shared),
            clock: Arc::clone(&self.clock),
            rng: Rng::new(self.rng.next_u64()),
        };
        // The clients' reads would rarely meet the split that moves their key.
        let read = async {
            if reader.rng.chance(60) && reader.shared.borrow().backup.is_none() {
                reader.request(key, false).await;
            }
        };
        let split = futures_lite::future::zip(read, self.cluster.split(partition, vec![key]));
        let add_learner = async {
            if self.rng.chance(25) && self.pause(100, 8_000).await {
                self.shared.borrow_mut().learners_due.push(partition.group());
            }
        };
        let (left, right) = futures_lite::future::zip(split, add_learner).await.0.1?;
        self.shared.borrow_mut().descriptors.extend([left, right]);
        Ok(())
    }

    /// If this node leads a partition that is moving, waits for the short time in which its configuration is joint.
    async fn wait_for_joint_change(&self, partition: &Descriptor) {
        let handle = self.cluster.node().group(partition.group());
        let is_moving =
            |status: GroupStatus| status.role == RoleName::Leader && status.configuration.learners().next().is_some();
        for _ in 0..JOINT_POLLS_MAX {
            if !handle.status().await.is_ok_and(is_moving) {
                return;
            }
            self.clock.sleep(Duration::from_micros(500)).await;
        }
    }

    async fn close(&self, partition: &Descriptor) -> Result<(), OperationError> {
        self.cluster
            .node()
            .close_group(partition.group())
            .await
            .map_err(|error| RequestError::Failed(Problem::new(error.root_cause(), error)).into())
    }

    pub(super) fn any_key(&mut self) -> u8 {
        1 + self.rng.below(KEYS.into()) as u8
    }

    /// Returns whether the storm continues.
    pub(super) async fn pause(&mut self, min_micros: u64, max_micros: u64) -> bool {
        self.clock.sleep(self.rng.micros(min_micros, max_micros)).await;
        !self.shared.borrow().is_over
    }

    pub(super) fn record(&self, class: &'static str, line: String) {
        self.shared.borrow_mut().events.push((class, format!("node {}: {line}", self.cluster.node().id())));
    }
}
