//! Carries a request to a group and the result back, on any executor. Plain reads and writes do not allocate here.

use super::admission::Reservation;
use super::store::{Store, is_transient};
use crate::machine::clock::{Role, wall};
use crate::machine::command::{Draft, Operation, Tail};
use crate::reply::Reply;
use crate::reply::answer::{is_late, not_served_by, packed_reply, ticket_of};
use bytes::Bytes;
use futures_timer::Delay;
use raftyard_node::errors::{NotProposed, ProposeError, ReadError};
use raftyard_node::requests::{Propose, Read};
use raftyard_node::{NodeId, ReadMode};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// How often a replica checks whether its leader has expired a key, and how many checks it makes before it trusts its
/// own clock.
const LATE_INTERVAL: Duration = Duration::from_millis(20);
const LATE_READS_MAX: usize = 50;

type Outcome = Result<Reply, Failure>;
type Task = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// Why the group of a slot returned no result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Failure {
    Write(u16, ProposeError),
    Read(u16, ReadError),
    /// The group of this generation does not serve the slot. The request had no effect.
    NotServed {
        slot: u16,
        generation: u16,
    },
}

impl Failure {
    pub(super) fn moved(slot: u16, leader: NodeId) -> Failure {
        Failure::Write(slot, ProposeError::NotProposed(NotProposed::NotLeader { leader: Some(leader) }))
    }

    /// The failure of a proposal that changes no key, so the client can always retry.
    pub(super) fn harmless(slot: u16, error: ProposeError) -> Failure {
        match error {
            ProposeError::Unknown(_) => Failure::Read(slot, ReadError::LeaderChanged),
            error => Failure::Write(slot, error),
        }
    }
}

/// The data that a job accesses. This determines which other jobs of the connection it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read(u16),
    /// Writes enter the log in the order in which they are started.
    Write(u16),
    /// The job starts after all earlier jobs have finished, and no further request is planned until it has finished.
    Exclusive,
}

/// How a command reaches its state machine.
#[derive(Clone, Copy, Debug)]
pub(super) enum Route {
    Write,
    Read(ReadMode),
    /// Through the log, although it changes no key.
    Logged,
}

/// A request that has not started. Dropping it has no effect.
pub(crate) struct Job {
    work: Work,
    bytes: usize,
    gathers: bool,
    writes: bool,
}

enum Work {
    Direct {
        draft: Draft,
        route: Route,
        leads: bool,
        reservation: Reservation,
    },
    /// A write that arrived at a follower. It has no reservation, so it is redirected even if this node is elected.
    Moved {
        slot: u16,
        leader: NodeId,
    },
    Exclusive(Box<dyn FnOnce(Arc<Store>) -> Task + Send>),
}

impl Job {
    pub(super) fn new(store: &Store, draft: Draft, route: Route, gathers: bool) -> Job {
        let (bytes, writes) = (draft.bytes(), matches!(route, Route::Write));
        let group = store.group(draft.slot);
        let role = group.role();
        let reservation = match (role, route) {
            // An exclusive job can be retried on the new group without being overtaken by a later request.
            (Role::Leader, _) if store.is_about_to_move(draft.slot) => None,
            (Role::Leader | Role::Follower(_), Route::Read(_)) => Some(Reservation::default()),
            (Role::Leader, _) => store.admission.try_admit(&group.account, &draft),
            _ => None,
        };
        match (reservation, role) {
            (Some(reservation), _) => {
                let work = Work::Direct { draft, route, leads: role == Role::Leader, reservation };
                Job { work, bytes, gathers, writes }
            }
            (None, Role::Follower(leader)) => {
                Job { work: Work::Moved { slot: draft.slot, leader }, bytes: 0, gathers: false, writes }
            }
            // This job waits for the connection's earlier requests, so it also benefits from the memory that they free.
            (None, _) => Job { gathers, writes, ..Job::exclusive(bytes, move |store| run(store, draft, route)) },
        }
    }

    pub(super) fn exclusive<F>(bytes: usize, work: impl FnOnce(Arc<Store>) -> F + Send + 'static) -> Job
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        Job { work: Work::Exclusive(Box::new(|store| Box::pin(work(store)))), bytes, gathers: true, writes: false }
    }

