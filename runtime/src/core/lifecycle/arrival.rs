//! The destination side of moving a group between two cores of a node. `departure` describes the steps of a move, and up to which
//! step it can be aborted.
//!
//! A replica must never respond to a peer or a caller here before the source core has durably recorded that it moved out.

use super::Lifecycle;
use super::departure::{
    MOVES_MAX, PendingStep, QueuedRequests, fail_live_replica, reject_request, send_to_core_of_node,
};
use crate::core::context::{Context, Phase};
use crate::core::group::handoff::{CoreMessage, FinalState, LiveReplica, MoveMessage};
use crate::core::group::state::MoveId;
use crate::core::liveness::replicas::Replicas;
use crate::core::log::Log;
use crate::core::log::durable::Waiting;
use crate::core::transport::Links;
use crate::request::{Limit, Unavailable};
use raftyard_raft::{Entry, GroupId};
use raftyard_storage::io::WalId;
use raftyard_storage::wal::{RecoveredGroup, StateChange, Wal};

/// A group that moves to this core.
pub(in crate::core) struct Arrival {
    id: MoveId,
    /// The replica's state in the source core's log when the copy started.
    known: Box<RecoveredGroup>,
    epoch: u32,
    /// Whether `known` is recorded in this core's log, too.
    state_recorded: bool,
    /// The next item to record in this core's log.
    todo: NextRecord,
    /// Set if the source core or this core's log failed. The replica stays stopped until the node restarts.
    pub(super) lost: bool,
    pub(super) requests: QueuedRequests,
}

enum NextRecord {
    Nothing,
    Begin,
    Chunk(u64, Vec<u8>),
    Entries(Vec<Entry>, Option<FinalState>),
    /// The copy is complete.
    MoveIn,
    Abandon,
}

impl Arrival {
    pub(in crate::core) fn needs_batch_space(&self) -> bool {
        !matches!(self.todo, NextRecord::Nothing)
    }
}

impl Lifecycle {
    fn begin_arrival(&mut self, cx: &mut Context, id: MoveId, known: Box<RecoveredGroup>, epoch: u32) {
        let group = id.group;
        let begun = self.moves.arrivals.get(&group);
        let refusal = match cx.check_running() {
            Err(why) => Some(why),
            Ok(()) if begun.is_none() && self.moves.arrivals.len() >= MOVES_MAX => {
                Some(Unavailable::Overloaded(cx.overload(Limit::Moves)))
            }
            Ok(()) => None,
        };
        if let Some(why) = refusal {
            return send_to_core_of_node(cx, id.from, id, MoveMessage::Refused(why));
        }
        let requests = self.moves.arrivals.remove(&group).map(|begun| begun.requests).unwrap_or_default();
        let arrival =
            Arrival { id, known, epoch, state_recorded: false, todo: NextRecord::Begin, lost: false, requests };
        self.moves.arrivals.insert(group, arrival);
    }

    /// The arrival for move `id`, unless a later move has superseded it.
    fn arriving(&mut self, id: MoveId) -> Option<&mut Arrival> {
        self.moves.arrivals.get_mut(&id.group).filter(|arrival| arrival.id == id)
    }

    fn set_next_record(&mut self, id: MoveId, todo: NextRecord) {
        if let Some(arrival) = self.arriving(id) {
            arrival.todo = todo;
        }
    }

    /// Called when the arrival record is durable. The rest of the copy will therefore be in a later batch.
    pub(in crate::core) fn arrival_recorded(&mut self, cx: &mut Context, id: MoveId) {
        if self.arriving(id).is_some() {
            send_to_core_of_node(cx, id.from, id, MoveMessage::Ack);
        }
    }

    /// Called when the complete replica is durable in this core's log.
    pub(in crate::core) fn moved_in(&mut self, cx: &mut Context, wal: &Wal, id: MoveId) {
        if self.arriving(id).is_some() {
            let epoch = wal.epoch(id.group);
            send_to_core_of_node(cx, id.from, id, MoveMessage::MovedIn(epoch));
        }
    }

    /// Handles the loss of the source core. Its log may still contain the group, so the group must not run here.
    pub(super) fn handle_source_lost(&mut self, cx: &mut Context, id: MoveId) {
        if let Some(arrival) = self.arriving(id) {
            arrival.lost = true;
            let requests = std::mem::take(&mut arrival.requests);
            requests.into_iter().for_each(|(_, request)| reject_request(cx, request, Unavailable::WalFailed));
        }
    }

