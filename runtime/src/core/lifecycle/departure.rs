//! Groups that move from this core to another core of the node while they run.
//!
//! 1. This core copies the log in chunks while the group keeps running here. The copy is not authoritative yet.
//! 2. This core pauses the group, waits until all its records are durable, and sends the rest of the log.
//! 3. The destination core durably records that the replica moved in. Then this core durably records that it moved out.
//! 4. The live replica is handed over with its role, its state machine and its pending requests. Only now may it respond again.
//!
//! Until the end of step 2, a move can be aborted and the group resumes here. After that, the destination's log may contain the
//! group. If the destination core is then lost, the group stays paused until the node restarts and recovery determines its
//! location ([`raftyard_storage::wal::Settled`]).
//!
//! `arrival` implements the destination's side. A group leaves a core only in [`Core::leave`](crate::core::Core::leave), and
//! enters a core on which it was not opened only in [`Core::enter`](crate::core::Core::enter).

#[cfg(test)]
mod tests;

use super::arrival::Arrival;
use super::{DepartureView, Lifecycle};
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::group::handoff::{CoreMessage, FinalState, LiveReplica, MoveMessage, MoveReply};
use crate::core::group::state::{MoveId, MoveStep, ReplicaState};
use crate::core::ids::{CoreId, Row};
use crate::core::liveness::replicas::Replicas;
use crate::core::log::Log;
use crate::core::log::disk::Loss;
use crate::core::log::durable::Waiting;
use crate::core::operations::engines::resume_engine;
use crate::core::port::Output;
use crate::core::transport::Links;
use crate::request::{Answer, ControlError, Limit, Request, Unavailable, Unknown};
use raftyard_raft::{Entry, GroupId, Instant, LogIndex, LogPosition};
use raftyard_storage::io::WalId;
use raftyard_storage::wal::{FetchError, FetchId, FetchedData, Wal};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of concurrent moves from a core, and also to a core.
pub(super) const MOVES_MAX: usize = 64;
/// Maximum number of attempts at a copy. A copy restarts if the log is compacted or replaced meanwhile.
const ATTEMPTS_MAX: u32 = 8;
/// Approximate maximum size of the entries that are read and sent at a time.
const COPY_BYTES_MAX: usize = 1 << 20;
/// Maximum number of requests that wait for one paused group.
const REQUESTS_MAX: usize = 1024;

/// Requests for a paused group, each with its deadline.
pub(super) type QueuedRequests = Vec<(Instant, Request)>;

/// A group that is moving away. Once the group is paused, its [`ReplicaState`] tracks the progress of the move.
pub(in crate::core) struct Departure {
    pub(in crate::core) id: MoveId,
    pub(in crate::core) row: Row,
    pub(in crate::core) to: CoreId,
    pub(in crate::core) reply: Option<MoveReply>,
    /// The log's base and snapshot when the copy started. If either changes, the copy restarts.
    base: LogPosition,
    snapshot: Option<(LogPosition, u64)>,
    attempts: u32,
    /// Bytes of the snapshot that are copied.
    snapshot_copied: u64,
    /// The last entry that is copied.
    copied: LogPosition,
    /// The log's last index at the time of the latest read. A copy that has reached it lacks only the entries appended since.
    ended: LogIndex,
    /// Whether a log read or a message to the destination core is in flight.
    busy: bool,
    /// The epoch that the destination's log gave the replica.
    epoch: u32,
    pub(in crate::core) requests: QueuedRequests,
}

/// Steps of a move that are left to the core, because they concern more than the groups that move.
pub(in crate::core) enum PendingStep {
    /// Most of the log is copied: pause the group.
    Stop(GroupId),
    /// The group moved out: hand it over to the destination core.
    Leave(Departure),
    /// The group moved in: run it, and handle the requests that waited for it here.
    Enter(Box<LiveReplica>, Vec<Request>),
    /// The disk lost entries of a group that stays on this core.
    Lost(Row, Loss),
    /// The group is stopped until the node restarts: fail the callers that wait for its entries.
    Stranded(GroupId),
    /// A request that was queued during a move that has been aborted.
    Request(Request),
}

/// The groups that move from or to this core.
#[derive(Default)]
pub(super) struct Moves {
    pub(super) next: VecDeque<PendingStep>,
    departures: BTreeMap<GroupId, Departure>,
    /// The number of the last move away from this core.
    number: u32,
    /// Log reads in flight, each with the move that it belongs to.
    reading: FxHashMap<FetchId, MoveId>,
    pub(super) arrivals: BTreeMap<GroupId, Arrival>,
}

