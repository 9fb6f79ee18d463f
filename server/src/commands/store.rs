//! Gives clients access to a node's groups, and runs the background work that advances the groups' time.

use super::admission::{self, Account, Admission};
use super::cursors::Cursors;
use super::job::Failure;
use super::scripts::Scripts;
use super::transfer::{self, Transport};
use crate::layout::Layout;
use crate::machine::clock::{ClockReading, Role, SharedClock};
use crate::machine::command::tick;
use crate::machine::keys::{NEVER, Time};
use crate::machine::{Clocks, background};
use crate::membership::ServerMembership;
use bytes::Bytes;
use futures_timer::Delay;
use raftyard_node::errors::ReadError;
use raftyard_node::settings::NodeConfig;
use raftyard_node::{GroupHandle, GroupId, Node, ReadMode};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;

/// How often leaders look for expired keys.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of ticks that are proposed together while expired keys remain. Each tick removes a few of those keys.
const TICKS_MAX: usize = 64;
/// While any key has a TTL, an idle group logs the time at this interval, because a restarted replica knows only the
/// last logged time.
const IDLE_INTERVAL_MIN: Time = 1000;
/// With many groups, the interval is this much per group, so that a cluster logs at most 100 idle ticks per second.
const IDLE_INTERVAL_PER_GROUP: Time = 10;
/// The interval and the number of retries during a leader change or while a slot moves. Some clients never retry.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
const RETRIES_MAX: usize = 200;
/// A slot is about to move if it is less than this far above the boundary. That covers several steps of a resharding, so a
/// request for a higher slot reaches its group long before the slot is frozen.
const MOVING_SLOTS_MAX: u16 = 2048;

/// The state that a node's connections share. The node replaces it when the layout changes.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) layout: Layout,
    pub(super) groups: Vec<Group>,
    pub(super) membership: Arc<ServerMembership>,
    pub(super) scripts: Arc<Scripts>,
    pub(super) admission: Arc<Admission>,
    pub(super) transport: Transport,
    /// Whether leaders serve reads under a lease.
    pub(super) leases: bool,
    /// A new layout starts without cursors, because keys move between its groups.
    cursors: Mutex<Cursors>,
}

#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) handle: GroupHandle,
    pub(super) clock: SharedClock,
    pub(super) account: Arc<Account>,
}

impl Store {
    pub(crate) fn new(node: &Node, clocks: &Clocks, membership: Arc<ServerMembership>, config: &NodeConfig) -> Store {
        membership.memory.update_limit();
        let layout = membership.view().layout;
        let empty = Store {
            layout,
            groups: Vec::new(),
            scripts: Arc::default(),
            admission: Arc::new(Admission::new(Arc::clone(&membership.memory), config)),
            transport: Transport::new(node, config),
            leases: config.leases,
            cursors: Mutex::default(),
            membership,
        };
        empty.with_layout(layout, node, clocks)
    }

    /// Creates the successor of this store. The groups that both layouts have keep their reservations.
    pub(crate) fn with_layout(&self, layout: Layout, node: &Node, clocks: &Clocks) -> Store {
        let ids = self.groups.iter().map(|group| group.handle.id());
        ids.filter(|id| layout.is_obsolete(*id)).for_each(|id| clocks.remove(id));
        let open = |id| {
            let account = self.admission.open_account(node.core_of(id));
            Group { handle: node.group(id), clock: clocks.of(id), account }
        };
        let ids = (0..layout.groups()).map(|group_index| layout.group(group_index));
        Store {
            layout,
            groups: ids.map(|id| self.group_with_id(id).cloned().unwrap_or_else(|| open(id))).collect(),
            membership: Arc::clone(&self.membership),
            scripts: Arc::clone(&self.scripts),
            admission: Arc::clone(&self.admission),
            transport: self.transport.clone(),
            leases: self.leases,
            cursors: Mutex::default(),
        }
    }

    pub(super) fn cursors(&self) -> MutexGuard<'_, Cursors> {
        self.cursors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of keys, and of keys with a TTL, in the groups that this node or the given core leads.
    pub(crate) fn keyspace(&self, core: Option<u16>) -> (u64, u64) {
        let clocks = self.hosted(core).map(|(_, group)| group.clock.lock());
        let counts = clocks.filter(|clock| clock.role.leads()).map(|clock| clock.count);
        counts.fold((0, 0), |sum, (keys, expiring)| (sum.0 + keys as u64, sum.1 + expiring as u64))
    }

    /// Expires keys, maintains the memory limit, and moves slots. This runs on tokio and never returns.
    pub(crate) async fn maintain(self: Arc<Self>) {
        tokio::join!(self.expire_keys(), admission::maintain(&self), transfer::run(&self));
    }

    /// Expires keys in the groups that this node leads.
    async fn expire_keys(&self) {
        let idle_max = IDLE_INTERVAL_MIN.max(IDLE_INTERVAL_PER_GROUP * self.groups.len() as Time);
        let mut tasks: Vec<Option<JoinHandle<_>>> = self.groups.iter().map(|_| None).collect();
        loop {
            tokio::time::sleep(EXPIRE_INTERVAL).await;
            let moment = ClockReading::now();
            for (group, task) in self.groups.iter().zip(&mut tasks) {
                if group.is_due(moment, idle_max) && task.as_ref().is_none_or(JoinHandle::is_finished) {
                    *task = Some(tokio::spawn(group.clone().expire()));
                }
            }
        }
    }

