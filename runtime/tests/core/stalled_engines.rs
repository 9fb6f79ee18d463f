//! Engines that hang, fall behind or sync late. A test stalls an engine by not running its jobs, which covers a hang in any
//! call as well as a lack of apply threads.

use crate::harness::{PANIC_ONCE, SimCluster, SingleCore, config, group_config, member, set_timing};
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, LogPosition, MemberChange, NodeId, Raft, ReplicaId, Term};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::apply::{ApplyState, ApplyStatus};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::engine::{ApplyThreads, Engine};
use raftyard_runtime::event::Event;
use raftyard_runtime::group::{Commands, GroupConfig, GroupOptions, Joining, Responses, StateMachineFactory};
use raftyard_runtime::health::{CoreHealth, GroupProblem};
use raftyard_runtime::mail::{
    CreateGroupError, Mail, MoveError, NotProposed, Only, ProposeError, ReadMode, RemoveError, Reply, RestartError,
    TransferError, Unavailable, Unknown,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);
const HEARTBEAT_MS: u64 = 20;
/// `election_timeout_max`.
const ELECTION_MS: u64 = 200;
const STALL_MS: u64 = 400;
/// The time within which a stalled leader has handed over.
const HANDOVER_MS: u64 = STALL_MS + 4 * HEARTBEAT_MS;

/// The storage of all engines in a cluster.
#[derive(Default)]
struct Storage {
    /// The engines report as durable what they have applied up to this index.
    synced: AtomicU64,
    /// The number of calls to `durable`.
    durable_calls: AtomicU64,
}

struct Store {
    storage: Arc<Storage>,
    applied: Vec<LogPosition>,
}

impl Engine for Store {
    fn durable(&self) -> io::Result<Option<Base>> {
        self.storage.durable_calls.fetch_add(1, Ordering::Relaxed);
        let synced = self.storage.synced.load(Ordering::Relaxed);
        let position = self.applied.iter().rfind(|position| position.index.0 <= synced).copied().unwrap_or_default();
        Ok(Some(Base { position, ..Base::initial(Arc::new(Configuration::joining())) }))
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        self.applied.extend(commands.map(|command| LogPosition { index: command.index, term: command.term }));
        Ok(())
    }
}

/// Nodes with engines, and the pace at which their jobs run.
struct EngineCluster {
    sim: SimCluster,
    storage: Arc<Storage>,
    /// Nodes whose jobs do not run.
    hung: BTreeSet<NodeId>,
    /// Nodes that complete only one job in this many milliseconds.
    slow: BTreeMap<NodeId, u64>,
}

impl Deref for EngineCluster {
    type Target = SimCluster;

    fn deref(&self) -> &SimCluster {
        &self.sim
    }
}

impl DerefMut for EngineCluster {
    fn deref_mut(&mut self) -> &mut SimCluster {
        &mut self.sim
    }
}

impl EngineCluster {
    /// A group on all nodes, with node 1 as its current and preferred leader.
    fn new(nodes: u64) -> EngineCluster {
        let mut cluster = EngineCluster::without_group(nodes, |_| {});
        cluster.create_with_voters(nodes);
        cluster
    }

    fn without_group(nodes: u64, configure: fn(&mut CoreConfig)) -> EngineCluster {
        let sim = SimCluster::with_config(nodes, move |config| {
            set_timing(config, Duration::from_millis(HEARTBEAT_MS), Duration::from_millis(ELECTION_MS / 2));
            config.leader_handovers_per_second = 1000;
            configure(config);
        });
        let mut cluster = EngineCluster { sim, storage: Arc::default(), hung: BTreeSet::new(), slow: BTreeMap::new() };
        (1..=nodes).for_each(|node| cluster.restart(NodeId(node), GroupOptions::default()));
        cluster
    }

    fn restart(&mut self, node: NodeId, options: GroupOptions) {
        let storage = Arc::clone(&self.storage);
        let engines = ApplyThreads::new(0, move |_| Ok(Store { storage: Arc::clone(&storage), applied: Vec::new() }));
        self.factories.insert(node, Arc::new(engines.with_options(move |_| options)));
        self.kill(node);
        self.start(node);
        for core in self.cores_of(node) {
            core.set_engine_stall_timeout(Duration::from_millis(STALL_MS));
        }
    }