impl Moves {
    /// Whether no move is in progress. Moves whose other core was lost do not count, because only a restart resolves them.
    pub(in crate::core) fn is_empty(&self, groups: &ReplicaTable) -> bool {
        let stranded = |departure: &Departure| matches!(groups[departure.row].state(), ReplicaState::Stranded(_));
        self.departures.values().all(stranded) && self.arrivals.values().all(|arrival| arrival.lost)
    }

    /// Whether a move is waiting for space in a batch.
    pub(in crate::core) fn has_work(&self, groups: &ReplicaTable) -> bool {
        let arrived = |departure: &Departure| groups[departure.row].state().moves() == Some(MoveStep::Arrived);
        self.departures.values().any(arrived) || self.arrivals.values().any(Arrival::needs_batch_space)
    }

    /// Whether the group leaves this core, or may have left it.
    pub(in crate::core) fn holds(&self, group: GroupId) -> bool {
        self.departures.contains_key(&group)
    }
}

impl Lifecycle {
    pub(in crate::core) fn next_step(&mut self) -> Option<PendingStep> {
        self.moves.next.pop_front()
    }

    /// The groups that move away from this core.
    pub(in crate::core) fn departures(&self) -> Vec<GroupId> {
        self.moves.departures.keys().copied().collect()
    }

    /// The groups that arrive at this core.
    pub(in crate::core) fn arrivals(&self) -> Vec<GroupId> {
        self.moves.arrivals.keys().copied().collect()
    }

    pub(in crate::core) fn departing(&self, group: GroupId) -> Row {
        self.moves.departures[&group].row
    }

    /// The departure for move `id`, unless that move has ended.
    fn departure(&mut self, id: MoveId) -> Option<&mut Departure> {
        self.moves.departures.get_mut(&id.group).filter(|departure| departure.id == id)
    }

    pub(in crate::core) fn handle_move(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaTable,
        group: GroupId,
        to: CoreId,
        reply: MoveReply,
    ) {
        match self.movable(cx, replicas, group, to) {
            Ok(_) if to == cx.config.core => cx.answer(Answer::MoveGroup(reply, Ok(()))),
            Err(error) => cx.answer(Answer::MoveGroup(reply, Err(error))),
            Ok(row) => {
                self.moves.number = self.moves.number.wrapping_add(1);
                let departure = Departure {
                    id: MoveId { group, from: cx.config.core, number: self.moves.number },
                    row,
                    to,
                    reply: Some(reply),
                    base: LogPosition::default(),
                    snapshot: None,
                    attempts: 0,
                    snapshot_copied: 0,
                    copied: LogPosition::default(),
                    ended: LogIndex(0),
                    busy: false,
                    epoch: 0,
                    requests: Vec::new(),
                };
                self.moves.departures.insert(group, departure);
                replicas[row].start_departure();
            }
        }
    }

    fn movable(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        group: GroupId,
        to: CoreId,
    ) -> Result<Row, ControlError> {
        let row = replicas.available(cx, group)?;
        let cores = cx.config.cores;
        if to.0 >= cores {
            return Err(ControlError::NoSuchCore { core: to, cores });
        }
        if self.moves.holds(group) {
            return Err(ControlError::MoveInProgress);
        }
        if self.moves.departures.len() >= MOVES_MAX {
            return Err(Unavailable::Overloaded(cx.overload(Limit::Moves)).into());
        }
        Ok(row)
    }

    /// Whether no group is moving or has moved away, so that [`route_request`](Self::route_request) returns every request.
    #[inline]
    pub(in crate::core) fn routes_nothing(&self, wal: &Wal) -> bool {
        self.moves.departures.is_empty() && self.moves.arrivals.is_empty() && wal.has_all_groups()
    }

