//! Keeps two histories of one group id apart ([`GroupIdentity`]).
//!
//! A replica never acts on a vote request, an append, a heartbeat or a snapshot from a replica with another identity. Replies
//! need no check, because their sender has checked the request. This rule alone prevents divergence. Stopping the replica that
//! disagrees with its group only makes the mistake visible, so that step waits until the evidence is clear.
//!
//! A replica without history can join any history, and adopts the identity of its first leader:
//! - A replica whose identity is unknown. It has joined, or an earlier release created it.
//! - A replica that was created with an empty state and has no entry yet. It may vote for a candidate of another history,
//!   because it has nothing to lose. Programs that add a member by creating it with the current members rely on this.
//!
//! A replica that was created for an import never adopts an identity. Otherwise the import could report success although
//! the replica holds other data.

use super::context::Context;
use super::group::ReplicaTable;
use super::ids::Row;
use super::liveness::replicas::Replicas;
use super::machine::MachineFailed;
use super::operations::failure::fail_replica;
use super::operations::identity::set_identity;
use crate::core::transport::outbox::Outbox;
use crate::identity::GroupIdentity;
use raftyard_raft::{Body, GroupId, Instant, LogIndex, LogPosition, Message, NodeId, ReplicaId};
use raftyard_storage::wal::Wal;
use rustc_hash::FxHashMap;

/// For how many election timeouts a leader of another history must claim a replica before the replica stops. A leader
/// without a majority steps down sooner, and a healthy group elects a leader sooner.
const CLAIM_TIMEOUTS: u32 = 2;
/// After how many election timeouts without a conflicting message a conflict is forgotten.
const FORGET_TIMEOUTS: u32 = 4;

/// The replicas that have recently received messages of another history. At most one entry per group of the core.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    by_replica: FxHashMap<(GroupId, ReplicaId), Conflict>,
}

#[derive(Debug, Default)]
struct Conflict {
    last_seen: Instant,
    /// Since when a leader of another history has claimed the replica while the replica's own group could not object.
    claimed_since: Option<Instant>,
    /// The members that have campaigned with a log of another history.
    foreign: Vec<ReplicaId>,
}

/// The state that a conflict borrows. A replica either records another identity, or stops and resigns.
pub(in crate::core) struct IdentityView<'a> {
    pub(in crate::core) cx: &'a mut Context,
    pub(in crate::core) replicas: &'a mut Replicas,
    pub(in crate::core) wal: &'a mut Wal,
    pub(in crate::core) links: Outbox<'a>,
}

impl Conflicts {
    /// Decides whether a replica may act on a message whose sender has another identity. Stops the replica if it is the outlier
    /// in its group.
    #[cold]
    pub(super) fn admit(
        &mut self,
        view: &mut IdentityView<'_>,
        row: Row,
        (node, identity): (NodeId, GroupIdentity),
        message: &Message<'_>,
    ) -> bool {
        let replica = &view.replicas[row];
        let from_leader = matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. });
        let is_request =
            from_leader || matches!(message.body, Body::PreVote { .. } | Body::Vote { .. } | Body::TimeoutNow { .. });
        if !is_request {
            return true;
        }
        let addressed = message.to == replica.raft.replica();
        let can_adopt = !replica.identity().is_known() || replica.has_no_history();
        if addressed && can_adopt && replica.runs() {
            let must_adopt = from_leader && message.term >= replica.raft.term();
            // A replica from an earlier release already has entries, and can store the identity with a later message.
            let can_wait = replica.raft.last() != LogPosition::default();
            return !must_adopt || set_identity(view.replicas, view.wal, row, identity, false) || can_wait;
        }
        if !replica.identity().conflicts_with(identity) {
            return true;
        }
        view.cx.counters.messages_refused += 1;
        // A message for an earlier replica on this node comes from the history that this replica has replaced.
        if replica.runs()
            && message.to >= replica.raft.replica()
            && let Some(cause) = self.note(view.cx, view.replicas, row, node, message)
        {
            stop_outlier(view.cx, view.replicas, &mut view.links, row, identity, &cause);
        }
        false
    }

    /// Records a conflicting message. Returns the evidence if this replica is the outlier.
    fn note(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        row: Row,
        node: NodeId,
        message: &Message<'_>,
    ) -> Option<String> {
        let (raft, now) = (&replicas[row].raft, cx.now);
        let conflict = self.by_replica.entry((raft.group(), raft.replica())).or_insert_with(|| {
            tracing::error!(
                group = %raft.group(), %node,
                "another node has a different group under this id, so this node rejects that node's messages for the \
                 group. The local and the remote replica were created with different members or imported from \
                 different files"
            );
            Conflict::default()
        });
        conflict.last_seen = now;
        if raft.leader().is_some() && !raft.is_alone() {
            conflict.claimed_since = None;
            return None;
        }
        match message.body {
            Body::Append { .. } | Body::Heartbeat { .. } => {
                let claimed_for = now.since(*conflict.claimed_since.get_or_insert(now));
                let is_clear = claimed_for >= cx.settings.election_timeout_max * CLAIM_TIMEOUTS;
                is_clear.then(|| format!("its leader on node {node}"))
            }
            // A candidate with an empty log may still adopt this replica's identity.
            Body::PreVote { last, .. } if last.index > LogIndex(0) => {
                let members = raft.configuration();
                if members.node_of(message.from) != Some(node) || conflict.foreign.contains(&message.from) {
                    return None;
                }
                conflict.foreign.push(message.from);
                let can_elect = members.has_quorum(|replica| !conflict.foreign.contains(&replica));
                (!can_elect).then(|| format!("the members needed for a majority (one is on node {node})"))
            }
            _ => None,
        }
    }

    /// Forgets the conflicts that have ended.
    pub(super) fn expire(&mut self, cx: &Context) {
        let kept_for = cx.settings.election_timeout_max * FORGET_TIMEOUTS;
        self.by_replica.retain(|_, conflict| cx.now.since(conflict.last_seen) < kept_for);
    }
}

fn stop_outlier(
    cx: &mut Context,
    replicas: &mut Replicas,
    links: &mut Outbox<'_>,
    row: Row,
    other: GroupIdentity,
    cause: &str,
) {
    let own = replicas[row].identity();
    let reason = format!(
        "this replica has stopped because it belongs to another history of the group: its group identity (a hash \
         of the initial members and state) is {own}, but the identity of {cause} is {other}. Either this replica \
         is left over from an earlier group with this id, or the replicas were created with different members or \
         imported from different files. Remove this replica with remove_group_anyway, which deletes its data. Then \
         add this node to the group again with join_group and a new replica id. If the other members have no \
         majority, remove the group on all nodes and create or import it again with new replica ids"
    );
    fail_replica(cx, replicas, links, row, MachineFailed::new(reason, Some(LogIndex(0))));
}
