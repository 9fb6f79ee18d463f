//! The clock with which a group's leader timestamps commands. It never runs faster than real time while any key has a
//! TTL.
//!
//! The clock is this node's monotonic ("steady") clock plus an offset. A follower sets it from each command that it
//! applies, so it runs slightly behind the leader's clock. A new leader first applies all committed entries and
//! continues from their time. It then commits a [`Mark`] before it timestamps any other command.
//!
//! The state machine sets the clock but never reads it, so the effect of a command depends only on the log.

use super::command::{Operation, encode};
use super::keys::{CLOCKS_DIFFER_MAX, Keys, NEVER, Time};
use crate::memory::{Gauge, Usage};
use bytes::{Buf, Bytes};
use raftyard_node::entries::Term;
use raftyard_node::{GroupId, NodeId};
use rustix::time::{ClockId, clock_gettime};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

/// The mark is stored as an ordinary key. Clients cannot access the key, because it is
/// stored in a different bucket than its name hashes to.
pub(super) const MARK_KEY: &[u8] = b"raftyard:clock";
pub(super) const MARK_SLOT: u16 = 0;
/// The tolerated error of the recorded lag, in milliseconds. Within this tolerance, `PEXPIRETIME` returns exactly the
/// time that `PEXPIREAT` set.
const LAG_ERROR_MAX: u64 = 20;
/// Two monotonic clocks take at least this many milliseconds to drift apart by one millisecond.
const DRIFT_PERIOD_MIN: u64 = 1000;

/// How the group's time relates to the clocks of its last leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    term: u64,
    /// Identifies the leader's monotonic clock by the node and the boot id of its host.
    source: u64,
    /// The group's time minus the monotonic clock.
    offset: i64,
    /// The wall clock minus the group's time.
    pub(super) lag: i64,
}

impl Mark {
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Mark> {
        let mut next = || bytes.try_get_u64_le().ok();
        Some(Mark { term: next()?, source: next()?, offset: next()? as i64, lag: next()? as i64 })
    }

    fn command(self, now: Time) -> Bytes {
        let fields = [self.term, self.source, self.offset as u64, self.lag as u64].map(u64::to_le_bytes);
        encode(Operation::Set, MARK_SLOT, now, [MARK_KEY, fields.as_flattened()].into_iter())
    }
}

/// This node's two clocks, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    monotonic: i64,
    wall: i64,
}

impl ClockReading {
    pub(crate) fn now() -> ClockReading {
        ClockReading { wall: wall() as i64, monotonic: monotonic() }
    }
}

fn monotonic() -> i64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec * 1000 + time.tv_nsec / 1_000_000
}

/// Milliseconds since 1970.
pub(crate) fn wall() -> Time {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as Time)
}

/// The clocks of a node's groups.
#[derive(Debug)]
pub(crate) struct Clocks {
    own: NodeId,
    source: u64,
    usage: Arc<Usage>,
    clocks: Mutex<HashMap<GroupId, SharedClock>>,
}

impl Clocks {
    /// The groups add their memory to `usage`.
    pub(crate) fn new(own: NodeId, usage: Arc<Usage>) -> Clocks {
        super::background::start();
        // If the boot id is unavailable, each process start is treated as a new boot.
        let boot = std::fs::read("/proc/sys/kernel/random/boot_id").map_err(|_| SystemTime::now());
        let mut hasher = DefaultHasher::new();
        (own, boot).hash(&mut hasher);
        Clocks { own, source: hasher.finish(), usage, clocks: Mutex::default() }
    }

    pub(crate) fn of(&self, group: GroupId) -> SharedClock {
        let new = || {
            let clock = Clock { memory: Gauge::new(Arc::clone(&self.usage)), ..Clock::new(self.own, self.source) };
            SharedClock(Arc::new(Mutex::new(clock)))
        };
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner).entry(group).or_insert_with(new).clone()
    }

    /// Drops the clock of a group that will never be used again.
    pub(crate) fn remove(&self, group: GroupId) {
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner).remove(&group);
    }
}

/// A clock shared by a state machine and the connections that use its group.
#[derive(Clone, Debug)]
pub(crate) struct SharedClock(Arc<Mutex<Clock>>);

