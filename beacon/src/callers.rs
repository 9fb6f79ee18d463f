//! Tracks the open connections, and decides which to evict when there are too many. Idle connections are evicted first, and
//! then watchers. A member's connection is never evicted, and neither is a connection with any other call in flight.

use rustix::process::{Resource, getrlimit};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

/// Maximum number of connections, regardless of the process's file descriptor limit.
const CONNECTIONS_MAX: usize = 16 << 10;
/// A connection that has made no call within this time is closed.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A client that connected or finished a call within this time may be about to call. This is longer than a round trip.
const GRACE: Duration = Duration::from_secs(1);
/// Fresh connections are protected only while they use at most `1 / FRESH_SHARE` of the connection limit.
const FRESH_SHARE: usize = 4;
/// A connection is protected for this long after a member's call, even if the member has nothing to send until the next
/// election.
const MEMBER_REST: Duration = Duration::from_secs(10);

/// Allows half of the process's file descriptor limit. The rest is for the state files, outgoing connections and the
/// application.
fn connections_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    (files.unwrap_or(usize::MAX) / 2).clamp(1, CONNECTIONS_MAX)
}

/// All open connections, in the order in which they were accepted.
#[derive(Debug)]
pub(super) struct Callers {
    connected: Vec<Arc<Caller>>,
    /// Evaluated on each use, because the application may raise its limits later.
    connections_max: fn() -> usize,
}

impl Default for Callers {
    fn default() -> Callers {
        Callers { connected: Vec::new(), connections_max }
    }
}

/// The connection on which a request has arrived at the beacon's own port.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    pub(super) caller: Arc<Caller>,
    pub(super) source: IpAddr,
}

/// The state of one connection, shared between the connection and the services.
#[derive(Debug)]
pub(super) struct Caller(Mutex<State>);

#[derive(Debug)]
struct State {
    /// When the connection was accepted or its last call finished.
    idle_since: Instant,
    has_called: bool,
    /// Number of calls in flight, excluding watches.
    calls: usize,
    watches: usize,
    /// After a call to the members' service, the connection counts as a member's until this time.
    member_until: Option<Instant>,
    is_evicted: bool,
    is_closed: bool,
    /// Woken when the connection is evicted.
    waker: Option<Waker>,
}

/// The kind of a call, which determines how well its connection is protected from eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    /// Any call to the members' service.
    Member,
    /// Waits for a newer configuration.
    Watch,
    /// Any other call. These complete quickly.
    Other,
}

/// Marks a call as in flight until it is dropped.
#[derive(Debug)]
pub(super) struct Call {
    caller: Arc<Caller>,
    call_kind: CallKind,
}

impl Callers {
    /// Admits a connection, and evicts another if necessary. Returns `None` if the limit is reached and none can be evicted.
    pub(super) fn admit(&mut self) -> Option<Arc<Caller>> {
        let max = (self.connections_max)();
        if self.connected.len() >= max {
            self.connected.retain(|caller| !caller.lock().is_closed);
        }
        let is_full = self.connected.len() >= max;
        if is_full && !self.close_one() {
            return None;
        }
        let caller = Arc::new(Caller(Mutex::new(State {
            idle_since: Instant::now(),
            has_called: false,
            calls: 0,
            watches: 0,
            member_until: None,
            is_evicted: false,
            is_closed: false,
            waker: None,
        })));
        self.connected.push(Arc::clone(&caller));
        Some(caller)
    }

    /// Evicts the connection with the lowest priority. Returns `false` if none can be evicted.
    pub(super) fn close_one(&mut self) -> bool {
        let now = Instant::now();
        let needs: Vec<_> = self.connected.iter().map(|caller| caller.lock().priority(now)).collect();
        // When fresh connections exceed their share, treat them as idle, so that a flood cannot evict the watchers.
        let fresh = needs.iter().filter(|priority| **priority == Some(Priority::Fresh)).count();
        let is_flood = fresh > (self.connections_max)() / FRESH_SHARE;
        let needs = needs.into_iter().enumerate().filter_map(|(place, priority)| {
            let priority = priority
                .map(|priority| if priority == Priority::Fresh && is_flood { Priority::Silent } else { priority })?;
            // Evict the newest watcher. Otherwise each reconnecting watcher would evict another, which would reconnect in turn.
            Some((priority, if priority == Priority::Watch { usize::MAX - place } else { place }, place))
        });
        let Some((.., place)) = needs.min() else { return false };
        self.connected.remove(place).close();
        true
    }

