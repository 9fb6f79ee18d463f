//! Owns this node's copy of the catalog, and proposes commands to the catalog.
//!
//! Other parts can only read the copy. Its lock comes before the locks of [`LocalGroups`], so do not ask for the copy
//! while you hold the routes, the table or the activities.

use super::messages::{Changes, Notes};
use super::view::View;
use crate::catalog::{Amendment, CATALOG, Command, Entry, Head, Manifest, Versions};
use crate::config::FRESH_FOR;
use crate::context::NodeContext;
use crate::error::{OperationError, Rejection, RequestError};
use crate::local::LocalGroups;
use crate::lock::lock;
use crate::problem::Problem;
use crate::router::{GroupClient, MembershipTracker, NodeViews, OUT_OF_CONTACT, Payload, decode_reply, uncertain};
use crate::routes::SharedRoutes;
use crate::settings::SharedSettings;
use futures_util::future::BoxFuture;
use raftyard_node::errors::Cause;
use raftyard_node::{GroupId, NodeId, ReplicaId};
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) struct CatalogClient {
    context: NodeContext,
    groups: GroupClient,
    membership: Arc<MembershipTracker>,
    local: LocalGroups,
    configured: SharedSettings,
    supported: Versions,
    message_bytes: usize,
    view: Mutex<View>,
}

/// What the reply to a poll means for this node's replicas.
pub(super) struct Update {
    /// Whether the leader has no further changes.
    pub(super) is_complete: bool,
    /// The groups that need a visit.
    pub(super) affected: BTreeSet<GroupId>,
    /// The affected groups that have a voter on this node, but no data yet.
    pub(super) absent: Vec<GroupId>,
}

impl CatalogClient {
    pub(super) fn new(
        views: &NodeViews,
        head: Option<Head>,
        configured: SharedSettings,
        supported: Versions,
        entry_bytes_max: usize,
    ) -> CatalogClient {
        CatalogClient {
            context: views.context.clone(),
            groups: views.groups.clone(),
            membership: Arc::clone(&views.membership),
            local: views.local.clone(),
            configured,
            supported,
            message_bytes: super::messages::message_bytes(entry_bytes_max),
            view: Mutex::new(View { head, ..View::default() }),
        }
    }

    pub(crate) const fn context(&self) -> &NodeContext {
        &self.context
    }

    /// The newest manifest that this node has seen.
    pub(crate) fn manifest(&self) -> Option<Arc<Manifest>> {
        self.local.manifest()
    }

    /// Whether the manifest has a format in which this release serves requests.
    pub(crate) fn is_established(&self) -> bool {
        self.local.is_established()
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.local.is_restoring()
    }

    /// See [`MembershipTracker::unavailable_or_failed`].
    pub(super) fn unavailable_or_failed(&self, problem: Problem) -> RequestError {
        self.membership.unavailable_or_failed(problem)
    }

    /// The size at which a list of entries is continued in another message.
    pub(crate) const fn message_bytes(&self) -> usize {
        self.message_bytes
    }

    /// The versions that this node supports.
    pub(super) const fn supported(&self) -> Versions {
        self.supported
    }

    /// The settings with which this node was started.
    pub(super) const fn configured(&self) -> SharedSettings {
        self.configured
    }

    /// The settings that are in effect.
    pub(crate) fn settings(&self) -> SharedSettings {
        self.manifest().map_or(self.configured, |manifest| manifest.settings)
    }

    /// Locks the copy for reading.
    pub(crate) fn view(&self) -> impl Deref<Target = View> {
        lock(&self.view)
    }

    /// Whether the copy is recent enough to move replicas by. An old copy would undo the moves of an earlier leader.
    pub(super) fn is_current(&self) -> bool {
        let age = self.view().complete_at.map(|at| self.context.now().saturating_sub(at));
        age.is_some_and(|age| age <= self.context.poll_interval() * FRESH_FOR)
    }

    /// Whether the catalog's leader has recently found that all nodes work.
    pub(crate) fn all_nodes_work(&self) -> bool {
        self.is_current() && self.view().verdicts.memory.troubled.is_empty()
    }

