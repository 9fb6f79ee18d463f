//! The campaign's client threads. They propose continuously, follow the leaders and record each outcome. They keep running
//! while nodes are killed and restarted.

use super::connection::Connection;
use raftyard::GroupId;
use raftyard::entries::LogIndex;
use raftyard_bench::verify::{Operation, OperationId, Outcome};
use raftyard_testkit::Rng;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Number of client threads, each with one operation in flight.
const WORKERS: u64 = 16;
/// Delay before a retry when the node is unreachable, knows no leader or rejects the proposal.
const BACK_OFF: Duration = Duration::from_millis(5);
/// A client abandons an operation that no node accepts within this time. Otherwise all clients would end up waiting for the
/// same unavailable groups.
const RETRY_TIMEOUT: Duration = Duration::from_millis(30);

/// State shared by all clients of a cluster: the outcomes of their operations and the presumed leaders.
pub(crate) struct History {
    pub(crate) groups: u64,
    control: Vec<SocketAddr>,
    operations: Mutex<Vec<Operation>>,
    acknowledged: AtomicU64,
    /// For each group, the index of the node to try first.
    leaders: Vec<AtomicUsize>,
}

impl History {
    pub(crate) fn new(groups: u64, control: Vec<SocketAddr>) -> Arc<History> {
        let leaders = (0..groups).map(|_| AtomicUsize::new(0)).collect();
        Arc::new(History { groups, control, operations: Mutex::default(), acknowledged: AtomicU64::new(0), leaders })
    }

    /// How many operations were acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Returns all operations issued so far, indexed by id.
    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.operations.lock().expect("the lock is not poisoned").clone()
    }

    /// Whether a group acknowledges an operation.
    pub(crate) fn serves(&self, group: GroupId) -> bool {
        let started = Instant::now();
        matches!(
            Client::new(self).run_operation(group, &|| started.elapsed() > RETRY_TIMEOUT),
            Outcome::Acknowledged(_)
        )
    }

    fn issue(&self, group: GroupId) -> OperationId {
        let mut operations = self.operations.lock().expect("the lock is not poisoned");
        operations.push(Operation { group, outcome: Outcome::Unanswered });
        OperationId(operations.len() as u64 - 1)
    }

    fn complete(&self, id: OperationId, outcome: Outcome) {
        self.operations.lock().expect("the lock is not poisoned")[id.0 as usize].outcome = outcome;
        if matches!(outcome, Outcome::Acknowledged(_)) {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Load that runs until it is stopped.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<()>>,
}

impl Load {
    pub(crate) fn start(history: &Arc<History>, seed: u64) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let worker = |number| {
            let (history, stop) = (Arc::clone(history), Arc::clone(&stop));
            std::thread::spawn(move || {
                let mut rng = Rng::new(seed.wrapping_mul(WORKERS).wrapping_add(number));
                let mut client = Client::new(&history);
                while !stop.load(Ordering::Relaxed) {
                    let group = GroupId(rng.below(history.groups) + 1);
                    let started = Instant::now();
                    client.run_operation(group, &|| stop.load(Ordering::Relaxed) || started.elapsed() > RETRY_TIMEOUT);
                }
            })
        };
        Load { workers: (0..WORKERS).map(worker).collect(), stop }
    }

    /// Stops the load and waits for the operations in flight.
    pub(crate) fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for worker in self.workers {
            worker.join().expect("a worker doesn't panic");
        }
    }
}

/// A client with at most one connection to each node.
pub(crate) struct Client<'a> {
    history: &'a History,
    connections: Vec<Option<Connection>>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(history: &'a History) -> Client<'a> {
        Client { history, connections: history.control.iter().map(|_| None).collect() }
    }

    /// Retries one operation until it is acknowledged or its outcome is unknown. `should_give_up` ends the retries only while the
    /// operation has definitely not been proposed.
    pub(crate) fn run_operation(&mut self, group: GroupId, should_give_up: &dyn Fn() -> bool) -> Outcome {
        let id = self.history.issue(group);
        let outcome = loop {
            match self.attempt(group, id) {
                Some(outcome) => break outcome,
                None if should_give_up() => break Outcome::NotProposed,
                None => {}
            }
        };
        self.history.complete(id, outcome);
        outcome
    }

    /// Returns `None` if the operation was definitely not proposed. In that case it updates the presumed leader for the next
    /// attempt.
    fn attempt(&mut self, group: GroupId, id: OperationId) -> Option<Outcome> {
        let leader = &self.history.leaders[group.0 as usize - 1];
        let target = leader.load(Ordering::Relaxed);
        let next_node = (target + 1) % self.connections.len();
        if self.connections[target].is_none() {
            self.connections[target] = Connection::open(self.history.control[target]).ok();
        }
        let Some(connection) = self.connections[target].as_mut() else {
            leader.store(next_node, Ordering::Relaxed);
            std::thread::sleep(BACK_OFF);
            return None;
        };
        let Ok(response) = connection.call(&format!("propose {group} {}", id.0)) else {
            // The node was killed with the request in flight, so it may have proposed the operation.
            self.connections[target] = None;
            return Some(Outcome::Unknown);
        };
        let (kind, rest) = response.split_once(' ').unwrap_or((&response, ""));
        match kind {
            "applied" => Some(Outcome::Acknowledged(LogIndex(rest.parse().expect("an index")))),
            "unknown" => Some(Outcome::Unknown),
            "redirect" => {
                let node = rest.parse::<usize>().expect("a node");
                if node == 0 || node == target + 1 {
                    leader.store(next_node, Ordering::Relaxed);
                    std::thread::sleep(BACK_OFF);
                } else {
                    leader.store(node - 1, Ordering::Relaxed);
                }
                None
            }
            "rejected" => {
                leader.store(next_node, Ordering::Relaxed);
                std::thread::sleep(BACK_OFF);
                None
            }
            _ => panic!("node {} returned {response}", target + 1),
        }
    }
}
