//! The clock by which a group's leader stamps commands. It never runs faster than real time while a key waits to expire.
//!
//! It is this node's steady clock plus an offset. A follower sets it by each command that it applies, so it is a little
//! behind the leader's. A new leader first applies all that was committed, goes on from there, and commits a [`Mark`]
//! before it stamps anything else.
//!
//! The machine sets the clock and never reads it: what a command does depends on the log alone.

use super::AppliedRules;
use super::command::{Operation, encode};
use super::keys::{CLOCKS_DIFFER_MAX, Keys, NEVER, Time};
use crate::serve::memory::{Gauge, Usage};
use bytes::{Buf, Bytes};
use raftyard::{GroupId, NodeId, Term};
use rustix::time::{ClockId, clock_gettime};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

/// The mark is an ordinary key, which earlier versions keep too. It is in a bucket to which its name does not hash, so
/// no client reaches it.
pub(super) const MARK_KEY: &[u8] = b"raftyard:clock";
pub(super) const MARK_SLOT: u16 = 0;
/// Milliseconds by which the recorded lag may be off. Within them, `PEXPIRETIME` returns just what `PEXPIREAT` has set.
const LAG_ERROR_MAX: u64 = 20;
/// Two steady clocks take at least this many milliseconds to drift apart by one.
const DRIFT_PERIOD_MIN: u64 = 1000;

/// How the group's time relates to the clocks of its last leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    term: u64,
    /// Names the leader's steady clock: its node, and the boot of its machine.
    source: u64,
    /// The group's time less the steady clock.
    offset: i64,
    /// The wall clock less the group's time.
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
pub(in crate::serve) struct Moment {
    steady: i64,
    wall: i64,
}

impl Moment {
    pub(in crate::serve) fn now() -> Moment {
        Moment { wall: wall() as i64, steady: steady() }
    }
}

fn steady() -> i64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec * 1000 + time.tv_nsec / 1_000_000
}

/// Milliseconds since 1970.
pub(in crate::serve) fn wall() -> Time {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as Time)
}

/// The clocks of a node's groups.
#[derive(Debug)]
pub(in crate::serve) struct Clocks {
    own: NodeId,
    source: u64,
    usage: Arc<Usage>,
    applied_rules: Arc<AppliedRules>,
    clocks: Mutex<HashMap<GroupId, SharedClock>>,
}

impl Clocks {
    /// The groups add their memory to `usage`, and record the rules of their entries in `applied_rules`.
    pub(in crate::serve) fn new(own: NodeId, usage: Arc<Usage>, applied_rules: Arc<AppliedRules>) -> Clocks {
        // If the boot is not known, each start counts as another one.
        let boot = std::fs::read("/proc/sys/kernel/random/boot_id").map_err(|_| SystemTime::now());
        let mut hasher = DefaultHasher::new();
        (own, boot).hash(&mut hasher);
        Clocks { own, source: hasher.finish(), usage, applied_rules, clocks: Mutex::default() }
    }

    pub(in crate::serve) fn of(&self, group: GroupId) -> SharedClock {
        let new = || {
            let clock = Clock {
                memory: Gauge::new(Arc::clone(&self.usage)),
                applied_rules: Arc::clone(&self.applied_rules),
                ..Clock::new(self.own, self.source)
            };
            SharedClock(Arc::new(Mutex::new(clock)))
        };
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner).entry(group).or_insert_with(new).clone()
    }
}

/// A clock for a machine and the connections that use its group.
#[derive(Clone, Debug)]
pub(in crate::serve) struct SharedClock(Arc<Mutex<Clock>>);

impl SharedClock {
    pub(in crate::serve) fn lock(&self) -> MutexGuard<'_, Clock> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What this node may do with a group's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::serve) enum Role {
    /// It knows no leader, or has no replica.
    Unknown,
    Follower(NodeId),
    /// It leads, and may not have applied its predecessor's last commands.
    Elected,
    /// It has set the clock, and its mark is not committed yet.
    Marking,
    /// It may stamp commands.
    Leader,
}

impl Role {
    pub(in crate::serve) fn leads(self) -> bool {
        !matches!(self, Role::Unknown | Role::Follower(_))
    }
}

/// A group's clock, and what its machine has last reported.
#[derive(Debug)]
pub(in crate::serve) struct Clock {
    own: NodeId,
    source: u64,
    pub(in crate::serve) role: Role,
    pub(in crate::serve) term: Term,
    /// The first term of which this process knew the leader.
    first_term: Option<Term>,
    /// The group's time less the steady clock.
    offset: i64,
    mark: Option<Mark>,
    /// Whether a leader has written without a mark of its own, as earlier versions do.
    unmarked: bool,
    /// The time of the last applied command.
    pub(in crate::serve) logged: Time,
    pub(in crate::serve) next_expiry: Time,
    /// How many keys there are, and how many of them expire.
    pub(in crate::serve) count: (usize, usize),
    pub(in crate::serve) memory: Gauge,
    pub(super) applied_rules: Arc<AppliedRules>,
}

