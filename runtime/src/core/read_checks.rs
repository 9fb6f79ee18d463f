//! Confirms all reads of a turn with one frame to each peer core, and answers the frames of peers.
//!
//! The reads wait in their replicas, and carry the number of the next *round*. A round must never confirm a read that
//! has arrived after the round was sent. If a check fails or is slow, the group's own heartbeats confirm its reads.
//! docs/internals/reads.md has the safety argument.

use super::context::Context;
use super::group::ReplicaTable;
use super::ids::{CoreId, Row};
use super::liveness::replicas::Replicas;
use super::operations::reads::{confirm_by_heartbeats, serve_confirmed};
use super::transport::accepted::RemoteCore;
use super::transport::outbox::Outbox;
use crate::wire::read_check::{
    ANSWERS_KIND, EncodedQuestion, QUESTIONS_KIND, Question, RoundId, encode_answer, read_answers,
};
use crate::wire::{Frame, FrameError};
use raftyard_raft::{Instant, LogIndex, LogPosition, NodeId, ReadCheck, ReadState};
use std::collections::BTreeMap;

/// Maximum number of groups in a round. A turn with more groups sends several rounds.
const ROUND_GROUPS_MAX: usize = 1024;
/// Maximum number of rounds in flight. A further round replaces the oldest round.
const ROUNDS_MAX: usize = 4096;

pub(super) struct ReadCheckView<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a mut Replicas,
    pub(super) links: Outbox<'a>,
}

/// The rounds that have undecided checks, by their numbers.
#[derive(Default)]
pub(super) struct ReadChecks {
    rounds: BTreeMap<u64, Round>,
}

struct Round {
    number: u64,
    sent_at: Instant,
    /// A check is `None` once it is decided.
    checks: Vec<Option<(Row, ReadCheck)>>,
    /// The peer cores that have not answered.
    peers: BTreeMap<(NodeId, CoreId), Asked>,
}

/// The questions for one peer core.
#[derive(Default)]
struct Asked {
    unsent: Vec<EncodedQuestion>,
    /// For each question, the position of its check in the round and the index of the member.
    members: Vec<(usize, usize)>,
}

impl ReadChecks {
    /// Sends the checks for the reads that have arrived since the last call.
    #[inline(never)]
    pub(super) fn send_round(&mut self, view: &mut ReadCheckView<'_>) {
        let mut rows = std::mem::take(&mut view.replicas.next_read_round.rows);

        for rows in rows.chunks(ROUND_GROUPS_MAX) {
            let mut round = Round {
                number: view.replicas.next_read_round.number,
                sent_at: view.cx.now,
                checks: Vec::with_capacity(rows.len()),
                peers: BTreeMap::new(),
            };
            view.replicas.next_read_round.number += 1;

            rows.iter().for_each(|row| round.add(view, *row));
            round.send(view);
            if !round.is_decided() {
                self.rounds.insert(round.number, round);
            }

            if self.rounds.len() > ROUNDS_MAX {
                self.rounds.pop_first().into_iter().for_each(|(_, oldest)| oldest.start_heartbeats(view));
            }
        }

        rows.clear();
        view.replicas.next_read_round.rows = rows;
    }

    /// Handles a peer's questions or answers.
    pub(super) fn handle_frame(
        &mut self,
        view: &mut ReadCheckView<'_>,
        remote: RemoteCore,
        id: RoundId,
        frame: &Frame<'_>,
    ) -> Result<(), FrameError> {
        let node = remote.from.node;
        if frame.kind == QUESTIONS_KIND {
            let questions = Question::split(frame.payload)?.iter().map(Question::read);
            let answers: Vec<_> = questions.map(|question| encode_answer(answer(view, question))).collect();
            view.links.send_to_core(node, remote.core, ANSWERS_KIND, answers.as_flattened(), frame.body);
            return Ok(());
        }

        let Some(round) = self.rounds.get_mut(&id.number).filter(|_| id.boot == view.cx.config.boot) else {
            return Ok(());
        };
        let Some(asked) = round.peers.remove(&(node, remote.core)) else { return Ok(()) };

        round.handle_answers(view, &asked, read_answers(frame.payload, asked.members.len())?);
        if round.is_decided() {
            self.rounds.remove(&id.number);
        }
        Ok(())
    }

    /// Handles the rounds whose frames may be lost. Their answers still count for a while, as the link may only be
    /// slow.
    pub(super) fn handle_heartbeat(&mut self, view: &mut ReadCheckView<'_>) {
        self.rounds.retain(|_, round| {
            let age = view.cx.now.since(round.sent_at);
            if age < view.cx.config.heartbeat_interval {
                return true;
            }

            round.start_heartbeats(view);
            age < view.cx.settings.election_timeout_min
        });
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }
}