    /// Routes a request. A request for a paused group is queued, and a request for a group that moved away is forwarded. Returns
    /// the request if this core should handle it.
    pub(in crate::core) fn route_request(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        request: Request,
    ) -> Option<Request> {
        if self.routes_nothing(wal) {
            return Some(request);
        }
        let moves = &mut self.moves;
        let Some(group) = request.group() else { return Some(request) };
        let departing = moves.departures.get_mut(&group);
        let departing = departing.filter(|departure| replicas[departure.row].state().moves().is_some());
        let arriving = moves.arrivals.get_mut(&group);
        let lost = arriving.as_ref().is_some_and(|arrival| arrival.lost);
        let requests =
            departing.map(|departure| &mut departure.requests).or(arriving.map(|arrival| &mut arrival.requests));
        match requests {
            Some(_) if lost => reject_request(cx, request, Unavailable::WalFailed),
            Some(requests) if requests.len() >= REQUESTS_MAX => {
                let full = cx.overload(Limit::Mailbox);
                reject_request(cx, request, Unavailable::Overloaded(full));
            }
            Some(requests) => requests.push((cx.now.after(cx.config.proposal_timeout), request)),
            None => match wal.moved_to(group) {
                Some(wal) => cx.outputs.push_back(Output::ToCore { core: CoreId(wal.0), mail: request }),
                None => return Some(request),
            },
        }
        None
    }

    /// Times out requests that have waited too long for a paused group. A stalled disk can delay a move indefinitely.
    pub(in crate::core) fn expire_moves(&mut self, cx: &mut Context, replicas: &mut ReplicaTable, now: Instant) {
        let Moves { departures, arrivals, .. } = &mut self.moves;
        if departures.is_empty() && arrivals.is_empty() {
            return;
        }
        let waits = departures.values_mut().map(|departure| &mut departure.requests);
        let waits = waits.chain(arrivals.values_mut().map(|arrival| &mut arrival.requests));
        let late: Vec<_> = waits.flat_map(|requests| requests.extract_if(.., |(until, _)| *until <= now)).collect();
        let rows = departures.values().map(|departure| departure.row);
        for row in rows.filter(|row| replicas[*row].state().moves().is_some()).collect::<Vec<_>>() {
            replicas[row].expire(now, &mut cx.outputs);
            replicas.count_waiting(row);
        }
        let why = Unavailable::Overloaded(cx.overload(Limit::Moves));
        late.into_iter().for_each(|(_, request)| reject_request(cx, request, why));
    }

    /// Pauses the group, and takes over the requests that were queued for it elsewhere on this core.
    pub(in crate::core) fn pause_to_move(
        &mut self,
        view: &mut DepartureView<'_>,
        group: GroupId,
        waiting: Vec<Request>,
    ) {
        let departure = self.moves.departures.get_mut(&group).expect("the group is departing");
        let (row, until) = (departure.row, view.cx.now.after(view.cx.config.proposal_timeout));
        departure.requests.extend(waiting.into_iter().map(|request| (until, request)));
        view.replicas[row].stored.end_hold_for_move();
        view.replicas.pause(view.cx, view.links, row, MoveStep::Copying);
        view.log.forget_fetches(view.replicas, row);
        self.copy(view, group);
    }

    /// Sends entries to the destination. The last entries of a paused group are sent with its `FinalState`.
    fn send_entries(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaTable,
        wal: &Wal,
        group: GroupId,
        entries: Vec<Entry>,
    ) {
        let known = wal.describe(group);
        let Some(departure) = self.moves.departures.get_mut(&group) else { return };
        departure.busy = true;
        departure.copied = entries.last().map_or(departure.copied, Entry::position);
        let replica = &mut replicas[departure.row];
        let paused = replica.state().moves().is_some();
        let all = known.as_ref().filter(|known| paused && departure.copied == known.last);
        let end = all.map(|known| {
            Box::new(FinalState { hard_state: known.hard_state, limit: known.limit, commit: known.commit })
        });
        if end.is_some() {
            replica.reach_move_step(MoveStep::Copied);
        }
        let (to, id) = (departure.to, departure.id);
        send_to_core_of_node(cx, to, id, MoveMessage::Entries(entries, end));
    }