    /// Makes a node that has just started behave like the previous release on the wire.
    fn downgrade(&mut self, node: NodeId) {
        self.cores_of(node).for_each(|core| core.limit_wire_version(6));
    }

    fn create_with_voters(&mut self, voters: u64) {
        let configuration = Configuration::new((1..=voters).map(member).collect()).expect("distinct nodes");
        for node in (1..=voters).map(NodeId) {
            let config =
                GroupConfig { group: GROUP, configuration: configuration.clone(), preferred_leader: Some(ONE) };
            drop(self.send(node, |reply| Mail::CreateGroup { config, reply }));
        }
        self.run(3 * HEARTBEAT_MS);
        assert!(self.write(ONE));
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.advance(Duration::from_millis(1));
            self.run_due_jobs();
        }
    }

    fn run_due_jobs(&mut self) {
        let now = self.now.0 / 1_000_000;
        let mut served = BTreeSet::new();
        self.sim.run_jobs(|(node, _), _| {
            let is_due = self.slow.get(&node).is_none_or(|pace| now.is_multiple_of(*pace) && served.insert(node));
            is_due && !self.hung.contains(&node)
        });
    }

    fn send<T>(&mut self, node: NodeId, mail: impl FnOnce(Reply<T>) -> Mail) -> oneshot::Receiver<T> {
        let addr = self.core_hosting(node, GROUP);
        self.request(addr, mail)
    }

    /// Sends a request that completes within a few milliseconds.
    fn call<T>(&mut self, node: NodeId, mail: impl FnOnce(Reply<T>) -> Mail) -> T {
        let response = self.send(node, mail);
        self.run(5);
        response.try_recv().expect("the request is answered promptly")
    }

    /// Whether a write succeeds promptly.
    fn write(&mut self, node: NodeId) -> bool {
        let response = self.propose(node, GROUP);
        self.run(5);
        matches!(response.try_recv(), Ok(Ok(_)))
    }

    /// Stalls the engines of these nodes in the middle of a write.
    fn hang(&mut self, nodes: &[NodeId]) {
        self.hung.extend(nodes);
        let leader = self.leader_node();
        self.write(leader);
    }

    fn leader_and_term(&self) -> (NodeId, Term) {
        self.leader(GROUP).expect("the group has a leader")
    }

    fn leader_node(&self) -> NodeId {
        self.leader_and_term().0
    }

    fn replica(&self, node: NodeId) -> &Raft {
        self.raft(node, GROUP).expect("the replica runs")
    }

    fn health(&mut self, node: NodeId) -> CoreHealth {
        self.call(node, |reply| Mail::Health { reply }).expect("the core runs").remove(0)
    }

    fn problems(&mut self, node: NodeId) -> Vec<GroupProblem> {
        self.health(node).unhealthy.iter().map(|group| group.problem).collect()
    }

    fn apply_status(&mut self, node: NodeId) -> ApplyStatus {
        self.call(node, |reply| Mail::ApplyStatus { group: GROUP, reply }).expect("the replica runs")
    }

    fn drain(&mut self, node: NodeId) {
        (0..2).for_each(|core| self.input((node, CoreId(core)), Input::Mail(Mail::Drain { draining: true })));
    }

    fn change(&mut self, change: MemberChange) {
        let (changes, context) = (vec![change], Bytes::new());
        drop(self.send(ONE, |reply| Mail::ChangeMembership { group: GROUP, changes, context, reply }));
    }

    fn join(&mut self, node: NodeId) {
        let joining = Joining { group: GROUP, replica: ReplicaId(node.0) };
        self.call(node, |reply| Mail::JoinGroup { joining, reply }).expect("a new replica");
    }
}