impl SharedClock {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Clock> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What this node may do with a group's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The node knows no leader, or has no replica.
    Unknown,
    Follower(NodeId),
    /// The node is the leader, but may not have applied its predecessor's last commands.
    Elected,
    /// The node has set the clock, but its mark is not committed yet.
    Marking,
    /// The node may timestamp commands.
    Leader,
}

impl Role {
    pub(crate) fn leads(self) -> bool {
        !matches!(self, Role::Unknown | Role::Follower(_))
    }
}

/// A group's clock, and the figures that its state machine last reported.
#[derive(Debug)]
pub(crate) struct Clock {
    own: NodeId,
    source: u64,
    pub(crate) role: Role,
    pub(crate) term: Term,
    /// The first term in which this process knew the leader.
    first_term: Option<Term>,
    /// The group's time minus the monotonic clock.
    offset: i64,
    mark: Option<Mark>,
    /// Whether a leader has written commands without first committing a mark, as in the logs of release 0.1.0.
    unmarked: bool,
    /// The time of the last applied command.
    pub(crate) logged: Time,
    pub(crate) next_expiry: Time,
    /// The number of keys, and the number of keys with a TTL.
    pub(crate) count: (usize, usize),
    /// The slots that the group has not received yet in a resharding.
    pub(crate) awaited: Range<u16>,
    /// The slots whose keys the group has not deleted in a resharding.
    pub(crate) retained: Range<u16>,
    pub(crate) memory: Gauge,
}

impl Clock {
    fn new(own: NodeId, source: u64) -> Clock {
        Clock {
            own,
            source,
            role: Role::Unknown,
            term: Term(0),
            first_term: None,
            offset: -monotonic(),
            mark: None,
            unmarked: false,
            logged: 0,
            next_expiry: NEVER,
            count: (0, 0),
            awaited: 0..0,
            retained: 0..0,
            memory: Gauge::default(),
        }
    }

    /// Resets the clock after the replica has been removed.
    pub(super) fn reset(&mut self) {
        *self = Clock { memory: self.memory.new_sibling(), ..Clock::new(self.own, self.source) };
    }

    pub(super) fn handle_leader(&mut self, leader: Option<NodeId>, term: Term) {
        self.term = term;
        self.first_term = self.first_term.or(leader.map(|_| term));
        self.role = match leader {
            None => Role::Unknown,
            Some(leader) if leader == self.own => Role::Elected,
            Some(leader) => Role::Follower(leader),
        };
    }

    /// Called after the state machine has applied commands or installed a snapshot. `term` is the term of the last
    /// command, or `None` for a snapshot.
    pub(super) fn handle_applied(&mut self, keys: &Keys, term: Option<Term>) {
        let offset = keys.now as i64 - monotonic();
        let same_leader = self.mark.zip(term).is_some_and(|(mark, term)| mark.term == term.0);
        self.offset = match self.role {
            Role::Marking | Role::Leader => offset.max(self.offset),
            // The election delayed these commands, so earlier commands give a better estimate of the time.
            Role::Elected if same_leader => {
                offset.max(self.offset - keys.now.abs_diff(self.logged).div_ceil(DRIFT_PERIOD_MIN) as i64)
            }
            _ => offset,
        };
        self.mark = keys.mark();
        self.unmarked = self.mark.zip(term).is_some_and(|(mark, term)| mark.term != term.0);
        (self.logged, self.next_expiry, self.count) = (keys.now, keys.next_expiry(), keys.count());
        self.memory.set(keys.size() as u64);
    }

    /// The group's time.
    pub(crate) fn now(&self) -> Time {
        (monotonic() + self.offset) as Time
    }

    /// Milliseconds by which the group's time is behind the wall clock.
    pub(crate) fn lag(&self) -> i64 {
        self.mark.map_or(0, |mark| mark.lag)
    }

    /// Whether no leader has committed a mark yet, so that the group's time is the wall clock.
    pub(crate) fn follows_wall(&self) -> bool {
        self.mark.is_none()
    }

    /// Whether the mark describes the time of the last applied command.
    pub(super) fn is_marked(&self) -> bool {
        self.mark.is_some() && !self.unmarked
    }

