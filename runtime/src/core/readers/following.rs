//! Keeps a caller that follows a group's log within one history of the group.
//!
//! A group that is restored from a backup reuses the indexes after the backup's position. A follower of the old history
//! would silently skip the new entries up to its own position, so it gets an error instead. Two checks detect such a
//! follower: it has seen another identity, or it starts beyond the commit index of an imported group.

use super::{Query, Readers};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::log::reader::WalReader;
use crate::core::transport::Links;
use crate::identity::{GroupIdentity, HistoryPin};
use crate::request::{Answer, EntriesError, Limit, Request, Unavailable};
use raftyard_raft::{LogIndex, ReadState, ReadTicket};

/// Maximum number of requests that wait for the leader to confirm its commit index.
const UNCONFIRMED_MAX: usize = 1024;

/// A read index that was requested, and the row of the replica that requested it.
type Confirmation = (Row, ReadTicket);

/// Requests that start beyond the end of an imported replica's log. Either the replica lags or the position belongs to
/// another history, and only the leader's commit index can tell which.
#[derive(Default)]
pub(in crate::core) struct Following {
    unconfirmed: Vec<(Query, HistoryPin, Option<Confirmation>)>,
}

impl Following {
    pub(in crate::core) const fn is_empty(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    pub(in crate::core) fn handle_follow(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        wal: &mut WalReader<'_>,
        readers: &mut Readers,
        query: Query,
        pin: HistoryPin,
    ) {
        let Ok(row) = replicas.available(cx, query.group) else {
            return readers.handle_entries(cx, replicas, wal, query);
        };
        let replica = &replicas[row];
        // A replica without any state may still adopt the identity of its leader.
        let has_history = replica.imports() || replica.raft.applied() > LogIndex(0);
        if !pin.admits(if has_history { replica.identity() } else { GroupIdentity::UNKNOWN }, replica.imports()) {
            reject(cx, replicas, row, query);
        } else if !replica.imports() || query.first <= replica.raft.last().index.next() {
            readers.handle_entries(cx, replicas, wal, query);
        } else if self.unconfirmed.len() < UNCONFIRMED_MAX {
            self.unconfirmed.push((query, pin, None));
        } else {
            let overloaded = Unavailable::Overloaded(cx.overload(Limit::Reads));
            cx.answer(Answer::Entries(query.reply, Err(overloaded.into())));
        }
    }

    /// Continues the waiting requests. Returns the requests whose replicas have stopped or moved, for the core to route again.
    pub(in crate::core) fn advance(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        wal: &mut WalReader<'_>,
        links: &Links,
        readers: &mut Readers,
    ) -> Vec<Request> {
        let mut returned = Vec::new();
        for (query, pin, ticket) in std::mem::take(&mut self.unconfirmed) {
            let Ok(row) = replicas.available(cx, query.group) else {
                let Query { group, first, bytes_max, reply, .. } = query;
                returned.push(Request::Follow { group, first, bytes_max, pin, reply });
                continue;
            };
            let ticket = ticket.filter(|(of, _)| *of == row);
            match ticket.map_or(ReadState::Lost, |(_, ticket)| replicas[row].raft.read_state(&ticket)) {
                _ if query.reply.is_disconnected() => {}
                ReadState::Ready(commit) if query.first > commit.next() => {
                    pin.reject_all();
                    reject(cx, replicas, row, query);
                }
                ReadState::Ready(_) => readers.handle_entries(cx, replicas, wal, query),
                ReadState::Waiting => self.unconfirmed.push((query, pin, ticket)),
                ReadState::Lost => {
                    let ticket = replicas.update(cx, links, row, |replica, cx| replica.raft_mut().read_index(cx.now));
                    self.unconfirmed.push((query, pin, ticket.ok().map(|ticket| (row, ticket))));
                }
            }
        }
        returned
    }
}

/// The caller must start again from a snapshot or a query of the state machine, as it must after a compaction.
fn reject(cx: &mut Context, replicas: &ReplicaTable, row: Row, query: Query) {
    let first = replicas[row].raft.base().position.index.next();
    cx.answer(Answer::Entries(query.reply, Err(EntriesError::Compacted { first })));
}
