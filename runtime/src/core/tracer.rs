//! Takes the timestamps of a [`Trace`] on one core. The tracer returns no time to the core, so the core's behaviour never depends
//! on the tracer's clock. All hooks are cold, so a core without a trace pays only one branch per hook.

use crate::relay::on_reply;
use crate::request::{Applied, ProposeError, Reply};
use crate::trace::{Trace, TracePoint};
use raftyard_raft::{Body, Entries, GroupId, Instant, LogIndex, Message, NodeId, Raft, Role};
use raftyard_storage::wal::BatchSeq;
use std::collections::VecDeque;

/// The traced entries of a core that wait for their next point.
pub(super) struct Tracer {
    trace: Trace,
    node: NodeId,
    clock: fn() -> Instant,
    /// Proposed in this turn.
    proposed: Vec<(GroupId, LogIndex)>,
    /// Entries in batches that are not durable yet, in batch order. Bounded by the log's limits on batches.
    recorded: VecDeque<(BatchSeq, GroupId, LogIndex)>,
}

impl Tracer {
    pub(super) fn new(trace: Trace, node: NodeId, clock: fn() -> Instant) -> Tracer {
        Tracer { trace, node, clock, proposed: Vec::new(), recorded: VecDeque::new() }
    }

    /// The last entry of `raft` was proposed just now.
    #[cold]
    pub(super) fn note_proposed(&mut self, raft: &Raft) {
        let (group, index) = (raft.group(), raft.last().index);
        if self.trace.samples(group, index) {
            self.stamp(group, index, TracePoint::Proposed);
            self.proposed.push((group, index));
        }
    }

    #[cold]
    pub(super) fn note_recorded(&mut self, seq: BatchSeq, group: GroupId, entries: Entries<'_>) {
        let sampled = entries.0.iter().chain(entries.1).filter(|entry| self.trace.samples(group, entry.index));
        self.recorded.extend(sampled.map(|entry| (seq, group, entry.index)));
    }

    #[cold]
    pub(super) fn note_turn_ended(&mut self) {
        let mut now = None;
        for (group, index) in self.proposed.drain(..) {
            self.trace.push(group, index, self.node, TracePoint::TurnEnded, *now.get_or_insert_with(self.clock));
        }
    }

    #[cold]
    pub(super) fn note_stable(&mut self, stable: BatchSeq) {
        let mut now = None;
        while let Some((_, group, index)) = self.recorded.pop_front_if(|(seq, ..)| *seq <= stable) {
            self.trace.push(group, index, self.node, TracePoint::Durable, *now.get_or_insert_with(self.clock));
        }
    }

    /// Whether an append that extends the log of `raft` by `commands` entries, or an acknowledgement, may need a timestamp.
    #[cold]
    pub(super) fn may_stamp(&self, raft: &Raft, commands: usize) -> bool {
        let last = raft.last().index.0;
        let after = if commands > 0 { last } else { raft.commit().0 };
        (after + 1..=last + commands as u64).any(|index| self.trace.samples(raft.group(), LogIndex(index)))
    }

    /// Call it before `raft` handles the message.
    #[cold]
    pub(super) fn note_message(&self, raft: &Raft, from: NodeId, message: &Message<'_>) {
        match message.body {
            Body::Append { entries, .. } => {
                let indexes = entries.0.iter().chain(entries.1).map(|entry| entry.index.0);
                self.stamp_sampled(message.group, indexes, TracePoint::Received);
            }
            Body::AppendAccepted { matched } => {
                // The peer's index is untrusted, so cap it at the end of the log.
                let indexes = raft.commit().0 + 1..=matched.min(raft.last().index).0;
                self.stamp_sampled(message.group, indexes, TracePoint::Acknowledged(from));
            }
            _ => {}
        }
    }

    /// `raft` has applied the entries after `before`.
    #[cold]
    pub(super) fn note_applied(&self, raft: &Raft, before: LogIndex) {
        self.note_applied_up_to(raft, before, raft.applied());
    }

    /// The engine of `raft` has applied the entries after `before`, up to `last`.
    #[cold]
    pub(super) fn note_applied_up_to(&self, raft: &Raft, before: LogIndex, last: LogIndex) {
        if raft.role() == Role::Leader {
            self.stamp_sampled(raft.group(), before.0 + 1..=last.0, TracePoint::Applied);
        }
    }

    /// Stamps an entry as applied just before its caller gets the response, which a job may send before the core knows.
    #[cold]
    pub(super) fn stamp_response(
        &self,
        group: GroupId,
        index: LogIndex,
        reply: &mut Reply<Result<Applied, ProposeError>>,
    ) {
        if !self.trace.samples(group, index) {
            return;
        }

        let Tracer { node, clock, .. } = *self;
        let trace = self.trace.clone();
        let caller = std::mem::replace(reply, asyncband::oneshot::channel().0);

        *reply = on_reply(move |result: Option<Result<_, _>>| {
            let Some(result) = result else { return };
            if result.is_ok() {
                trace.push(group, index, node, TracePoint::Applied, clock());
            }
            drop(caller.send(result));
        });
    }

    fn stamp_sampled(&self, group: GroupId, indexes: impl Iterator<Item = u64>, point: TracePoint) {
        for index in indexes.map(LogIndex).filter(|index| self.trace.samples(group, *index)) {
            self.stamp(group, index, point);
        }
    }

    fn stamp(&self, group: GroupId, index: LogIndex, point: TracePoint) {
        self.trace.push(group, index, self.node, point, (self.clock)());
    }
}