    pub(super) fn group(&self, slot: u16) -> &Group {
        &self.groups[self.layout.index_of_slot(slot, &self.membership.boundary)]
    }

    pub(super) fn is_about_to_move(&self, slot: u16) -> bool {
        let distance = self.layout.next.and_then(|next| slot.checked_sub(self.membership.boundary.of(next)));
        distance.is_some_and(|distance| distance < MOVING_SLOTS_MAX)
    }

    /// Returns whether the slot has moved to its new group within the time that a request may wait.
    pub(super) async fn wait_until_moved(&self, slot: u16) -> bool {
        let has_moved = || slot < self.layout.moved_slots(&self.membership.boundary);
        let mut retries = 0..RETRIES_MAX;
        while !has_moved() && retries.next().is_some() {
            Delay::new(RETRY_INTERVAL).await;
        }
        has_moved()
    }

    pub(super) fn group_with_id(&self, id: GroupId) -> Option<&Group> {
        self.groups.get(self.layout.index_of(id)?)
    }

    /// The group of a slot. The node need not have a replica of it.
    pub(crate) fn handle(&self, slot: u16) -> &GroupHandle {
        &self.group(slot).handle
    }

    /// The groups in which this node votes, or those on one of its cores, each with its index.
    pub(super) fn hosted(&self, core: Option<u16>) -> impl Iterator<Item = (usize, &Group)> {
        let (view, own) = (self.membership.view(), self.membership.own());
        self.groups.iter().enumerate().filter(move |(_, group)| {
            let member =
                view.group(group.handle.id()).and_then(|group| group.members.iter().find(|(node, _)| *node == own));
            match member {
                Some((_, host)) => core.is_none_or(|core| core == *host),
                // The view may be slightly stale.
                None => core.is_none() && group.role().leads(),
            }
        })
    }
}

/// Whether the error is transient, so that a read without a lease may succeed shortly.
pub(super) fn is_transient(error: ReadError) -> bool {
    matches!(error, ReadError::NoCommitYet | ReadError::LeaderChanged | ReadError::NoLease)
}

impl Group {
    pub(super) fn role(&self) -> Role {
        self.clock.lock().role
    }

    /// Reads, and waits for a new leader to settle. A long query runs in the background.
    pub(super) async fn read(&self, mode: ReadMode, query: Bytes) -> Result<Bytes, ReadError> {
        let mut retries = 0..RETRIES_MAX;
        loop {
            match self.handle.read(mode, query.clone()).await {
                Err(error) if is_transient(error) && retries.next().is_some() => Delay::new(RETRY_INTERVAL).await,
                outcome => return Ok(background::resolve(outcome?.response).await),
            }
        }
    }

    /// Initializes the clock of a new leader, or returns the reason why this node cannot write to `slot`.
    pub(super) async fn take_over(&self, slot: u16) -> Result<(), Failure> {
        let term = loop {
            let term = match &*self.clock.lock() {
                clock if clock.role == Role::Leader => return Ok(()),
                clock => clock.term,
            };
            // After this read, all commands of earlier leaders are applied.
            self.read(ReadMode::Index, tick(0)).await.map_err(|error| Failure::Read(slot, error))?;
            if self.clock.lock().term == term {
                break term;
            }
        };
        let changed = Failure::Read(slot, ReadError::LeaderChanged);
        let in_term = || Some(self.clock.lock()).filter(|clock| clock.term == term && clock.role.leads());
        let mark = {
            let Some(mut clock) = in_term() else { return Err(changed) };
            let moment = ClockReading::now();
            clock.take_over(moment);
            clock.mark(moment)
        };
        self.handle.propose(mark).await.map_err(|error| Failure::harmless(slot, error))?;
        in_term().ok_or(changed)?.role = Role::Leader;
        Ok(())
    }

    /// Logs the time `count` times, if this node controls the group's clock. Returns the time once it has been applied.
    pub(super) async fn tick(&self, count: usize) -> Option<Time> {
        let now = Some(self.clock.lock()).filter(|clock| clock.role == Role::Leader)?.now();
        for _ in 1..count {
            drop(self.handle.propose(tick(now)));
        }
        self.handle.propose(tick(now)).await.ok().map(|_| now)
    }

    fn is_due(&self, moment: ClockReading, idle_max: Time) -> bool {
        let clock = self.clock.lock();
        let expires = clock.next_expiry != NEVER;
        match clock.role {
            Role::Unknown | Role::Follower(_) => false,
            Role::Elected | Role::Marking => expires,
            Role::Leader if clock.changed_lag(moment).is_some() => true,
            Role::Leader => expires && clock.now() >= clock.next_expiry.min(clock.logged + idle_max),
        }
    }

    /// Advances the log's time to the present. Failures are retried in the next round.
    async fn expire(self) -> Option<()> {
        self.take_over(0).await.ok()?;
        let mark = {
            let (clock, moment) = (self.clock.lock(), ClockReading::now());
            (clock.role == Role::Leader && clock.changed_lag(moment).is_some()).then(|| clock.mark(moment))
        };
        if let Some(mark) = mark {
            self.handle.propose(mark).await.ok()?;
        }
        let mut count = 1;
        while self.tick(count).await? >= self.clock.lock().next_expiry {
            count = TICKS_MAX.min(2 * count);
        }
        Some(())
    }
}
