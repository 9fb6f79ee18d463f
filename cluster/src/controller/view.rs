//! This node's copy of the catalog, and its requests to the catalog. Partitions keep serving while the copy is outdated.

use super::calls::{Changes, Message, PollReply};
use super::coordinator::Contacts;
use super::presync::sync_and_split;
use crate::catalog::{CATALOG, Command, Entry, Head, NodeState, Report, Usage};
use crate::codec::{decode, encode};
use crate::config::ClusterConfig;
use crate::error::{OperationError, Rejection, RequestError};
use crate::lock;
use crate::partition::{Members, Record};
use crate::range::Descriptor;
use crate::range_map::{RangeMap, Versioned};
use crate::router::{Membership, Payload, Router, uncertain};
use bytes::Bytes;
use futures_lite::FutureExt;
use raftyard_node::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

/// A node counts as alive, and its copy as current, for this many poll intervals after a poll.
pub(crate) const FRESH_FOR: u32 = 8;
/// The number of poll intervals after which a follower reports what its leader has not.
const FOLLOWERS_REPORT_AFTER: u32 = 2;
/// Requests that miss their partition cause at most this many additional polls per interval.
const REFRESHES_MAX: u32 = 25;
/// A node collects reports for the poll interval divided by this number before it sends them.
const REPORT_DELAY_DIVISOR: u32 = 25;
/// Maximum number of groups for which a node fills new replicas at a time.
const FILLS_MAX: usize = 8;
/// The number of group ids that a node reserves at a time, so that most splits do not wait for the catalog.
const IDS_PER_ALLOCATION: u32 = 64;

/// The addresses of the nodes, for the node's resolver.
pub(crate) type Addresses = Arc<RwLock<BTreeMap<NodeId, SocketAddr>>>;

/// Connects a node to the catalog.
pub(crate) struct ClusterLink {
    pub(crate) router: Arc<Router>,
    pub(crate) config: ClusterConfig,
    /// The size at which a list of entries is continued in another message.
    pub(super) message_bytes: usize,
    addresses: Addresses,
    /// The address at which this node listens, until it has been compared with the address that the cluster has for this node.
    unchecked_listen: Mutex<Option<SocketAddr>>,
    view: Mutex<View>,
    pub(super) contacts: Mutex<Contacts>,
    reports: Mutex<BTreeMap<GroupId, Report>>,
    has_reports: (flume::Sender<()>, flume::Receiver<()>),
    ids: Mutex<Range<u64>>,
}

#[derive(Debug, Default)]
pub(crate) struct View {
    /// `None` until the node has reached the catalog for the first time.
    pub(crate) head: Option<Head>,
    pub(crate) entries: RangeMap<Entry>,
    /// The copy has all changes up to this version.
    pub(crate) version: u64,
    /// When the last poll that left nothing to fetch was sent.
    pub(crate) complete_at: Option<Duration>,
    pub(crate) alive: Vec<NodeId>,
    pub(crate) replicas_missing: BTreeMap<NodeId, usize>,
    /// The groups whose replica on this node has failed, and those that have a voter here whose replica or data is absent.
    pub(super) missing: BTreeSet<GroupId>,
    /// The groups led by this node in which a learner is catching up.
    pub(super) filling: BTreeSet<GroupId>,
}

/// What the catalog says about a group.
pub(super) enum Placement {
    Listed {
        members: Members,
        wanted: Vec<NodeId>,
    },
    /// The group was merged away, or has not been reported yet.
    Unlisted,
    /// This node has not read the catalog since it started.
    Unknown,
}

impl Placement {
    pub(super) fn has_voter_on(&self, node: NodeId) -> bool {
        matches!(self, Placement::Listed { members, .. } if members.configuration.voters().any(|voter| voter.node == node))
    }
}

impl View {
    pub(super) fn has_capacity_to_fill(&self) -> bool {
        self.filling.len() < FILLS_MAX
    }
}

impl ClusterLink {
    pub(crate) fn new(
        router: Arc<Router>,
        config: ClusterConfig,
        entry_bytes_max: usize,
        addresses: Addresses,
        head: Option<Head>,
    ) -> ClusterLink {
        if head.as_ref().is_some_and(|head| head.removed.contains(&router.local.own)) {
            *lock(&router.membership) = Membership::Removed;
        }
        ClusterLink {
            router,
            config,
            message_bytes: (entry_bytes_max / 4).min(256 << 10),
            addresses,
            unchecked_listen: Mutex::default(),
            view: Mutex::new(View { head, ..View::default() }),
            contacts: Mutex::default(),
            reports: Mutex::default(),
            has_reports: flume::bounded(1),
            ids: Mutex::default(),
        }
    }