impl Round {
    fn add(&mut self, view: &mut ReadCheckView<'_>, row: Row) {
        let replica = &view.replicas[row];
        let raft = &replica.raft;
        let Some(mut check) = raft.begin_read_check() else {
            return confirm_by_heartbeats(view.cx, view.replicas, &view.links, row);
        };

        let position = self.checks.len();
        for (member_index, member) in raft.configuration().members().iter().enumerate() {
            if !check.awaits(member_index) {
                continue;
            }
            let Some(core) = view.links.core_hosting(member.node, raft.group()) else {
                check.handle_answer(member_index, None);
                continue;
            };

            let question = Question {
                group: raft.group(),
                identity: replica.identity(),
                to: member.replica,
                term: raft.term(),
                configuration_index: raft.configuration_index(),
                commit: if replica.leads() { raft.commit() } else { LogIndex(0) },
            };
            let asked = self.peers.entry((member.node, core)).or_default();
            asked.unsent.push(question.encode());
            asked.members.push((position, member_index));
        }

        self.checks.push(Some((row, check)));
        self.decide(view, position);
    }

    fn send(&mut self, view: &mut ReadCheckView<'_>) {
        let body = RoundId { boot: view.cx.config.boot, number: self.number }.encode();
        let failed = self.peers.extract_if(.., |&(node, core), asked| {
            let questions = std::mem::take(&mut asked.unsent);
            let payload = questions.as_flattened().as_flattened();

            view.cx.forces_fallbacks
                || !view.links.send_to_core(node, core, QUESTIONS_KIND, payload, body.as_flattened())
        });

        for (_, asked) in failed.collect::<Vec<_>>() {
            self.handle_answers(view, &asked, std::iter::repeat(None));
        }
    }

    fn handle_answers(
        &mut self,
        view: &mut ReadCheckView<'_>,
        asked: &Asked,
        answers: impl Iterator<Item = Option<LogIndex>>,
    ) {
        for (&(position, member_index), answer) in asked.members.iter().zip(answers) {
            if let Some((_, check)) = &mut self.checks[position] {
                check.handle_answer(member_index, answer);
                self.decide(view, position);
            }
        }
    }

    /// Ends a check if it needs no further answer.
    fn decide(&mut self, view: &mut ReadCheckView<'_>, position: usize) {
        let Some((row, check)) = self.checks[position] else { return };

        if self.is_awaited(view.replicas, row) {
            match view.replicas[row].raft.read_check_state(&check) {
                ReadState::Waiting => return,
                ReadState::Ready(index) => self.confirm(view, row, index),
                ReadState::Lost => confirm_by_heartbeats(view.cx, view.replicas, &view.links, row),
            }
        }
        self.checks[position] = None;
    }

    /// A replica that has entered the row since this round was sent has no read that waits for the round.
    fn is_awaited(&self, replicas: &ReplicaTable, row: Row) -> bool {
        replicas[row].runs() && replicas[row].reads.awaits_round(self.number)
    }

    fn confirm(&self, view: &mut ReadCheckView<'_>, row: Row, index: LogIndex) {
        let replica = &mut view.replicas[row];
        replica.reads.confirm_round(self.number, index);
        if index <= replica.raft.commit() {
            serve_confirmed(view.cx, view.replicas, &view.links, row);
        } else {
            learn_commit(view, row, index);
        }
    }

    fn start_heartbeats(&self, view: &mut ReadCheckView<'_>) {
        for &(row, _) in self.checks.iter().flatten() {
            if self.is_awaited(view.replicas, row) {
                confirm_by_heartbeats(view.cx, view.replicas, &view.links, row);
            }
        }
    }

    fn is_decided(&self) -> bool {
        self.checks.iter().all(Option::is_none)
    }
}

/// An answer makes no promise and depends on none, so the pending heartbeats need not be applied first.
fn answer(view: &mut ReadCheckView<'_>, question: Question) -> Option<LogIndex> {
    let row = *view.replicas.index.get(&question.group)?;
    let replica = &view.replicas[row];
    if !replica.runs() || replica.raft.replica() != question.to || replica.identity() != question.identity {
        return None;
    }

    let answer = replica.raft.answer_read_check(question.term, question.configuration_index)?;
    if question.commit > replica.raft.commit() {
        learn_commit(view, row, question.commit);
    }
    Some(answer)
}

/// Reports to a follower that its leader has committed an entry of the current term at `index`.
fn learn_commit(view: &mut ReadCheckView<'_>, row: Row, index: LogIndex) {
    view.replicas.update(view.cx, &view.links, row, |replica, _| {
        let position = LogPosition { index, term: replica.raft.term() };
        replica.raft_mut().handle_committed(position);
    });
}
