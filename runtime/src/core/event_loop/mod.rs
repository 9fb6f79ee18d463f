//! The event loop of a core. [`Core`] owns all components, dispatches each input to them, and calls them in order at the end of a
//! turn. An operation that involves several components is written here, so that no component has to call another.

mod confirmation;
mod connections;
mod deadlines;
mod frames;
mod moves;
mod opening;
mod poll;
mod recovery;
mod replacement;
mod requests;
mod results;
mod shutdown;
mod steady;
mod turn;

use crate::call::IncomingCall;
use crate::core::admission::Admission;
use crate::core::apply::deferred::DeferredRequests;
use crate::core::apply::durability::DurabilityChecks;
use crate::core::calls::Calls;
use crate::core::config::CoreConfig;
use crate::core::consistency::Checks;
use crate::core::context::{Context, Phase};
use crate::core::counters::Counters;
use crate::core::group::prefetch::PREFETCH_MAX;
use crate::core::group::state::ReplicaState;
use crate::core::host::Host;
use crate::core::identity::Conflicts;
use crate::core::leadership::Leadership;
use crate::core::lifecycle::Lifecycle;
use crate::core::lifecycle::commits::CommitRecords;
use crate::core::lifecycle::departure::announce_moved_groups;
use crate::core::lifecycle::restoring::SnapshotLoader;
use crate::core::machine::opening::MachineError;
use crate::core::port::{Input, LinkId, Output};
use crate::core::read_checks::ReadChecks;
use crate::core::readers::following::Following;
use crate::core::snapshot::Snapshots;
use crate::core::status::StatusQueries;
use crate::core::tracer::Tracer;
use crate::core::transport::Accepted;
use crate::group::{Responses, StateMachineFactory};
use crate::request::{Reply, Request};
use crate::trace::Trace;
use crate::wire::{PartialFrame, Purpose, SharedEntries};
use raftyard_raft::{Configuration, GroupId, Instant, NodeId, Raft, RestoreError};
use raftyard_storage::wal::{Recovered, Share, Wal, WalError};
use std::sync::Arc;

/// The reason why a core cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The log's records for a group are inconsistent with each other or with the group's state machine.
    #[error("group {group} can't be restored from the log: {error}")]
    Restore {
        /// The group.
        group: GroupId,
        /// The cause.
        error: RestoreError,
    },
    /// A state machine can't be restored.
    #[error("group {group} can't be restored: {error}")]
    Machine {
        /// The group.
        group: GroupId,
        /// The cause.
        error: MachineError,
    },
    /// The state machine's snapshot in the log cannot be read.
    #[error("the snapshot of group {group} can't be read from the log: {error}")]
    Snapshot {
        /// The group.
        group: GroupId,
        /// The cause.
        error: WalError,
    },
}

/// Reads a group's snapshot from a log ([`Wal::load_snapshot`]). It is called only while a core opens.
pub type LoadSnapshot<'a> = &'a mut dyn FnMut(&Wal, GroupId) -> Result<Vec<u8>, WalError>;

/// One core of a node. See the module's documentation for how to drive it.
pub struct Core {
    pub(super) host: Host,
    pub(super) admission: Admission,
    pub(super) leadership: Leadership,
    pub(super) snapshots: Snapshots,
    pub(super) lifecycle: Lifecycle,
    snapshot_loader: SnapshotLoader,
    commits: CommitRecords,
    calls: Calls,
    read_checks: ReadChecks,
    conflicts: Conflicts,
    pub(super) checks: Checks,
    pub(super) queries: StatusQueries,
    pub(super) deferred: DeferredRequests,
    durability: DurabilityChecks,
    following: Following,
    /// The held connections whose identity has become durable in this turn.
    releases: Vec<LinkId>,
    shutdowns: Vec<Reply<()>>,
    /// Whether a shutdown fails the requests in flight.
    is_hurried: bool,
    /// Whether a shutdown waits only for the writes that the log has already started.
    is_flushing: bool,
    pub(super) responses: Responses,
    /// When the next heartbeats are due.
    next_heartbeat: Instant,
    /// When the promises of the previous process end. They also bind a replica that opens after the startup.
    promised_until: Instant,
    /// Whether the core takes the shortcuts for steady groups. Only tests clear this.
    uses_shortcuts: bool,
}

