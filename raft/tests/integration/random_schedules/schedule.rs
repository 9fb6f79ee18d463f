//! One schedule: a group, its faults, and the checks that observe it.

use super::acknowledgements::Acknowledgements;
use super::actions;
use super::events::{Event, Totals};
use super::promises::Promises;
use super::reads::{self, Reads};
use super::view::View;
use crate::harness::clock::Clock;
use crate::harness::cluster::{Cluster, member};
use crate::harness::disk::Disk;
use crate::harness::packet::Packet;
use raftyard_raft::{Body, Configuration, DiskLoss, Instant, Member, Message, Raft, ReplicaId, Role, Settings, Term};
use raftyard_testkit::Rng;
use std::collections::HashSet;
use std::time::Duration;

/// Maximum number of replicas in a group's lifetime. Replica n is on node n, and ids are never reused.
pub(crate) const REPLICAS: usize = 9;
/// Maximum number of messages in flight.
const NETWORK_MAX: usize = 250;

pub(crate) struct Schedule {
    pub(crate) cluster: Cluster,
    pub(crate) rng: Rng,
    pub(crate) settings: Settings,
    pub(crate) totals: Totals,
    pub(crate) reads: Reads,
    pub(crate) acknowledgements: Acknowledgements,
    pub(crate) promises: Promises,
    pub(crate) step: u32,
    /// The fault intensity, from 0 (almost no faults) to 11.
    pub(crate) fault_level: usize,
    /// Approximate time between two steps in nanoseconds.
    pub(crate) pace: usize,
    /// The step until which each replica is paused. A paused replica gets no input and is not polled.
    pub(crate) paused: [u32; REPLICAS + 1],
    /// One side of a partition as a bit mask, and the step at which the partition heals.
    pub(crate) side: (u32, u32),
    /// The leader whose appends are dropped while its heartbeats arrive.
    pub(crate) mute: Option<usize>,
    /// The sender and receiver of each failed snapshot that has not been reported yet.
    pub(crate) failed: Vec<(usize, usize)>,
    /// The replicas that were notified of their removal and have had no contact with a leader since, as a bit mask.
    pub(crate) notified: u32,
    /// Whether disks lose data in this schedule.
    pub(crate) loses_data: bool,
    /// Terms in which the leader asked for the election.
    transfers: HashSet<Term>,
}

impl Schedule {
    pub(crate) fn new(seed: u64, traced: bool) -> Schedule {
        let mut rng = Rng::stream(seed, 0x5EED);
        let size = [1, 2, 3, 3, 3, 3, 4, 5][rng.index(8)];
        let learners = [0, 0, 1][rng.index(3)];
        let settings = Settings {
            election_timeout_min: Duration::from_nanos(10_000),
            election_timeout_max: Duration::from_nanos(20_000),
            append_bytes_max: 1 << rng.index(10),
            inflight_appends_max: 1 + rng.index(3),
            inflight_bytes_max: 1 << rng.index(10),
            uncommitted_bytes_max: 1_000,
            leases: rng.one_in(2),
            clock_drift_max_ppm: [1_000, 50_000, 200_000][rng.index(3)],
        };
        // Stay a thousandth inside the bound, to allow for rounding to whole nanoseconds.
        let drift = i64::from(settings.clock_drift_max_ppm) - 999;
        let clocks: Vec<Clock> = (0..REPLICAS).map(|_| clock(&mut rng, drift)).collect();
        let with_learners: Vec<_> = (1..=size).map(member).collect();
        let configuration =
            Configuration::with_learners(with_learners, (size + 1..=size + learners).map(member).collect());
        let configuration = configuration.unwrap();
        let known = |place: usize| (place < size + learners).then(|| Disk::fresh(configuration.clone()));
        let mut cluster = Cluster::with_clocks((0..REPLICAS).map(known).collect(), &clocks, settings.clone(), seed);
        cluster.trace = traced.then(Vec::new);
        cluster.reads_early = rng.one_in(2);
        let loses_data = rng.one_in(3);
        cluster.persist = (1 << rng.index(10), 1 + rng.index(3));
        for replica in &mut cluster.replicas {
            replica.keeps_promises = rng.index(5) > 0;
        }
        Schedule {
            // Vary the fault intensity, so that both short and long logs occur.
            fault_level: rng.index(12).min(rng.index(12)),
            pace: [10, 50, 100, 300][rng.index(4)],
            cluster,
            rng,
            settings,
            totals: Totals::new(),
            reads: Reads::default(),
            acknowledgements: Acknowledgements::new(REPLICAS),
            promises: Promises::default(),
            step: 0,
            paused: [0; REPLICAS + 1],
            side: (0, 0),
            mute: None,
            failed: Vec::new(),
            notified: 0,
            loses_data,
            transfers: HashSet::new(),
        }
    }

