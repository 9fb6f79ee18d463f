//! Passes a replica's committed entries and leader changes to its state machine, and responds to the requests that they complete.

use super::Replica;
use super::proposals::{Completed, Pending};
use crate::core::group::control::Control;
use crate::core::machine::feed::{configuration_of, feed};
use crate::core::machine::{MachineFailed, contain, panic_text};
use crate::group::{Commands, Responses};
use crate::request::{Answer, Applied, NotProposed, ProposeError};
use raftyard_raft::{Entries, EntryKind, LogIndex, NodeId, Term};
use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

impl Replica {
    /// Whether a poll only has to move entries, provided that the protocol is [steady](Raft::steady) too.
    #[inline(always)]
    pub(in crate::core) fn is_steady(&self) -> bool {
        let has_requests = self.reads.len() > 0 || self.reads.freshness.is_some() || self.control.is_some();
        let is_installing = self.engine.as_ref().is_some_and(|engine| engine.installing);
        let is_current = !self.leader_may_have_changed() && !self.has_leadership_changed();
        self.runs() && !self.is_witness && !has_requests && !is_installing && is_current
    }

    /// Like [`apply`](Replica::apply), for a [steady](Replica::is_steady) replica and a budget that is not exhausted. Such a
    /// replica has no configuration to apply.
    #[inline(always)]
    pub(in crate::core) fn apply_commands(
        &mut self,
        bytes_max: usize,
        budget: &mut Duration,
        responses: &mut Responses,
        answers: &mut impl Extend<Answer>,
    ) -> Result<Option<Completed>, MachineFailed> {
        let bytes_max = contain(|| Ok(self.affordable_bytes(bytes_max, budget)))?;
        let taken = AtomicU64::new(self.raft.applied().0 + 1);
        let Some(entries) = self.raft.poll_committed(bytes_max) else { return Ok(None) };
        let (machine, commands) = (&mut *self.machine, Commands::new(entries, &taken));
        let applied = contain(|| {
            machine.apply(commands, responses);
            Ok(())
        });
        if let Err(failed) = applied {
            responses.clear();
            return Err(MachineFailed { at: Some(LogIndex(taken.into_inner())), ..failed });
        }
        Ok(complete(&mut self.pending, &mut None, entries, responses, answers))
    }

    /// Whether entries are committed and durable, but not applied.
    #[inline(always)]
    pub(in crate::core) fn has_entries_to_apply(&self) -> bool {
        self.raft.commit().min(self.raft.durable()) > self.raft.applied()
    }

    /// Whether [`apply`](Replica::apply) may have an effect.
    #[inline]
    pub(in crate::core) fn may_apply(&self) -> bool {
        let has_requests = self.reads.len() > 0 || self.reads.freshness.is_some() || self.control.is_some();
        self.has_entries_to_apply() || has_requests || self.leader_may_have_changed()
    }

    /// Applies the next committed entries, if any, and responds to the requests that they complete. Returns the proposals
    /// that were answered. The [cost](StateMachine::cost_estimator) of the work is
    /// deducted from `budget`. If the budget is already exhausted, the group proceeds only if its work has no cost.
    ///
    /// # Errors
    /// The state machine panicked. Its state is unknown, so the group must no longer be used.
    #[inline(always)]
    pub(in crate::core) fn apply(
        &mut self,
        bytes_max: usize,
        budget: &mut Duration,
        responses: &mut Responses,
        answers: &mut impl Extend<Answer>,
    ) -> Result<Option<Completed>, MachineFailed> {
        let mut answered = None;
        self.notify_leader()?;
        let waits = budget.is_zero() && contain(|| Ok(self.has_costly_work(bytes_max)))?;
        let budget = if budget.is_zero() { &mut { Duration::MAX } } else { budget };
        let has_entries = !waits && self.raft.commit() > self.raft.applied();
        let bytes_max = if has_entries { contain(|| Ok(self.affordable_bytes(bytes_max, budget)))? } else { bytes_max };
        if has_entries && let Some(entries) = self.raft.poll_committed(bytes_max) {
            let machine = &mut *self.machine;
            let first = entries.0.first().or(entries.1.first()).map_or(0, |entry| entry.index.0);
            let taken = AtomicU64::new(first);
            if let Err(failed) = contain(|| feed(machine, entries, responses, &taken)) {
                responses.clear();
                return Err(MachineFailed { at: Some(LogIndex(taken.into_inner())), ..failed });
            }
            answered = complete(&mut self.pending, &mut self.control, entries, responses, answers);
        }
        if let Some(control) = &mut self.control {
            control.check_transfer(&self.raft, answers);
            self.control.take_if(|control| control.is_empty());
        }
        self.reads.note_age(&self.raft);
        if waits || self.reads.len() == 0 {
            return Ok(answered);
        }
        let served = self.reads.serve(&self.raft, &mut *self.machine, budget, answers);
        served.map_err(|panic| MachineFailed::new(panic_text(panic.as_ref()), None))?;
        Ok(answered)
    }