    /// Fails all arrivals after this core's log has failed.
    pub(super) fn fail_arrivals(&mut self, cx: &mut Context) {
        for id in self.moves.arrivals.values().map(|arrival| arrival.id).collect::<Vec<_>>() {
            // If the copy was complete, the moved-in record may be durable. The source core knows whether it had sent everything.
            send_to_core_of_node(cx, id.from, id, MoveMessage::Lost);
            self.handle_source_lost(cx, id);
        }
    }

    /// Handles a message of another core of this node about a group that moves.
    pub(in crate::core) fn handle_core_message(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        links: &Links,
        message: CoreMessage,
    ) {
        let CoreMessage { id, body } = message;
        match body {
            MoveMessage::Begin(known, epoch) => self.begin_arrival(cx, id, known, epoch),
            MoveMessage::LiveReplica(live) => self.take_over(cx, id.group, *live),
            MoveMessage::Chunk(at, bytes) => self.set_next_record(id, NextRecord::Chunk(at, bytes)),
            MoveMessage::Entries(entries, end) => {
                self.set_next_record(id, NextRecord::Entries(entries, end.map(|end| *end)))
            }
            MoveMessage::Abandoned => self.set_next_record(id, NextRecord::Abandon),
            // `Lost` comes from the source core if the group is arriving here. Otherwise it comes from the destination core.
            MoveMessage::Lost if self.arriving(id).is_some() => self.handle_source_lost(cx, id),
            answer => self.handle_move_response(cx, replicas, links, id, &answer),
        }
    }

    /// Records the next part of an arriving group. Returns false if there is nothing to record.
    pub(in crate::core) fn record_arriving(&mut self, cx: &mut Context, log: &mut Log, group: GroupId) -> bool {
        let Some(arrival) = self.moves.arrivals.get_mut(&group) else { return false };
        let (id, replica) = (arrival.id, arrival.known.replica);
        match std::mem::replace(&mut arrival.todo, NextRecord::Nothing) {
            NextRecord::Nothing => return false,
            NextRecord::Begin => {
                let seq = log.wal.record_arrival(group, replica, arrival.epoch, WalId(id.from.0));
                log.durable.push(seq, Waiting::Arrival(id));
            }
            NextRecord::Chunk(at, bytes) => {
                let (position, _) = arrival.known.snapshot.expect("only of a snapshot that there is");
                log.wal.record_chunk(group, replica, position, at, &bytes);
                send_to_core_of_node(cx, id.from, id, MoveMessage::Ack);
            }
            NextRecord::Entries(entries, end) if !arrival.state_recorded => {
                arrival.state_recorded = true;
                let change = StateChange::full(&arrival.known);
                arrival.todo = NextRecord::Entries(entries, end);
                log.wal.record_state(group, replica, change);
            }
            NextRecord::Entries(mut entries, end) if !entries.is_empty() => {
                let rest = entries.split_off(log.wal.entries_that_fit(&entries));
                arrival.todo = NextRecord::Entries(rest, end);
                log.wal.record_group(group, replica, None, (&entries, &[]));
            }
            NextRecord::Entries(_, None) => send_to_core_of_node(cx, id.from, id, MoveMessage::Ack),
            NextRecord::Entries(entries, Some(end @ FinalState { commit: Some(position), .. })) => {
                arrival.todo = NextRecord::Entries(entries, Some(FinalState { commit: None, ..end }));
                log.wal.record_commit(group, replica, position);
            }
            NextRecord::Entries(_, Some(FinalState { hard_state, limit, commit: None })) => {
                arrival.todo = NextRecord::MoveIn;
                let change = StateChange { hard_state: Some(hard_state), limit: Some(limit), ..StateChange::default() };
                log.wal.record_state(group, replica, change);
            }
            NextRecord::MoveIn => {
                let seq = log.wal.record_moved_in(group, replica);
                log.durable.push(seq, Waiting::MovedIn(id));
            }
            NextRecord::Abandon => self.abandon_arrival(&mut log.wal, group),
        }
        true
    }

    /// Drops an aborted arrival. The group stays on the source core, and requests that were queued here are forwarded to it.
    fn abandon_arrival(&mut self, wal: &mut Wal, group: GroupId) {
        let Some(arrival) = self.moves.arrivals.remove(&group) else { return };
        if wal.describe(group).is_some() {
            let stayed = arrival.epoch.max(1);
            wal.record_moved_out(group, arrival.known.replica, stayed, WalId(arrival.id.from.0));
        }
        self.moves.next.extend(arrival.requests.into_iter().map(|(_, request)| PendingStep::Request(request)));
    }