    /// Performs one random action and checks the result.
    pub(crate) fn run_step(&mut self, step: u32) {
        self.step = step;
        if self.rng.one_in(2) {
            self.pass(self.pace);
        }
        actions::act(self);
        self.print_trace();
        self.check();
    }

    /// Prints the trace, if tracing is enabled.
    pub(crate) fn print_trace(&mut self) {
        for line in self.cluster.trace.iter_mut().flat_map(std::mem::take) {
            println!("{} {} {line}", self.step, self.cluster.now.0);
        }
    }

    /// Advances the time by up to twice `nanos`, and lets most replicas with an expired deadline handle it.
    pub(crate) fn pass(&mut self, nanos: usize) {
        self.cluster.now.0 += self.rng.index(2 * nanos) as u64;
        for id in self.cluster.ids() {
            let due = self.raft(id).and_then(Raft::deadline).is_some_and(|deadline| deadline <= self.cluster.time(id));
            if due && self.is_awake(id) && self.rng.index(3) > 0 {
                self.deadline(id);
            }
        }
    }

    /// Checks the reads and the leases.
    pub(crate) fn check(&mut self) {
        self.check_reads();
        if self.settings.leases {
            for id in reads::by_lease(&self.cluster, &mut self.totals) {
                self.acknowledgements.check_lease(&self.cluster, id, &self.settings);
            }
        }
    }

    pub(crate) fn check_reads(&mut self) {
        self.reads.check(&self.cluster, &mut self.totals);
    }

    pub(crate) fn raft(&self, id: usize) -> Option<&Raft> {
        self.cluster.replica(id).raft.as_ref()
    }

    pub(crate) fn is_awake(&self, id: usize) -> bool {
        self.paused[id] <= self.step
    }

    /// Picks a replica that is running and not paused.
    pub(crate) fn pick_running(&mut self) -> Option<usize> {
        let up: Vec<usize> = self.cluster.ids().filter(|id| self.is_awake(*id) && self.raft(*id).is_some()).collect();
        (!up.is_empty()).then(|| up[self.rng.index(up.len())])
    }

    /// Picks a leader, occasionally a stale one.
    pub(crate) fn leader(&mut self) -> Option<usize> {
        let leads = |id: &usize| self.is_awake(*id) && self.raft(*id).is_some_and(|r| r.role() == Role::Leader);
        let mut leaders: Vec<usize> = self.cluster.ids().filter(leads).collect();
        leaders.sort_by_key(|id| self.raft(*id).map(|raft| std::cmp::Reverse(raft.term())));
        let place = if self.rng.one_in(8) { self.rng.index(leaders.len().max(1)) } else { 0 };
        leaders.get(place).copied()
    }

    /// Whether the network lets a message through.
    fn is_reachable(&self, packet: &Packet) -> bool {
        let (side, until) = self.side;
        let on = |id: usize| side & (1 << id) != 0;
        self.is_awake(packet.to()) && (until <= self.step || on(packet.from()) == on(packet.to()))
    }

    /// Removes an unblocked message from the network, usually the oldest.
    pub(crate) fn take(&mut self) -> Option<Packet> {
        let passing: Vec<usize> = (0..self.cluster.network.len())
            .filter(|place| self.is_reachable(&self.cluster.network[*place]))
            .take(60)
            .collect();
        if passing.is_empty() {
            return None;
        }
        // Too much reordering and nothing ever succeeds.
        let late = self.rng.index(12) < self.fault_level;
        let place = if late { self.rng.index(passing.len()) } else { 0 };
        self.totals.add(Event::Late, usize::from(place > 0));
        Some(self.cluster.network.remove(passing[place]))
    }

