//! Checks that reads are linearizable: a read sees every entry that was committed on any replica when the read started.

use super::events::{Event, Totals};
use crate::harness::cluster::Cluster;
use raftyard_raft::{LogIndex, ReadError, ReadState, ReadTicket, Role};

/// Maximum number of reads that are tracked at a time.
const READS_MAX: usize = 12;

/// A read that is waiting for its read index.
#[derive(Debug)]
struct Read {
    at: usize,
    ticket: ReadTicket,
    /// The highest index that was committed on any replica when the read started.
    committed: LogIndex,
    on_leader: bool,
}

/// All pending reads.
#[derive(Debug, Default)]
pub(crate) struct Reads(Vec<Read>);

impl Reads {
    /// Starts a read at a replica, which may reject it.
    pub(crate) fn begin(&mut self, cluster: &mut Cluster, at: usize) {
        let (now, committed) = (cluster.time(at), committed(cluster));
        let Some(raft) = cluster.raft(at).filter(|_| self.0.len() < READS_MAX) else { return };
        let on_leader = raft.role() == Role::Leader;
        if let Ok(ticket) = raft.read_index(now) {
            self.0.push(Read { at, ticket, committed, on_leader });
        }
    }

    /// Drops the reads of a replica that has crashed.
    pub(crate) fn forget(&mut self, at: usize) {
        self.0.retain(|read| read.at != at);
    }

    /// Checks the reads that have completed.
    pub(crate) fn check(&mut self, cluster: &Cluster, totals: &mut Totals) {
        self.0.retain(|read| {
            let raft = cluster.replica(read.at).raft.as_ref().expect("its reads are forgotten when it goes down");
            match raft.read_state(&read.ticket) {
                ReadState::Waiting => return true,
                ReadState::Lost => totals.add(Event::ReadLost, 1),
                ReadState::Ready(index) => {
                    assert!(index >= read.committed, "a stale read: it may be served at {index}, {read:?}");
                    totals.add(if read.on_leader { Event::ReadOnLeader } else { Event::ReadOnFollower }, 1);
                }
            }
            false
        });
    }

    /// Whether a read at `at` still waits.
    pub(crate) fn waits(&self, at: usize) -> bool {
        self.0.iter().any(|read| read.at == at)
    }
}

/// Tries a lease read at every leader, and checks that each successful read sees all committed entries. This runs after every
/// step. Returns the leaders that hold a lease.
pub(crate) fn by_lease(cluster: &Cluster, totals: &mut Totals) -> Vec<usize> {
    let mut holders = Vec::new();
    for id in cluster.ids() {
        let Some(raft) = cluster.replica(id).raft.as_ref().filter(|raft| raft.role() == Role::Leader) else { continue };
        match raft.lease_read(cluster.time(id)) {
            Ok(index) => {
                assert!(index >= committed(cluster), "{id} reads at {index} with an invalid lease");
                totals.add(Event::LeaseRead, 1);
                holders.push(id);
            }
            Err(ReadError::NoLease) => totals.add(Event::LeaseRejected, 1),
            Err(_) => {}
        }
    }
    holders
}

/// The highest index known to be committed anywhere.
fn committed(cluster: &Cluster) -> LogIndex {
    LogIndex(cluster.invariants.committed.len() as u64)
}