#[test]
fn a_stalled_leader_hands_over_and_leads_again_only_after_it_has_caught_up() {
    let mut cluster = EngineCluster::new(3);
    cluster.hang(&[ONE]);
    cluster.run(STALL_MS - HEARTBEAT_MS);
    assert_eq!(cluster.leader_node(), ONE);
    cluster.run(5 * HEARTBEAT_MS);
    let (successor, term) = cluster.leader_and_term();
    assert_ne!(successor, ONE);
    cluster.run(8 * ELECTION_MS);
    assert!(cluster.write(successor));
    assert_eq!(cluster.leader_and_term(), (successor, term));
    assert_eq!(cluster.cores[&cluster.core_hosting(successor, GROUP)].counters().handovers_failed, 0);
    cluster.hung.clear();
    cluster.run(2 * ELECTION_MS);
    assert_eq!(cluster.leader_node(), ONE);
}

#[test]
fn a_leader_that_hangs_in_a_read_hands_over() {
    let mut cluster = EngineCluster::new(3);
    cluster.hung.insert(ONE);
    let _read = cluster.read(ONE, GROUP, ReadMode::Index);
    cluster.run(HANDOVER_MS);
    assert_ne!(cluster.leader_node(), ONE);
}

#[test]
fn a_stalled_leader_skips_a_stalled_follower() {
    for (stalled, healthy) in [(TWO, THREE), (THREE, TWO)] {
        let mut cluster = EngineCluster::new(3);
        cluster.hang(&[ONE, stalled]);
        cluster.run(HANDOVER_MS);
        assert_eq!(cluster.leader_node(), healthy);
    }
}

#[test]
fn a_stalled_leader_hands_over_to_a_slow_follower_under_load() {
    let mut cluster = EngineCluster::new(2);
    cluster.slow.insert(TWO, STALL_MS / 3);
    cluster.hung.insert(ONE);
    for _ in 0..(3 * STALL_MS) / 5 {
        cluster.write(ONE);
    }
    assert_eq!(cluster.leader_node(), TWO);
}

#[test]
fn the_leadership_stays_if_all_engines_stall_and_moves_to_the_first_that_recovers() {
    let mut cluster = EngineCluster::new(3);
    let before = cluster.leader_and_term();
    cluster.hang(&[ONE, TWO, THREE]);
    cluster.run(4 * STALL_MS);
    assert_eq!((cluster.leader_and_term(), cluster.health(ONE).apply.handovers), (before, 0));
    cluster.hung.remove(&THREE);
    cluster.run(ELECTION_MS);
    assert!(cluster.write(THREE));
}

#[test]
fn the_leadership_settles_although_every_engine_is_slow_to_take_over() {
    let mut cluster = EngineCluster::new(2);
    let (mut leader, mut busy_until, mut last_change) = (None, BTreeMap::new(), 0);
    cluster.hang(&[ONE]);
    for now in 0..10 * STALL_MS {
        cluster.advance(Duration::from_millis(1));
        if let Some((node, term)) = cluster.leader(GROUP).filter(|current| Some(*current) != leader) {
            (leader, last_change) = (Some((node, term)), now);
            busy_until.insert(node, now + 3 * STALL_MS / 2);
        }
        cluster.hung = busy_until.iter().filter(|(_, until)| now < **until).map(|(node, _)| *node).collect();
        cluster.run_due_jobs();
    }
    assert!(last_change < 8 * STALL_MS, "the last change was at {last_change} ms");
    assert!(cluster.write(ONE));
}

#[test]
fn an_idle_engine_that_gets_no_thread_does_not_take_over() {
    let mut cluster = EngineCluster::new(3);
    cluster.run(ELECTION_MS);
    let before = cluster.leader_and_term();
    cluster.hung.insert(TWO);
    let transfer = cluster.transfer(ONE, GROUP, TWO);
    cluster.run(ELECTION_MS + HEARTBEAT_MS);
    assert_eq!(transfer.try_recv(), Ok(Err(TransferError::TimedOut)));
    cluster.hung.clear();
    cluster.run(ELECTION_MS);
    assert_eq!(cluster.leader_and_term(), before, "the request has expired");
}

#[test]
fn a_single_voter_keeps_leading_and_reports_the_stall() {
    let mut cluster = EngineCluster::new(1);
    cluster.hang(&[ONE]);
    cluster.run(2 * STALL_MS);
    assert_eq!(cluster.problems(ONE), [GroupProblem::EngineStalled]);
    cluster.hung.clear();
    cluster.run(2 * HEARTBEAT_MS);
    assert!(cluster.write(ONE));
    assert_eq!(cluster.problems(ONE), []);
}