    /// Lists up to `count` keys of a slot. Without `count`, returns the number of keys.
    pub(crate) fn keys_in_slot(slot: u16, count: Option<usize>) -> Job {
        let count = count.map(|count| Tail::Number(count as u64));
        let draft = Draft::new(Operation::SlotKeys, slot, std::iter::empty(), count);
        Job::exclusive(0, |store| run(store, draft, Route::Read(ReadMode::Follower)))
    }

    pub(super) fn writing(self) -> Job {
        Job { writes: true, ..self }
    }

    /// Whether it may change keys.
    pub(crate) fn writes(&self) -> bool {
        self.writes
    }

    /// The bytes that it holds.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the reply is built by copying data, and may be much larger than the request.
    pub(crate) fn gathers(&self) -> bool {
        self.gathers
    }

    pub(crate) fn access(&self) -> Access {
        match &self.work {
            Work::Direct { draft, route: Route::Read(_), .. } => Access::Read(draft.slot),
            Work::Direct { draft, .. } => Access::Write(draft.slot),
            Work::Moved { slot, .. } => Access::Write(*slot),
            Work::Exclusive(_) => Access::Exclusive,
        }
    }

    /// Routes a read through the log if possible, so that it does not have to wait for earlier writes.
    pub(crate) fn through_log(&mut self) -> bool {
        match &mut self.work {
            Work::Direct { draft, route: route @ Route::Read(_), leads: true, .. }
                if draft.operation.is_known_to_all() =>
            {
                *route = Route::Logged;
                true
            }
            _ => false,
        }
    }

    /// Returns the command and its reservation if it is a plain `SET` that `accepts` accepts.
    pub(super) fn into_plain_set(self, accepts: impl Fn(&Draft) -> bool) -> Result<(Draft, Reservation), Job> {
        match self.work {
            Work::Direct { draft, route: Route::Write, reservation, .. }
                if draft.is_plain_set() && reservation.is_only_for_data() && accepts(&draft) =>
            {
                Ok((draft, reservation))
            }
            work => Err(Job { work, ..self }),
        }
    }

    pub(crate) fn start(self, store: &Arc<Store>) -> Running {
        match self.work {
            Work::Direct { draft, route, reservation, .. } => Running::send(store, draft, route, reservation),
            Work::Moved { slot, leader } => Running::failed(Failure::moved(slot, leader)),
            Work::Exclusive(work) => Running(State::Task(work(Arc::clone(store)))),
        }
    }
}

/// A request in flight.
pub(crate) struct Running(State);

enum State {
    Proposed { slot: u16, answer: Propose, failure: fn(u16, ProposeError) -> Failure, reservation: Reservation },
    Read { slot: u16, answer: Read, mode: ReadMode, query: Bytes },
    Task(Task),
}

impl Running {
    fn failed(failure: Failure) -> Running {
        Running(State::Task(Box::pin(std::future::ready(Err(failure)))))
    }

    /// Proposes a write that has been admitted.
    pub(super) fn write(store: &Store, draft: Draft, reservation: Reservation) -> Running {
        Running::send(store, draft, Route::Write, reservation)
    }

    fn send(store: &Store, draft: Draft, route: Route, mut reservation: Reservation) -> Running {
        let slot = draft.slot;
        let group = store.group(slot);
        let (role, command) = {
            let clock = group.clock.lock();
            let by_wall = clock.role != Role::Leader && clock.follows_wall();
            (clock.role, draft.stamp(if by_wall { wall() } else { clock.now() }, clock.lag()))
        };
        Running(match (route, role) {
            (Route::Read(mode), _) => {
                let first = if store.leases && role == Role::Leader { ReadMode::Lease } else { mode };
                State::Read { slot, answer: group.handle.read(first, command.clone()), mode, query: command }
            }
            (_, Role::Leader) => {
                let failure = if matches!(route, Route::Write) { Failure::Write } else { Failure::harmless };
                reservation.propose(&group.account);
                State::Proposed { slot, answer: group.handle.propose(command), failure, reservation }
            }
            (_, Role::Follower(leader)) => return Running::failed(Failure::moved(slot, leader)),
            _ => return Running::failed(Failure::Read(slot, ReadError::LeaderChanged)),
        })
    }