    /// Delivers, drops or duplicates a message. Returns the replica that handled it.
    pub(crate) fn deliver(&mut self, packet: Packet) -> Option<usize> {
        let body = packet.message().body;
        let muted = matches!(body, Body::Append { .. }) && self.mute == Some(packet.from());
        if muted || self.rng.index(40) < self.fault_level {
            self.totals.add(Event::Lost, 1);
            self.lost(&packet);
            return None;
        }
        let rare = matches!(body, Body::TimeoutNow { .. } | Body::Snapshot { .. } | Body::Vote { transfer: true, .. });
        if self.cluster.network.len() < NETWORK_MAX
            && self.rng.index(if rare { 4 } else { 40 }) < self.fault_level.min(3)
        {
            self.cluster.network.push(packet.clone());
            self.totals.add(Event::Duplicated, 1);
            self.totals.add(Event::TimeoutNowDuplicated, usize::from(matches!(body, Body::TimeoutNow { .. })));
            self.totals.add(Event::SnapshotDuplicated, usize::from(matches!(body, Body::Snapshot { .. })));
        }
        if self.raft(packet.to()).is_none() {
            self.lost(&packet);
            return None;
        }
        self.hand_to_replica(&packet);
        Some(packet.to())
    }

    /// Records a lost message. If it is a snapshot, its sender is notified later.
    pub(crate) fn lost(&mut self, packet: &Packet) {
        if matches!(packet.message().body, Body::Snapshot { .. }) {
            self.failed.push((packet.from(), packet.to()));
        }
    }

    /// Delivers a message to a running replica.
    pub(crate) fn hand_to_replica(&mut self, packet: &Packet) {
        let (from, to, message) = (packet.from(), packet.to(), packet.message());
        let before = self.view(to).expect("the receiver is up");
        let supports_leader = self.acknowledgements.has_quorum_contact(
            to,
            self.cluster.time(to),
            self.settings.election_timeout_min,
            &before.configuration,
        );
        if let Some(trace) = &mut self.cluster.trace {
            trace.push(format!("    takes {}", packet.describe()));
            self.print_trace();
        }
        self.touch(to, |cluster| {
            cluster
                .deliver(packet)
                .unwrap_or_else(|error| panic!("an honest message was refused: {error}: {packet:?}"));
        });
        let keeps = self.settings.leases && self.cluster.replica(from).keeps_promises;
        let raft = self.cluster.replica(to).raft.as_ref().expect("it took a message");
        self.acknowledgements.delivered(packet, raft, keeps);
        self.promises.delivered(packet, &before, raft, self.cluster.time(to));
        let deposed = before.role == Role::Leader && raft.role() != Role::Leader;
        let non_member = before.configuration.member_index(message.from).is_none();
        let votes = matches!(message.body, Body::Vote { .. } | Body::PreVote { .. });
        let asked = matches!(message.body, Body::Vote { transfer: true, .. });
        assert!(
            !(deposed && non_member && supports_leader && votes && !asked),
            "{from}, no member, deposed {to}: {message:?}"
        );
        if asked {
            self.transfers.insert(message.term);
        }
        self.totals.add(Event::NonMemberVoted, usize::from(non_member && votes));
        self.check_stop(to, &before);
        self.count_delivery(to, &message, &before);
    }

