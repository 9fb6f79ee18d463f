//! The mailbox of a core: the only way for other threads to send it requests.
//!
//! The mailbox owns a bounded lock-free queue, and decides which sender must wake the core. It never blocks a sender
//! and never grows. If it is full, the sender gets its request back. Any thread may send. Only the core's driver may
//! receive, sleep and close.
//!
//! **Waking.** Waking a core costs a system call, so only the first sender after the core went to sleep makes it. The
//! core sets `state` and then checks the queue again; a sender pushes and then checks `state`. Each side has a
//! sequentially consistent fence between its write and its read, so at least one of them sees the other's write: either
//! the core finds the request, or the sender finds the core asleep and wakes it. If both happen, one wake-up was
//! unnecessary.
//!
//! **Holding.** Under load, the core leaves proposals in the queue while its log is writing, and they do not wake it.
//! Any other request ends the hold, and so does a large backlog. The core then takes the whole queue in order. Both
//! sides evaluate this condition after their fence, so the argument above applies to it too.
//!
//! **Closing.** The same argument ensures that no request remains in a closed mailbox. The core sets `closed` and then
//! drains the queue. A sender pushes and then checks `closed`, and drains the queue itself if the flag is set. Dropping
//! a request drops its reply channel, which notifies the caller that the core has stopped.
//!
//! **Reserves.** Proposals may fill the mailbox only up to its limits. Reads and calls may exceed the limits by an eighth, and all
//! other requests by a quarter, so that a flood of one kind of request does not make the mailbox reject the rarer kinds.
//!
//! Heartbeats from other cores of the node have a separate queue, so that a flood of requests can't delay them and
//! cause elections. So do the results of jobs, which wake the core but do not end a hold.

use crate::call::Operation;
use crate::core::jobs::Done;
use crate::core::port::Aggregate;
#[cfg(feature = "executor")]
use crate::driver::local;
use crate::request::{Limit, Overload, Request};
use crate::sync::lock;
use asyncband::oneshot;
use crossbeam_queue::ArrayQueue;
use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex};
use std::task::Wake;
use std::time::Duration;

/// Maximum number of heartbeats queued for a core. If the queue is full, the new heartbeat is dropped, and a later
/// heartbeat makes up for it.
const AGGREGATES_MAX: usize = 1024;

/// Maximum total size of the proposals that are held. Large proposals gain more from being replicated during the
/// current write than from sharing a send.
const HELD_BYTES_MAX: usize = 256 << 10;
/// Held proposals may use at most one in this many of the mailbox's requests and bytes, so that holding them does not make
/// the mailbox reject requests.
const HELD_SHARE: usize = 4;

/// A reserve is one in this many of the mailbox's requests and bytes.
const RESERVE_SHARE: usize = 8;
/// The number of reserves.
const RESERVES: usize = 2;

/// The core checks the queue without being woken.
const AWAKE: u8 = 0;
/// Any request must wake the core.
const ASLEEP: u8 = 1;
/// The core sleeps, and must be woken only by a request that ends the hold.
const HOLDING: u8 = 2;

/// The bounded queue of requests to one core.
pub struct Mailbox {
    queue: ArrayQueue<Request>,
    /// The capacity of the queue without its reserves.
    requests_max: usize,
    /// The total size of the queued requests, in bytes.
    bytes: AtomicUsize,
    bytes_max: usize,
    /// The number of queued requests that are not proposals. A sender increments it before it pushes.
    others: AtomicUsize,
    /// The delay suggested to rejected senders, in nanoseconds.
    retry_after: AtomicU64,
    aggregates: ArrayQueue<Aggregate>,
    /// Whether `aggregates` must be emptied before the core sleeps.
    has_urgent_aggregate: AtomicBool,
    /// [`AWAKE`], [`ASLEEP`] or [`HOLDING`]. The core sets it before it sleeps.
    state: AtomicU8,
    /// Set once, when the core stops.
    closed: AtomicBool,
    /// Shutdown requests and messages from other cores. Their senders limit how many they send. They bypass the main
    /// queue, so that a full mailbox cannot prevent a shutdown or block a group that is moving.
    urgent: Mutex<VecDeque<Request>>,
    /// Whether `urgent` holds anything. Saves the core from taking the lock in every turn.
    is_urgent: AtomicBool,
    /// The results of the core's jobs, and whether there are any. The core limits the number of its jobs.
    results: Mutex<VecDeque<Done>>,
    has_results: AtomicBool,
    /// Wakes the core's thread.
    wake: Box<dyn Fn() + Send + Sync>,
}