    /// Takes over the live replica. The source core has durably recorded that the replica moved out.
    fn take_over(&mut self, cx: &mut Context, group: GroupId, live: LiveReplica) {
        let Some(arrival) = self.moves.arrivals.remove(&group).filter(|_| cx.phase != Phase::Failed) else {
            return fail_live_replica(cx, live, Unavailable::WalFailed);
        };
        let came_here = arrival.requests.into_iter().map(|(_, request)| request);
        self.moves.next.push_back(PendingStep::Enter(Box::new(live), came_here.collect()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::ids::CoreId;
    use crate::core::port::Output;
    use crate::core::testing::TestHost;
    use crate::request::Request;
    use asyncband::oneshot;

    /// Delivers the first core's `Begin` message for `group` to the second core.
    fn begin(lifecycle: &mut Lifecycle, host: &mut TestHost, group: u64) -> MoveId {
        let (mut leaves, mut first) = (Lifecycle::default(), TestHost::with(|config| config.cores = 2));
        first.add_group(group, &[1], &[]);
        leaves.handle_move(
            &mut first.parts.cx,
            &mut first.parts.replicas,
            GroupId(group),
            CoreId(1),
            oneshot::channel().0,
        );
        leaves.pause_to_move(&mut first.departure_view(), GroupId(group), Vec::new());
        let Some(Output::ToCore { mail: Request::Core(message), .. }) = first.deliver().pop() else {
            panic!("it begins")
        };
        let id = message.id;
        lifecycle.handle_core_message(&mut host.parts.cx, &mut host.parts.replicas, &host.parts.links, message);
        id
    }

    /// The messages that were sent to the first core.
    fn told(host: &mut TestHost) -> Vec<MoveMessage> {
        let said = |output| match output {
            Output::ToCore { core: CoreId(0), mail: Request::Core(message) } => message.body,
            other => panic!("{other:?}"),
        };
        host.deliver().into_iter().map(said).collect()
    }

    fn second_core() -> (Lifecycle, TestHost) {
        let host = TestHost::with(|config| (config.core, config.cores) = (CoreId(1), 2));
        (Lifecycle::default(), host)
    }

    #[test]
    fn copy_starts_after_the_arrival_record_is_durable() {
        let (mut lifecycle, mut host) = second_core();
        begin(&mut lifecycle, &mut host, 1);
        assert!(lifecycle.record_arriving(&mut host.parts.cx, &mut host.parts.log, GroupId(1)));
        assert!(
            !lifecycle.record_arriving(&mut host.parts.cx, &mut host.parts.log, GroupId(1))
                && told(&mut host).is_empty()
        );
        host.write();
        let stable = host.log.wal.last_stable();
        let Some(Waiting::Arrival(group)) = host.log.durable.pop_stable(stable) else { panic!("it is durable") };
        lifecycle.arrival_recorded(&mut host.parts.cx, group);
        assert!(matches!(told(&mut host)[..], [MoveMessage::Ack]));
    }

    #[test]
    fn arrivals_are_rejected_at_the_limit_and_during_shutdown() {
        let (mut lifecycle, mut host) = second_core();
        for group in 1..=MOVES_MAX as u64 {
            begin(&mut lifecycle, &mut host, group);
        }
        assert!(told(&mut host).is_empty());
        begin(&mut lifecycle, &mut host, 99);
        assert!(matches!(told(&mut host)[..], [MoveMessage::Refused(Unavailable::Overloaded(_))]));
        host.cx.phase = Phase::Stopping;
        begin(&mut lifecycle, &mut host, 1);
        assert!(matches!(told(&mut host)[..], [MoveMessage::Refused(Unavailable::Stopped)]));
    }

    #[test]
    fn queued_requests_are_rerouted_when_a_move_is_aborted() {
        let (mut lifecycle, mut host) = second_core();
        let id = begin(&mut lifecycle, &mut host, 1);
        let request = Request::Campaign { group: GroupId(1), reply: oneshot::channel().0 };
        assert!(
            lifecycle.route_request(&mut host.parts.cx, &host.parts.replicas, &host.parts.log.wal, request).is_none()
        );
        lifecycle.handle_core_message(
            &mut host.parts.cx,
            &mut host.parts.replicas,
            &host.parts.links,
            CoreMessage { id, body: MoveMessage::Abandoned },
        );
        lifecycle.record_arriving(&mut host.parts.cx, &mut host.parts.log, GroupId(1));
        assert!(matches!(lifecycle.moves.next.pop_front(), Some(PendingStep::Request(Request::Campaign { .. }))));
    }
}