#[test]
fn a_stalled_leader_does_not_hand_over_to_a_witness() {
    let mut cluster = EngineCluster::without_group(3, |_| {});
    let mut witness = GroupOptions::default();
    witness.witness = true;
    cluster.restart(TWO, witness);
    cluster.create_with_voters(3);
    let before = cluster.leader_and_term();
    cluster.hang(&[ONE, THREE]);
    cluster.run(3 * STALL_MS);
    assert_eq!(cluster.leader_and_term(), before);
    cluster.hung.remove(&THREE);
    cluster.run(ELECTION_MS);
    assert!(cluster.write(THREE));
}

#[test]
fn a_transfer_waits_for_a_lagging_target_without_blocking_writes() {
    let mut cluster = EngineCluster::new(3);
    cluster.hang(&[TWO]);
    cluster.run(STALL_MS / 2);
    let failed = cluster.transfer(ONE, GROUP, TWO);
    assert!(cluster.write(ONE));
    cluster.run(ELECTION_MS);
    assert_eq!(failed.try_recv(), Ok(Err(TransferError::TimedOut)));
    let succeeded = cluster.transfer(ONE, GROUP, TWO);
    cluster.run(HEARTBEAT_MS);
    cluster.hung.clear();
    cluster.run(3 * HEARTBEAT_MS);
    assert_eq!(succeeded.try_recv(), Ok(Ok(())));
}

#[test]
fn a_draining_leader_skips_a_lagging_follower() {
    for (lagging, healthy) in [(TWO, THREE), (THREE, TWO)] {
        let mut cluster = EngineCluster::new(3);
        cluster.hang(&[lagging]);
        cluster.run(STALL_MS / 2);
        cluster.drain(ONE);
        cluster.run(10);
        assert!(cluster.write(healthy));
    }
}

#[test]
fn the_leadership_returns_to_a_restarted_node_only_after_it_has_replayed_its_log() {
    let mut cluster = EngineCluster::without_group(3, |config| config.apply_bytes_max = 1);
    cluster.create_with_voters(3);
    assert!((0..60).all(|_| cluster.write(ONE)));
    cluster.drain(ONE);
    cluster.run(HEARTBEAT_MS);
    let before = cluster.leader_and_term();
    cluster.restart(ONE, GroupOptions::default());
    cluster.slow.insert(ONE, 40);
    cluster.run(55 * 40);
    assert_eq!(cluster.leader_and_term(), before);
    assert_eq!(cluster.cores[&cluster.core_hosting(before.0, GROUP)].counters().handovers_failed, 0);
    cluster.run(3 * ELECTION_MS);
    assert_eq!(cluster.leader_node(), ONE);
}

#[test]
fn a_lagging_replica_leaves_the_election_to_a_healthy_one_despite_its_priority() {
    let mut cluster = EngineCluster::without_group(3, |_| {});
    let mut eager = GroupOptions::default();
    eager.election_priority = 9;
    cluster.restart(TWO, eager);
    cluster.create_with_voters(3);
    let leader = cluster.leader_node();
    cluster.hang(&[TWO]);
    cluster.run(STALL_MS / 2);
    cluster.kill(leader);
    cluster.run(2 * ELECTION_MS);
    assert_eq!(cluster.leader_and_term(), (THREE, Term(2)));
}

#[test]
fn a_group_whose_replicas_all_lag_still_elects_a_leader() {
    let mut cluster = EngineCluster::new(3);
    cluster.hang(&[TWO, THREE]);
    cluster.run(STALL_MS / 2);
    cluster.kill(ONE);
    cluster.run(5 * ELECTION_MS);
    assert!(cluster.leader(GROUP).is_some());
}

