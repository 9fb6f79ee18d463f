//! Reports changes of a group as events. The driver passes the events to subscribers.

use super::removal::notify_former_members;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Notified;
use crate::core::ids::Row;
use crate::core::transport::outbox::Outbox;
use crate::event::Event;
use raftyard_raft::LogIndex;
use std::sync::Arc;

/// Reports the changes of a group's leader and members since `before`. Only the members wait for the engine.
#[inline]
pub(in crate::core) fn report_changes(
    cx: &mut Context,
    replicas: &ReplicaTable,
    links: &mut Outbox<'_>,
    row: Row,
    before: Notified,
) {
    if replicas[row].notified_leader() != before.leader {
        report_leader(cx, replicas, row);
    }
    report_members(cx, replicas, links, row, before.applied);
}

#[cold]
fn report_leader(cx: &mut Context, replicas: &ReplicaTable, row: Row) {
    let replica = &replicas[row];
    let (leader, term) = replica.notified_leader();
    cx.report(Event::LeaderChanged { group: replica.raft.group(), leader, term });
}

/// Reports the members of a group if they were applied after `before`.
#[inline]
pub(in crate::core) fn report_members(
    cx: &mut Context,
    replicas: &ReplicaTable,
    links: &mut Outbox<'_>,
    row: Row,
    before: LogIndex,
) {
    if replicas[row].raft.configuration_index() > before {
        report_new_members(cx, replicas, links, row, before);
    }
}

#[cold]
fn report_new_members(cx: &mut Context, replicas: &ReplicaTable, links: &mut Outbox<'_>, row: Row, before: LogIndex) {
    let raft = &replicas[row].raft;
    let (configuration, index) = raft.committed_configuration();
    if index > before && index <= replicas[row].applied_index() && !configuration.is_joint() {
        let (group, configuration) = (raft.group(), Arc::clone(configuration));
        cx.report(Event::MembersChanged { group, configuration, index });
        notify_former_members(replicas, links, row, index);
    }
}