impl Core {
    /// Opens a core from its recovered log. `load` reads the snapshots of in-memory state machines, one at a time. `seed` is the
    /// only source of randomness.
    ///
    /// # Errors
    /// Returns an error if a group cannot be restored from the log. The log must not be used after that. If a state machine
    /// cannot be opened or is missing data, only its own group fails ([`failures`](Core::failures)).
    pub fn open(
        config: CoreConfig,
        wal: Wal,
        recovered: Recovered,
        machines: Arc<dyn StateMachineFactory>,
        load: LoadSnapshot<'_>,
        now: Instant,
        seed: u64,
    ) -> Result<Core, OpenError> {
        Core::open_observed(config, wal, recovered, machines, (load, &mut |_| ()), now, seed)
    }

    /// Like [`open`](Core::open), but calls `observe` before it opens each group.
    pub(crate) fn open_observed(
        config: CoreConfig,
        mut wal: Wal,
        recovered: Recovered,
        machines: Arc<dyn StateMachineFactory>,
        (load, observe): (LoadSnapshot<'_>, &mut dyn FnMut(GroupId)),
        now: Instant,
        seed: u64,
    ) -> Result<Core, OpenError> {
        assert!(config.core.0 < config.cores, "the core's number is below the number of cores");
        assert!(
            !config.raft.leases || wal.promise() >= config.raft.promise_after_restart(),
            "a promise is durable before peers rely on it"
        );
        wal.select_share(Share::Immediate);
        let mut core = Core {
            admission: Admission::default(),
            leadership: Leadership::new(now),
            snapshots: Snapshots::new(&config, seed),
            lifecycle: Lifecycle::default(),
            commits: CommitRecords::default(),
            calls: Calls::default(),
            read_checks: ReadChecks::default(),
            conflicts: Conflicts::default(),
            checks: Checks::default(),
            queries: StatusQueries::default(),
            deferred: DeferredRequests::default(),
            durability: DurabilityChecks::default(),
            following: Following::default(),
            releases: Vec::new(),
            shutdowns: Vec::new(),
            is_hurried: false,
            is_flushing: false,
            responses: Responses::default(),
            snapshot_loader: SnapshotLoader::default(),
            next_heartbeat: now,
            promised_until: now.after(recovered.promise),
            uses_shortcuts: true,
            host: Host::new(Context::new(config, machines, seed, now), wal, &recovered),
        };
        if recovered.damage.iter().any(|damage| !damage.explained) {
            core.lifecycle.note_lost_replicas();
        }
        for group in recovered.groups {
            observe(group.group);
            core.open_group(group, &mut *load, recovered.promise, now)?;
        }
        announce_moved_groups(&mut core.host.cx, &core.host.replicas);
        core.host.links.dial_all(now, &mut core.host.cx.outputs);
        Ok(core)
    }

    /// Makes the core send coalescing requests instead of commit notices, and confirm reads by heartbeats instead of read
    /// checks. Tests rarely reach these fallbacks otherwise. Call it before the first input.
    #[doc(hidden)]
    pub const fn force_fallbacks(&mut self) {
        self.host.cx.forces_fallbacks = true;
    }

    /// Makes the core handle steady groups with its general code, for tests that compare the two.
    #[doc(hidden)]
    pub const fn disable_shortcuts(&mut self) {
        self.uses_shortcuts = false;
    }

    /// Makes followers collect entries for their engines as they do on a busy core, for tests with little load.
    #[doc(hidden)]
    pub const fn force_follower_batching(&mut self) {
        self.host.batching.force();
    }

    /// Handles one input. Read the clock for `now` after the input has arrived. A follower's promise not to elect another
    /// leader starts at `now`, so an earlier reading would make the promise expire too soon.
    #[inline]
    pub fn handle(&mut self, now: Instant, input: Input<'_>) {
        match input {
            // Proposals are most inputs, so they skip the dispatch.
            Input::Mail(Request::Propose { group, data, reply })
                if self.lifecycle.routes_nothing(&self.host.log.wal) =>
            {
                self.host.cx.now = now;
                self.handle_proposal(now, group, data, reply);
            }
            Input::Mail(Request::ProposeUntil { group, data, deadline, reply })
                if self.lifecycle.routes_nothing(&self.host.log.wal) =>
            {
                self.host.cx.now = now;
                self.handle_proposal_until(now, group, data, deadline, reply);
            }
            input => self.dispatch(now, input),
        }
        if !self.host.replicas.failed.is_empty() {
            self.clean_up_failed();
        }
    }

    #[inline(never)]
    fn dispatch(&mut self, now: Instant, input: Input<'_>) {
        let now = input.arrival_time(now);
        self.host.cx.now = now;
        match input {
            // A core that is closing, or whose log failed, accepts no connections. It still responds to requests, with an error.
            Input::LinkUp(link) if self.host.cx.has_stopped() => {
                self.host.cx.outputs.push_back(Output::Close(link));
            }
            Input::Mail(request) => self.handle_request(now, request),
            Input::Aggregate(aggregate) => self.host.handle_aggregate(aggregate),
            Input::LinkUp(link) => self.host.links.handle_up(now, link, &mut self.host.cx.outputs),
            Input::Bytes { link, bytes } => self.handle_bytes(now, link, None, bytes),
            Input::Behind => self.host.cx.behind = true,
            Input::Sent { link, buffer } => {
                self.host.links.handle_sent(link, buffer);
                self.calls.note_sent();
            }
            Input::LinkDown(link) => self.handle_link_down(now, link),
            Input::IoDone { id, result } => {
                self.host.log.wal.handle_io(id, result);
                self.continue_after_write(now);
                self.poll_fetched_data();
            }
            Input::Volume(volume) => {
                self.host.log.wal.handle_volume(volume);
                self.snapshots.follow_volume(&self.host.compaction_view());
            }
            Input::Undelivered { core, mail: request, why } => {
                self.lifecycle.handle_undelivered(
                    &mut self.host.cx,
                    &mut self.host.replicas,
                    &self.host.links,
                    core,
                    request,
                    why,
                );
                self.run_move_steps();
            }
            Input::Deadline => self.handle_deadline(now),
        }
    }

    /// Returns the next output. The driver must start outputs in the order in which they are returned.
    #[inline]
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.host.cx.outputs.is_empty() {
            // This returns to the start of the buffer. After a burst, the queue would otherwise cycle through uncached memory.
            self.host.cx.outputs.clear();
            return self.host.cx.jobs.next().map(Output::Job);
        }
        self.host.cx.outputs.pop_front()
    }

