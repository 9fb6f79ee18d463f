//! Decides whether this node is live and ready. This part does no work until the first probe arrives.
//!
//! A voter has *caught up* when a read barrier has succeeded on it, because it has then applied everything that its
//! group had committed when this node started. A replica that knows no leader proves nothing, because the leader may
//! only not have reached it yet. The node therefore asks its peers which groups they lead.

use super::client::CatalogClient;
use super::conflicts::Conflicts;
use super::survey::groups_led_by;
use crate::addresses::Addresses;
use crate::catalog::CATALOG;
use crate::context::NodeContext;
use crate::erased::concurrent::join_all;
use crate::local::Storage;
use crate::lock::lock;
use crate::router::{Membership, MembershipTracker, Network, NodeViews};
use crate::vitals::NodeCondition;
use futures_lite::future::or;
use futures_util::future::join;
use raftyard_node::errors::{CallError, NotHandled, Unavailable};
use raftyard_node::service::{Conflict, Refusal};
use raftyard_node::{Configuration, GroupId, Node, NodeId, ReadMode};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long a probe waits for a result. Kubernetes gives up after one second by default.
const PATIENCE: Duration = Duration::from_millis(500);
/// A node is not ready while a core or a write to its log has hung for this long.
const UNREADY_AFTER: Duration = Duration::from_secs(10);
/// A node needs a restart when a core has hung for this long.
const DEAD_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of read barriers in flight.
const BARRIERS_MAX: usize = 256;

pub(crate) struct Probes {
    context: NodeContext,
    node: Arc<Node>,
    network: Arc<Network>,
    membership: Arc<MembershipTracker>,
    storage: Storage,
    catalog: Arc<CatalogClient>,
    addresses: Arc<Addresses>,
    conflicts: Arc<Conflicts>,
    /// A message starts a query of the cores.
    wants_health: (flume::Sender<()>, flume::Receiver<()>),
    /// The first message starts to track whether the node has caught up.
    wants_progress: (flume::Sender<()>, flume::Receiver<()>),
    state: Mutex<State>,
}

struct State {
    /// When the oldest probe arrived to which the cores have not replied.
    asked_at: Option<Duration>,
    cores: Result<(), Reason>,
    progress: Result<(), Reason>,
}

/// Why a probe fails. The text never quotes the store, because a probe needs no token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Reason {
    #[error("{0}")]
    NoMember(String),
    #[error("a core or the background work has stopped; restart the node")]
    Stopped,
    #[error("a core or the background work does not respond")]
    Unresponsive,
    #[error("the log has failed; check its disk, and restart the node")]
    LogFailed,
    #[error("a write to the log does not complete; check its disk")]
    LogHangs,
    #[error("the store is {0}; see the node's log")]
    Store(NodeCondition),
    #[error("the node is starting, and is looking for the leaders of its partitions")]
    Starting,
    #[error("the node is catching up with the leaders of its partitions")]
    Behind,
    #[error("node {0} is running but does not reply; check its load, and that it can reach this node's address")]
    NoReply(NodeId),
}