/// The delay suggested to rejected senders before the core has measured its throughput.
const RETRY_AFTER_AT_FIRST: Duration = Duration::from_millis(10);

/// The reason why a request was not accepted. The sender gets the request back, so that it can reply to the caller.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The mailbox has reached its limit of requests or of bytes.
    #[error("{1}")]
    Full(Request, Overload),
    /// The core has stopped.
    #[error("the core has stopped")]
    Closed(Request),
}

impl Mailbox {
    /// Creates an empty mailbox for `requests_max` requests (at least one) of `bytes_max` bytes in total. A single request
    /// may be larger than that. `wake` wakes the core. It must be callable from any thread, must not block, and may be
    /// called when the core is awake. The core counts as asleep until it receives for the first time.
    #[must_use]
    pub fn new(requests_max: usize, bytes_max: usize, wake: impl Fn() + Send + Sync + 'static) -> Mailbox {
        Mailbox {
            queue: ArrayQueue::new(with_reserves(requests_max.max(1), RESERVES)),
            requests_max: requests_max.max(1),
            bytes: AtomicUsize::new(0),
            bytes_max,
            others: AtomicUsize::new(0),
            retry_after: AtomicU64::new(RETRY_AFTER_AT_FIRST.as_nanos() as u64),
            aggregates: ArrayQueue::new(AGGREGATES_MAX),
            has_urgent_aggregate: AtomicBool::new(false),
            state: AtomicU8::new(ASLEEP),
            closed: AtomicBool::new(false),
            urgent: Mutex::new(VecDeque::new()),
            is_urgent: AtomicBool::new(false),
            results: Mutex::default(),
            has_results: AtomicBool::new(false),
            wake: Box::new(wake),
        }
    }