#[test]
fn a_learner_is_promoted_only_after_it_has_applied_the_log() {
    let mut cluster = EngineCluster::without_group(2, |_| {});
    cluster.create_with_voters(1);
    cluster.join(TWO);
    cluster.hung.insert(TWO);
    cluster.change(MemberChange::AddVoterWhenCaughtUp(member(2)));
    cluster.run(3 * ELECTION_MS);
    assert_eq!(cluster.replica(TWO).last(), cluster.replica(ONE).last());
    assert!(!cluster.replica(ONE).configuration().is_voter(ReplicaId(2)));
    cluster.hung.clear();
    cluster.run(4 * HEARTBEAT_MS);
    assert!(cluster.replica(ONE).configuration().is_voter(ReplicaId(2)));
}

#[test]
fn a_node_of_the_previous_release_is_promoted_and_takes_over_without_reports() {
    let mut cluster = EngineCluster::without_group(2, |_| {});
    cluster.downgrade(TWO);
    cluster.create_with_voters(1);
    cluster.join(TWO);
    cluster.change(MemberChange::AddVoterWhenCaughtUp(member(2)));
    cluster.run(4 * HEARTBEAT_MS);
    assert!(cluster.replica(ONE).configuration().is_voter(ReplicaId(2)));
    assert_eq!(cluster.apply_status(ONE).peers[0].applied_index, None);
    cluster.hang(&[ONE]);
    cluster.run(HANDOVER_MS);
    assert!(cluster.write(TWO));
    assert_eq!(cluster.problems(TWO), [], "it receives no reports");
}

#[test]
fn status_and_health_show_a_stalled_follower() {
    let mut cluster = EngineCluster::new(3);
    cluster.run(3 * HEARTBEAT_MS);
    cluster.hang(&[TWO]);
    assert!(cluster.write(ONE) && cluster.write(ONE));
    cluster.run(HANDOVER_MS);
    let status = cluster.apply_status(ONE);
    let peers: Vec<_> = status.peers.iter().map(|peer| (peer.applied_index, peer.lag_entries, peer.state)).collect();
    let stalled = (Some(LogIndex(2)), Some(3), Some(ApplyState::Stalled));
    assert_eq!(peers, [stalled, (Some(LogIndex(5)), Some(0), Some(ApplyState::Current))]);
    let status = cluster.apply_status(TWO);
    assert_eq!((status.applied_index, status.lag_entries, status.state), (LogIndex(2), 3, ApplyState::Stalled));
    assert!(status.waiting_for >= Duration::from_millis(STALL_MS));
    assert_eq!(cluster.problems(ONE), [GroupProblem::ReplicaStalled(TWO)]);
    assert_eq!(cluster.problems(TWO), [GroupProblem::EngineStalled]);
    let (peer, apply) = (cluster.health(ONE).peers[0], cluster.health(TWO).apply);
    assert_eq!((peer.replicas_stalled, peer.apply_lag_entries_max, apply.stalled, apply.lag_entries_max), (1, 3, 1, 3));
    for (node, unhealthy) in [(ONE, 1), (TWO, 1), (THREE, 0)] {
        let statuses = cluster.call(node, |reply| Mail::StatusQuery { only: Only::Unhealthy, reply });
        assert_eq!(statuses.expect("the core runs").len(), unhealthy);
    }
}

#[test]
fn a_leader_learns_that_a_stalled_follower_was_restarted() {
    let mut cluster = EngineCluster::new(3);
    cluster.hang(&[TWO]);
    cluster.run(HANDOVER_MS);
    cluster.hung.clear();
    cluster.restart(TWO, GroupOptions::default());
    cluster.run(3 * ELECTION_MS);
    assert_eq!(cluster.problems(ONE), []);
}

#[test]
fn a_status_request_does_not_wait_long_for_a_silent_peer() {
    let mut cluster = EngineCluster::new(3);
    cluster.kill_silently(THREE);
    let response = cluster.send(ONE, |reply| Mail::ApplyStatus { group: GROUP, reply });
    cluster.run(ELECTION_MS / 2 + HEARTBEAT_MS);
    let peers = response.try_recv().expect("the request has completed").expect("the replica runs").peers;
    assert_eq!((peers[0].state, peers[1].state), (Some(ApplyState::Current), None));
}

