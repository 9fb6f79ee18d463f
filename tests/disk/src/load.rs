//! Writer threads that continuously propose numbered values and follow the leaders. They record acknowledged values in the
//! ledger and count errors.

use crate::ledger::{Entry, Ledger};
use crate::nodes::Nodes;
use crate::value::{NUMBERS_PER_RUN, value_of};
use raftyard::errors::{NotProposed, ProposeError};
use raftyard::{GroupId, ReadMode};
use raftyard_testkit::{Rng, poll_within};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Number of writer threads, each with one proposal in flight.
const WRITERS: u64 = 16;
/// Delay before retrying a rejected proposal.
const BACK_OFF: Duration = Duration::from_millis(2);

/// A load that runs until the process ends.
pub(crate) struct Load {
    pub(crate) nodes: Nodes,
    ledger: Ledger,
    next: AtomicU64,
    /// Number of acknowledged writes per group, starting with group 1.
    acknowledged: Vec<AtomicU64>,
    /// Number of errors, by error name.
    errors: Mutex<BTreeMap<String, u64>>,
    /// Set once a writer has seen that the first node's log failed.
    failed: AtomicBool,
    /// Number of writes that were proposed after `failed` was set and that the first node still acknowledged.
    acknowledged_after: AtomicU64,
}

impl Load {
    /// Starts the writers. The groups must already exist.
    pub(crate) fn start(nodes: Nodes, ledger: Ledger, run: u64, seed: u64) -> Arc<Load> {
        let load = Arc::new(Load {
            acknowledged: nodes.groups().iter().map(|_| AtomicU64::new(0)).collect(),
            nodes,
            ledger,
            next: AtomicU64::new(run * NUMBERS_PER_RUN),
            errors: Mutex::default(),
            failed: AtomicBool::new(false),
            acknowledged_after: AtomicU64::new(0),
        });
        for writer in 0..WRITERS {
            let load = Arc::clone(&load);
            std::thread::spawn(move || load.write(Rng::new(seed.wrapping_mul(WRITERS).wrapping_add(writer))));
        }
        load
    }

    /// How many values were acknowledged in this run.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.iter().map(|count| count.load(Ordering::SeqCst)).sum()
    }

    /// How many values of a group were acknowledged in this run.
    pub(crate) fn acknowledged_in(&self, group: GroupId) -> u64 {
        self.acknowledged[group.0 as usize - 1].load(Ordering::SeqCst)
    }

    /// Whether the first node's log was seen to have failed.
    pub(crate) fn log_failed(&self) -> bool {
        self.failed.load(Ordering::SeqCst)
    }

    /// Number of writes that the first node acknowledged although they were proposed after its log was seen to have failed.
    pub(crate) fn acknowledged_after(&self) -> u64 {
        self.acknowledged_after.load(Ordering::SeqCst)
    }

    /// Counts the errors whose name contains `name`.
    pub(crate) fn error_count(&self, name: &str) -> u64 {
        let errors = self.errors.lock().expect("the lock is not poisoned");
        errors.iter().filter(|(response, _)| response.contains(name)).map(|(_, count)| count).sum()
    }

    /// Formats all errors with their counts.
    pub(crate) fn error_summary(&self) -> String {
        let errors = self.errors.lock().expect("the lock is not poisoned");
        let parts = errors.iter().map(|(response, count)| format!("{response}={count}")).collect::<Vec<_>>();
        if parts.is_empty() { "none".to_owned() } else { parts.join(" ") }
    }

    /// Polls until the condition holds. Returns the elapsed time, or `None` on timeout.
    pub(crate) fn wait_for(&self, within: Duration, mut holds: impl FnMut(&Load) -> bool) -> Option<Duration> {
        let started = Instant::now();
        poll_within(within, || holds(self).then(|| started.elapsed()))
    }

    /// Waits until each of the groups has acknowledged `more` additional writes.
    pub(crate) fn wait_for_more(&self, groups: &[GroupId], more: u64, within: Duration) -> Option<Duration> {
        let enough = groups.iter().map(|group| (*group, self.acknowledged_in(*group) + more)).collect::<Vec<_>>();
        self.wait_for(within, |load| enough.iter().all(|(group, enough)| load.acknowledged_in(*group) >= *enough))
    }

    /// Reads each group once on the first node. Returns the number of groups whose response covers all earlier acknowledged
    /// writes.
    pub(crate) fn read_all(&self) -> usize {
        let read = |group: &GroupId| {
            let before = self.acknowledged_in(*group);
            let response = self.nodes.group(0, *group).read(ReadMode::Index, "").wait();
            response.is_ok_and(|response| applied(&response.response) >= before)
        };
        self.nodes.groups().iter().filter(|group| read(group)).count()
    }

    fn write(&self, mut rng: Rng) {
        let groups = self.nodes.groups();
        loop {
            let group = groups[rng.index(groups.len())];
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let hosts = self.nodes.hosts_of(group);
            let mut node_index = rng.index(hosts);
            // Allow two attempts per host, because a host may be in the middle of taking over. Then move on to another group.
            for _ in 0..2 * hosts {
                match self.propose(node_index, group, number) {
                    Ok(()) => break,
                    // The value may still be applied, so its number must not be proposed again.
                    Err(ProposeError::Unknown(_)) => break,
                    Err(ProposeError::NotProposed(NotProposed::NotLeader { leader: Some(node) })) => {
                        node_index = node.0 as usize - 1;
                    }
                    Err(ProposeError::NotProposed(_)) => {
                        std::thread::sleep(BACK_OFF);
                        node_index = (node_index + 1) % hosts;
                    }
                }
            }
        }
    }

    fn propose(&self, node_index: usize, group: GroupId, number: u64) -> Result<(), ProposeError> {
        let after_failure = node_index == 0 && self.log_failed();
        match self.nodes.group(node_index, group).propose(value_of(group, number)).wait() {
            Ok(applied) => {
                let entry = Entry { group, number, index: applied.index };
                self.ledger.append(entry).expect("the ledger's disk is healthy");
                self.acknowledged[group.0 as usize - 1].fetch_add(1, Ordering::SeqCst);
                self.acknowledged_after.fetch_add(u64::from(after_failure), Ordering::SeqCst);
                Ok(())
            }
            Err(error) => {
                self.count(node_index, error);
                Err(error)
            }
        }
    }

    fn count(&self, node_index: usize, error: ProposeError) {
        if matches!(error, ProposeError::NotProposed(NotProposed::NotLeader { .. })) {
            return;
        }
        if node_index == 0 && format!("{error:?}").contains("WalFailed") {
            self.failed.store(true, Ordering::SeqCst);
        }
        *self.errors.lock().expect("the lock is not poisoned").entry(format!("{error:?}")).or_default() += 1;
    }
}

fn applied(response: &[u8]) -> u64 {
    response.first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}