impl Clock {
    fn new(own: NodeId, source: u64) -> Clock {
        Clock {
            own,
            source,
            role: Role::Unknown,
            term: Term(0),
            first_term: None,
            offset: -steady(),
            mark: None,
            unmarked: false,
            logged: 0,
            next_expiry: NEVER,
            count: (0, 0),
            memory: Gauge::default(),
            applied_rules: Arc::default(),
        }
    }

    /// The replica is gone.
    pub(super) fn reset(&mut self) {
        *self = Clock {
            memory: self.memory.emptied(),
            applied_rules: Arc::clone(&self.applied_rules),
            ..Clock::new(self.own, self.source)
        };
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

    /// The machine has applied commands, the last one of `term`; or a snapshot.
    pub(super) fn handle_applied(&mut self, keys: &Keys, term: Option<Term>) {
        let offset = keys.now as i64 - steady();
        let same_leader = self.mark.zip(term).is_some_and(|(mark, term)| mark.term == term.0);
        self.offset = match self.role {
            Role::Marking | Role::Leader => offset.max(self.offset),
            // These commands have waited for the election, so the ones before them tell the time better.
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
    pub(in crate::serve) fn now(&self) -> Time {
        (steady() + self.offset) as Time
    }

    /// Milliseconds by which the group's time is behind the wall clock.
    pub(in crate::serve) fn lag(&self) -> i64 {
        self.mark.map_or(0, |mark| mark.lag)
    }

    /// Whether the last leader was of an earlier version, which stamps by its wall clock and expires nothing by itself.
    pub(in crate::serve) fn follows_wall(&self, all_upgraded: bool) -> bool {
        self.mark.is_none() || (self.unmarked && !all_upgraded)
    }

    /// Sets the clock of a new leader that has applied all earlier commands.
    pub(in crate::serve) fn take_over(&mut self, moment: Moment, all_upgraded: bool) {
        if self.role != Role::Elected {
            return;
        }
        let by_wall = moment.wall - moment.steady;
        let witnessed = self.first_term.unwrap_or(self.term).0..self.term.0;
        let certain = match self.mark.filter(|_| self.next_expiry != NEVER && !self.follows_wall(all_upgraded)) {
            None => by_wall,
            Some(mark) if mark.source == self.source => mark.offset,
            Some(mark) if witnessed.contains(&mark.term) => self.offset,
            // Only wall clocks can tell how long the group was down.
            Some(mark) => by_wall - mark.lag - CLOCKS_DIFFER_MAX as i64,
        };
        self.offset = self.offset.max(certain);
        self.role = Role::Marking;
    }

    /// The lag, if it is no longer the recorded one.
    pub(in crate::serve) fn changed_lag(&self, moment: Moment) -> Option<i64> {
        Some(moment.wall - moment.steady - self.offset).filter(|lag| lag.abs_diff(self.lag()) > LAG_ERROR_MAX)
    }

    /// The command that records this leader's mark.
    pub(in crate::serve) fn mark(&self, moment: Moment) -> Bytes {
        let lag = self.changed_lag(moment).unwrap_or(self.lag());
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

    /// How far the group's time jumps if the wall clock is so far ahead of the last leader's.
    fn jump(mut clock: Clock, ahead: i64, all_upgraded: bool) -> i64 {
        clock.take_over(Moment { steady: 0, wall: LOGGED + 5000 + ahead }, all_upgraded);
        clock.offset - LOGGED
    }

    #[test]
    fn a_successor_ignores_its_wall_clock() {
        for ahead in [-HOUR, -20_000, 20_000, HOUR] {
            assert_eq!(jump(elected(true), ahead, true), 0);
        }
    }

    #[test]
    fn downtime_counts_as_far_as_it_is_certain() {
        assert_eq!(jump(elected(false), 60_000, true), 0);
        assert_eq!(jump(elected(false), HOUR, true), HOUR - 60_000);
        assert_eq!(jump(Clock { source: 2, ..elected(false) }, HOUR, true), 700, "by the same steady clock");
    }

    #[test]
    fn the_wall_clock_counts_if_no_key_expires_or_after_an_earlier_version() {
        assert_eq!(jump(Clock { next_expiry: NEVER, ..elected(true) }, 0, true), 5000);
        assert_eq!(jump(Clock { unmarked: true, ..elected(true) }, 0, false), 5000);
        assert_eq!(jump(Clock { mark: None, ..elected(true) }, 0, true), 5000);
        assert_eq!(jump(Clock { mark: None, ..elected(true) }, -20_000, true), 0, "never back");
    }

    /// A leader's last commands are only applied when the next one is elected, however long that takes.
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
    fn no_client_reaches_the_mark() {
        assert_ne!(bucket_of(redis_protocol::redis_keyslot(MARK_KEY)), bucket_of(MARK_SLOT));
    }
}