    pub(crate) fn view(&self) -> MutexGuard<'_, View> {
        lock(&self.view)
    }

    pub(super) fn placement(&self, group: GroupId) -> Placement {
        let view = self.view();
        match (view.head.as_ref().filter(|_| view.complete_at.is_some()), view.entries.get(group)) {
            (None, _) => Placement::Unknown,
            (Some(head), _) if group == CATALOG => {
                Placement::Listed { members: head.members.clone(), wanted: head.wanted.clone() }
            }
            (_, Some(entry)) => Placement::Listed { members: entry.members.clone(), wanted: entry.wanted.clone() },
            (_, None) => Placement::Unlisted,
        }
    }

    /// Whether the copy is recent enough to move replicas by. An old copy would undo the moves of an earlier leader.
    pub(super) fn is_current(&self) -> bool {
        let age = self.view().complete_at.map(|at| self.router.environment.now().saturating_sub(at));
        age.is_some_and(|age| age <= self.router.config.poll_interval * FRESH_FOR)
    }

    /// Proposes a command to the catalog, and returns its result.
    pub(crate) async fn command(&self, command: &Command, timeout: Duration) -> Result<u64, OperationError> {
        let (nodes, command) = (self.catalog_nodes(), encode(command));
        let mut attempts = self.router.attempts(timeout, true);
        let sent = attempts.send(
            |routes| Some(routes.destination(CATALOG, Arc::clone(&nodes))),
            |_| Payload::Propose(command.clone()),
        );
        let result: Result<u64, Rejection> =
            decode(&sent.await?).map_err(|error| RequestError::Unknown(error.to_string()))?;
        self.router.request_refresh();
        match result {
            Err(rejection) if attempts.may_be_applied => Err(uncertain(&rejection)),
            result => Ok(result?),
        }
    }

    /// Waits until `check` returns a value for this node's copy. Returns `None` early if the node stops or is removed.
    pub(crate) async fn wait_for<T>(&self, timeout: Duration, mut check: impl FnMut(&View) -> Option<T>) -> Option<T> {
        let mut backoff = self.router.backoff(timeout);
        loop {
            let found = check(&self.view());
            if found.is_some() || self.router.permanent_failure().is_some() {
                return found;
            }
            self.router.request_refresh();
            if !backoff.pause().await {
                return None;
            }
        }
    }

    /// Splits a partition under a new id.
    pub(crate) async fn split(
        &self,
        parent: &Descriptor,
        key: &Bytes,
    ) -> Result<(Descriptor, Descriptor), OperationError> {
        let reserved = lock(&self.ids).next();
        let child = match reserved {
            Some(id) => id,
            None => {
                let allocated =
                    self.command(&Command::Allocate(IDS_PER_ALLOCATION), self.router.config.request_timeout).await;
                let first = allocated.map_err(|error| {
                    self.router.unavailable_or_failed(&format!("the catalog has not allocated an id: {error}"))
                })?;
                *lock(&self.ids) = first + 1..first + u64::from(IDS_PER_ALLOCATION);
                first
            }
        };
        sync_and_split(&self.router, parent, key, GroupId(child)).await
    }

    /// Reports a local partition that is newer than its entry. Returns whether the catalog is known to be up to date.
    pub(super) fn report_if_newer(&self, group: GroupId, waited: Duration) -> bool {
        let Some(hosted) = self.router.local.hosted(group) else { return true };
        let version = (hosted.record.descriptor.generation, hosted.record.members.index);
        let view = self.view();
        let (is_known, has_read) =
            (view.entries.get(group).is_some_and(|entry| entry.version() >= version), view.complete_at.is_some());
        drop(view);
        let is_due = self.router.local.activities().get(group).leads
            || waited >= self.router.config.poll_interval * FOLLOWERS_REPORT_AFTER;
        if !is_known && has_read && is_due {
            self.report(&hosted.record, None);
        }
        is_known
    }

    pub(super) fn report(&self, record: &Record, usage: Option<Usage>) {
        let mut reports = lock(&self.reports);
        let mut report = Report { descriptor: record.descriptor.clone(), members: record.members.clone(), usage };
        if let Some(queued) = reports.get(&record.group()) {
            report.inherit_usage(queued);
        }
        reports.insert(record.group(), report);
        let _ = self.has_reports.0.try_send(());
    }

    /// Whether a change in size or load is worth a report.
    pub(super) fn differ(&self, old: Usage, new: Usage) -> bool {
        let ClusterConfig { split_bytes, merge_bytes, split_load, .. } = self.config;
        let differs = |old: u64, new: u64, floor: u64| old.abs_diff(new) > floor.max(old / 4);
        let has_crossed = |limit: u64| (old.bytes > limit) != (new.bytes > limit);
        let bytes_floor = if merge_bytes > 0 { merge_bytes / 8 } else { split_bytes / 64 };
        differs(old.bytes, new.bytes, bytes_floor)
            || differs(old.load, new.load, split_load / 16)
            || has_crossed(split_bytes)
    }

    pub(super) async fn send_reports(&self) {
        while self.has_reports.1.recv_async().await.is_ok() {
            // After a split, the catalog's writes then usually follow the child's election instead of delaying it.
            self.router.environment.sleep(self.router.config.poll_interval / REPORT_DELAY_DIVISOR).await;
            loop {
                let batch =
                    take_message(self.message_bytes, || lock(&self.reports).pop_first().map(|(_, report)| report));
                if batch.is_empty() {
                    break;
                }
                if self
                    .command(&Command::Report(batch.clone()), self.router.config.poll_interval * FRESH_FOR)
                    .await
                    .is_err()
                {
                    for report in batch {
                        lock(&self.reports)
                            .entry(report.descriptor.group)
                            .and_modify(|newer| newer.inherit_usage(&report))
                            .or_insert(report);
                    }
                    self.router.environment.sleep(self.router.config.poll_interval).await;
                }
            }
        }
    }

    /// Polls the catalog's leader for changes, until this node has seen its own removal.
    pub(super) async fn follow_catalog(&self) {
        let Router { node, environment, refresh, config, .. } = &*self.router;
        let (mut leader, mut turn, mut applied, mut departing) = (None, 0, None, BTreeSet::new());
        loop {
            let (nodes, version, sent_at) = (self.catalog_nodes(), self.view().version, environment.now());
            let target = leader.take().unwrap_or(nodes[turn % nodes.len()]);
            let replicas_missing = self.view().missing.len();
            let poll = encode(&Message::Poll { version, cores: node.cores(), replicas_missing });
            let reply = node.call_within(config.poll_interval * FRESH_FOR / 2, target, poll).await;
            let mut pause = config.poll_interval;
            match reply.ok().and_then(|reply| decode(&reply).ok()) {
                Some(PollReply::Changes(changes)) if self.is_foreign(&changes) => turn += 1,
                Some(PollReply::Changes(changes)) => {
                    leader = Some(target);
                    self.router.local.routes().set_leader(CATALOG, leader);
                    if let Some(head) = &changes.head {
                        self.apply_head(head, &mut applied, &mut departing).await;
                    }
                    self.retire_silent_nodes(&mut departing, &changes.alive);
                    if !self.apply_changes(*changes, sent_at) {
                        continue;
                    }
                    if let Some(removal) = self.router.permanent_failure() {
                        return tracing::warn!("{removal}");
                    }
                }
                Some(PollReply::NotLeader(known)) => {
                    self.addresses.write().unwrap_or_else(PoisonError::into_inner).extend(known);
                    (leader, turn, pause) = (known.map(|(leader, _)| leader), turn + 1, pause / 4);
                }
                None => (turn, pause) = (turn + 1, pause / 2),
            }
            self.note_contact();
            environment.sleep(pause / REFRESHES_MAX).await;
            environment.sleep(pause).or(async { refresh.1.recv_async().await.unwrap_or_default() }).await;
        }
    }

    /// Whether the changes come from the cluster from which this node's cluster was recovered. That cluster has other groups with the
    /// same ids, so its catalog could make this node delete its data. Within one cluster, the set of removed nodes only grows.
    fn is_foreign(&self, changes: &Changes) -> bool {
        let view = self.view();
        view.head.as_ref().zip(changes.head.as_ref()).is_some_and(|(known, new)| !known.removed.is_subset(&new.removed))
    }

    /// Bans the removed nodes that no longer poll. An earlier ban would keep a node from learning that it was removed.
    fn retire_silent_nodes(&self, departing: &mut BTreeSet<NodeId>, alive: &[NodeId]) {
        while let Some(node) = departing.iter().copied().find(|node| !alive.contains(node)) {
            departing.remove(&node);
            self.addresses.write().unwrap_or_else(PoisonError::into_inner).remove(&node);
            self.router.node.retire_node(node);
        }
    }

    fn note_contact(&self) {
        let current = if self.is_current() { Membership::Member } else { Membership::OutOfContact };
        let mut membership = lock(&self.router.membership);
        if *membership != Membership::Removed {
            *membership = current;
        }
    }

    pub(super) fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.addresses.read().unwrap_or_else(PoisonError::into_inner).get(&node).copied()
    }

    /// Warns if the other nodes have another address than `listen` for this node. A new node learns that address from the catalog.
    pub(crate) fn expect_address(&self, listen: SocketAddr) {
        *lock(&self.unchecked_listen) = Some(listen);
        self.check_address();
    }

    /// A difference is not an error, because address translation may forward one address to the other.
    fn check_address(&self) {
        let node = self.router.local.own;
        if let Some(listed) = self.address_of(node)
            && let Some(listen) = lock(&self.unchecked_listen).take()
            && (listen.port() != listed.port() || listen.ip() != listed.ip() && !listen.ip().is_unspecified())
        {
            tracing::warn!(
                "node {node} listens on {listen}, but the other nodes connect to it at {listed}. Unless that address is \
                 forwarded, restart the node on {listed}. To change the address, add a node with a new id and remove this node"
            );
        }
    }

    /// The nodes that may know the catalog's leader, its members first.
    fn catalog_nodes(&self) -> Arc<[NodeId]> {
        let view = self.view();
        let members = view.head.as_ref().map(|head| head.members.nodes()).unwrap_or_default();
        let addresses = self.addresses.read().unwrap_or_else(PoisonError::into_inner);
        members.iter().chain(addresses.keys().filter(|node| !members.contains(node))).copied().collect()
    }

    /// Passes changes of the nodes to this node's transport, and stores them for the next start. `departing` has the removed nodes
    /// that are not banned yet.
    async fn apply_head(&self, head: &Head, applied: &mut Option<Head>, departing: &mut BTreeSet<NodeId>) {
        if applied
            .as_ref()
            .is_some_and(|old| (&old.nodes, &old.members, &old.wanted) == (&head.nodes, &head.members, &head.wanted))
        {
            return;
        }
        let node = &self.router.node;
        let is_new = |id: &&NodeId| applied.as_ref().is_none_or(|old| !old.removed.contains(id));
        departing.extend(head.removed.iter().filter(is_new).filter(|id| **id != node.id()));
        let listed = head.nodes.values().map(|node| (node.spec.id, node.spec.address));
        let addresses = departing.iter().filter_map(|id| Some((*id, self.address_of(*id)?))).chain(listed).collect();
        *self.addresses.write().unwrap_or_else(PoisonError::into_inner) = addresses;
        self.check_address();
        if head.removed.contains(&node.id()) {
            *lock(&self.router.membership) = Membership::Removed;
        }
        node.set_draining(head.nodes.get(&node.id()).is_none_or(|own| own.state != NodeState::Active));
        let seen = applied.insert(head.clone()).clone();
        let store = move |local: &crate::local::Local| {
            local.write(|transaction| {
                transaction.store_seen_head(&seen);
                Ok(())
            })?;
            raftyard_node::store::Store::sync(local)
        };
        if let Err(error) = self.router.unblock(store).await {
            tracing::warn!(%error, "cannot store the addresses of the nodes");
        }
    }

    /// Returns whether the copy is complete.
    fn apply_changes(&self, changes: Changes, sent_at: Duration) -> bool {
        let Changes { head, entries, version, alive, replicas_missing } = changes;
        let (local, mut view, mut affected) = (&self.router.local, self.view(), BTreeSet::new());
        let is_complete = head.as_ref().is_none_or(|head| head.version <= version);
        if let Some(head) = head {
            if view.head.as_ref().is_none_or(|old| (&old.members, &old.wanted) != (&head.members, &head.wanted)) {
                affected.insert(CATALOG);
            }
            view.head = Some(head);
        }
        for entry in entries {
            local.routes().learn(&entry.descriptor, &entry.members);
            // A group that is stored here may have been merged away, although this copy has never listed it.
            affected.extend(local.table().overlapping(&entry.descriptor.range));
            let is_relevant = |entry: &Entry| entry.members.configuration.member_on(local.own).is_some();
            let group = entry.descriptor.group;
            affected.extend((is_relevant(&entry) || local.activities().is_known(group)).then_some(group));
            let replaced = view.entries.insert(entry).into_iter().flatten().map(|old| old.descriptor.group);
            affected.extend(replaced.filter(|old| local.activities().is_known(*old)));
        }
        (view.version, view.alive, view.replicas_missing) = (version, alive, replicas_missing);
        if is_complete && view.complete_at.replace(sent_at).is_none() {
            // The visits before the first complete poll have seen no placement.
            let listed =
                view.entries.values().filter(|entry| entry.members.configuration.member_on(local.own).is_some());
            affected.extend(listed.map(|entry| entry.descriptor.group).chain([CATALOG]));
            affected.extend(local.activities().groups());
        }
        drop(view);
        affected.into_iter().for_each(|group| local.activities().wake(group));
        is_complete
    }
}

/// Takes items until they fill a message.
pub(super) fn take_message<T: serde::Serialize>(bytes_max: usize, next: impl FnMut() -> Option<T>) -> Vec<T> {
    let (mut items, mut bytes, mut source) = (Vec::new(), 0, std::iter::from_fn(next));
    while bytes < bytes_max
        && let Some(item) = source.next()
    {
        bytes += encode(&item).len();
        items.push(item);
    }
    items
}