    /// Whether a completed read was retried. If so, it may have seen a newer state than reads that started after it.
    pub(crate) fn was_repeated(&self) -> bool {
        matches!(self.0, State::Task(_))
    }

    /// Restarts a read, so that it sees every write that any other read has seen.
    pub(crate) fn repeat(&mut self, store: &Store) {
        if let State::Read { slot, answer, mode, query } = &mut self.0 {
            *answer = store.group(*slot).handle.read(*mode, query.clone());
        }
    }

    pub(crate) fn poll(&mut self, store: &Arc<Store>, context: &mut Context<'_>) -> Poll<Outcome> {
        let (slot, response) = match &mut self.0 {
            State::Task(task) => return task.as_mut().poll(context),
            State::Proposed { slot, answer, failure, reservation } => {
                let result = ready!(Pin::new(answer).poll(context));
                if !matches!(result, Err(ProposeError::Unknown(_))) {
                    reservation.settle();
                }
                (*slot, result.map_err(|error| failure(*slot, error))?.response)
            }
            State::Read { slot, answer, mode, query } => match ready!(Pin::new(answer).poll(context)) {
                Ok(answer) if !is_late(&answer.response) && ticket_of(&answer.response).is_none() => {
                    (*slot, answer.response)
                }
                Err(error) if !is_transient(error) => return Poll::Ready(Err(Failure::Read(*slot, error))),
                _ => {
                    self.0 = State::Task(Box::pin(retry_read(Arc::clone(store), *slot, *mode, query.clone())));
                    return self.poll(store, context);
                }
            },
        };
        Poll::Ready(outcome_of(slot, response))
    }
}

fn outcome_of(slot: u16, answer: Bytes) -> Outcome {
    match not_served_by(&answer) {
        Some(generation) => Err(Failure::NotServed { slot, generation }),
        None => Ok(packed_reply(answer)),
    }
}

/// Runs the command of an exclusive job. If the command meets a frozen slot, it follows the slot to its new group. A
/// single node would otherwise redirect clients to itself, which only cluster clients understand.
pub(super) async fn run(store: Arc<Store>, draft: Draft, route: Route) -> Outcome {
    let (slot, Some(copy)) = (draft.slot, store.layout.next.map(|_| draft.clone())) else {
        return run_once(store, draft, route).await;
    };
    let outcome = run_once(Arc::clone(&store), draft, route).await;
    if matches!(outcome, Err(Failure::NotServed { .. })) && store.wait_until_moved(slot).await {
        return run_once(store, copy, route).await;
    }
    outcome
}

/// Runs a command, after setting the group's clock if this node has just been elected, and after waiting for admission.
async fn run_once(store: Arc<Store>, mut draft: Draft, route: Route) -> Outcome {
    let (group, mut reservation) = (store.group(draft.slot), Reservation::default());
    let ready = group.take_over(draft.slot).await;
    // Reads can proceed on followers, and when the disk is full.
    if !matches!(route, Route::Read(_)) {
        ready?;
        reservation = match store.admission.admit(group, &mut draft).await {
            Ok(reservation) => reservation,
            Err(refusal) => return Ok(Reply::error(refusal)),
        };
    }
    let mut running = Running::send(&store, draft, route, reservation);
    poll_fn(|context| running.poll(&store, context)).await
}

/// Retries a read, or runs a read that was deferred.
///
/// If the read finds an expired key, the log must first reach the expiry time, so that the key is gone
/// on all replicas.
async fn retry_read(store: Arc<Store>, slot: u16, mode: ReadMode, query: Bytes) -> Outcome {
    let group = store.group(slot);
    let mut reads = 0;
    loop {
        let answer = group.read(mode, query.clone()).await.map_err(|error| Failure::Read(slot, error))?;
        reads += 1;
        if !is_late(&answer) || reads == LATE_READS_MAX {
            return outcome_of(slot, answer);
        }
        if group.tick(1).await.is_none() {
            Delay::new(LATE_INTERVAL).await;
        }
    }
}