    fn count_delivery(&mut self, to: usize, message: &Message<'_>, before: &View) {
        let now = self.cluster.time(to);
        let raft = self.cluster.replica(to).raft.as_ref().expect("it took a message");
        match message.body {
            Body::Append { .. } | Body::Heartbeat { .. } if message.term == raft.term() => self.notified &= !(1 << to),
            Body::Snapshot { .. } if message.term == raft.term() => {
                self.notified &= !(1 << to);
                let installed = raft.base().position.index > before.base.index;
                self.totals.add(Event::SnapshotInstalled, usize::from(installed));
                self.totals.add(Event::SnapshotMatchedLog, usize::from(!installed && raft.commit() > before.commit));
            }
            Body::NotMember { index } => {
                let limited = raft.limit() != DiskLoss::None;
                let quiet = raft.deadline().is_none() && raft.configuration().is_voter(raft.replica()) && !limited;
                if quiet && self.notified & (1 << to) == 0 {
                    self.notified |= 1 << to;
                    self.totals.add(Event::NotifiedOfRemoval, 1);
                    let trusted = before.leader.is_none_or(|leader| leader == message.from);
                    let later = index >= before.configuration_index && trusted;
                    assert!(later, "{to} accepted an outdated removal notice for index {index}: {before:?}");
                    let members = self.cluster.invariants.committed_members();
                    let seat = members.is_some_and(|members| members.member_index(raft.replica()).is_some());
                    assert!(!seat, "{to} is quiet although it is a member");
                }
            }
            Body::PreVote { .. } => {
                let stands_up =
                    before.role == Role::Follower && raft.deadline().is_some_and(|deadline| deadline <= now);
                self.totals.add(Event::PriorityRejected, usize::from(stands_up));
            }
            Body::Vote { .. } => {
                self.totals.add(Event::VoteIgnoredUnderLeader, usize::from(message.term > raft.term()))
            }
            _ => {}
        }
    }

    /// The oldest write of a replica completes.
    pub(crate) fn persisted(&mut self, id: usize) {
        if let Some(before) = self.view(id) {
            self.touch(id, |cluster| cluster.persisted(id));
            self.check_stop(id, &before);
        }
    }

    /// Checks that a leader which steps down within its term, after a message or a write, has committed its own removal.
    fn check_stop(&self, id: usize, before: &View) {
        let raft = self.raft(id).expect("something happened to it");
        let stops = before.role == Role::Leader && raft.role() != Role::Leader && raft.term() == before.term;
        assert!(
            !stops || raft.configuration_index() <= raft.commit(),
            "{id} stepped down before its removal was committed"
        );
    }

    /// Lets a replica handle its deadline at the time on its own clock.
    pub(crate) fn deadline(&mut self, id: usize) {
        let now = self.cluster.time(id);
        let Some(before) = self.view(id) else { return };
        self.touch(id, |cluster| cluster.raft(id).expect("it is up").handle_deadline(now));
        let raft = self.cluster.replica(id).raft.as_ref().expect("it is up");
        self.acknowledgements.quorum_checked(raft, now, &self.settings);
        if before.role == Role::Leader && raft.role() != Role::Leader {
            let heard = self.acknowledgements.has_quorum_contact(
                id,
                now,
                self.settings.election_timeout_max,
                &before.configuration,
            );
            if heard {
                self.promises.sits_out(id);
            }
            self.totals.add(if heard { Event::SteppedDownStalled } else { Event::SteppedDownWithoutQuorum }, 1);
        }
        let gives_up = before.transferee.is_some() && raft.role() == Role::Leader && raft.transferee().is_none();
        self.totals.add(Event::TransferAborted, usize::from(gives_up));
        let campaigns = raft.role() == Role::PreCandidate && before.role == Role::Follower;
        self.totals.add(Event::RemovedCampaigned, usize::from(campaigns && self.was_removed(id)));
        self.turn(id);
    }

    pub(crate) fn turn_if_up(&mut self, id: usize) {
        if self.raft(id).is_some() && self.is_awake(id) {
            self.turn(id);
        }
    }

    /// Polls a replica and checks its outgoing messages.
    pub(crate) fn turn(&mut self, id: usize) {
        let sent = self.cluster.network.len();
        self.touch(id, |cluster| cluster.turn(id));
        for packet in self.cluster.network.split_off(sent) {
            self.acknowledgements.sent(&packet);
            self.promises.sent(&packet);
            let lost = matches!(packet.message().body, Body::AppendRejected { lost: true, .. });
            self.totals.add(Event::LossReported, usize::from(lost));
            self.totals.add(Event::SnapshotSent, usize::from(matches!(packet.message().body, Body::Snapshot { .. })));
            if let Body::TimeoutNow { last } = packet.message().body {
                // The target may have lost the entries again, in a later term or through a disk fault.
                let disk = &self.cluster.replica(packet.to()).disk;
                let holds =
                    disk.last() >= last || disk.hard.term > packet.message().term || disk.limit != DiskLoss::None;
                assert!(holds, "{id} gives its leadership to {}, which lacks entries", packet.to());
            }
            if self.cluster.network.len() < NETWORK_MAX {
                self.cluster.network.push(packet);
            } else {
                self.lost(&packet);
            }
        }
        self.report_failed_snapshots();
        if let Some(raft) = self.raft(id) {
            let votes = raft.configuration().is_voter(raft.replica()) && raft.limit() == DiskLoss::None;
            let notified = self.notified & (1 << id) != 0;
            assert!(!votes || notified || raft.deadline().is_some(), "{id} is a voter without an election deadline");
        }
    }