    /// Sets the clock of a new leader that has applied all earlier commands.
    pub(crate) fn take_over(&mut self, reading: ClockReading) {
        if self.role != Role::Elected {
            return;
        }
        let by_wall = reading.wall - reading.monotonic;
        let witnessed = self.first_term.unwrap_or(self.term).0..self.term.0;
        let certain = match self.mark.filter(|_| self.next_expiry != NEVER) {
            None => by_wall,
            Some(mark) if mark.source == self.source => mark.offset,
            Some(mark) if witnessed.contains(&mark.term) => self.offset,
            // Only the wall clocks can measure how long the group was down.
            Some(mark) => by_wall - mark.lag - CLOCKS_DIFFER_MAX as i64,
        };
        self.offset = self.offset.max(certain);
        self.role = Role::Marking;
    }

    /// Returns the current lag if it differs from the recorded lag.
    pub(crate) fn changed_lag(&self, reading: ClockReading) -> Option<i64> {
        Some(reading.wall - reading.monotonic - self.offset).filter(|lag| lag.abs_diff(self.lag()) > LAG_ERROR_MAX)
    }

    /// The command that records this leader's mark.
    pub(crate) fn mark(&self, reading: ClockReading) -> Bytes {
        let lag = self.changed_lag(reading).unwrap_or(self.lag());
        Mark { term: self.term.0, source: self.source, offset: self.offset, lag }.command(self.now())
    }
}

#[cfg(test)]
mod tests {
    use super::super::keys::bucket_of;
    use super::*;

    const LOGGED: i64 = 1_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// Node 1, elected in term 5. The last leader, of term 4, left a key that expires.
    fn elected(witness: bool) -> Clock {
        let mut clock = Clock::new(NodeId(1), 1);
        clock.handle_leader(witness.then_some(NodeId(2)), Term(4));
        clock.handle_leader(Some(NodeId(1)), Term(5));
        let mark = Some(Mark { term: 4, source: 2, offset: LOGGED + 700, lag: 5000 });
        Clock { offset: LOGGED, next_expiry: 2 * LOGGED as Time, mark, ..clock }
    }

    /// How far the group's time jumps if the wall clock is `ahead` of the previous leader's wall clock.
    fn jump(mut clock: Clock, ahead: i64) -> i64 {
        clock.take_over(ClockReading { monotonic: 0, wall: LOGGED + 5000 + ahead });
        clock.offset - LOGGED
    }

    #[test]
    fn a_successor_ignores_its_wall_clock() {
        for ahead in [-HOUR, -20_000, 20_000, HOUR] {
            assert_eq!(jump(elected(true), ahead), 0);
        }
    }

    #[test]
    fn downtime_is_counted_minus_the_maximum_clock_skew() {
        assert_eq!(jump(elected(false), 60_000), 0);
        assert_eq!(jump(elected(false), HOUR), HOUR - 60_000);
        assert_eq!(jump(Clock { source: 2, ..elected(false) }, HOUR), 700, "by the same steady clock");
    }

    #[test]
    fn the_wall_clock_is_used_if_no_key_has_a_ttl_or_there_is_no_mark() {
        assert_eq!(jump(Clock { next_expiry: NEVER, ..elected(true) }, 0), 5000);
        assert_eq!(jump(Clock { mark: None, ..elected(true) }, 0), 5000);
        assert_eq!(jump(Clock { mark: None, ..elected(true) }, -20_000), 0, "never back");
    }

    /// A leader's last commands are applied only after the next leader is elected, however long that takes.
    #[test]
    fn commands_that_waited_for_an_election_do_not_set_the_time_back() {
        for (term, counted) in [(4, true), (5, false)] {
            let (mut machine, mut clock) = (super::super::Machine::new(), Clock::new(NodeId(1), 1));
            let mut apply = |clock: &mut Clock, term, now| {
                machine.change(&Mark { term, source: 2, offset: 0, lag: 0 }.command(now as Time), 0);
                clock.handle_applied(&machine.keys, Some(Term(term)));
            };
            clock.handle_leader(Some(NodeId(2)), Term(4));
            apply(&mut clock, 4, LOGGED);
            clock.offset += HOUR;
            clock.handle_leader(Some(NodeId(1)), Term(6));
            apply(&mut clock, term, LOGGED + 10);
            assert_eq!(clock.now() as i64 >= LOGGED + HOUR - 1, counted, "only by the same leader's clock");
        }
    }

    #[test]
    fn clients_cannot_access_the_clock_mark() {
        assert_ne!(bucket_of(crate::slots::key_slot(MARK_KEY)), bucket_of(MARK_SLOT));
    }
}