#[test]
fn healthy_engines_cause_no_traffic() {
    let [with_engines, without] = [true, false].map(|engines| {
        let mut cluster = EngineCluster::without_group(3, |_| {});
        for node in [ONE, TWO, THREE].into_iter().filter(|_| !engines) {
            cluster.factories.remove(&node);
            cluster.kill(node);
            cluster.start(node);
        }
        cluster.create_with_voters(3);
        cluster.run(ELECTION_MS);
        cluster.network.bytes_sent = 0;
        assert!((0..60).all(|_| cluster.write(ONE)));
        cluster.network.bytes_sent
    });
    assert_eq!(with_engines, without);
}

#[test]
fn a_replica_keeps_voting_while_its_move_waits_for_the_engine() {
    let mut cluster = EngineCluster::new(2);
    let to = CoreId(1 - core_of(GROUP, 2).0);
    cluster.hang(&[TWO]);
    cluster.run(2 * HEARTBEAT_MS);
    let failed = cluster.send(TWO, |reply| Mail::MoveGroup { group: GROUP, to, reply });
    assert!((0..HANDOVER_MS / 5).all(|_| cluster.write(ONE)));
    assert_eq!(failed.try_recv(), Ok(Err(MoveError::Restless)));
    let moved = cluster.send(TWO, |reply| Mail::MoveGroup { group: GROUP, to, reply });
    cluster.run(HEARTBEAT_MS);
    cluster.hung.clear();
    cluster.run(ELECTION_MS);
    assert_eq!(moved.try_recv(), Ok(Ok(())));
    assert_eq!(cluster.apply_status(TWO).applied_index, cluster.replica(ONE).commit());
}

#[test]
fn a_group_moves_although_its_engine_always_has_work() {
    let mut cluster = EngineCluster::new(1);
    cluster.slow.insert(ONE, 12);
    (0..10).for_each(|_| _ = cluster.write(ONE));
    let to = CoreId(1 - core_of(GROUP, 2).0);
    let moved = cluster.send(ONE, |reply| Mail::MoveGroup { group: GROUP, to, reply });
    (0..10).for_each(|_| _ = cluster.write(ONE));
    assert_eq!(moved.try_recv(), Ok(Ok(())));
}

#[test]
fn leader_events_do_not_wait_for_the_engine() {
    let mut cluster = EngineCluster::new(3);
    cluster.hang(&[ONE]);
    cluster.write(ONE);
    cluster.events.clear();
    let pending = cluster.propose(ONE, GROUP);
    cluster.kill(TWO);
    cluster.kill(THREE);
    cluster.run(3 * ELECTION_MS);
    assert!(cluster.events.iter().any(|event| matches!(event, (ONE, Event::LeaderChanged { leader: None, .. }))));
    assert_eq!(pending.try_recv(), Ok(Err(ProposeError::Unknown(Unknown::LeaderChanged))));
}

#[test]
fn readers_and_member_events_do_not_run_ahead_of_the_engine() {
    let mut cluster = EngineCluster::without_group(2, |_| {});
    cluster.create_with_voters(1);
    cluster.hung.insert(ONE);
    cluster.change(MemberChange::AddLearner(member(2)));
    cluster.run(HEARTBEAT_MS);
    let (first, last, bytes_max) = (LogIndex(3), LogIndex(9), 1000);
    assert_eq!(cluster.replica(ONE).commit(), first);
    let entries = |wait| move |reply| Mail::Entries { group: GROUP, first, last, bytes_max, wait, reply };
    let followed = cluster.send(ONE, entries(true));
    assert_eq!(cluster.call(ONE, entries(false)), Ok(Vec::new()));
    let changes = |cluster: &EngineCluster| {
        cluster.events.iter().filter(|event| matches!(event, (ONE, Event::MembersChanged { .. }))).count()
    };
    assert!(followed.try_recv().is_err() && changes(&cluster) == 0);
    cluster.hung.clear();
    cluster.run(5);
    assert_eq!(followed.try_recv().expect("the request has completed").expect("applied").len(), 1);
    assert_eq!(changes(&cluster), 1);
}

#[test]
fn a_write_completes_before_a_read_that_was_queued_with_it() {
    let mut cluster = EngineCluster::new(1);
    cluster.hang(&[ONE]);
    cluster.write(ONE);
    let (written, read) = (cluster.propose(ONE, GROUP), cluster.read(ONE, GROUP, ReadMode::Index));
    cluster.run(5);
    for _ in 0..3 {
        cluster.run_next_job();
        cluster.run(1);
    }
    assert!(matches!(written.try_recv(), Ok(Ok(_))) && read.try_recv().is_err());
}

