//! Health information for programs that export metrics or display a status.
//!
//! [`Node::health`] returns the current state. [`Node::events`] reports changes as they happen.

pub use raftyard_runtime::health::{
    ApplyHealth, CoreHealth, DiskHealth, GroupCounts, GroupProblem, PeerHealth, UnhealthyGroup, WriteLatency,
};

use crate::Node;
use crate::errors::Unavailable;
use crate::requests::Statuses;
use crate::settings::IoDriver;
use raftyard_runtime::request::Request;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A summary of a node's health. The size of the summary depends on the number of cores and peers, and not on the
/// number of groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The number of groups in each state, summed over all cores.
    pub groups: GroupCounts,
    /// Up to [`UnhealthyGroup::NAMED_MAX`] groups that need attention, with the most severe problem first.
    pub unhealthy: Vec<UnhealthyGroup>,
    /// The other nodes, ordered by id. A peer counts as connected if any of this node's cores is connected to it.
    pub peers: Vec<PeerHealth>,
    /// How well the state machines on all cores keep up with the committed entries.
    pub apply: ApplyHealth,
    /// The health of each core, ordered by core number.
    pub cores: Vec<CoreHealth>,
    /// The node's I/O driver, or `None` if the node runs in memory.
    pub io_driver: Option<IoDriver>,
}

/// The result of [`Node::health`]. Await it on any executor, or call [`wait`](HealthQuery::wait).
#[must_use = "await this, or call `wait`, to get the result"]
#[derive(Debug)]
pub struct HealthQuery {
    cores: Statuses<CoreHealth>,
    io_driver: Option<IoDriver>,
}

impl Node {
    /// Returns the health of this node's groups, peers and disks.
    ///
    /// Each core counts its groups in batches of about a thousand, and keeps serving between batches. The query wakes
    /// no idle groups and sends no network messages. The query completes even if a disk hangs or a write-ahead log has
    /// failed. A group that moves between cores during the query may be counted twice or not at all.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// let health = node.health().wait()?;
    /// assert_eq!((health.groups.led, health.groups.failed), (1, 0));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn health(&self) -> HealthQuery {
        let cores = Statuses::query(self.mailboxes(), |reply| Request::Health { reply });
        HealthQuery { cores, io_driver: self.io_driver() }
    }
}

impl HealthQuery {
    /// Blocks this thread until every core has replied. Do not call this on an async executor or on a core's thread.
    ///
    /// # Errors
    /// Returns an error if a core has stopped or is overloaded.
    pub fn wait(self) -> Result<Health, Unavailable> {
        self.cores.wait().map(|cores| summarize(cores, self.io_driver))
    }
}

impl Future for HealthQuery {
    type Output = Result<Health, Unavailable>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.cores).poll(context).map_ok(|cores| summarize(cores, self.io_driver))
    }
}

fn summarize(cores: Vec<CoreHealth>, io_driver: Option<IoDriver>) -> Health {
    let mut health = Health { cores, io_driver, ..Health::default() };
    health.cores.sort_by_key(|core| core.load.core);
    for core in &health.cores {
        health.groups += core.groups;
        health.apply += core.apply;
        health.unhealthy.extend(&core.unhealthy);
        for peer in &core.peers {
            match health.peers.binary_search_by_key(&peer.node, |known| known.node) {
                Ok(index) => {
                    let sum = &mut health.peers[index];
                    sum.connected |= peer.connected;
                    sum.replicas += peer.replicas;
                    sum.replicas_down += peer.replicas_down;
                    sum.replicas_lagging += peer.replicas_lagging;
                    sum.replicas_stalled += peer.replicas_stalled;
                    sum.apply_lag_entries_max = sum.apply_lag_entries_max.max(peer.apply_lag_entries_max);
                }
                Err(index) => health.peers.insert(index, *peer),
            }
        }
    }
    health.unhealthy.sort_unstable();
    health.unhealthy.truncate(UnhealthyGroup::NAMED_MAX);
    health
}