    /// Repeats a request that waits for a store's work on the partition of `key`, for as long as a majority works. The
    /// request must have a nonce.
    pub(crate) async fn repeat_while_slow<T, F: Future<Output = Result<T, RequestError>>>(
        &self,
        key: &[u8],
        request: impl Fn() -> F,
    ) -> Result<T, RequestError> {
        loop {
            match request().await {
                Err(error) if error.may_be_slowness() && self.majority_works(key) => {}
                result => return result,
            }
        }
    }

    /// Like `all_nodes_work`, but only for this node and a majority of the voters that have `key`.
    fn majority_works(&self, key: &[u8]) -> bool {
        let voters = self.local.routes().locate_key(key).map(|to| to.nodes).unwrap_or_default();
        let works = |node: NodeId| !self.view().is_troubled(node);
        let working = voters.iter().filter(|node| works(**node)).count();

        self.is_current() && works(self.context.node_id()) && working * 2 > voters.len()
    }

    /// Whether a node is alive, and has the same `application_version` as this node.
    pub(super) fn runs_same_application(&self, node: NodeId) -> bool {
        self.view().notes.nodes.get(&node).is_some_and(|notes| notes.application_version == self.supported.application)
    }

    /// Waits until `check` returns a value for the copy. Returns `None` early if the node stops or is removed.
    pub(crate) async fn wait_for<T: Send>(
        &self,
        timeout: Duration,
        mut check: impl FnMut(&View) -> Option<T> + Send,
    ) -> Option<T> {
        let mut found = None;
        let mut is_found = |view: &View| {
            found = check(view);
            found.is_some()
        };

        self.wait_until(timeout, &mut is_found).await;
        found
    }

    fn wait_until<'a>(
        &'a self,
        timeout: Duration,
        is_done: &'a mut (dyn FnMut(&View) -> bool + Send),
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut backoff = self.context.backoff(timeout);