#[test]
fn a_long_log_is_compacted_after_a_late_sync_without_another_request() {
    let mut cluster = EngineCluster::without_group(1, |config| config.retain_entries = 10);
    cluster.create_with_voters(1);
    assert!((0..30).all(|_| cluster.write(ONE)));
    cluster.run(30 * HEARTBEAT_MS);
    assert_eq!(cluster.replica(ONE).base().position.index, LogIndex(0));
    cluster.storage.synced.store(u64::MAX, Ordering::Relaxed);
    cluster.run(12 * HEARTBEAT_MS);
    assert_eq!(cluster.replica(ONE).base().position.index, LogIndex(22));
}

#[test]
fn an_idle_engine_with_a_short_log_is_left_alone_until_a_compaction_is_requested() {
    let mut cluster = EngineCluster::new(1);
    let durable_calls = cluster.storage.durable_calls.load(Ordering::Relaxed);
    cluster.run(50 * HEARTBEAT_MS);
    assert_eq!(cluster.storage.durable_calls.load(Ordering::Relaxed), durable_calls);
    cluster.storage.synced.store(u64::MAX, Ordering::Relaxed);
    assert_eq!(cluster.call(ONE, |reply| Mail::Compact { group: GROUP, index: LogIndex(2), reply }), Ok(()));
}

#[test]
fn a_full_disk_is_freed_after_a_late_sync_without_another_request() {
    let mut cluster = EngineCluster::new(1);
    let addr = cluster.core_hosting(ONE, GROUP);
    let disk = cluster.disk(addr);
    disk.set_capacity(disk.used() + (4 << 20));
    let mut write = || cluster.call(ONE, |reply| Mail::Propose { group: GROUP, data: vec![7; 4000].into(), reply });
    assert!((0..5000).any(|_| write() == Err(ProposeError::NotProposed(NotProposed::DiskFull))));
    cluster.run(ELECTION_MS);
    cluster.storage.synced.store(u64::MAX, Ordering::Relaxed);
    cluster.run(2000);
    assert!(cluster.write(ONE));
}

/// The time for which a core waits for an engine to open or to delete its data, and a few heartbeats.
const ENGINE_WAIT: Duration = Duration::from_millis(3300);

#[test]
fn a_creation_fails_if_its_engine_does_not_open_and_can_be_repeated() {
    let mut sim = SingleCore::with_engines(config());
    sim.machines.lock_files();
    sim.hold_jobs = true;
    let failed = sim.create_groups(vec![group_config(1, &[1])]);
    sim.advance(ENGINE_WAIT);
    assert_eq!(
        failed.try_recv().expect("the request has completed").expect("it runs")[0].error,
        CreateGroupError::Overloaded
    );
    let created = sim.create_groups(vec![group_config(1, &[1])]);
    sim.settle();
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!((created.try_recv(), sim.machines.open_count()), (Ok(Ok(Vec::new())), 1));
}

#[test]
fn creations_in_a_long_queue_do_not_fail_while_engines_keep_opening() {
    let mut sim = SingleCore::with_engines(config());
    sim.hold_jobs = true;
    let created = sim.create_groups((1..=4).map(|group| group_config(group, &[1])).collect());
    for _ in 0..4 {
        sim.advance(ENGINE_WAIT / 2);
        sim.run_next_job();
    }
    sim.settle();
    assert_eq!(created.try_recv(), Ok(Ok(Vec::new())));
}

#[test]
fn a_removal_stops_waiting_for_a_hung_engine_and_completes_later() {
    let mut sim = SingleCore::with_engines(config());
    sim.create_group(1, 1).expect("a new group");
    sim.hold_jobs = true;
    let removed = sim.force_remove(1);
    sim.advance(ENGINE_WAIT);
    assert_eq!(removed.try_recv(), Ok(Err(RemoveError::Unavailable(Unavailable::GroupFailed))));
    sim.hold_jobs = false;
    sim.settle();
    sim.restart();
    assert!(sim.status(1).is_none());
}