    /// Fails all departures and arrivals after this core's log has failed.
    pub(in crate::core) fn fail_moves(&mut self, cx: &mut Context, replicas: &mut ReplicaTable) {
        for departure in std::mem::take(&mut self.moves.departures).into_values() {
            let begun = departure.attempts > 0;
            let replica = &mut replicas[departure.row];
            let body = match replica.state() {
                ReplicaState::Moving(MoveStep::Copied | MoveStep::Arrived | MoveStep::Leaving)
                | ReplicaState::Stranded(_) => MoveMessage::Lost,
                _ => MoveMessage::Abandoned,
            };
            if replica.state().moves().is_some() {
                replica.stay_stopped("this core's log failed while the group was moving; restart the node".into());
            }
            if begun {
                send_to_core_of_node(cx, departure.to, departure.id, body);
            }
            if let Some(reply) = departure.reply {
                cx.answer(Answer::MoveGroup(reply, Err(Unavailable::WalFailed.into())));
            }
            departure.requests.into_iter().for_each(|(_, request)| reject_request(cx, request, Unavailable::WalFailed));
        }
        self.fail_arrivals(cx);
    }

    pub(in crate::core) fn advance_departure(&mut self, view: &mut DepartureView<'_>, group: GroupId) {
        let stops = view.cx.phase != Phase::Running;
        let Some(&Departure { row, to, busy, epoch, .. }) = self.moves.departures.get(&group) else {
            return;
        };
        let here = view.replicas.index.get(&group) == Some(&row);
        let hosted = &mut view.replicas[row];
        match hosted.state().moves() {
            None if matches!(hosted.state(), ReplicaState::Stranded(_)) => {}
            None if stops => self.abort_move(view.cx, view.replicas, view.links, group, Unavailable::Stopped.into()),
            None if !here => {
                self.abort_move(view.cx, view.replicas, view.links, group, Unavailable::NoSuchGroup.into())
            }
            None if !hosted.runs() => {
                self.abort_move(view.cx, view.replicas, view.links, group, Unavailable::GroupFailed.into())
            }
            None | Some(MoveStep::Copying) if !busy => self.copy(view, group),
            Some(MoveStep::Arrived) if view.log.wal.has_room_for(0) => {
                hosted.reach_move_step(MoveStep::Leaving);
                let replica = hosted.raft.replica();
                let seq = view.log.wal.record_moved_out(group, replica, epoch, WalId(to.0));
                view.log.durable.push(seq, Waiting::MovedOut(group));
            }
            _ => {}
        }
    }

    /// Copies the next part that is missing from the destination's log.
    fn copy(&mut self, view: &mut DepartureView<'_>, group: GroupId) {
        let Some(known) = view.log.wal.describe(group) else { return };
        let epoch = view.log.wal.epoch(group);
        let departure = self.moves.departures.get_mut(&group).expect("the group is departing");
        let (id, row, to) = (departure.id, departure.row, departure.to);
        let same = (departure.base, departure.snapshot) == (known.base, known.snapshot);
        if departure.attempts == 0 || !same {
            departure.attempts += 1;
            if departure.attempts > ATTEMPTS_MAX {
                return self.abort_move(view.cx, view.replicas, view.links, group, ControlError::Restless);
            }
            (departure.base, departure.snapshot) = (known.base, known.snapshot);
            (departure.copied, departure.snapshot_copied, departure.busy) = (known.base, 0, true);
            if departure.attempts > 1 && view.replicas[row].runs() {
                // A busy group's log would be compacted during every attempt. The hold is short, because this attempt pauses the
                // group once the present entries are copied.
                view.replicas[row].stored.hold_for_move();
                departure.ended = known.last.index;
            }
            return send_to_core_of_node(view.cx, to, id, MoveMessage::Begin(Box::new(known), epoch));
        }
        if known.snapshot.is_some_and(|(_, bytes)| departure.snapshot_copied < bytes) {
            departure.busy = true;
            let read = view.log.wal.fetch_chunk(group, departure.snapshot_copied);
            self.moves.reading.insert(read, id);
            return;
        }
        if !view.log.wal.holds(group, departure.copied) {
            // A new leader overwrote entries that were already copied. Copying again overwrites them at the destination too.
            departure.copied = known.base;
        }
        let (copied, last) = (departure.copied.index, known.last.index);
        let paused = view.replicas[row].state().moves().is_some();
        if !paused && (copied == last || (copied > known.base.index && copied >= departure.ended)) {
            return self.moves.next.push_back(PendingStep::Stop(group));
        }
        if paused && !is_drained(view.replicas, view.log, row) {
            return;
        }
        if copied < last {
            let read = view.log.wal.fetch(group, copied.next(), last, COPY_BYTES_MAX);
            self.moves.reading.insert(read, id);
            let departure = self.moves.departures.get_mut(&group).expect("the group is departing");
            departure.busy = true;
            if !view.replicas[row].stored.is_held_for_move() {
                departure.ended = last;
            }
            return;
        }
        self.send_entries(view.cx, view.replicas, &view.log.wal, group, Vec::new());
    }