            while !is_done(&self.view()) && self.membership.permanent_failure().is_none() {
                self.membership.request_refresh();
                if !backoff.pause().await {
                    return;
                }
            }
        })
    }

    /// Calls `read` with a copy that includes every change that the catalog has completed before this call.
    pub(crate) async fn with_current_view<T: Send>(
        &self,
        read: impl Fn(&View, &Head) -> T + Sync,
    ) -> Result<T, RequestError> {
        let asked_at = self.context.now();

        let check = |view: &View| {
            let head = view.head.as_ref().filter(|_| view.complete_at > Some(asked_at))?;
            Some(read(view, head))
        };
        let found = self.wait_for(self.context.request_timeout(), check).await;

        let membership = &self.membership;
        let problem =
            || Problem::new(Cause::CatalogUnavailable, membership.advice().as_deref().unwrap_or(OUT_OF_CONTACT));
        found
            .filter(|_| membership.permanent_failure().is_none())
            .ok_or_else(|| membership.unavailable_or_failed(problem()))
    }

    /// Returns a manifest that includes every earlier change. Waits until the cluster is established.
    pub(crate) fn current_manifest(&self) -> BoxFuture<'_, Result<Arc<Manifest>, OperationError>> {
        Box::pin(async move {
            self.with_current_view(|_, _| ()).await?;

            let established = |_: &View| self.manifest().filter(|manifest| manifest.is_established());
            self.wait_for(self.context.request_timeout(), established).await.ok_or_else(|| {
                match self.membership.permanent_failure() {
                    Some(problem) => problem.into_failed().into(),
                    None => Rejection::UpgradeIncomplete.into(),
                }
            })
        })
    }

    /// Proposes a command to the catalog, and returns its result.
    pub(crate) fn command<'a>(
        &'a self,
        command: &'a Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<u64, OperationError>> {
        Box::pin(async move {
            let mut attempts = self.groups.attempts(timeout, true);

            loop {
                let identity = self.manifest().map(|manifest| manifest.identity);
                let encoded = command.encode(identity);

                // If the catalog has moved to other nodes, the polls find its leader.
                let nodes: Option<Arc<[NodeId]>> =
                    self.view().head.as_ref().map(|head| head.members.possible_leaders().into_iter().collect());
                let Some(nodes) = nodes else {
                    let details = "this node has not read the catalog yet";
                    attempts.pause(Problem::new(Cause::CatalogUnavailable, details)).await?;
                    continue;
                };

                let locate = |routes: &SharedRoutes| Some(routes.locked().destination(CATALOG, Arc::clone(&nodes)));
                let reply = attempts.send(&locate, &|_| Payload::Propose(encoded.clone())).await?;
                let result: Result<u64, Rejection> = decode_reply(&reply)?;
                self.membership.request_refresh();

                match result {
                    Err(Rejection::OtherCluster) if identity.is_none() => {
                        let details = "this node has not learned the cluster's identity yet";
                        attempts.pause(Problem::new(Cause::CatalogUnavailable, details)).await?;
                    }
                    Err(rejection) if attempts.may_be_applied => return Err(uncertain(&rejection)),
                    result => return Ok(result?),
                }
            }
        })
    }

    /// Proposes a command, unless a read shows that the catalog rejects it. A read is safe to repeat after an election,
    /// whereas a proposal without a reply makes every later rejection uncertain.
    pub(crate) fn checked_command<'a>(&'a self, command: &'a Command) -> BoxFuture<'a, Result<u64, OperationError>> {
        Box::pin(async move {
            // Only a command that is likely to be rejected waits for a poll.
            let is_doubtful = self.dry_run(command, &self.view()).is_err();
            if is_doubtful {
                self.with_current_view(|view, _| self.dry_run(command, view)).await??;
            }

            self.command(command, self.context.request_timeout()).await
        })
    }

    fn dry_run(&self, command: &Command, view: &View) -> Result<(), Rejection> {
        // After a partial poll, the entries are older than the head.
        let is_partial = |head: &Head| view.complete_at.is_some() && head.version > view.version;
        let Some(head) = view.head.as_ref().filter(|head| !is_partial(head)) else { return Ok(()) };

        command.dry_run(head, &view.entries, self.manifest().as_deref())
    }

    /// Proposes a command, and waits until the copy shows its effect.
    pub(super) async fn command_and_wait(&self, command: &Command) -> Result<(), OperationError> {
        let timeout = self.context.request_timeout();
        let version = self.checked_command(command).await?;

        self.wait_for(timeout, |view| (view.version >= version).then_some(())).await;
        Ok(())
    }

    /// Changes the manifest, and waits until this node has seen the change.
    pub(crate) async fn amend(&self, amendment: Amendment) -> Result<(), OperationError> {
        if !self.is_established() {
            return Err(Rejection::UpgradeIncomplete.into());
        }

        self.command_and_wait(&Command::Amend(Box::new(amendment))).await
    }

    /// Removes replicas from the differing replicas that the manifest has listed before format 3.
    pub(super) async fn unlist(&self, group: GroupId, replicas: &[ReplicaId]) -> Result<(), OperationError> {
        let Some(manifest) = self.manifest() else { return Ok(()) };

        let listed = replicas.iter().filter(|replica| manifest.differing.contains(&(group, **replica)));
        let cleared: Vec<_> = listed.map(|replica| (*replica, false)).collect();
        if cleared.is_empty() {
            return Ok(());
        }

        self.amend(Amendment::Compared(group, cleared)).await
    }

    /// Adds the end of one of this node's backups to the events of the status.
    pub(crate) fn handle_backup_end(&self, is_warning: bool, text: String) {
        lock(&self.view).history.handle_backup_end(self.context.now(), is_warning, text);
    }

    /// Starts the copy with the head that this node has bootstrapped.
    pub(super) fn handle_bootstrap(&self, head: Head) {
        lock(&self.view).head = Some(head);
    }

    /// See [`View::introduce`].
    pub(super) fn handle_introduction(&self, head: &Head) -> bool {
        lock(&self.view).introduce(self.context.node_id(), head)
    }

    /// Applies the reply to a poll. The routes change under the same lock, so they are never older than the copy.
    pub(super) fn handle_changes(
        &self,
        leader: NodeId,
        changes: Changes,
        mut notes: Notes,
        sent_at: Duration,
    ) -> Update {
        let Changes { head, entries, version, alive, replicas_missing } = changes;
        let is_complete = head.as_ref().is_none_or(|head| head.version <= version);
        let local = &self.local;
        let mut view = lock(&self.view);
        let mut affected = BTreeSet::new();

        let has_changed = view.version != version;
        let fresh_for = self.context.poll_interval() * FRESH_FOR;
        view.history.handle_reply(leader, self.context.environment().timestamp(), self.context.now(), fresh_for);
        record_events(&mut view, head.as_ref(), &alive, &notes);

        if let Some(head) = head {
            if view.head.as_ref().is_none_or(|old| old.members != head.members || old.wanted != head.wanted) {
                affected.insert(CATALOG);
            }
            view.head = Some(head);
        }

        let mut routes = local.routes();
        entries.iter().for_each(|entry| routes.learn(&entry.descriptor, &entry.members));
        drop(routes);

        for entry in entries {
            insert_entry(&mut view, local, entry, &mut affected);
        }

        view.catalog_leader = Some(leader);
        view.is_judged = notes.verdicts.is_some();
        if let Some(verdicts) = notes.verdicts.take() {
            view.verdicts = verdicts;
        }
        view.version = version;
        view.alive = alive;
        view.replicas_missing = replicas_missing;
        view.notes = notes;

        if is_complete
            && has_changed
            && let View { head: Some(head), entries, history, .. } = &mut *view
        {
            history.handle_placement(head, entries);
        }

        if is_complete && view.complete_at.replace(sent_at).is_none() {
            // The visits before the first complete poll have seen no placement.
            let listed = view.entries.values().filter(|entry| has_member_on(entry, local.node_id()));
            affected.extend(listed.map(|entry| entry.descriptor.group).chain([CATALOG]));
            affected.extend(local.activities().groups());
        }

        let is_voter = |entry: &Entry| entry.members.configuration.voters().any(|voter| voter.node == local.node_id());
        let is_absent = |group: &GroupId| {
            view.entries.get(*group).is_some_and(is_voter) && !local.activities().get(*group).has_data
        };
        let absent = affected.iter().copied().filter(is_absent).collect();

        Update { is_complete, affected, absent }
    }
}