#[test]
fn a_restart_stops_waiting_for_a_hung_engine_and_completes_later() {
    let mut sim = SingleCore::with_engines(config());
    sim.create_group(1, 1).expect("a new group");
    let _failed = sim.propose(1, PANIC_ONCE);
    sim.settle();
    sim.hold_jobs = true;
    for _ in 0..2 {
        let restarted = sim.request_restart(1);
        sim.advance(ENGINE_WAIT);
        assert_eq!(restarted.try_recv(), Ok(Err(RestartError::NotOpened)));
    }
    sim.machines.take_on_open_calls();
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!((sim.status(1).expect("the group exists").failure, sim.machines.take_on_open_calls().len()), (None, 1));
}

/// Offers a write to the leader every 5 ms.
fn run_under_load(cluster: &mut EngineCluster, millis: u64) {
    for _ in 0..millis / 5 {
        let leader = cluster.leader(GROUP).map_or(ONE, |(node, _)| node);
        cluster.write(leader);
    }
}

/// Three nodes under load whose engine calls take these numbers of milliseconds.
fn busy_cluster(paces: [u64; 3]) -> EngineCluster {
    let mut cluster = EngineCluster::new(3);
    cluster.slow.extend([ONE, TWO, THREE].into_iter().zip(paces));
    run_under_load(&mut cluster, 2 * STALL_MS);
    cluster
}

#[test]
fn the_leadership_stays_if_all_engines_are_about_equally_slow() {
    for pace in [STALL_MS / 3, 3 * STALL_MS / 8, STALL_MS / 2] {
        let mut cluster = busy_cluster([pace + 10, pace + 5, pace]);
        run_under_load(&mut cluster, 12 * STALL_MS);
        assert_eq!(cluster.leader_and_term(), (ONE, Term(1)), "calls of {pace} ms");
    }
}

#[test]
fn a_hung_leader_hands_over_to_followers_that_are_slow_but_make_progress() {
    let mut cluster = busy_cluster([1, 3 * STALL_MS / 5, 3 * STALL_MS / 5]);
    cluster.hung.insert(ONE);
    run_under_load(&mut cluster, 5 * STALL_MS);
    let successor = cluster.leader_and_term();
    assert_ne!(successor.0, ONE);
    run_under_load(&mut cluster, 5 * STALL_MS);
    assert_eq!(cluster.leader_and_term(), successor);
}

#[test]
fn a_transfer_succeeds_under_load_if_all_engines_are_equally_slow() {
    let mut cluster = busy_cluster([STALL_MS / 5; 3]);
    let transfer = cluster.transfer(ONE, GROUP, TWO);
    run_under_load(&mut cluster, 2 * ELECTION_MS);
    assert_eq!(transfer.try_recv(), Ok(Ok(())));
}

#[test]
fn a_node_drains_under_load_if_all_engines_are_equally_slow() {
    let mut cluster = busy_cluster([STALL_MS / 5; 3]);
    cluster.drain(ONE);
    run_under_load(&mut cluster, 20 * ELECTION_MS);
    assert_ne!(cluster.leader_node(), ONE);
}

#[test]
fn a_learner_that_trails_by_less_than_the_stall_timeout_is_promoted_under_load() {
    let mut cluster = EngineCluster::without_group(2, |_| {});
    cluster.create_with_voters(1);
    cluster.join(TWO);
    cluster.slow.insert(TWO, 3 * ELECTION_MS / 5);
    cluster.change(MemberChange::AddVoterWhenCaughtUp(member(2)));
    run_under_load(&mut cluster, 10 * STALL_MS);
    assert!(cluster.replica(ONE).configuration().is_voter(ReplicaId(2)));
}

#[test]
fn a_draining_node_keeps_the_leadership_that_it_took_from_a_stalled_leader() {
    let mut cluster = EngineCluster::new(3);
    cluster.drain(THREE);
    cluster.hang(&[ONE, TWO]);
    run_under_load(&mut cluster, 8 * STALL_MS);
    assert_eq!(cluster.leader_and_term(), (THREE, Term(2)));
}
