//! This node's copy of the catalog, and its requests to the catalog. Partitions keep serving while the copy is outdated.

use super::calls::Notes;
use super::coordinator::Contacts;
use super::founding::Founding;
use super::integrity::Auditor;
use super::presync::sync_and_split;
use super::scheduling::Conclusions;
use super::watching::Observations;
use crate::addresses::Addresses;
use crate::catalog::{
    Amendment, CATALOG, Command, Entry, Head, MANIFEST_FORMAT, Manifest, NodeState, Report, Usage, Versions,
};
use crate::codec::encode;
use crate::config::{ClusterConfig, FRESH_FOR};
use crate::error::{OperationError, Rejection, RequestError};
use crate::local::{Local, NodeMetadata};
use crate::lock::lock;
use crate::partition::{Members, Record};
use crate::problem::Problem;
use crate::range::Descriptor;
use crate::range_map::{RangeMap, Versioned};
use crate::router::{Membership, OUT_OF_CONTACT, Payload, Router, decode_reply, uncertain};
use crate::scheduler::Overview;
use crate::settings::SharedSettings;
use crate::startup::{PreparedCluster, key_bytes_max};
use crate::vitals::Verdicts;
use bytes::Bytes;
use futures_lite::FutureExt;
use raftyard_node::errors::Cause;
use raftyard_node::label::Label;
use raftyard_node::{GroupId, NodeId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

/// The number of poll intervals after which a follower reports what its leader has not.
const FOLLOWERS_REPORT_AFTER: u32 = 2;
/// A node collects reports for the poll interval divided by this number before it sends them.
const REPORT_DELAY_DIVISOR: u32 = 25;
/// The number of group ids that a node reserves at a time, so that most splits do not wait for the catalog.
const IDS_PER_ALLOCATION: u32 = 64;

/// Connects a node to the catalog.
pub(crate) struct ClusterLink {
    pub(crate) router: Arc<Router>,
    pub(crate) config: ClusterConfig,
    pub(super) auditor: Arc<Auditor>,
    /// The size at which a list of entries is continued in another message.
    pub(crate) message_bytes: usize,
    /// Maximum length of a split key. The four bounds of a merge must fit into one entry of the catalog's log.
    pub(crate) key_bytes_max: usize,
    pub(crate) addresses: Arc<Addresses>,
    pub(super) label: Label,
    pub(super) supported: Versions,
    /// What the store has durably.
    pub(super) metadata: Arc<Mutex<NodeMetadata>>,
    pub(super) founding: Mutex<Founding>,
    /// Why other nodes and this node cannot be in one cluster, according to their last greetings.
    pub(super) objections: Mutex<BTreeMap<NodeId, String>>,
    /// The address at which this node listens, until it has been compared with the address that the cluster has for this node.
    pub(super) unchecked_listen: Mutex<Option<SocketAddr>>,
    view: Mutex<View>,
    pub(super) contacts: Mutex<Contacts>,
    /// The last poll of each node that has not read the catalog yet, or has not promised its versions.
    pub(super) newcomers: Mutex<Contacts>,
    pub(super) observations: Mutex<Observations>,
    /// The state of the failure detection and of the scheduler, while this node leads the catalog.
    pub(super) conclusions: Mutex<Option<Arc<Conclusions>>>,
    pub(super) overview: Mutex<Option<Overview>>,
    /// It is alive while [`store_durably`](ClusterLink::store_durably) has a write in flight.
    storing: Mutex<Weak<()>>,
    reports: Mutex<BTreeMap<GroupId, Report>>,
    has_reports: (flume::Sender<()>, flume::Receiver<()>),
    ids: Mutex<Range<u64>>,
}

#[derive(Debug, Default)]
pub(crate) struct View {
    /// `None` until the node has reached the catalog for the first time.
    pub(crate) head: Option<Head>,
    /// The head in the greeting that has made this node follow a catalog. It identifies the cluster until `head` is known.
    pub(super) introduced: Option<Head>,
    pub(crate) entries: RangeMap<Entry>,
    /// The copy has all changes up to this version.
    pub(crate) version: u64,
    /// When the last poll that left nothing to fetch was sent.
    pub(crate) complete_at: Option<Duration>,
    pub(crate) alive: Vec<NodeId>,
    pub(crate) replicas_missing: BTreeMap<NodeId, usize>,
    pub(crate) notes: Notes,
    /// The initial nodes that have greeted this node.
    pub(super) guests: BTreeSet<NodeId>,
    pub(super) last_warning: String,
    /// The settings that this node has warned about.
    pub(super) differing_settings: u32,
    /// The groups whose replica on this node has failed, and those that have a voter here whose replica or data is absent.
    pub(super) missing: BTreeSet<GroupId>,
    /// The groups whose replica on this node has kept failing for `down_after`.
    pub(super) broken: BTreeSet<GroupId>,
    /// The node that has served the last poll, and the last verdicts of any leader.
    pub(super) catalog_leader: Option<NodeId>,
    pub(super) verdicts: Verdicts,
    /// Whether the verdicts are those of that node.
    pub(super) is_judged: bool,
    /// Whether that node limits the number of moves. Version 0.1.3 assigns all of them at once.
    pub(super) has_scheduler: bool,
    /// Without a scheduler, the groups led by this node in which a learner is catching up.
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
    pub(super) fn lists(&self, replica: ReplicaId) -> bool {
        matches!(self, Placement::Listed { members, .. } if members.configuration.node_of(replica).is_some())
    }

    pub(super) fn has_voter_on(&self, node: NodeId) -> bool {
        matches!(self, Placement::Listed { members, .. } if members.configuration.voters().any(|voter| voter.node == node))
    }
}

impl View {
    /// Remembers the head of a greeting, unless an earlier greeting has listed the node `own` and this one does not. Returns whether it did.
    pub(crate) fn introduce(&mut self, own: NodeId, head: &Head) -> bool {
        let is_preferred = head.knows(own) || self.introduced.as_ref().is_none_or(|earlier| !earlier.knows(own));
        if is_preferred {
            self.introduced = Some(head.clone());
        }
        is_preferred
    }

    /// Whether a reply to a poll can come from the catalog of this node's cluster, judged without an identity. The reply has no head if
    /// the sender's catalog has the version of this copy, which another cluster's catalog can have by chance.
    pub(crate) fn can_follow(&self, sender: NodeId, head: Option<&Head>) -> bool {
        self.head.as_ref().or(self.introduced.as_ref()).is_none_or(|known| match head {
            Some(head) => head.descends_from(known),
            None => known.members.possible_leaders().contains(&sender),
        })
    }
}

impl ClusterLink {
    pub(crate) fn new(router: Arc<Router>, prepared: PreparedCluster) -> ClusterLink {
        let PreparedCluster {
            local,
            mut config,
            setup,
            addresses,
            supported,
            seen_head: head,
            metadata,
            former_peers,
            ..
        } = prepared;
        let founding = Mutex::new(Founding::new(&local, &config, head.as_ref(), former_peers));
        if head.is_some() {
            // The list is no longer needed, and may be long.
            config.initial_splits = Vec::new();
        }
        local.monitor().start(Arc::clone(router.environment()), config.slow_after);
        router.reach().set_peers(addresses.nodes().into_iter().filter(|node| *node != local.node_id()).collect());
        if supported.format >= MANIFEST_FORMAT {
            router.expect_manifest();
        }
        if head.as_ref().is_some_and(|head| head.removed.contains(&router.node_id())) {
            router.end_membership(Membership::Removed);
        }
        ClusterLink {
            auditor: Arc::new(Auditor::new(Arc::clone(&router))),
            router,
            config,
            message_bytes: (setup.entry_bytes_max / 4).min(256 << 10),
            key_bytes_max: key_bytes_max(setup.entry_bytes_max),
            addresses,
            label: setup.label,
            supported,
            metadata: Arc::new(Mutex::new(metadata)),
            founding,
            objections: Mutex::default(),
            unchecked_listen: Mutex::default(),
            view: Mutex::new(View { head, ..View::default() }),
            contacts: Mutex::default(),
            newcomers: Mutex::default(),
            observations: Mutex::default(),
            conclusions: Mutex::default(),
            overview: Mutex::default(),
            storing: Mutex::default(),
            reports: Mutex::default(),
            has_reports: flume::bounded(1),
            ids: Mutex::default(),
        }
    }

    pub(crate) fn view(&self) -> MutexGuard<'_, View> {
        lock(&self.view)
    }

    /// This is false only on a simulated node of the previous release.
    pub(super) const fn has_greetings(&self) -> bool {
        self.supported.format >= MANIFEST_FORMAT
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
        let age = self.view().complete_at.map(|at| self.router.now().saturating_sub(at));
        age.is_some_and(|age| age <= self.router.poll_interval() * FRESH_FOR)
    }

    /// Whether the catalog's leader has recently found that a node does not work.
    pub(crate) fn is_troubled(&self, node: NodeId) -> bool {
        self.view().verdicts.memory.troubled.iter().any(|(troubled, _)| *troubled == node)
    }

    /// Whether a node has not worked for `down_after`, or does not work and is being removed.
    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        let is_troubled = self.is_troubled(node);
        let view = self.view();
        let listed = view.head.as_ref().and_then(|head| head.nodes.get(&node));

        listed.is_none_or(|listed| listed.is_down || listed.state == NodeState::Leaving && is_troubled)
    }

    /// Whether a node is alive, and has the same `application_version` as this node.
    pub(super) fn runs_same_application(&self, node: NodeId) -> bool {
        self.view().notes.nodes.get(&node).is_some_and(|notes| notes.application_version == self.supported.application)
    }

    /// Proposes a command to the catalog, and returns its result.
    pub(crate) async fn command(&self, command: &Command, timeout: Duration) -> Result<u64, OperationError> {
        let mut attempts = self.router.attempts(timeout, true);
        loop {
            let identity = self.router.local().manifest().map(|manifest| manifest.identity);
            let encoded = command.encode(identity);
            // If the catalog has moved to other nodes, the polls find its leader.
            let nodes: Option<Arc<[NodeId]>> =
                self.view().head.as_ref().map(|head| head.members.possible_leaders().into_iter().collect());
            let Some(nodes) = nodes else {
                attempts
                    .pause(Problem::new(Cause::CatalogUnavailable, "this node has not read the catalog yet"))
                    .await?;
                continue;
            };
            let sent = attempts.send(
                |routes| Some(routes.destination(CATALOG, Arc::clone(&nodes))),
                |_| Payload::Propose(encoded.clone()),
            );
            let result: Result<u64, Rejection> = decode_reply(&sent.await?)?;
            self.router.request_refresh();
            match result {
                Err(Rejection::OtherCluster) if identity.is_none() => {
                    let details = "this node has not learned the cluster's identity yet";
                    attempts.pause(Problem::new(Cause::CatalogUnavailable, details)).await?;
                }
                Err(rejection) if attempts.may_be_applied => return Err(uncertain(&rejection)),
                result => return Ok(result?),
            }
        }
    }

    /// Changes the manifest, and waits until this node has seen the change.
    pub(crate) async fn amend(&self, amendment: Amendment) -> Result<(), OperationError> {
        // Without a manifest, an earlier release might receive the command.
        self.router.local().manifest().ok_or(Rejection::UpgradeIncomplete)?;
        self.command_and_wait(&Command::Amend(Box::new(amendment))).await
    }

    pub(super) async fn command_and_wait(&self, command: &Command) -> Result<(), OperationError> {
        let timeout = self.router.request_timeout();
        let version = self.command(command, timeout).await?;
        self.wait_for(timeout, |view| (view.version >= version).then_some(())).await;
        Ok(())
    }

    /// Runs a write of the polling loop, but does not wait long for it. A node whose store hangs must keep polling, so that it can report
    /// that. Returns `None` if the write is still in flight or has not started, so the write must record its own success.
    /// These writes run one at a time, so an old one cannot overtake a new one.
    pub(super) async fn store_durably(
        &self,
        write: impl FnOnce(&Local) -> io::Result<()> + Send + 'static,
    ) -> Option<io::Result<()>> {
        let in_flight = Arc::new(());
        {
            let mut storing = lock(&self.storing);
            *storing = (storing.strong_count() == 0).then(|| Arc::downgrade(&in_flight))?;
        }
        let written = async { Some(self.router.unblock(move |local| (write(local), in_flight).0).await) };
        let timeout = async {
            self.router.sleep(self.router.call_timeout()).await;
            None
        };
        written.or(timeout).await
    }

    /// Calls `read` with a copy that includes every change that the catalog has completed before this call.
    pub(crate) async fn with_current_view<T>(&self, read: impl Fn(&View, &Head) -> T) -> Result<T, RequestError> {
        let (router, asked_at) = (&self.router, self.router.now());
        let check = |view: &View| Some(read(view, view.head.as_ref().filter(|_| view.complete_at > Some(asked_at))?));
        let found = self.wait_for(router.request_timeout(), check).await;
        let problem = || Problem::new(Cause::CatalogUnavailable, router.advice().as_deref().unwrap_or(OUT_OF_CONTACT));
        found.filter(|_| router.permanent_failure().is_none()).ok_or_else(|| router.unavailable_or_failed(problem()))
    }

    pub(crate) async fn current_manifest(&self) -> Result<Arc<Manifest>, OperationError> {
        self.with_current_view(|_, _| ()).await?;
        Ok(self.router.expected_manifest().await.ok_or(Rejection::UpgradeIncomplete)?)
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
        if key.len() > self.key_bytes_max {
            return Err(Rejection::KeyTooLong(self.key_bytes_max).into());
        }
        let reserved = lock(&self.ids).next();
        let child = match reserved {
            Some(id) => id,
            None => {
                let allocated =
                    self.command(&Command::Allocate(IDS_PER_ALLOCATION), self.router.request_timeout()).await;
                let first = allocated.map_err(|error| {
                    let details = format!("the catalog has not allocated an id: {error}");
                    self.router.unavailable_or_failed(Problem::new(Cause::CatalogUnavailable, details))
                })?;
                *lock(&self.ids) = first + 1..first + u64::from(IDS_PER_ALLOCATION);
                first
            }
        };
        sync_and_split(&self.router, parent, key, GroupId(child)).await
    }

    /// Reports a local partition that is newer than its entry. Returns whether the catalog is known to be up to date.
    pub(super) fn report_if_newer(&self, group: GroupId, waited: Duration) -> bool {
        let Some(hosted) = self.router.local().hosted(group) else { return true };
        let version = (hosted.record.descriptor.generation, hosted.record.members.index);
        let view = self.view();
        let (is_known, has_read) =
            (view.entries.get(group).is_some_and(|entry| entry.version() >= version), view.complete_at.is_some());
        drop(view);
        let is_due = self.router.local().activities().get(group).leads
            || waited >= self.router.poll_interval() * FOLLOWERS_REPORT_AFTER;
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
        let SharedSettings { split_bytes, merge_bytes, split_load, .. } = self.settings();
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
            self.router.sleep(self.router.poll_interval() / REPORT_DELAY_DIVISOR).await;
            loop {
                let batch =
                    take_message(self.message_bytes, || lock(&self.reports).pop_first().map(|(_, report)| report));
                if batch.is_empty() {
                    break;
                }
                self.send_report_batch(batch).await;
            }
        }
    }

    /// A report that can never fit into the catalog's log is dropped, so that it does not hold up the others.
    async fn send_report_batch(&self, batch: Vec<Report>) {
        let (interval, mut batches) = (self.router.poll_interval(), vec![batch]);
        while let Some(mut batch) = batches.pop() {
            match self.command(&Command::Report(batch.clone()), interval * FRESH_FOR).await {
                Ok(_) => {}
                Err(OperationError::Request(error)) if error.root_cause() == Cause::TooLarge && batch.len() > 1 => {
                    batches.extend([batch.split_off(batch.len() / 2), batch]);
                }
                Err(OperationError::Request(error)) if error.root_cause() == Cause::TooLarge => {
                    self.warn_once(&format!(
                        "cannot report a partition with long keys; raise entry_bytes_max: {error}"
                    ));
                }
                Err(_) => {
                    for report in batch.into_iter().chain(batches.drain(..).flatten()) {
                        let mut reports = lock(&self.reports);
                        reports
                            .entry(report.descriptor.group)
                            .and_modify(|newer| newer.inherit_usage(&report))
                            .or_insert(report);
                    }
                    self.router.sleep(interval).await;
                }
            }
        }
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
