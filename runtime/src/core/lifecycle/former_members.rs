//! How a replica learns that it is no longer a member of its group.
//!
//! A leader stops replicating to a member as soon as it appends the change, so the member usually never sees the entry
//! that removes it. The leader therefore notifies it when the change is committed. If that notice is lost, a running
//! replica finds out when it campaigns. A failed replica does not campaign, so this file asks on its behalf.

use super::Lifecycle;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Row;
use crate::core::operations::removal::send_as_replica;
use crate::core::transport::outbox::Outbox;
use raftyard_raft::{Body, DiskLoss, GroupId, Instant, LogPosition, Member, NodeId, ReplicaId, Term};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// Maximum number of failed replicas that query their membership per heartbeat.
const QUESTIONS_MAX: usize = 256;

/// The groups whose replica on this core has failed.
#[derive(Debug, Default)]
pub(super) struct FailedReplicas {
    /// When each replica stopped sending messages.
    since: FxHashMap<GroupId, Instant>,
    /// When each of these groups is checked next, in ascending order.
    due: VecDeque<(Instant, GroupId)>,
}

impl FailedReplicas {
    pub(super) fn since(&self, group: GroupId) -> Option<Instant> {
        self.since.get(&group).copied()
    }
}

impl Lifecycle {
    /// Notes that a replica has just failed.
    pub(in crate::core) fn watch_failed(&mut self, cx: &Context, replicas: &ReplicaTable, row: Row) {
        let (group, now) = (replicas[row].raft.group(), cx.now);
        if self.failed.since.insert(group, now).is_none() {
            self.failed.due.push_back((now.after(cx.settings.election_timeout_max), group));
        }
    }

    /// Asks the voters of failed replicas whether these replicas are still members, once per election timeout.
    pub(in crate::core) fn query_membership_of_failed(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        links: &mut Outbox<'_>,
        now: Instant,
    ) {
        for _ in 0..QUESTIONS_MAX {
            let Some((_, group)) = self.failed.due.pop_front_if(|(due, _)| *due <= now) else { return };
            let row = replicas.index.get(&group).copied();
            match row.filter(|&row| matches!(replicas[row].state(), ReplicaState::Failed(_))) {
                Some(row) => {
                    ask_for_membership(replicas, links, row);
                    self.failed.due.push_back((now.after(cx.settings.election_timeout_max), group));
                }
                None => drop(self.failed.since.remove(&group)),
            }
        }
    }
}

/// Sends a pre-vote for an empty log. It changes no state, and its receiver responds with `NotMember` if the sender
/// was removed.
fn ask_for_membership(replicas: &ReplicaTable, links: &mut Outbox<'_>, row: Row) {
    let raft = &replicas[row].raft;
    if raft.is_removed() || raft.limit() == DiskLoss::Amnesia || raft.term() == Term::MAX {
        return;
    }
    let (term, members) = (raft.term().next(), raft.configuration());
    let others = members.members().iter().filter(|member| member.replica != raft.replica());
    for voter in others.filter(|member| members.is_voter(member.replica)).copied().collect::<Vec<_>>() {
        send_as_replica(replicas, links, row, voter, term, Body::PreVote { last: LogPosition::default(), priority: 0 });
    }
}

/// Notifies a node that has lost its replica that it is not a member of the group. The lost replica's id is not known here.
pub(super) fn notify_lost_replica(replicas: &ReplicaTable, links: &mut Outbox<'_>, row: Row, node: NodeId) {
    let raft = &replicas[row].raft;
    let (term, index) = (raft.term(), raft.configuration_index());
    send_as_replica(replicas, links, row, Member { replica: ReplicaId(0), node }, term, Body::NotMember { index });
}