    /// Closes the connections that have not made a first call within `SILENCE_MAX`.
    pub(super) fn close_silent(&mut self) {
        let now = Instant::now();
        self.connected.retain(|caller| {
            let state = caller.lock();
            let is_silent = !state.has_called && now.duration_since(state.idle_since) >= SILENCE_MAX;
            let is_closed = state.is_closed;
            drop(state);
            if is_silent {
                caller.close();
            }
            !is_silent && !is_closed
        });
    }
}

/// No more sweeps will run, so close the connections that never made a call. The others may finish their calls.
impl Drop for Callers {
    fn drop(&mut self) {
        for caller in &self.connected {
            let has_called = caller.lock().has_called;
            if !has_called {
                caller.close();
            }
        }
    }
}

/// The priority of an evictable connection, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Silent,
    Watch,
    Fresh,
}

impl State {
    /// Returns `None` if the connection must not be evicted.
    fn priority(&self, now: Instant) -> Option<Priority> {
        if self.calls > 0 || self.member_until.is_some_and(|until| now < until) {
            return None;
        }
        let is_fresh = now.duration_since(self.idle_since) < GRACE;
        Some(match (self.watches, is_fresh) {
            (0, true) => Priority::Fresh,
            (0, false) => Priority::Silent,
            _ => Priority::Watch,
        })
    }
}

impl Caller {
    /// Fails if the connection has been evicted. Otherwise registers the task to be woken on eviction.
    pub(super) fn check(&self, context: &Context<'_>) -> io::Result<()> {
        let mut state = self.lock();
        if state.is_evicted {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        if state.waker.as_ref().is_none_or(|waker| !waker.will_wake(context.waker())) {
            state.waker = Some(context.waker().clone());
        }
        Ok(())
    }

    /// Records that the connection is closed.
    pub(super) fn mark_closed(&self) {
        self.lock().is_closed = true;
    }

    fn close(&self) {
        let waker = {
            let mut state = self.lock();
            state.is_evicted = true;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Counts a call as in flight until the returned guard is dropped.
    pub(super) fn start_call(self: &Arc<Caller>, call_kind: CallKind) -> Call {
        let mut state = self.lock();
        state.has_called = true;
        *state.count(call_kind) += 1;
        Call { caller: Arc::clone(self), call_kind }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn count(&mut self, call_kind: CallKind) -> &mut usize {
        if call_kind == CallKind::Watch { &mut self.watches } else { &mut self.calls }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut state = self.caller.lock();
        *state.count(self.call_kind) -= 1;
        state.idle_since = Instant::now();
        if self.call_kind == CallKind::Member {
            state.member_until = Some(state.idle_since + MEMBER_REST);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_evicted(caller: &Caller) -> bool {
        caller.lock().is_evicted
    }

    fn callers(connections: usize) -> (Callers, Vec<Arc<Caller>>) {
        let mut callers = Callers { connected: Vec::new(), connections_max: || 4 };
        let connected = (0..connections).map(|_| callers.admit().expect("the limit is not reached")).collect();
        (callers, connected)
    }

    #[test]
    fn eviction_takes_idle_connections_first_and_spares_members_and_active_calls() {
        let (mut callers, one) = callers(4);
        drop(one[0].start_call(CallKind::Member));
        let watches = [one[1].start_call(CallKind::Watch), one[3].start_call(CallKind::Watch)];
        one[2].lock().idle_since -= GRACE;
        let fifth = callers.admit().expect("the silent one goes");
        let asks = fifth.start_call(CallKind::Other);
        assert_eq!([0, 1, 2, 3].map(|place| is_evicted(&one[place])), [false, false, true, false]);
        let sixth = callers.admit().expect("who watches last goes");
        assert_eq!([0, 1, 3].map(|place| is_evicted(&one[place])), [false, false, true]);
        // The sixth connection is fresh and may be about to call, so the watcher is evicted first.
        let seventh = callers.admit().expect("the other one who watches goes");
        assert!(is_evicted(&one[1]) && !is_evicted(&sixth));
        let (_sixth, _seventh) = (sixth.start_call(CallKind::Other), seventh.start_call(CallKind::Member));
        assert!(callers.admit().is_none(), "no connection can be evicted");
        drop((asks, watches));
        fifth.mark_closed();
        callers.admit().expect("a connection was closed");
    }

    #[test]
    fn connection_without_a_call_is_closed_after_the_timeout() {
        let (mut callers, one) = callers(3);
        drop(one[0].start_call(CallKind::Other));
        for silent in &one[..2] {
            silent.lock().idle_since -= SILENCE_MAX;
        }
        callers.close_silent();
        assert_eq!([0, 1, 2].map(|place| is_evicted(&one[place])), [false, true, false]);
        assert_eq!(callers.connected.len(), 2);
    }
}