    /// Consumes the result of a log read that belongs to a move. Returns any other result to the caller.
    pub(in crate::core) fn handle_move_fetch(
        &mut self,
        view: &mut DepartureView<'_>,
        read: FetchId,
        result: Result<FetchedData, FetchError>,
    ) -> Option<Result<FetchedData, FetchError>> {
        let Some(id) = self.moves.reading.remove(&read) else { return Some(result) };
        let (group, departure) = (id.group, self.departure(id)?);
        let (row, to) = (departure.row, departure.to);
        match result {
            Ok(FetchedData::Entries(entries)) => {
                self.send_entries(view.cx, view.replicas, &view.log.wal, group, entries)
            }
            Ok(FetchedData::Chunk(bytes)) if !bytes.is_empty() => {
                let at = departure.snapshot_copied;
                departure.snapshot_copied += bytes.len() as u64;
                send_to_core_of_node(view.cx, to, id, MoveMessage::Chunk(at, bytes));
            }
            // The log was compacted or truncated meanwhile. The next step determines where to resume.
            Ok(FetchedData::Chunk(_)) | Err(FetchError::Gone) => {
                departure.attempts += 1;
                departure.busy = false;
                if departure.attempts > ATTEMPTS_MAX {
                    self.abort_move(view.cx, view.replicas, view.links, group, ControlError::Restless);
                }
            }
            Err(FetchError::Io(_)) => {
                self.abort_move(view.cx, view.replicas, view.links, group, Unavailable::GroupFailed.into())
            }
            Err(FetchError::Lost { first }) => {
                self.abort_move(view.cx, view.replicas, view.links, group, Unavailable::GroupFailed.into());
                self.moves.next.push_back(PendingStep::Lost(row, Loss::From(first)));
            }
        }
        None
    }

    /// Handles the destination core's response.
    pub(super) fn handle_move_response(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        links: &Links,
        id: MoveId,
        body: &MoveMessage,
    ) {
        let group = id.group;
        let Some(departure) = self.departure(id) else { return };
        match body {
            MoveMessage::Ack => departure.busy = false,
            MoveMessage::MovedIn(epoch) => {
                departure.epoch = *epoch;
                replicas[departure.row].reach_move_step(MoveStep::Arrived);
            }
            MoveMessage::Refused(why) => self.abort_move(cx, replicas, links, group, (*why).into()),
            MoveMessage::Lost => self.strand(cx, replicas, links, group),
            MoveMessage::Begin(..)
            | MoveMessage::Chunk(..)
            | MoveMessage::Entries(..)
            | MoveMessage::LiveReplica(_)
            | MoveMessage::Abandoned => {}
        }
    }

    /// Aborts a move. The group resumes on this core.
    pub(in crate::core) fn abort_move(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        links: &Links,
        group: GroupId,
        why: ControlError,
    ) {
        let Some(mut departure) = self.moves.departures.remove(&group) else { return };
        let row = departure.row;
        if departure.attempts > 0 {
            send_to_core_of_node(cx, departure.to, departure.id, MoveMessage::Abandoned);
        }
        if let Some(reply) = departure.reply.take() {
            cx.answer(Answer::MoveGroup(reply, Err(why)));
        }
        if replicas.index.get(&group) == Some(&row) {
            replicas[row].cancel_departure();
            resume_engine(cx, replicas, links, row);
        }
        if replicas[row].state().moves().is_some() {
            replicas.update(cx, links, row, |replica, _| replica.resume());
            // If the replica had a pending replacement request, that request was dropped during the pause.
            self.check_membership(cx, replicas, row);
            if let Some(loss) = self.take_loss(row) {
                self.moves.next.push_back(PendingStep::Lost(row, loss));
            }
        }
        self.moves.next.extend(departure.requests.into_iter().map(|(_, request)| PendingStep::Request(request)));
    }

