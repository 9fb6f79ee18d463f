//! What the controller does only because other nodes may run an older release.
//!
//! | Format | Release | What it lacks |
//! |---|---|---|
//! | 1 | 0.1.3 | Greetings, the manifest, the extensions of polls, and the scheduler |
//! | 2 | 0.1.4 | Quarantines, the fences of request ids, imports, and requests over a range |

use super::client::CatalogClient;
use super::messages::{Introduction, Message, Notes, PollReply};
use super::verification::Verification;
use crate::catalog::{Amendment, BootstrapPlan, MANIFEST_FORMAT, Manifest, Versions};
use crate::codec::{decode, encode};
use crate::error::OperationError;
use crate::lock::lock;
use crate::partition::{Command, EPOCHS_KEPT, epoch_length};
use crate::router::Router;
use crate::steps::{Group, Step};
use crate::vitals::Verdicts;
use raftyard_node::{GroupId, NodeId, ReplicaId};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

/// Maximum number of groups for which a node fills new replicas at a time, if the catalog's leader has no scheduler.
const FILLS_MAX: usize = 8;

/// Whether the simulator makes this node behave like a node of format 1.
pub(super) const fn imitates_format_1(supported: Versions) -> bool {
    cfg!(feature = "simulation") && supported.format < MANIFEST_FORMAT
}

/// What a poll shows about an initial node that drops greetings.
pub(super) enum Format1Node {
    /// The leader of its catalog is not an initial node.
    InGrownCluster,
    /// The node leads its catalog, and would have introduced itself like this.
    Leader(Box<Introduction>),
    Unknown,
}

/// Sends a poll in place of a greeting.
pub(super) async fn probe_format_1(router: &Router, node: NodeId, plan: &BootstrapPlan) -> Format1Node {
    let poll = encode(&Message::Poll { version: 0, cores: router.node().cores(), replicas_missing: 1 });
    let reply = router.node().call_within(router.call_timeout(), node, poll).await;

    match reply.ok().and_then(|reply| decode(&reply).ok()) {
        Some(PollReply::NotLeader(Some((leader, _)))) if !plan.lists(leader) => Format1Node::InGrownCluster,
        Some(PollReply::Changes(changes)) => {
            Format1Node::Leader(Box::new(Introduction { head: changes.head, ..Introduction::default() }))
        }
        Some(PollReply::NotLeader(_)) | None => Format1Node::Unknown,
    }
}

/// Adapts to the nodes of format 1 that a poll's reply shows. Returns the reply's notes, which such a leader omits.
pub(super) fn handle_notes(router: &Router, fills: &FillLimit, alive: &[NodeId], notes: Option<Notes>) -> Notes {
    router.note_poll();
    if notes.as_ref().is_none_or(|notes| notes.nodes.len() < alive.len()) {
        router.stop_expecting_manifest();
    }
    lock(&fills.state).has_scheduler = notes.is_some();

    // A leader of format 1 would never withdraw the verdicts of its predecessor.
    notes.unwrap_or_else(|| Notes { verdicts: Some(Verdicts::default()), ..Notes::default() })
}

/// Limits the copies that this node sends while the catalog's leader has format 1, and so assigns all moves at once.
#[derive(Default)]
pub(super) struct FillLimit {
    state: Mutex<Fills>,
}

#[derive(Default)]
struct Fills {
    has_scheduler: bool,
    /// The groups led by this node in which a learner is catching up.
    groups: BTreeSet<GroupId>,
}

impl FillLimit {
    pub(super) fn may_add_learner(&self) -> bool {
        let state = lock(&self.state);
        state.has_scheduler || state.groups.len() < FILLS_MAX
    }

    /// Notes a group's next step. Returns whether the group counts towards the limit.
    pub(super) fn note_step(&self, group: &Group<'_>, step: Option<&Step>) -> bool {
        let mut state = lock(&self.state);

        let is_filling =
            !state.has_scheduler && (group.has_learner_catching_up() || matches!(step, Some(Step::Add(_))));
        if is_filling {
            state.groups.insert(group.status.group);
        }
        is_filling
    }

    pub(super) fn release(&self, group: GroupId) {
        lock(&self.state).groups.remove(&group);
    }
}

/// The length of an epoch of sessions. Format 2 keeps one epoch, which must be as long as all that format 3 keeps.
pub(super) fn session_epoch_length(manifest: &Manifest) -> Duration {
    let length = epoch_length(manifest.settings.session_timeout);
    if manifest.has_fences() { length } else { length * EPOCHS_KEPT as u32 }
}

/// The command that ends an epoch of sessions.
pub(super) const fn end_epoch(manifest: &Manifest, epoch: u64) -> Command {
    if manifest.has_fences() { Command::EndEpoch { epoch } } else { Command::Expire { epoch } }
}

/// Compares a partition's replicas while a node may have format 2, and so learns the result only from the manifest.
/// Returns `None` unless this node leads the partition.
pub(super) async fn compare_in_format_2(
    catalog: &CatalogClient,
    group: GroupId,
    timeout: Duration,
) -> Option<Verification> {
    let router = catalog.router();
    let report = router.node().group(group).verify(timeout).await.ok()?;
    let verified: Vec<_> = report.replicas.iter().filter(|replica| replica.checksum().is_some()).collect();
    let mut differing: Vec<NodeId> = report.differing().map(|replica| replica.node).collect();

    let manifest = match router.local().manifest() {
        // The cluster may have its first manifest before this node has learned of it, and the result would be lost.
        None if !differing.is_empty() => catalog.current_manifest().await.ok(),
        known => known,
    };
    let is_marked = |replica| manifest.as_ref().is_some_and(|manifest| manifest.differing.contains(&(group, replica)));

    // If no checksum has a majority, the earlier result stays.
    let marked: Vec<NodeId> = verified.iter().filter(|it| is_marked(it.replica)).map(|it| it.node).collect();
    if differing.len() * 2 >= verified.len() && !marked.is_empty() {
        differing = marked;
    }
    if !differing.is_empty() {
        let index = report.index;
        tracing::error!(%group, %index, ?differing, "the replicas of a partition differ; run `replace-replica`");
    }

    let results: Vec<_> = verified.iter().map(|replica| (replica.replica, differing.contains(&replica.node))).collect();
    let is_news = manifest.is_some() && results.iter().any(|(replica, differs)| is_marked(*replica) != *differs);

    // A single checksum shows nothing.
    if is_news
        && results.len() > 1
        && let Err(error) = catalog.amend(Amendment::Compared(group, results)).await
    {
        tracing::warn!(%group, %error, "cannot record the result of a comparison");
    }

    Some(Verification { differing, unverified: report.unverified().map(|replica| replica.node).collect() })
}

/// Removes replicas from the differing replicas that the manifest has listed before format 3.
pub(super) async fn unlist(
    catalog: &CatalogClient,
    group: GroupId,
    replicas: &[ReplicaId],
) -> Result<(), OperationError> {
    let Some(manifest) = catalog.router().local().manifest() else { return Ok(()) };

    let listed = replicas.iter().filter(|replica| manifest.differing.contains(&(group, **replica)));
    let cleared: Vec<_> = listed.map(|replica| (*replica, false)).collect();
    if cleared.is_empty() {
        return Ok(());
    }

    catalog.amend(Amendment::Compared(group, cleared)).await
}
