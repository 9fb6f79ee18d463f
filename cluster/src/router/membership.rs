//! Tracks whether this node is a member of a cluster, and of which cluster.

use crate::catalog::{DirectoryId, Manifest};
use crate::context::NodeContext;
use crate::error::RequestError;
use crate::identity::ClusterId;
use crate::local::Local;
use crate::lock::Published;
use crate::problem::Problem;
use futures_lite::future::or;
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use raftyard_node::service::{Affiliation, Conflict};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The advice for the clients of a node that cannot reach the catalog.
pub(crate) const OUT_OF_CONTACT: &str = "this node cannot reach the catalog's leader. Its status shows the catalog's \
    voters and the unreachable nodes. If another node has the catalog, check in its status that this node has been \
    added and has not been removed";

/// The advice for the directories of a removed node.
pub(crate) const HOW_TO_REJOIN: &str = "To use its host again, stop it, and delete its store and its log directory. \
    On Kubernetes, delete its PersistentVolumeClaim and then its pod. Start it without an id or under a new id, and \
    run `add`";

/// Requests that miss their partition cause at most this many additional polls per interval.
const REFRESHES_MAX: u32 = 25;

/// What this node knows about its own part in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Membership {
    #[default]
    Member,
    /// The node cannot reach the catalog. It may have been removed while it was down.
    OutOfContact,
    /// The node has not entered a cluster yet. The text has the reason.
    Waiting(String),
    /// The node's data, settings or version do not fit the nodes around it. The text has the reason.
    Refused(String),
    Removed,
    /// The node's background work has stopped.
    Stopped,
}

/// Owns the [`Membership`], and passes the cluster's manifest and restrictions on to the local replicas.
pub(crate) struct MembershipTracker {
    context: NodeContext,
    local: Arc<Local>,
    /// A message makes the node poll the catalog now.
    refresh: (flume::Sender<()>, flume::Receiver<()>),
    state: Published<Membership>,
    /// Whether the membership has ever been a permanent failure. Until then, a request need not load it.
    may_have_failed: AtomicBool,
}

impl MembershipTracker {
    pub(super) fn new(context: &NodeContext, local: &Arc<Local>) -> MembershipTracker {
        MembershipTracker {
            context: context.clone(),
            local: Arc::clone(local),
            refresh: flume::bounded(1),
            state: Published::default(),
            may_have_failed: AtomicBool::new(false),
        }
    }

    pub(crate) fn state(&self) -> Membership {
        Membership::clone(&self.state.load())
    }

    /// Records a state, unless the node is in a state that ends only with a restart or with [`withdraw_refusal`](MembershipTracker::withdraw_refusal).
    pub(crate) fn note(&self, new: Membership) {
        self.change(|old| match (old, &new) {
            (Membership::Removed | Membership::Stopped, _) => None,
            (Membership::Refused(_), Membership::Member | Membership::OutOfContact | Membership::Waiting(_)) => None,
            _ => Some(new),
        });
    }

    pub(crate) fn withdraw_refusal(&self) {
        self.change(|old| matches!(old, Membership::Refused(_)).then_some(Membership::OutOfContact));
    }

    /// Records that the node was removed or has stopped, whatever its state was.
    pub(crate) fn end(&self, last: Membership) {
        self.change(|_| Some(last));
    }

    fn change(&self, next: impl FnOnce(&Membership) -> Option<Membership>) {
        self.state.update(|membership| {
            let Some(new) = next(membership) else { return };

            if !matches!(new, Membership::Member | Membership::OutOfContact | Membership::Waiting(_)) {
                self.may_have_failed.store(true, Ordering::Release);
            }
            *membership = new;
        });
    }

    /// Returns the reason why no request can succeed, if this node has stopped or knows that it was removed.
    pub(crate) fn permanent_failure(&self) -> Option<Problem> {
        if !self.may_have_failed.load(Ordering::Acquire) {
            return None;
        }

        let own = self.local.node_id();
        match &**self.state.load() {
            Membership::Member | Membership::OutOfContact | Membership::Waiting(_) => None,
            Membership::Refused(reason) => Some(Problem::new(Cause::WrongData, reason)),
            Membership::Removed => Some(Problem::new(
                Cause::NodeRemoved,
                format_args!("node {own} was removed from the cluster; send requests to another node. {HOW_TO_REJOIN}"),
            )),
            Membership::Stopped => Some(Problem::new(
                Cause::Stopped,
                format_args!("node {own} has stopped; send requests to another node"),
            )),
        }
    }

    /// Returns the error for an operation that has changed nothing. It is retryable unless the node has stopped or was removed.
    pub(crate) fn unavailable_or_failed(&self, problem: Problem) -> RequestError {
        self.permanent_failure().map_or_else(|| problem.into_unavailable(), Problem::into_failed)
    }

    /// Returns what the operator can do if this node has no contact with a catalog.
    pub(crate) fn advice(&self) -> Option<String> {
        match &**self.state.load() {
            Membership::OutOfContact => Some(OUT_OF_CONTACT.to_owned()),
            Membership::Waiting(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    pub(crate) fn request_refresh(&self) {
        // If the channel is full, a refresh is already due.
        let _ = self.refresh.0.try_send(());
    }

    /// Pauses, but continues early if a refresh is requested.
    pub(crate) async fn pause_between_polls(&self, pause: Duration) {
        self.context.sleep(pause / REFRESHES_MAX).await;

        let requested = async { self.refresh.1.recv_async().await.unwrap_or_default() };
        or(self.context.sleep(pause), requested).await;
    }

    /// The peers whose handshakes with this node have failed.
    pub(crate) fn conflicts(&self) -> BTreeMap<NodeId, Conflict> {
        self.local.affiliation().map(Affiliation::conflicts).unwrap_or_default()
    }

    /// The nodes that have presented this node's identity in a handshake, even if that handshake has failed.
    pub(crate) fn members_met(&self) -> BTreeSet<NodeId> {
        self.local.affiliation().map(Affiliation::members_met).unwrap_or_default()
    }

    pub(crate) fn identity(&self) -> Option<ClusterId> {
        self.local.identity()
    }

    pub(crate) fn manifest(&self) -> Option<Arc<Manifest>> {
        self.local.manifest()
    }

    pub(crate) fn set_manifest(&self, manifest: Arc<Manifest>) {
        self.local.set_manifest(manifest);
    }

    /// Presents the identity of a cluster that this node has just bootstrapped.
    pub(crate) fn set_identity(&self, first: &Manifest) {
        self.local.set_identity(first);
        self.local.set_listed(true);
    }

    pub(crate) fn directory(&self) -> Option<DirectoryId> {
        self.local.affiliation()?.directory()
    }

    /// The id that this node has received while it runs under a ticket.
    pub(crate) fn offered_id(&self) -> Option<NodeId> {
        self.local.affiliation()?.offered_id()
    }

    pub(crate) fn offer_id(&self, id: NodeId) {
        if let Some(affiliation) = self.local.affiliation() {
            affiliation.offer_id(id);
        }
    }

    pub(crate) fn set_listed(&self, is_listed: bool) {
        self.local.set_listed(is_listed);
    }

    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        self.local.set_suspended(is_suspended);
    }

    pub(crate) fn is_withdrawing(&self) -> bool {
        self.local.is_withdrawing()
    }

    pub(crate) fn set_withdrawing(&self, is_withdrawing: bool) {
        self.local.set_withdrawing(is_withdrawing);
    }
}
