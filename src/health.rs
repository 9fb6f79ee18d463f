//! How a node is doing, for programs that export metrics or show a status: [`Node::health`]. What happens between two
//! looks is in [`Node::events`].

pub use raftyard_runtime::health::{
    ApplyHealth, CoreHealth, DiskHealth, GroupCounts, GroupProblem, PeerHealth, UnhealthyGroup, WriteLatency,
};

use crate::{Node, Statuses, Unavailable};
use raftyard_runtime::mail::Mail;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

/// How a node is doing. Its size depends on the numbers of cores and peers, not on that of groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The groups of all cores.
    pub groups: GroupCounts,
    /// The worst of those that need attention, worst first: at most [`UnhealthyGroup::NAMED_MAX`].
    pub unhealthy: Vec<UnhealthyGroup>,
    /// The other nodes, ordered by id. One counts as connected if it does for any core.
    pub peers: Vec<PeerHealth>,
    /// The state machines of all cores.
    pub apply: ApplyHealth,
    /// Each core, in order.
    pub cores: Vec<CoreHealth>,
}

/// The answer to [`Node::health`]. Await it on any executor, or call [`wait`](HealthQuery::wait).
#[must_use = "it is the answer"]
#[derive(Debug)]
pub struct HealthQuery(Statuses<CoreHealth>);

impl Node {
    /// How this node's groups, peers and disks are doing. Each core counts its groups, a thousand in a turn, while it
    /// goes on serving; no idle group is woken, and no message is sent. The answer also comes when a disk hangs or a log
    /// has failed. A group that moves to another core meanwhile may be counted twice or not at all.
    pub fn health(&self) -> HealthQuery {
        HealthQuery(Statuses::begin(self.mailboxes(), |reply| Mail::Health { reply }))
    }
}

impl HealthQuery {
    /// Blocks this thread until every core has answered. Don't call this on an executor or on a core.
    ///
    /// # Errors
    /// A core has ended, or is overloaded.
    pub fn wait(self) -> Result<Health, Unavailable> {
        self.0.wait().map(sum_up)
    }
}

impl Future for HealthQuery {
    type Output = Result<Health, Unavailable>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map_ok(sum_up)
    }
}

fn sum_up(cores: Vec<CoreHealth>) -> Health {
    let mut health = Health { cores, ..Health::default() };
    health.cores.sort_by_key(|core| core.load.core);
    for core in &health.cores {
        health.groups += core.groups;
        health.apply += core.apply;
        health.unhealthy.extend(&core.unhealthy);
        for peer in &core.peers {
            match health.peers.binary_search_by_key(&peer.node, |known| known.node) {
                Ok(place) => {
                    let sum = &mut health.peers[place];
                    sum.connected |= peer.connected;
                    sum.replicas += peer.replicas;
                    sum.replicas_down += peer.replicas_down;
                    sum.replicas_lagging += peer.replicas_lagging;
                    sum.replicas_stalled += peer.replicas_stalled;
                    sum.apply_lag_entries_max = sum.apply_lag_entries_max.max(peer.apply_lag_entries_max);
                }
                Err(place) => health.peers.insert(place, *peer),
            }
        }
    }
    health.unhealthy.sort_unstable();
    health.unhealthy.truncate(UnhealthyGroup::NAMED_MAX);
    health
}