    /// Sends a request to the core. Costs about 50 ns, and a system call if the core sleeps.
    ///
    /// # Errors
    /// Fails if the mailbox is full or the core has stopped. The error contains the request.
    pub fn send(&self, request: Request) -> Result<(), SendError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(SendError::Closed(request));
        }
        #[cfg(feature = "executor")]
        if local::is_own(self) {
            return local::send(self, request);
        }
        self.push(request)?;
        // Pairs with the fences in `may_sleep` and `close`.
        fence(Ordering::SeqCst);
        if self.closed.load(Ordering::Relaxed) {
            self.discard();
            return Ok(());
        }
        if !self.is_holding() || self.ends_hold() {
            self.wake_if_asleep();
        }
        Ok(())
    }

    /// Whether the queue is too full for a proposal, and when to try again. Checking this first avoids creating a request that would be
    /// rejected, and writes to no memory that the core uses.
    #[must_use]
    pub fn refuses(&self) -> Option<Overload> {
        #[cfg(feature = "executor")]
        if local::is_own(self) {
            return None;
        }
        let full = self.queue.len() >= self.requests_max && !self.closed.load(Ordering::Relaxed);
        full.then(|| self.overload(Limit::Mailbox))
    }

    /// Returns the limit that `request` would exceed in a queue of `count` requests and `waiting` bytes.
    #[inline]
    pub(crate) fn exceeded_limit(&self, request: &Request, count: usize, waiting: usize) -> Option<Limit> {
        let (bytes, reserves) = (request.bytes(), reserves_of(request));
        if count >= with_reserves(self.requests_max, reserves) {
            return Some(Limit::Mailbox);
        }
        let fits =
            waiting == 0 || bytes == 0 || waiting.saturating_add(bytes) <= with_reserves(self.bytes_max, reserves);
        (!fits).then_some(Limit::MailboxBytes)
    }

    pub(crate) fn overload(&self, limit: Limit) -> Overload {
        Overload { limit, retry_after: Duration::from_nanos(self.retry_after.load(Ordering::Relaxed)) }
    }

    fn push(&self, request: Request) -> Result<(), SendError> {
        let refused = |limit, request| Err(SendError::Full(request, self.overload(limit)));
        let bytes = request.bytes();
        let before = if bytes == 0 { 0 } else { self.bytes.fetch_add(bytes, Ordering::Relaxed) };
        if let Some(limit) = self.exceeded_limit(&request, self.queue.len(), before) {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            return refused(limit, request);
        }
        if !may_be_held(&request) {
            self.others.fetch_add(1, Ordering::Relaxed);
        }
        self.queue.push(request).or_else(|request| {
            self.subtract(&request);
            refused(Limit::Mailbox, request)
        })
    }

    fn pop(&self) -> Option<Request> {
        self.queue.pop().inspect(|request| self.subtract(request))
    }

    /// Removes a request from the counters.
    fn subtract(&self, request: &Request) {
        let bytes = request.bytes();
        if bytes > 0 {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        if !may_be_held(request) {
            self.others.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Whether the core is sleeping and holds proposals.
    pub(crate) fn is_holding(&self) -> bool {
        self.state.load(Ordering::Relaxed) == HOLDING
    }

    /// Whether the core must take the queued requests even if it holds proposals.
    fn ends_hold(&self) -> bool {
        self.others.load(Ordering::Relaxed) > 0
            || self.exceeds_hold(self.queue.len(), self.bytes.load(Ordering::Relaxed))
    }

    /// Whether `count` proposals with a total size of `bytes` are too many to hold.
    pub(crate) fn exceeds_hold(&self, count: usize, bytes: usize) -> bool {
        count > self.capacity() / HELD_SHARE || bytes > HELD_BYTES_MAX.min(self.bytes_max / HELD_SHARE)
    }

    /// The number of requests that the queue can hold without its reserves.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.requests_max
    }

    /// For the core: sets the delay suggested to senders that are rejected from now on.
    pub fn set_retry_after(&self, retry_after: Duration) {
        self.retry_after.store(u64::try_from(retry_after.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// For other cores of the node: queues heartbeat data for this core. The data is dropped if the queue is full.
    ///
    /// Most heartbeats do not wake the core, because it wakes in every interval anyway. The core must therefore take
    /// the [data](Mailbox::aggregate) whenever it wakes, before any other input.
    pub fn leave(&self, aggregate: Aggregate) {
        let is_urgent = aggregate.revokes_groups() || self.aggregates.len() >= AGGREGATES_MAX / 2;

        if self.aggregates.push(aggregate).is_ok() && is_urgent {
            self.has_urgent_aggregate.store(true, Ordering::Release);
            fence(Ordering::SeqCst);
            self.wake_if_asleep();
        }
    }

    /// For the core: the next heartbeat data from another core. Call this until it returns `None`.
    #[must_use]
    pub fn aggregate(&self) -> Option<Aggregate> {
        if self.has_urgent_aggregate.load(Ordering::Relaxed) {
            // Unlike a store, the swap makes the data visible for which the flag was set.
            self.has_urgent_aggregate.swap(false, Ordering::Acquire);
        }

        // A failed `pop` costs a fence.
        if self.aggregates.is_empty() { None } else { self.aggregates.pop() }
    }

    /// Asks the core to complete its in-flight work and stop. The receiver gets a reply once the core has stopped, or
    /// an error if the core had already stopped.
    #[must_use]
    pub fn shut_down(&self) -> oneshot::Receiver<()> {
        let (reply, answer) = oneshot::channel();
        // If the core has stopped, this drops the reply, and the receiver gets an error.
        drop(self.post(Request::Shutdown { reply }));
        answer
    }

    /// Sends a request that is accepted even if the mailbox is full, so the caller must limit how many it sends. The
    /// core receives these requests in order, and before any request that was [sent](Mailbox::send) normally.
    ///
    /// # Errors
    /// Returns the request if the core has stopped.
    pub fn post(&self, request: Request) -> Result<(), Request> {
        if self.closed.load(Ordering::Acquire) {
            return Err(request);
        }
        lock(&self.urgent).push_back(request);
        self.is_urgent.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.closed.load(Ordering::Relaxed) {
            self.discard();
        } else {
            self.wake_if_asleep();
        }
        Ok(())
    }

    /// Queues the results of jobs, or drops them if the core has stopped. The caller must [wake](Wake::wake) the core soon.
    pub(crate) fn push_results(&self, new: impl IntoIterator<Item = Done>) {
        let mut results = lock(&self.results);
        // `close` takes the lock after it has set the flag.
        if self.closed.load(Ordering::Relaxed) {
            drop(results);
            return new.into_iter().for_each(drop);
        }
        results.extend(new);
        self.has_results.store(true, Ordering::Relaxed);
    }

    /// For the core: exchanges an empty queue for the results of jobs. [`receive`](Mailbox::receive) would return them one by one.
    #[cfg(any(feature = "driver", test))]
    pub(crate) fn take_results(&self, empty: &mut VecDeque<Done>) {
        if self.has_results.load(Ordering::Relaxed) {
            let mut results = lock(&self.results);
            self.has_results.store(false, Ordering::Relaxed);
            std::mem::swap(&mut *results, empty);
        }
    }

    /// For the core: it is about to check the queue, so senders need not wake it.
    pub fn stay_awake(&self) {
        if self.state.load(Ordering::Relaxed) != AWAKE {
            self.state.store(AWAKE, Ordering::Relaxed);
        }
    }

    /// For the core: returns the next request.
    #[must_use]
    pub fn receive(&self) -> Option<Request> {
        self.receive_result().map(Request::Done).or_else(|| self.receive_request())
    }

    /// Like [`receive`](Mailbox::receive), but leaves the results of jobs in their queue.
    pub(crate) fn receive_request(&self) -> Option<Request> {
        // Check the posted requests first, so that senders that keep the main queue full cannot prevent a shutdown.
        self.receive_posted().or_else(|| self.pop())
    }

    fn receive_result(&self) -> Option<Done> {
        if !self.has_results.load(Ordering::Relaxed) {
            return None;
        }
        let mut results = lock(&self.results);
        self.has_results.store(results.len() > 1, Ordering::Relaxed);
        results.pop_front()
    }

    /// For the core: returns the next request that was [posted](Mailbox::post).
    fn receive_posted(&self) -> Option<Request> {
        if !self.is_urgent.load(Ordering::Relaxed) {
            return None;
        }
        let mut waiting = lock(&self.urgent);
        let request = waiting.pop_front();
        self.is_urgent.store(!waiting.is_empty(), Ordering::Relaxed);
        request
    }

    /// For the core: announces that it is about to sleep. Returns false if input is already waiting, in which case the
    /// core must stay awake.
    #[must_use]
    pub fn may_sleep(&self) -> bool {
        self.may_enter(ASLEEP)
    }

    /// Like [`may_sleep`](Mailbox::may_sleep), but proposals neither prevent nor end the sleep. The core must wake by
    /// itself to take them.
    #[cfg(any(feature = "driver", test))]
    pub(crate) fn may_sleep_holding(&self) -> bool {
        self.may_enter(HOLDING)
    }

    fn may_enter(&self, state: u8) -> bool {
        self.state.store(state, Ordering::Relaxed);
        // Pairs with the fences of the senders.
        fence(Ordering::SeqCst);
        let has_input = self.has_input(state == HOLDING);
        if has_input {
            self.state.store(AWAKE, Ordering::Relaxed);
        }
        !has_input
    }

    /// For the core: whether input is waiting. If the core `holds` proposals, they do not count.
    pub(crate) fn has_input(&self, holds: bool) -> bool {
        self.has_requests(holds) || self.has_results.load(Ordering::Relaxed)
    }

    /// Like [`has_input`](Mailbox::has_input), but the results of jobs do not count.
    pub(crate) fn has_requests(&self, holds: bool) -> bool {
        let has_requests = if holds { self.ends_hold() } else { !self.queue.is_empty() };
        has_requests || self.has_urgent_aggregate.load(Ordering::Relaxed) || self.is_urgent.load(Ordering::Relaxed)
    }

    /// For the core: closes the mailbox when the core stops. This drops the queued requests, which notifies their
    /// callers, and rejects further requests.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        // Pairs with the fences of the senders.
        fence(Ordering::SeqCst);
        self.discard();
    }

    fn wake_if_asleep(&self) {
        // While the core is awake, senders only load the flag and do not compete for its cache line. If several senders
        // find the core asleep, the swap selects a single sender to wake it.
        if self.state.load(Ordering::Relaxed) != AWAKE && self.state.swap(AWAKE, Ordering::AcqRel) != AWAKE {
            (self.wake)();
        }
    }

    fn discard(&self) {
        while let Some(request) = self.pop() {
            drop(request);
        }
        let urgent = std::mem::take(&mut *lock(&self.urgent));
        let results = std::mem::take(&mut *lock(&self.results));
        drop((urgent, results));
    }
}

/// Wakes the core for the results that were pushed.
impl Wake for Mailbox {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Pairs with the fence in `may_sleep`.
        fence(Ordering::SeqCst);
        self.wake_if_asleep();
    }
}

/// Whether a request can wait for the log's write in flight. A proposal cannot commit before that write completes. A forwarded
/// proposal could, but each of them would otherwise end the hold of all others, and would travel without a batch.
#[inline]
pub(crate) const fn may_be_held(request: &Request) -> bool {
    match request {
        Request::Propose { .. } | Request::ProposeUntil { .. } => true,
        Request::Call(call) => matches!(call.operation, Operation::Propose(_)),
        _ => false,
    }
}

/// The number of reserves that a request may use.
#[inline]
const fn reserves_of(request: &Request) -> usize {
    match request {
        Request::Propose { .. } | Request::ProposeUntil { .. } => 0,
        Request::Until(_, request) => reserves_of(request),
        Request::Read { .. }
        | Request::ReadBarrier { .. }
        | Request::ReadStale { .. }
        | Request::Call(_)
        | Request::Cancel { .. } => 1,
        _ => RESERVES,
    }
}

#[inline]
const fn with_reserves(limit: usize, reserves: usize) -> usize {
    limit.saturating_add(limit / RESERVE_SHARE * reserves)
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox")
            .field("len", &self.queue.len())
            .field("capacity", &self.requests_max)
            .field("asleep", &(self.state.load(Ordering::Relaxed) != AWAKE))
            .field("closed", &self.closed)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::GroupStatus;
    use crate::request::Unavailable;
    use raftyard_raft::GroupId;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use std::thread;

    #[test]
    fn heartbeats_wake_the_core_only_for_a_revocation_or_a_filling_queue() {
        use crate::core::port::{CoreId, LinkId};
        use crate::wire::{CoalescedGroup, CoreHeartbeat, HeartbeatPart};
        use raftyard_raft::{Instant, LogIndex, NodeId, ReplicaId, Sender, Term};

        let heard = |groups| {
            let from = Sender { node: NodeId(2), keeps_promises: true };
            let beat = CoreHeartbeat { groups, ..CoreHeartbeat::default() };
            let parts = vec![HeartbeatPart { node: from.node, from: CoreId(1), to: CoreId(1), beat }];
            Aggregate::Heard { link: LinkId::accepted(1), from, parts, mark: Default::default(), at: Instant(1) }
        };
        let revocation =
            CoalescedGroup { group: GroupId(1), replica: ReplicaId(1), term: Term(1), number: 1, last: LogIndex(0) };

        for (routine, last) in [(1, vec![revocation]), (AGGREGATES_MAX / 2, Vec::new())] {
            let (wake, wakes) = std::sync::mpsc::channel();
            let mailbox = Mailbox::new(1, 1, move || wake.send(()).unwrap());

            (0..routine).for_each(|_| mailbox.leave(heard(Vec::new())));
            assert!(wakes.try_recv().is_err() && mailbox.may_sleep());

            mailbox.leave(heard(last));
            assert!(wakes.try_recv().is_ok() && !mailbox.may_sleep());

            assert_eq!(std::iter::from_fn(|| mailbox.aggregate()).count(), routine + 1);
            assert!(mailbox.may_sleep());
        }
    }

    #[test]
    fn flood_of_proposals_or_reads_leaves_a_reserve_for_rarer_requests() {
        let (mailbox, group) = (Mailbox::new(64, usize::MAX, || {}), GroupId(1));
        let accepted = |request: &dyn Fn() -> Request| (0..100).take_while(|_| mailbox.send(request()).is_ok()).count();
        let proposals = accepted(&|| Request::Propose { group, data: "x".into(), reply: oneshot::channel().0 });
        let mode = crate::request::ReadMode::Index;
        let reads = accepted(&|| Request::Read { group, mode, query: "x".into(), reply: oneshot::channel().0 });
        assert_eq!((proposals, reads, accepted(&|| question(1).0)), (64, 8, 8));
    }

    fn question(group: u64) -> (Request, oneshot::Receiver<Result<GroupStatus, Unavailable>>) {
        let (reply, answer) = oneshot::channel();
        (Request::Status { group: GroupId(group), reply }, answer)
    }

    #[test]
    fn a_full_mailbox_returns_the_request() {
        let mailbox = Mailbox::new(1, usize::MAX, || {});
        mailbox.send(question(1).0).expect("the mailbox has space for one request");
        let Err(SendError::Full(Request::Status { group, .. }, overload)) = mailbox.send(question(2).0) else {
            panic!("the second request must be returned");
        };
        assert_eq!((group, overload.limit), (GroupId(2), Limit::Mailbox));
    }

    #[test]
    fn the_byte_limit_applies_except_to_a_single_oversized_request() {
        let mailbox = Mailbox::new(8, 100, || {});
        let proposal = |bytes| {
            let (reply, answer) = oneshot::channel();
            drop(answer);
            Request::Propose { group: GroupId(1), data: vec![0; bytes].into(), reply }
        };
        mailbox.send(proposal(500)).expect("an empty mailbox accepts any size");
        mailbox.set_retry_after(Duration::from_millis(7));
        let Err(SendError::Full(_, overload)) = mailbox.send(proposal(1)) else { panic!("it holds too many bytes") };
        let retry_after = Duration::from_millis(7);
        assert_eq!(overload, Overload { limit: Limit::MailboxBytes, retry_after });
        mailbox.send(question(1).0).expect("it has no bytes");
        drop(mailbox.receive());
        mailbox.send(proposal(60)).expect("there is free space again");
        mailbox.send(proposal(40)).expect("both requests fit");
        assert!(mailbox.send(proposal(1)).is_err());
    }

    #[test]
    fn only_the_first_sender_wakes_a_sleeping_core() {
        let wakes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&wakes);
        let mailbox = Mailbox::new(8, usize::MAX, move || {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        for group in 1..=3 {
            mailbox.send(question(group).0).expect("there is free space");
        }
        assert_eq!(wakes.load(Ordering::Relaxed), 1);
        assert!(!mailbox.may_sleep(), "a request is waiting");
        while mailbox.receive().is_some() {}
        assert!(mailbox.may_sleep());
        mailbox.send(question(4).0).expect("there is free space");
        assert_eq!(wakes.load(Ordering::Relaxed), 2);
    }

    /// Returns a mailbox whose core sleeps and holds proposals, and the number of times that the core was woken.
    fn holding(requests_max: usize, bytes_max: usize) -> (Mailbox, impl Fn() -> u64) {
        let wakes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&wakes);
        let mailbox = Mailbox::new(requests_max, bytes_max, move || {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        assert!(mailbox.may_sleep_holding());
        (mailbox, move || wakes.load(Ordering::Relaxed))
    }

    fn propose(mailbox: &Mailbox, bytes: usize) {
        let request = Request::Propose { group: GroupId(1), data: vec![0; bytes].into(), reply: oneshot::channel().0 };
        mailbox.send(request).expect("there is free space");
    }

    #[test]
    fn any_request_other_than_a_proposal_ends_a_hold() {
        let (mailbox, wakes) = holding(64, usize::MAX);
        propose(&mailbox, 1);
        assert!(wakes() == 0 && mailbox.may_sleep_holding());
        mailbox.send(question(1).0).expect("there is free space");
        assert!(wakes() == 1 && !mailbox.may_sleep_holding());
        assert!(matches!(mailbox.receive(), Some(Request::Propose { .. })), "the order is kept");
        assert!(matches!(mailbox.receive(), Some(Request::Status { .. })));

        assert!(mailbox.may_sleep_holding());
        propose(&mailbox, 1);
        drop(mailbox.shut_down());
        assert!(wakes() == 2 && !mailbox.may_sleep_holding());
        assert!(matches!(mailbox.receive_posted(), Some(Request::Shutdown { .. })));
        assert!(mailbox.receive_posted().is_none() && !mailbox.may_sleep(), "the proposal is still queued");
    }

    #[test]
    fn a_backlog_ends_a_hold_long_before_the_mailbox_is_full() {
        for (requests_max, bytes_max, bytes) in
            [(8, usize::MAX, 0), (64, 800, 100), (64, usize::MAX, HELD_BYTES_MAX / 2)]
        {
            let (mailbox, wakes) = holding(requests_max, bytes_max);
            propose(&mailbox, bytes);
            propose(&mailbox, bytes);
            assert_eq!(wakes(), 0);
            propose(&mailbox, bytes);
            assert!(wakes() == 1 && !mailbox.may_sleep_holding());
        }
    }

    #[test]
    fn a_rejected_request_does_not_prevent_later_holds() {
        let (mailbox, _) = holding(1, usize::MAX);
        propose(&mailbox, 1);
        assert!(mailbox.send(question(1).0).is_err());
        drop(mailbox.receive());
        assert!(mailbox.may_sleep_holding());
    }

    #[test]
    fn a_full_mailbox_still_shuts_down() {
        let mailbox = Mailbox::new(1, usize::MAX, || {});
        mailbox.send(question(1).0).expect("there is free space");
        let asked = mailbox.shut_down();
        let Some(Request::Shutdown { reply }) = mailbox.receive() else { panic!("the request comes first") };
        assert!(matches!(mailbox.receive(), Some(Request::Status { .. })));
        assert!(mailbox.receive().is_none());
        reply.send(()).expect("the asker waits");
        asked.try_recv().expect("answered");
    }

    #[test]
    fn closing_notifies_all_waiting_callers() {
        let mailbox = Mailbox::new(4, usize::MAX, || {});
        let (request, answer) = question(1);
        mailbox.send(request).expect("there is free space");
        let asked = mailbox.shut_down();
        mailbox.close();
        assert!(answer.is_disconnected());
        assert!(asked.is_disconnected());
        assert!(matches!(mailbox.send(question(2).0), Err(SendError::Closed(_))));
        assert!(mailbox.shut_down().is_disconnected());
    }

    /// Senders wait for each reply, and the core sleeps whenever it can. If a single wake-up is lost, the test hangs.
    #[test]
    fn no_wake_up_is_lost() {
        for senders in 1..=2 {
            exchange(senders, 20_000);
        }
    }

    fn exchange(senders: u64, requests: u64) {
        let core = thread::current();
        let mailbox = Arc::new(Mailbox::new(16, usize::MAX, move || core.unpark()));
        let threads: Vec<_> = (0..senders)
            .map(|_| {
                let mailbox = Arc::clone(&mailbox);
                thread::spawn(move || {
                    for group in 0..requests {
                        let (request, answer) = question(group);
                        mailbox.send(request).expect("the mailbox has space for all senders");
                        // Spin, so that the next request arrives while the core is about to sleep.
                        while matches!(answer.try_recv(), Err(oneshot::TryRecvError::Empty)) {
                            std::hint::spin_loop();
                        }
                    }
                })
            })
            .collect();
        let mut received = 0;
        while received < senders * requests {
            mailbox.stay_awake();
            // Dropping a request unblocks its sender.
            while mailbox.receive().is_some() {
                received += 1;
            }
            if received < senders * requests && mailbox.may_sleep() {
                thread::park();
            }
        }
        for thread in threads {
            thread.join().expect("a sender does not panic");
        }
    }

    /// A core stops while other threads send as fast as they can. Every request must be rejected or dropped, and none
    /// may remain in the mailbox.
    #[test]
    fn no_request_remains_in_a_closed_mailbox() {
        for round in 0..300 {
            let mailbox = Arc::new(Mailbox::new(1024, usize::MAX, || {}));
            let senders: Vec<_> = (0..2)
                .map(|_| {
                    let mailbox = Arc::clone(&mailbox);
                    thread::spawn(move || {
                        let mut answers = Vec::new();
                        loop {
                            let (request, answer) = question(1);
                            match mailbox.send(request) {
                                Ok(()) => answers.push(answer),
                                Err(SendError::Full(..)) => {}
                                Err(SendError::Closed(_)) => return answers,
                            }
                        }
                    })
                })
                .collect();
            for _ in 0..round {
                drop(mailbox.receive());
            }
            mailbox.close();
            for sender in senders {
                for answer in sender.join().expect("a sender does not panic") {
                    let told = answer.try_recv();
                    assert_eq!(told.expect_err("nobody answers"), oneshot::TryRecvError::Disconnected);
                }
            }
        }
    }
}
