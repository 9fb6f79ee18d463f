//! The queue of everything that waits for a batch of the log to become durable: receipts for replicas, messages, the
//! creation of groups, the identity of peers. It enforces the rule that nothing is acknowledged before it is durable.

use crate::core::group::state::MoveId;
use crate::core::ids::{LinkId, Row};
use crate::core::machine::OpenedMachine;
use crate::outcome::{CompactError, CreateGroupError};
use crate::request::{ControlError, Reply, Unavailable};
use raftyard_raft::{Body, Configuration, GroupId, LogIndex, Member, Message, NodeId, Receipt, ReplicaId, Term};
use raftyard_storage::wal::{BatchSeq, RecoveredGroup};
use std::collections::VecDeque;

/// The reply channel of a compaction request.
pub(in crate::core) type CompactReply = Reply<Result<(), CompactError>>;

/// A message without entries that must not be sent before its batch is durable.
#[derive(Debug)]
pub(in crate::core) struct HeldMessage {
    group: GroupId,
    from: ReplicaId,
    pub(in crate::core) to: ReplicaId,
    term: Term,
    body: HeldBody,
    /// The node of the receiver.
    pub(in crate::core) node: NodeId,
}

/// Nearly all held messages acknowledge an append. Other bodies are larger and are boxed, which keeps the queue compact.
#[derive(Debug)]
enum HeldBody {
    Accepted(LogIndex),
    Other(Box<Body<'static>>),
}

impl HeldMessage {
    #[inline]
    pub(in crate::core) fn new(node: NodeId, message: &Message<'_>) -> HeldMessage {
        let body = match message.body {
            Body::AppendAccepted { matched } => HeldBody::Accepted(matched),
            other => HeldBody::Other(Box::new(other.detached().expect("appends are never held"))),
        };
        HeldMessage { group: message.group, from: message.from, to: message.to, term: message.term, body, node }
    }

    #[inline]
    pub(in crate::core) fn message(&self) -> Message<'static> {
        let body = match &self.body {
            HeldBody::Accepted(matched) => Body::AppendAccepted { matched: *matched },
            HeldBody::Other(body) => **body,
        };
        Message { group: self.group, from: self.from, to: self.to, term: self.term, body }
    }
}

/// A follower's receipt, together with its acknowledgement of the same entries.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct HeldAcceptance {
    pub(in crate::core) receipt: Receipt,
    group: GroupId,
    from: ReplicaId,
    pub(in crate::core) leader: Member,
}

impl HeldAcceptance {
    /// Returns `None` unless `message` acknowledges exactly the log that `receipt` covers.
    #[inline(always)]
    pub(in crate::core) fn new(receipt: Receipt, node: NodeId, message: &Message<'_>) -> Option<HeldAcceptance> {
        let Body::AppendAccepted { matched } = message.body else { return None };
        let (group, from, leader) = (message.group, message.from, Member { replica: message.to, node });
        (receipt.covers() == (message.term, matched)).then_some(HeldAcceptance { receipt, group, from, leader })
    }

    #[inline(always)]
    pub(in crate::core) const fn message(&self) -> Message<'static> {
        let (term, matched) = self.receipt.covers();
        Message {
            group: self.group,
            from: self.from,
            to: self.leader.replica,
            term,
            body: Body::AppendAccepted { matched },
        }
    }
}

/// The party that is notified when a group is created.
#[derive(Debug)]
pub(in crate::core) enum Requester {
    /// No caller is waiting, because the core is re-creating a replica automatically.
    Core,
    /// The caller of a request for this single group.
    Single(Reply<Result<(), CreateGroupError>>),
    /// The bulk creation call with this number.
    Bulk(u64),
}

/// A group that is being created.
pub(in crate::core) struct Creation {
    pub(in crate::core) group: GroupId,
    /// This node's member of the group.
    pub(in crate::core) replica: ReplicaId,
    pub(in crate::core) configuration: Configuration,
    /// The identity to store ([`GroupIdentity::stored`](crate::identity::GroupIdentity::stored)).
    pub(in crate::core) identity: u64,
    /// Whether the replica campaigns immediately.
    pub(in crate::core) preferred: bool,
    /// Opened before anything is recorded, so that a recorded group can always be opened.
    pub(in crate::core) machine: OpenedMachine,
    /// The row of the replica that this one replaces. The group index no longer refers to it.
    pub(in crate::core) replaces: Option<Row>,
    /// The party to notify.
    pub(in crate::core) requester: Requester,
}

impl std::fmt::Debug for Creation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Creation").field("group", &self.group).field("replica", &self.replica).finish_non_exhaustive()
    }
}