    /// Treats the messages to replicas that have not been created as lost.
    pub(crate) fn report_failed_snapshots(&mut self) {
        for packet in std::mem::take(&mut self.cluster.undeliverable) {
            self.lost(&packet);
        }
    }

    /// Runs `act` on a replica, and checks and counts the resulting state change.
    pub(crate) fn touch<R>(&mut self, id: usize, act: impl FnOnce(&mut Cluster) -> R) -> R {
        let before = self.view(id);
        let result = act(&mut self.cluster);
        if let (Some(before), Some(after)) = (before, self.view(id)) {
            Promises::changed(&before, &after, self.cluster.time(id));
            let whole = matches!(before.limit, DiskLoss::Bound(_)) && after.limit == DiskLoss::None;
            let by = if after.base == before.base { Event::RepairedByAppend } else { Event::RepairedBySnapshot };
            self.totals.add(by, usize::from(whole));
            let elected = before.role != Role::Leader && after.role == Role::Leader;
            self.totals.add(Event::Elected, usize::from(elected));
            self.totals.add(Event::TransferWon, usize::from(elected && self.transfers.contains(&after.term)));
            self.totals.add(Event::ChangeReverted, usize::from(after.configuration_index < before.configuration_index));
            let left = before.configuration.is_joint() && !after.configuration.is_joint();
            self.totals.add(Event::JointLeft, usize::from(left && after.role == Role::Leader));
            self.count_promotions(&before, &after);
            let steps_down = before.role == Role::Leader && after.role != Role::Leader && after.term == before.term;
            let removed = !after.configuration.is_voter(ReplicaId(id as u64));
            self.totals.add(Event::LeaderRemoved, usize::from(steps_down && removed));
        }
        result
    }

    /// Counts a leader's promotion of a learner. Checks that the previous change was committed, and that the leader had committed
    /// an entry in its term.
    fn count_promotions(&mut self, before: &View, after: &View) {
        let votes = |member: Member| after.configuration.keeps_vote(member.replica);
        let new = after.configuration_index > before.configuration_index && after.role == Role::Leader;
        let raised = new && before.configuration.promoting().any(votes);
        let settled = before.configuration_index <= after.commit && after.commit_term == Some(after.term);
        assert!(!raised || settled, "a learner got its vote too early: {before:?}, then {after:?}");
        self.totals.add(Event::AutoPromoted, usize::from(raised));
    }

    /// Whether the latest configuration on any replica shows that this replica was removed.
    pub(crate) fn was_removed(&self, id: usize) -> bool {
        let known =
            self.cluster.ids().filter_map(|other| self.raft(other)).max_by_key(|raft| raft.configuration_index());
        known.is_some_and(|raft| {
            let own = ReplicaId(id as u64);
            raft.configuration().member_index(own).is_none() && raft.configuration().highest_replica() >= own
        })
    }

    fn view(&self, id: usize) -> Option<View> {
        self.raft(id).map(View::of)
    }

    /// Advances the true time until a replica's clock shows `shown`.
    pub(crate) fn wait_until(&mut self, id: usize, shown: Instant) {
        self.cluster.now = self.cluster.now.max(self.cluster.replica(id).clock.moment(shown));
    }
}

fn clock(rng: &mut Rng, drift: i64) -> Clock {
    let drift = drift.max(0);
    let ppm = [-drift, drift, rng.index(2 * drift as usize + 1) as i64 - drift, 0][rng.index(4)];
    Clock { offset: [0, rng.below(1_000_000)][rng.index(2)], ppm }
}