/// Records how the reply to a poll differs from the copy, apart from the partitions.
fn record_events(view: &mut View, head: Option<&Head>, alive: &[NodeId], notes: &Notes) {
    if let Some(old) = view.head.as_ref().filter(|_| view.complete_at.is_some()) {
        if notes.verdicts.is_some() {
            view.history.handle_contacts(old, alive);
        }
        if let Some(new) = head {
            view.history.handle_head(old, new);
        }
    }

    if let Some(manifest) = &notes.manifest {
        view.history.handle_manifest(manifest);
    }
}

fn insert_entry(view: &mut View, local: &LocalGroups, entry: Entry, affected: &mut BTreeSet<GroupId>) {
    let group = entry.descriptor.group;

    // A group that is stored here may have been merged away, although this copy has never listed it.
    affected.extend(local.table().overlapping(&entry.descriptor.range));
    if has_member_on(&entry, local.node_id()) || local.activities().is_known(group) {
        affected.insert(group);
    }

    let Some(replaced) = view.entries.insert(entry) else { return };
    if let Some(entry) = view.entries.get(group).filter(|_| view.complete_at.is_some()) {
        view.history.handle_entry(entry, &replaced);
    }

    let replaced = replaced.iter().map(|old| old.descriptor.group);
    affected.extend(replaced.filter(|old| local.activities().is_known(*old)));
}

fn has_member_on(entry: &Entry, node: NodeId) -> bool {
    entry.members.configuration.member_on(node).is_some()
}