impl Probes {
    pub(super) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        addresses: &Arc<Addresses>,
        conflicts: &Arc<Conflicts>,
    ) -> Probes {
        Probes {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            network: Arc::clone(&views.network),
            membership: Arc::clone(&views.membership),
            storage: views.storage.clone(),
            catalog: Arc::clone(catalog),
            addresses: Arc::clone(addresses),
            conflicts: Arc::clone(conflicts),
            wants_health: flume::bounded(1),
            wants_progress: flume::bounded(1),
            state: Mutex::new(State { asked_at: None, cores: Ok(()), progress: Err(Reason::Starting) }),
        }
    }

    pub(super) async fn run(&self) {
        join(self.serve_health_queries(), self.track_progress()).await;
    }

    /// Fails only if a restart of this node can help, so never because of other nodes or of its membership.
    pub(crate) async fn check_live(&self) -> Result<(), Reason> {
        if self.membership.state() == Membership::Stopped {
            return Err(Reason::Stopped);
        }

        self.refresh(|state| state.asked_at.is_none()).await;
        match self.check_cores(DEAD_AFTER) {
            Err(Reason::LogHangs) => Ok(()),
            result => result,
        }
    }

    pub(crate) async fn check_ready(&self) -> Result<(), Reason> {
        // If the channel is full, the tracking has already been requested.
        let _ = self.wants_progress.0.try_send(());
        self.check_membership()?;

        self.refresh(|state| state.asked_at.is_none() && state.progress.is_ok()).await;
        self.check_membership()?;
        self.check_cores(UNREADY_AFTER)?;

        let (condition, _) = self.storage.monitor().condition(self.context.poll_interval());
        if !condition.is_working() {
            return Err(Reason::Store(condition));
        }
        lock(&self.state).progress.clone()
    }

    /// Queries the cores, and waits briefly for a condition.
    async fn refresh(&self, is_done: fn(&State) -> bool) {
        lock(&self.state).asked_at.get_or_insert(self.context.now());
        // If the channel is full, a query is already due.
        let _ = self.wants_health.0.try_send(());

        let mut backoff = self.context.backoff(PATIENCE);
        while !is_done(&lock(&self.state)) && backoff.pause().await {}
    }

    fn check_cores(&self, silence_max: Duration) -> Result<(), Reason> {
        let state = lock(&self.state);

        if state.asked_at.is_some_and(|at| self.context.now().saturating_sub(at) >= silence_max) {
            return Err(Reason::Unresponsive);
        }
        state.cores.clone()
    }

    fn check_membership(&self) -> Result<(), Reason> {
        let own = self.context.node_id();
        let is_listed = self.catalog.view().head.as_ref().is_some_and(|head| head.nodes.contains_key(&own));
        let rejection = || self.conflicts.reused_id_rejection_by(|node| !self.addresses.has_vanished(node));

        let reason = match (self.membership.permanent_failure(), self.membership.state()) {
            (Some(problem), _) => Some(problem.details),
            (None, Membership::Waiting(reason)) => Some(reason),
            (None, _) if is_listed && self.catalog.is_current() => None,
            // A node that was removed while it was down learns that only from the rejections of its peers.
            (None, _) if is_listed => rejection(),
            (None, _) => Some(rejection().unwrap_or_else(|| {
                format!("node {own} has not found itself in the catalog of a cluster; run `add` on a member")
            })),
        };
        reason.map_or(Ok(()), |reason| Err(Reason::NoMember(reason)))
    }

    /// One query is in flight at a time, so probes do not pile up at a core that hangs.
    async fn serve_health_queries(&self) {
        while self.wants_health.1.recv_async().await.is_ok() {
            let cores = match self.node.health().await {
                Ok(health) if health.cores.iter().any(|core| core.disk.failure.is_some()) => Err(Reason::LogFailed),
                Ok(health) if health.cores.iter().any(|core| core.disk.pending_for >= UNREADY_AFTER) => {
                    Err(Reason::LogHangs)
                }
                Ok(_) => Ok(()),
                // A core with a full mailbox may be busy or hung, so only a later reply decides.
                Err(Unavailable::Overloaded(_)) => continue,
                Err(_) => Err(Reason::Stopped),
            };

            let mut state = lock(&self.state);
            state.asked_at = None;
            state.cores = cores;
        }
    }

    /// Returns when all voters have caught up. Until then, a group that gets a leader can make the node unready again.
    async fn track_progress(&self) {
        let _ = self.wants_progress.1.recv_async().await;
        let mut caught_up = BTreeSet::new();

        loop {
            let has_read_catalog = self.catalog.view().complete_at.is_some();

            if self.check_membership().is_ok()
                && let Some(mut groups) = self.voter_groups().await
            {
                groups.retain(|group| !caught_up.contains(group));
                self.pass_barriers(&groups, &mut caught_up).await;
                groups.retain(|group| !caught_up.contains(group));

                if groups.is_empty() && has_read_catalog {
                    lock(&self.state).progress = Ok(());
                    return;
                }

                // Only the catalog lists the replicas that this node has lost, so every node depends on its leader.
                groups.extend((!has_read_catalog).then_some(CATALOG));
                let progress = self.check_leaderless(&groups).await;
                lock(&self.state).progress = progress;
            }

            self.context.sleep(self.context.poll_interval()).await;
        }
    }

    /// Returns the groups that count on this node for their majority, or `None` if the cores cannot be queried now.
    async fn voter_groups(&self) -> Option<Vec<GroupId>> {
        let own = self.context.node_id();
        let votes = |members: &Configuration| members.voters().any(|voter| voter.node == own);

        if self.catalog.view().complete_at.is_none() {
            let statuses = self.node.statuses().await.ok()?;
            return Some(statuses.iter().filter(|own| votes(&own.configuration)).map(|own| own.group).collect());
        }

        let view = self.catalog.view();
        let partitions = view.entries.values().map(|entry| (entry.descriptor.group, &entry.members));
        let groups = partitions.chain(view.head.iter().map(|head| (CATALOG, &head.members)));
        Some(groups.filter(|(_, members)| votes(&members.configuration)).map(|(group, _)| group).collect())
    }

    async fn pass_barriers(&self, groups: &[GroupId], caught_up: &mut BTreeSet<GroupId>) {
        let barriers = async {
            for chunk in groups.chunks(BARRIERS_MAX) {
                let reads = chunk.iter().map(|group| self.node.group(*group).read_barrier(ReadMode::Follower));
                let results = join_all(reads).await;

                caught_up.extend(chunk.iter().zip(results).filter(|(_, read)| read.is_ok()).map(|(group, _)| *group));
            }
        };

        // A replica without a leader fails its barrier at once, so a barrier that takes long has a backlog to wait for.
        let report_backlog = async {
            self.context.sleep(self.context.poll_interval()).await;
            lock(&self.state).progress = Err(Reason::Behind);
            std::future::pending().await
        };
        or(barriers, report_backlog).await;
    }

    /// Checks that no node that this node can reach leads one of these groups.
    async fn check_leaderless(&self, groups: &[GroupId]) -> Result<(), Reason> {
        let groups: BTreeSet<_> = groups.iter().collect();
        let nodes: Vec<NodeId> = self.catalog.view().head.iter().flat_map(|head| head.nodes.keys()).copied().collect();
        let replies = join_all(nodes.iter().map(|node| groups_led_by(&self.network, *node))).await;

        for (node, reply) in nodes.into_iter().zip(replies) {
            match reply {
                Ok(led) if led.iter().any(|group| groups.contains(group)) => return Err(Reason::Behind),
                // The peer runs, and may lead. It is overloaded, or its DNS still has an earlier address of this node.
                Err(CallError::NoReply(_) | CallError::NotHandled(NotHandled::QueueFull { .. })) => {
                    return Err(Reason::NoReply(node));
                }
                Err(_) => self.check_handshake(node)?,
                Ok(_) => {}
            }
        }
        Ok(())
    }

    /// A peer that rejects this node's connections is running, so it must not count as a peer that leads nothing.
    fn check_handshake(&self, node: NodeId) -> Result<(), Reason> {
        if self.addresses.has_vanished(node) {
            return Ok(());
        }

        match self.membership.conflicts().remove(&node) {
            Some(Conflict::RejectedByPeer(Refusal::Unconfirmed)) => Err(Reason::NoReply(node)),
            // If the catalog's leader accepts this node, the peer is the misplaced node.
            Some(Conflict::Identity(_) | Conflict::RejectedByPeer(Refusal::Cluster(_) | Refusal::Duplicate))
                if !self.catalog.is_current() =>
            {
                self.conflicts.explain_handshake(node).map_or(Ok(()), |reason| Err(Reason::NoMember(reason)))
            }
            _ => Ok(()),
        }
    }
}