/// An action that runs when its batch is durable.
#[derive(Debug)]
pub(in crate::core) enum Waiting {
    /// A replica is notified that its records are durable.
    Receipt(Row, Receipt),
    /// A message is sent.
    Message(Row, HeldMessage),
    /// A receipt and a message in one item.
    Acceptance(Row, HeldAcceptance),
    /// The replica of a new group is opened.
    Creation(Box<Creation>),
    /// A replica is reopened with the data that remains on disk.
    Reopening(Row, Box<RecoveredGroup>),
    /// The removal of a group is confirmed.
    Removal(Row, Reply<Result<(), ControlError>>),
    /// The compaction of a log is confirmed.
    Compacted(CompactReply),
    /// The handshake with a peer continues, because its identity is recorded.
    Peer(LinkId),
    /// The retirement of a node is confirmed.
    Retirement(Reply<Result<(), Unavailable>>),
    /// A group has started to move to this core.
    Arrival(MoveId),
    /// This core's log holds the complete copy of a group that is moving here.
    MovedIn(MoveId),
    /// This core's log records that a group has left it.
    MovedOut(GroupId),
}

impl Waiting {
    /// The replica that gets a receipt from this item, if there is one.
    #[inline]
    pub(in crate::core) const fn receiver(&self) -> Option<Row> {
        match self {
            Waiting::Receipt(row, _) | Waiting::Acceptance(row, _) => Some(*row),
            _ => None,
        }
    }
}

/// The waiting actions, in the order in which they were queued.
#[derive(Debug, Default)]
pub(in crate::core) struct DurableQueue {
    waiting: VecDeque<(BatchSeq, Waiting)>,
}

impl DurableQueue {
    /// Queues `what` until batch `seq` is durable. If an earlier item waits for a later batch, `what` waits for that batch too,
    /// because items leave only from the front.
    #[inline(always)]
    pub(in crate::core) fn push(&mut self, seq: BatchSeq, what: Waiting) {
        self.waiting.push_back((seq, what));
    }

    pub(in crate::core) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(in crate::core) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Removes the next item whose batch is durable. `stable` is the newest durable batch.
    pub(in crate::core) fn pop_stable(&mut self, stable: BatchSeq) -> Option<Waiting> {
        self.waiting.pop_front_if(|(seq, _)| *seq <= stable).map(|(_, what)| what)
    }

    /// Up to `count_max` items from the front of the queue. The result is empty only if the queue is.
    #[inline]
    pub(in crate::core) fn next(&self, count_max: usize) -> &[(BatchSeq, Waiting)] {
        let front = self.waiting.as_slices().0;
        &front[..front.len().min(count_max)]
    }

    /// Removes `count` [receipts](Waiting::receiver) from the front, which the caller has handled in place.
    #[inline]
    pub(in crate::core) fn discard(&mut self, count: usize) {
        // Receipts own nothing, and skipping the drop of the enum is measurably cheaper.
        self.waiting.drain(..count).for_each(std::mem::forget);
    }

    /// Whether a receipt or a message of a replica still waits.
    pub(in crate::core) fn holds(&self, row: Row) -> bool {
        let of = |what: &Waiting| matches!(what, Waiting::Receipt(of, _) | Waiting::Message(of, _) | Waiting::Acceptance(of, _) if *of == row);
        self.waiting.iter().any(|(_, what)| of(what))
    }

    /// Removes all items. Used when the log has failed and no further batch will become stable.
    pub(in crate::core) fn drain(&mut self) -> impl Iterator<Item = Waiting> + '_ {
        self.waiting.drain(..).map(|(_, what)| what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(n: u64) -> Waiting {
        Waiting::Peer(LinkId::accepted(n))
    }

    fn stable(queue: &mut DurableQueue, seq: u64) -> Vec<LinkId> {
        let next = std::iter::from_fn(|| queue.pop_stable(BatchSeq(seq)));
        next.map(|what| if let Waiting::Peer(link) = what { link } else { panic!("{what:?}") }).collect()
    }

    #[test]
    fn nothing_is_returned_before_its_batch_is_durable() {
        let mut queue = DurableQueue::default();
        queue.push(BatchSeq(5), waiting(1));
        queue.push(BatchSeq(6), waiting(2));
        assert!(stable(&mut queue, 4).is_empty());
        assert_eq!(stable(&mut queue, 5), [LinkId::accepted(1)]);
        assert_eq!(stable(&mut queue, 9), [LinkId::accepted(2)]);
        assert!(queue.is_empty());
    }

    #[test]
    fn item_of_an_older_batch_does_not_overtake_earlier_items() {
        let mut queue = DurableQueue::default();
        queue.push(BatchSeq(5), waiting(1));
        // This item depends only on an older batch.
        queue.push(BatchSeq(3), waiting(2));
        assert!(stable(&mut queue, 4).is_empty());
        assert_eq!(stable(&mut queue, 5), [1, 2].map(LinkId::accepted));
    }

    #[test]
    fn queue_holds_a_row_until_its_message_is_sent() {
        let (mut queue, body) = (DurableQueue::default(), Body::VoteAnswer { granted: true });
        let (from, to, term, node) = (ReplicaId(1), ReplicaId(2), Term(1), NodeId(2));
        queue.push(
            BatchSeq(5),
            Waiting::Message(3, HeldMessage::new(node, &Message { group: GroupId(1), from, to, term, body })),
        );
        assert!(queue.holds(3) && !queue.holds(4));
        queue.pop_stable(BatchSeq(5));
        assert!(!queue.holds(3));
    }
}