    /// Returns the next call that this core has received. At the start of each turn, the driver must pass all of them to
    /// [`Cores::serve`](crate::cores::Cores::serve).
    #[inline]
    pub fn poll_call(&mut self) -> Option<IncomingCall> {
        self.calls.poll_call()
    }

    /// Returns the latest time at which the driver must pass [`Input::Deadline`].
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let periodic = self.next_heartbeat.min(self.host.links.next_round());

        match self.host.cx.phase {
            _ if self.host.cx.has_stopped() => return None,
            Phase::Failed | Phase::Closing => return Some(periodic),
            Phase::Running | Phase::Stopping => {}
        }
        let others = [
            self.host.log.seal_at,
            self.snapshots.next_deadline(&self.host.cx),
            self.next_disk_retry(),
            self.deferred.next_expiry(),
            self.host.watch.next_status_expiry(),
            self.host.replicas.next_deadline(),
            self.host.links.next_deadline(),
        ];
        Some(others.iter().fold(periodic, |next, other| next.min(other.unwrap_or(Instant::NEVER))))
    }

    /// Returns whether work is waiting for space in a batch or for its share of the next turn. If so, the driver should
    /// start another turn soon.
    #[must_use]
    pub fn has_work(&self) -> bool {
        let wal = &self.host.log.wal;
        let runs = matches!(self.host.cx.phase, Phase::Running | Phase::Stopping) && !self.is_flushing;
        let may_go_on = self.can_poll()
            || !self.host.replicas.next_read_round.rows.is_empty()
            || self.admission.has_work() && wal.has_room_in(Share::Entries)
            || self.lifecycle.has_work(&self.host.replicas, wal)
            || self.snapshots.has_work(wal);
        let has_requests = !self.queries.is_empty() || self.checks.has_work() || self.host.readers.has_work();
        runs && may_go_on || has_requests || self.calls.has_work()
    }

    /// Returns the core's counters.
    #[must_use]
    pub const fn counters(&self) -> Counters {
        self.host.cx.counters
    }

    /// Returns the replicas of this core, for tests that check their invariants.
    pub fn replicas(&self) -> impl Iterator<Item = &Raft> {
        let all = self.host.replicas.index.between(GroupId(0), GroupId(u64::MAX));
        let replica = all.map(|(_, row)| &self.host.replicas[row]);
        // The replica of a group that is being moved is paused, and its invariants hold too.
        let whole = replica.filter(|replica| {
            matches!(replica.state(), ReplicaState::Running | ReplicaState::Moving(_) | ReplicaState::Stranded(_))
        });
        whole.map(|replica| &*replica.raft)
    }

    /// Returns the replica of a group. Returns `None` if this core doesn't host the group or its replica has failed.
    #[must_use]
    pub fn replica(&self, group: GroupId) -> Option<&Raft> {
        let row = *self.host.replicas.index.get(&group)?;
        let group = &self.host.replicas[row];
        group.runs().then_some(&*group.raft)
    }

    /// Returns the newest members in a replica's log, even if the replica is closed or has failed.
    #[must_use]
    pub fn logged_members(&self, group: GroupId) -> Option<&Configuration> {
        let row = *self.host.replicas.index.get(&group)?;
        Some(self.host.replicas[row].raft.configuration())
    }

    /// Returns the groups that have failed on this core, with the cause of each failure.
    pub fn failures(&self) -> impl Iterator<Item = (GroupId, String)> {
        let all = self.host.replicas.index.between(GroupId(0), GroupId(u64::MAX));
        all.filter_map(|(group, row)| Some((group, self.host.replicas[row].state().failure()?.into_owned())))
    }

    /// Lets the core measure how long state machines take to apply entries. The figures appear in
    /// [`CoreStatus::busiest`](crate::group::CoreStatus::busiest) and influence nothing, so the core's behaviour never
    /// depends on this clock.
    pub fn measure_with(&mut self, clock: fn() -> Instant) {
        self.admission.measure_with(clock);
    }

    /// Makes the core leave the data of entries with at least `bytes_min` bytes out of its send buffers, which saves one copy
    /// per follower. The driver must then call [`take_shared`](Core::take_shared) for **every** [`Output::Send`] that it
    /// executes, before the next [`end_turn`](Core::end_turn). The bytes on the wire are the same either way.
    pub fn share_entries(&mut self, bytes_min: usize) {
        self.host.links.share_entries(bytes_min);
    }

    /// Returns the entries that were left out of the buffer of the latest [`Output::Send`] for `link`. The driver sends
    /// [`SharedEntries::slices`] instead of that buffer.
    pub fn take_shared(&mut self, link: LinkId) -> SharedEntries {
        self.host.links.take_shared(link)
    }

    /// Returns whether a dialled connection is for snapshots, or for large appends and calls. A driver can tune such a connection for
    /// throughput.
    #[must_use]
    pub fn carries_bulk_data(&self, link: LinkId) -> bool {
        self.host.links.purpose(link) == Some(Purpose::Snapshots)
    }

    /// Returns whether the bytes that the core has just received on a dialled connection were an acceptable welcome. A
    /// driver that has several addresses for the peer should keep dialling that address for as long as it works.
    #[must_use]
    pub fn has_reached(&self, link: LinkId) -> bool {
        self.host.links.last_welcomed == Some(link)
    }

    /// Returns whether the core itself closes a connection when it stops delivering. The driver should
    /// then turn off the timeouts of TCP, which also close a slow connection.
    #[must_use]
    pub fn has_keepalives(&self, link: LinkId) -> bool {
        self.host.links.has_keepalives(link)
    }

    /// Returns whether each core of a peer must be dialled on its own port, as in the previous release.
    #[must_use]
    pub fn has_core_ports(&self, node: NodeId) -> bool {
        self.host.links.has_core_ports(node)
    }

    /// Returns whether any peer dials each core of this node on its own port.
    #[must_use]
    pub fn has_peer_with_core_ports(&self) -> bool {
        self.host.links.has_peer_with_core_ports()
    }

    /// Returns whether the core handles the frames of an accepted connection, for tests that depend on what it has
    /// recorded.
    #[doc(hidden)]
    #[must_use]
    pub fn has_accepted(&self, link: LinkId) -> bool {
        matches!(self.host.links.accepted_state(link), Some(Accepted::Up { .. }))
    }

    /// Lends the buffer of the frame that is arriving on `link`, if that frame lacks at least `missing_min` bytes. Receiving into
    /// the buffer saves one copy. Unless the link closes, the driver must pass the link's next bytes to
    /// [`return_frame`](Core::return_frame) instead of [`handle`](Core::handle).
    #[doc(hidden)]
    pub fn lend_frame(&mut self, link: LinkId, missing_min: usize) -> Option<PartialFrame> {
        self.host.links.decoder(link)?.lend(missing_min)
    }

    /// Like [`Input::Bytes`], for the bytes that were appended to a [lent frame](Core::lend_frame) and the bytes that follow them.
    ///
    /// # Panics
    /// May panic if the link has received other bytes since the frame was lent.
    #[doc(hidden)]
    pub fn return_frame(&mut self, now: Instant, link: LinkId, frame: PartialFrame, following: &[u8]) {
        self.host.cx.now = now;
        self.handle_bytes(now, link, Some(frame), following);
        self.clean_up_failed();
    }

    /// Lets the core write timestamps of proposals to `trace`. The core's behaviour never depends on this clock.
    pub fn trace_with(&mut self, trace: Trace, clock: fn() -> Instant) {
        self.host.cx.tracer = Some(Box::new(Tracer::new(trace, self.host.cx.config.node, clock)));
    }

    /// Returns how many more proposals the core can accept now.
    #[must_use]
    pub fn free_proposals(&self) -> usize {
        self.admission.free_capacity(&self.host.cx, &self.host.replicas)
    }

    /// Maximum number of groups that one prefetch loads.
    pub const PREFETCH_MAX: usize = PREFETCH_MAX;

    /// Loads the groups of the next commands into the CPU cache. Pass the commands in the order in which the core will
    /// handle them.
    pub fn prefetch_requests<'a>(&self, requests: impl Iterator<Item = &'a Request>) {
        self.host.replicas.prefetch_groups(requests.take(Self::PREFETCH_MAX).filter_map(|request| match request {
            Request::Propose { group, .. }
            | Request::ProposeUntil { group, .. }
            | Request::Read { group, .. }
            | Request::ReadBarrier { group, .. } => Some(*group),
            _ => None,
        }));
    }

    /// Returns whether the log lost records without knowing which groups they belonged to. If so, this node may have voted
    /// in a group that it no longer remembers. It must therefore not create a replica under an old id.
    #[must_use]
    pub const fn may_have_lost_replicas(&self) -> bool {
        self.lifecycle.may_have_lost_replicas()
    }

    /// Records that another log of this node lost records without knowing which groups they belonged to. The loss may have
    /// been found at this startup or an earlier one. See [`Core::may_have_lost_replicas`].
    pub fn forget(&mut self) {
        self.lifecycle.note_lost_replicas();
    }

    /// Reports that the node's manifest has durably recorded the losses that the log found. Until this call, the log keeps
    /// the evidence of those losses. It therefore cannot be compacted and keeps growing.
    pub fn note_damage(&mut self) {
        self.host.log.wal.note_loss();
    }
}