    /// Handles the loss of the destination core. If the copy was complete, the destination's log may contain the group, so the
    /// group must not resume here.
    fn strand(&mut self, cx: &mut Context, replicas: &mut Replicas, links: &Links, group: GroupId) {
        let Some(departure) = self.moves.departures.get_mut(&group) else { return };
        let replica = &mut replicas[departure.row];
        match replica.state().moves() {
            None if matches!(replica.state(), ReplicaState::Stranded(_)) => return,
            None | Some(MoveStep::Copying) => {
                return self.abort_move(cx, replicas, links, group, Unavailable::WalFailed.into());
            }
            Some(MoveStep::Copied | MoveStep::Arrived | MoveStep::Leaving) => {}
        }
        let (reply, requests) = (departure.reply.take(), std::mem::take(&mut departure.requests));
        let (row, state) = (departure.row, ReplicaState::Stranded(departure.to));
        tracing::error!(%group, why = state.failure().as_deref(), "the group is stopped until the node restarts");
        replicas.stop(cx, links, row, state, Unknown::GroupFailed);
        self.moves.next.push_back(PendingStep::Stranded(group));
        if let Some(reply) = reply {
            cx.answer(Answer::MoveGroup(reply, Err(Unavailable::WalFailed.into())));
        }
        requests.into_iter().for_each(|(_, request)| reject_request(cx, request, Unavailable::GroupFailed));
    }

    /// Called when the moved-out record is durable, which allows the replica to be handed over.
    pub(in crate::core) fn moved_out(&mut self, replicas: &ReplicaTable, group: GroupId) {
        // If the destination core was lost meanwhile, the group stays stopped.
        let moves = &mut self.moves;
        let leaves = |departure: &Departure| replicas[departure.row].state().moves() == Some(MoveStep::Leaving);
        if !moves.departures.get(&group).is_some_and(leaves) {
            return;
        }
        let departure = moves.departures.remove(&group).expect("looked at above");
        self.moves.next.push_back(PendingStep::Leave(departure));
    }

    /// A message or request for another core was not delivered.
    pub(in crate::core) fn handle_undelivered(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        links: &Links,
        _core: CoreId,
        request: Request,
        why: Unavailable,
    ) {
        let Request::Core(CoreMessage { id, body, .. }) = request else { return reject_request(cx, request, why) };
        let leaves = self.departure(id).is_some();
        match body {
            MoveMessage::LiveReplica(live) => fail_live_replica(cx, *live, why),
            MoveMessage::Begin(..) | MoveMessage::Chunk(..) | MoveMessage::Entries(_, None) if leaves => {
                self.abort_move(cx, replicas, links, id.group, why.into())
            }
            MoveMessage::Entries(_, Some(_)) if leaves => self.strand(cx, replicas, links, id.group),
            MoveMessage::Ack | MoveMessage::Refused(_) | MoveMessage::MovedIn(_) | MoveMessage::Lost => {
                self.handle_source_lost(cx, id)
            }
            _ => {}
        }
    }
}

pub(super) fn reject_request(cx: &mut Context, request: Request, why: Unavailable) {
    cx.outputs.extend(request.refuse(why));
}

pub(in crate::core) fn send_to_core_of_node(cx: &mut Context, core: CoreId, id: MoveId, body: MoveMessage) {
    cx.outputs.push_back(Output::ToCore { core, mail: Request::Core(CoreMessage { id, body }) });
}

/// Whether all records of a paused group are durable, its engine is idle, and no action still waits for those records.
fn is_drained(replicas: &ReplicaTable, log: &Log, row: Row) -> bool {
    let replica = &replicas[row];
    replica.stored.last_batch() <= log.wal.last_stable()
        && replica.engine().is_none_or(|engine| engine.may_leave_core())
        && !log.durable.holds(row)
}

/// Announces the groups that are here although their ids map to another core. Removed groups are not announced, because several
/// logs may have their removal. Startup has returned them to their default cores, where peers look for them.
pub(in crate::core) fn announce_moved_groups(cx: &mut Context, replicas: &ReplicaTable) {
    let elsewhere = replicas.index.keys().copied().filter(|group| cx.layout.core_of(*group) != cx.config.core);
    cx.outputs.extend(elsewhere.map(Output::Placed));
}

/// Fails the pending requests of a replica whose destination core is gone.
pub(super) fn fail_live_replica(cx: &mut Context, mut live: LiveReplica, why: Unavailable) {
    live.replica.fail_pending(Unknown::Stopped, &mut cx.outputs);
    live.requests.into_iter().for_each(|request| reject_request(cx, request, why));
    cx.answer(Answer::MoveGroup(live.reply, Err(why.into())));
}