    /// The leader and the term of which the state machine was last notified.
    pub(in crate::core) const fn notified_leader(&self) -> (Option<NodeId>, Term) {
        self.notified_leader
    }

    /// The highest index that the state machine has applied. With an engine this can be below [`Raft::applied`], which
    /// includes the entries that the engine is still working on.
    pub(in crate::core) fn applied_index(&self) -> LogIndex {
        self.engine.as_ref().map_or(self.raft.applied(), |engine| engine.applied)
    }

    /// The number of committed entries that the state machine has not applied.
    pub(in crate::core) fn apply_lag(&self) -> u64 {
        self.raft.commit().0.saturating_sub(self.applied_index().0)
    }

    /// Whether a waiting read or one of the next committed entries has a cost.
    fn has_costly_work(&mut self, bytes_max: usize) -> bool {
        if self.machine.cost_estimator().is_none() {
            return false;
        }
        let mut least = Duration::from_nanos(1);
        self.affordable_bytes(bytes_max, &mut least);
        least.is_zero() || self.reads.queries().any(|query| !self.machine.estimate_cost(query).is_zero())
    }

    /// Bytes of the next committed entries, up to the one whose cost uses up the budget.
    #[inline(always)]
    fn affordable_bytes(&mut self, bytes_max: usize, budget: &mut Duration) -> usize {
        if self.machine.cost_estimator().is_none() { bytes_max } else { self.estimate_entries(bytes_max, budget) }
    }

    #[inline(never)]
    fn estimate_entries(&mut self, bytes_max: usize, budget: &mut Duration) -> usize {
        let affordable = self.raft.peek_committed(bytes_max, |entries| {
            let mut bytes = 0;
            entries.0.iter().chain(entries.1).find_map(|entry| {
                bytes += entry.cost();
                if entry.kind == EntryKind::Command {
                    *budget = budget.saturating_sub(self.machine.estimate_cost(&entry.data));
                }
                budget.is_zero().then_some(bytes)
            })
        });
        affordable.flatten().unwrap_or(bytes_max)
    }

    /// Notifies the state machine when the leader changes, or when there is none.
    #[inline(always)]
    fn notify_leader(&mut self) -> Result<(), MachineFailed> {
        let Some(known) = self.changed_leader() else { return Ok(()) };
        self.notified_leader = known;
        contain(|| {
            self.machine.on_leader_change(known.0, known.1);
            Ok(())
        })
    }

    /// The current leader and term, if they differ from those of which the state machine was last notified.
    #[inline]
    pub(super) fn changed_leader(&self) -> Option<(Option<NodeId>, Term)> {
        if !self.leader_may_have_changed() {
            return None;
        }
        let leader = self.raft.leader().map(|leader| leader.node);
        let known = (leader, if leader.is_some() { self.raft.term() } else { self.notified_leader.1 });
        (known != self.notified_leader).then_some(known)
    }

    /// A term has only one leader, so the leader's node need not be looked up.
    #[inline]
    fn leader_may_have_changed(&self) -> bool {
        match self.notified_leader {
            (Some(_), term) => term != self.raft.term() || !self.raft.has_leader(),
            (None, _) => self.raft.has_leader(),
        }
    }
}

/// Responds to every request that these applied entries complete. Returns the proposals that were answered.
#[inline(always)]
pub(super) fn complete(
    pending: &mut VecDeque<Pending>,
    control: &mut Option<Box<Control>>,
    entries: Entries<'_>,
    responses: &mut Responses,
    answers: &mut impl Extend<Answer>,
) -> Option<Completed> {
    let completed = if pending.is_empty() { None } else { respond_to_applied(pending, entries, responses, answers) };
    responses.clear();
    if let Some(control) = control {
        for entry in entries.0.iter().chain(entries.1) {
            let held = configuration_of(entry);
            control.handle_applied(entry, held.as_ref(), answers);
        }
    }
    completed
}

/// Responds to the proposals whose entries were applied.
#[inline(always)]
fn respond_to_applied(
    pending: &mut VecDeque<Pending>,
    entries: Entries<'_>,
    responses: &mut Responses,
    answers: &mut impl Extend<Answer>,
) -> Option<Completed> {
    let (mut responses, mut completed) = (responses.iter_mut(), None);
    for entry in entries.0.iter().chain(entries.1) {
        let response = (entry.kind == EntryKind::Command).then(|| responses.next()).flatten();
        let Some(waited) = pending.pop_front_if(|front| front.position.index <= entry.index) else { continue };
        assert!(waited.position.index == entry.index, "entries are applied one by one, and none was passed over");
        let result = if waited.position == entry.position() {
            Ok(Applied {
                index: entry.index,
                term: entry.term,
                response: response.map(std::mem::take).unwrap_or_default(),
            })
        } else {
            // Another entry was committed at this index, so by log matching this one never will be.
            Err(ProposeError::NotProposed(NotProposed::Superseded))
        };
        completed.get_or_insert(waited.completed()).newest = waited.work;
        answers.extend([Answer::Propose(waited.reply, result)]);
    }
    completed
}
