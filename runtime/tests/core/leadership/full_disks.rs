//! A node that cannot write must not keep its peers from committing. While no majority can write, it keeps serving reads.

use crate::harness::{CoreAddr, SimCluster, change_members, group_configs, groups_on_core, write_commands};
use bytes::Bytes;
use raftyard_raft::{GroupId, MemberChange, NodeId, ReplicaId, Role};
use raftyard_runtime::core::port::{CoreId, Notice};
use raftyard_runtime::event::Event;
use raftyard_runtime::group::GroupOptions;
use raftyard_runtime::health::DiskHealth;
use raftyard_runtime::request::{ReadMode, Request};
use std::time::Duration;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);
/// The longest election timeout.
const TIMEOUT: Duration = Duration::from_millis(200);

/// A cluster in which node 1 leads `group`.
struct Fixture {
    cluster: SimCluster,
    core: CoreId,
    group: GroupId,
}

impl Fixture {
    fn new(nodes: u64, core: u16) -> Fixture {
        Fixture::with_witness(nodes, core, None)
    }

    fn with_witness(nodes: u64, core: u16, witness: Option<NodeId>) -> Fixture {
        // Peers record a restart only if the starts have numbers.
        let mut cluster = SimCluster::with_config(nodes, |config| config.start = config.boot);
        if let Some(node) = witness {
            let mut options = GroupOptions::default();
            options.witness = true;
            cluster.kill(node);
            cluster.options.insert(node, options);
            cluster.start(node);
        }
        let mut fixture = Fixture { cluster, core: CoreId(core), group: groups_on_core(core, 1)[0] };
        fixture.create(fixture.group, &(1..=nodes).collect::<Vec<_>>());
        fixture.cluster.advance(3 * TIMEOUT);
        assert_eq!(fixture.leader(), Some(ONE));
        fixture
    }

    fn create(&mut self, group: GroupId, nodes: &[u64]) {
        let config = group_configs([group.0].into_iter(), nodes).remove(0);
        for &node in nodes {
            let request = |reply| Request::CreateGroup { config: config.clone(), reply };
            drop(self.cluster.request(self.addr(NodeId(node)), request));
        }
    }

    fn addr(&self, node: NodeId) -> CoreAddr {
        (node, self.core)
    }

    fn leader(&self) -> Option<NodeId> {
        self.cluster.leader(self.group).map(|(node, _)| node)
    }

    /// Makes every write of a node's core run out of space.
    fn take_space(&mut self, node: NodeId) {
        let disk = self.cluster.disk((node, self.core));
        disk.copy_on_write();
        disk.set_capacity(0);
    }

    /// Like `take_space`, but also creates another group, so that the core notices.
    fn fill(&mut self, node: NodeId) {
        self.take_space(node);
        self.create(groups_on_core(self.core.0, 2)[1], &[node.0]);
        self.cluster.advance(TIMEOUT);
        assert!(self.disk_health(node).full);
    }

    fn free(&mut self, node: NodeId) {
        self.cluster.disk((node, self.core)).set_capacity(u64::MAX);
    }

    fn disk_health(&mut self, node: NodeId) -> DiskHealth {
        let response = self.cluster.request(self.addr(node), |reply| Request::Health { reply });
        self.cluster.advance(Duration::from_millis(1));
        response.try_recv().expect("the query has completed").expect("the core runs").remove(0).disk
    }

    #[track_caller]
    fn assert_writes_resume(&mut self) {
        self.cluster.advance(6 * TIMEOUT);
        let leader = self.cluster.leader(self.group);
        assert_eq!(write_commands(&mut self.cluster, self.group, 10), 10, "the leader is {leader:?}");
        self.cluster.advance(10 * TIMEOUT);
        assert_eq!(self.cluster.leader(self.group), leader, "the new leader stays");
    }

    #[track_caller]
    fn assert_node_one_serves_reads(&mut self) {
        self.cluster.advance(10 * TIMEOUT);
        let response = self.cluster.read(ONE, self.group, ReadMode::Index);
        self.cluster.advance(TIMEOUT / 2);
        assert!(matches!(response.try_recv(), Ok(Ok(_))), "the leader is {:?}", self.leader());
    }
}

#[test]
fn a_leader_that_cannot_record_a_restart_hands_over_when_the_peer_returns() {
    for (nodes, core) in [(3, 0), (3, 1), (5, 0), (5, 1)] {
        let mut fixture = Fixture::new(nodes, core);
        fixture.cluster.kill(THREE);
        (5..=nodes).for_each(|node| fixture.cluster.kill(NodeId(node)));
        fixture.fill(ONE);
        fixture.assert_node_one_serves_reads();
        fixture.cluster.start(THREE);
        fixture.assert_writes_resume();
    }
}

#[test]
fn a_leader_hands_over_if_the_record_of_a_restart_is_its_first_write_without_space() {
    let mut fixture = Fixture::new(3, 0);
    fixture.cluster.kill(THREE);
    fixture.cluster.advance(TIMEOUT);
    fixture.take_space(ONE);
    fixture.cluster.start(THREE);
    fixture.assert_writes_resume();
}

#[test]
fn a_leader_whose_last_segment_is_used_up_hands_over_when_a_peer_returns() {
    let mut fixture = Fixture::new(3, 0);
    fixture.cluster.kill(THREE);
    fixture.cluster.disk((ONE, fixture.core)).set_capacity(0);
    // Each membership change is a separate batch, and is recorded even on a full disk.
    let filler = groups_on_core(0, 2)[1];
    fixture.create(filler, &[1]);
    fixture.cluster.advance(TIMEOUT);
    let is_used_up = (0..5_000).any(|_| {
        let (changes, context) = (vec![MemberChange::PreferLeader(ReplicaId(1))], Bytes::new());
        let request = |reply| Request::ChangeMembership { group: filler, changes, context, reply };
        let response = fixture.cluster.request((ONE, fixture.core), request);
        fixture.cluster.advance(Duration::from_millis(1));
        !matches!(response.try_recv(), Ok(Ok(_)))
    });
    assert!(is_used_up);
    fixture.assert_node_one_serves_reads();
    fixture.cluster.events.clear();
    fixture.cluster.start(THREE);
    fixture.assert_writes_resume();
    let is_connected = |event| matches!(event, &(ONE, Event::PeerConnected { node: THREE, core: CoreId(0), .. }));
    assert!(fixture.cluster.events.iter().any(is_connected));
}

#[test]
fn a_full_first_core_does_not_block_the_groups_of_another_core() {
    let mut fixture = Fixture::new(3, 1);
    fixture.cluster.kill(TWO);
    fixture.cluster.kill(THREE);
    fixture.core = CoreId(0);
    fixture.fill(ONE);
    fixture.cluster.start(THREE);
    fixture.assert_writes_resume();
}

#[test]
fn a_full_leader_hands_over_to_a_majority_that_it_cannot_reach() {
    for core in [0, 1] {
        let mut fixture = Fixture::new(3, core);
        fixture.cluster.kill(THREE);
        fixture.fill(ONE);
        fixture.cluster.network.blocked_dial = Some((ONE, THREE));
        fixture.cluster.start(THREE);
        fixture.assert_writes_resume();
    }
}

#[test]
fn a_full_leader_steps_down_if_only_a_witness_has_its_entries() {
    let mut fixture = Fixture::with_witness(3, 0, Some(TWO));
    fixture.cluster.kill(THREE);
    assert_eq!(write_commands(&mut fixture.cluster, fixture.group, 50), 50);
    fixture.fill(ONE);
    fixture.cluster.start(THREE);
    fixture.assert_writes_resume();
    assert_eq!(fixture.leader(), Some(THREE));
}

#[test]
fn a_full_node_follows_a_leader_that_has_restarted() {
    let mut fixture = Fixture::new(3, 0);
    fixture.fill(ONE);
    for node in [TWO, THREE] {
        fixture.cluster.kill(node);
        fixture.cluster.start(node);
    }
    fixture.assert_writes_resume();
    let known = fixture.cluster.raft(ONE, fixture.group).and_then(|raft| raft.leader());
    assert_eq!(known.map(|leader| leader.node), fixture.leader());
}

#[test]
fn a_full_leader_keeps_serving_reads_if_the_returned_peer_is_full_too() {
    for is_follower_full in [false, true] {
        let mut fixture = Fixture::new(3, 0);
        fixture.cluster.kill(THREE);
        fixture.fill(ONE);
        if is_follower_full {
            fixture.fill(TWO);
        }
        fixture.cluster.network.isolated.insert(THREE);
        fixture.cluster.start(THREE);
        fixture.fill(THREE);
        fixture.cluster.network.isolated.clear();
        fixture.assert_node_one_serves_reads();
    }
}

#[test]
fn a_full_leader_keeps_serving_reads_if_a_peer_can_write_only_on_its_other_core() {
    for has_failed in [false, true] {
        let mut fixture = Fixture::new(3, 1);
        match has_failed {
            true => fixture.cluster.fail_disk(fixture.addr(THREE)),
            false => fixture.cluster.stalled_disk = Some(fixture.addr(THREE)),
        }
        assert_eq!(write_commands(&mut fixture.cluster, fixture.group, 5), 5);
        fixture.cluster.advance(3 * TIMEOUT);
        fixture.fill(ONE);
        fixture.assert_node_one_serves_reads();
    }
}

#[test]
fn acknowledgements_of_a_peer_count_only_once_its_restart_is_recorded() {
    let mut fixture = Fixture::new(3, 0);
    let (group, before) = (fixture.group, fixture.cluster.last_index(ONE, fixture.group));
    fixture.cluster.kill(THREE);
    assert_eq!(write_commands(&mut fixture.cluster, group, 5), 5);
    fixture.fill(TWO);
    fixture.fill(ONE);
    fixture.cluster.start(THREE);
    let matched = |fixture: &Fixture| {
        let mut peers = fixture.cluster.raft(ONE, group).expect("the replica runs").peers();
        peers.find(|peer| peer.member.node == THREE).expect("node 1 leads").matched.0
    };
    fixture.cluster.advance(5 * TIMEOUT);
    assert_eq!((fixture.cluster.last_index(THREE, group), matched(&fixture)), (before + 5, before));
    fixture.free(ONE);
    fixture.assert_writes_resume();
    assert_eq!(matched(&fixture), before + 15);
}

#[test]
fn a_full_node_still_rejects_a_peer_with_another_data_directory() {
    let mut fixture = Fixture::new(3, 0);
    fixture.cluster.kill(TWO);
    fixture.cluster.kill(THREE);
    fixture.fill(ONE);
    fixture.cluster.replace_disks(THREE);
    fixture.cluster.network.blocked_dial = Some((THREE, ONE));
    fixture.cluster.start(THREE);
    fixture.cluster.advance(10 * TIMEOUT);
    assert!(fixture.cluster.notices.iter().any(|(node, notice)| *node == ONE && matches!(notice, Notice::Refused(_))));
}

#[test]
fn a_replica_that_cannot_record_a_vote_causes_no_new_terms() {
    let mut fixture = Fixture::new(3, 0);
    fixture.cluster.kill(ONE);
    fixture.cluster.isolate(TWO);
    fixture.fill(TWO);
    let (group, nodes) = (fixture.group, [TWO, THREE]);
    let terms = |cluster: &SimCluster| nodes.map(|node| cluster.raft(node, group).expect("the replica runs").term());
    let before = terms(&fixture.cluster);
    fixture.cluster.network.isolated.clear();
    fixture.cluster.advance(20 * TIMEOUT);
    assert_eq!(terms(&fixture.cluster), before);
    assert_ne!(fixture.cluster.raft(TWO, group).map(|raft| raft.role()), Some(Role::Candidate));
    fixture.free(TWO);
    fixture.assert_writes_resume();
}

#[test]
fn a_replica_that_cannot_record_a_vote_causes_no_new_terms_in_a_new_group() {
    let mut fixture = Fixture::new(3, 0);
    fixture.cluster.kill(ONE);
    fixture.cluster.isolate(TWO);
    fixture.group = groups_on_core(0, 3)[2];
    fixture.create(fixture.group, &[1, 2, 3]);
    fixture.cluster.advance(TIMEOUT);
    fixture.fill(TWO);
    fixture.cluster.network.isolated.clear();
    fixture.cluster.advance(20 * TIMEOUT);
    assert_eq!(fixture.cluster.raft(THREE, fixture.group).map(|raft| raft.term().0), Some(0));
    fixture.free(TWO);
    fixture.assert_writes_resume();
}

#[test]
fn a_repeated_write_that_hangs_is_reported_as_pending() {
    let mut fixture = Fixture::new(3, 0);
    fixture.cluster.kill(THREE);
    fixture.fill(ONE);
    fixture.cluster.advance(5 * TIMEOUT);
    let disk = fixture.disk_health(ONE);
    assert_eq!((disk.full, disk.pending_for), (true, Duration::ZERO));

    fixture.free(ONE);
    fixture.cluster.stalled_disk = Some(fixture.addr(ONE));
    fixture.cluster.advance(5 * TIMEOUT);
    let disk = fixture.disk_health(ONE);
    assert!(!disk.full && disk.pending_for >= 4 * TIMEOUT, "{disk:?}");

    fixture.cluster.start(THREE);
    fixture.assert_writes_resume();
    fixture.cluster.resume_disk();
    fixture.cluster.advance(TIMEOUT);
    let disk = fixture.disk_health(ONE);
    assert_eq!((disk.full, disk.pending_for), (false, Duration::ZERO));
}

/// Node 2 is a witness without the entries that node 3 needs. A snapshot takes three election timeouts.
fn with_voter_that_needs_a_snapshot() -> Fixture {
    let cluster = SimCluster::with_config(3, |config| (config.start, config.retain_entries) = (config.boot, 100));
    let mut fixture = Fixture { cluster, core: CoreId(0), group: groups_on_core(0, 1)[0] };
    fixture.cluster.echo.settings().snapshot_bytes = 6_000;
    fixture.create(fixture.group, &[1, 2, 3]);
    fixture.cluster.advance(3 * TIMEOUT);
    fixture.cluster.kill(THREE);
    assert!(write_commands(&mut fixture.cluster, fixture.group, 400) > 390);
    fixture.cluster.advance(TIMEOUT);
    let mut options = GroupOptions::default();
    options.witness = true;
    fixture.cluster.kill(TWO);
    fixture.cluster.options.insert(TWO, options);
    fixture.cluster.start(TWO);
    fixture.cluster.advance(5 * TIMEOUT);
    assert_eq!(fixture.leader(), Some(ONE));
    assert!(fixture.cluster.raft(TWO, fixture.group).expect("the witness runs").base().position.index.0 > 100);
    fixture.cluster.echo.settings().snapshot_bytes_per_ms = 10;
    fixture
}

#[test]
fn a_leader_that_cannot_be_elected_again_completes_the_snapshot_that_its_successor_needs() {
    let mut fixture = with_voter_that_needs_a_snapshot();
    fixture.fill(ONE);
    fixture.cluster.start(THREE);
    fixture.cluster.advance(60 * TIMEOUT);
    fixture.assert_writes_resume();
}

#[test]
fn two_full_voters_of_five_do_not_block_the_other_three() {
    let mut fixture = Fixture::new(5, 1);
    fixture.cluster.kill(NodeId(5));
    fixture.fill(TWO);
    fixture.fill(ONE);
    fixture.assert_node_one_serves_reads();
    fixture.cluster.start(NodeId(5));
    fixture.assert_writes_resume();
}

#[test]
fn a_full_follower_of_a_restarted_leader_counts_again_when_it_has_space() {
    for core in [0, 1] {
        let mut fixture = Fixture::new(3, core);
        fixture.fill(TWO);
        fixture.cluster.kill(ONE);
        fixture.cluster.advance(5 * TIMEOUT);
        fixture.cluster.start(ONE);
        fixture.assert_writes_resume();
        fixture.cluster.kill(THREE);
        fixture.cluster.advance(5 * TIMEOUT);
        fixture.free(TWO);
        fixture.assert_writes_resume();
    }
}

#[test]
fn a_full_leader_does_not_count_a_learner_towards_the_majority() {
    let mut fixture = Fixture::new(4, 0);
    let changes = vec![MemberChange::Demote(ReplicaId(4))];
    change_members(&mut fixture.cluster, ONE, fixture.group, changes).expect("the change commits");
    fixture.cluster.kill(THREE);
    fixture.fill(ONE);
    fixture.assert_node_one_serves_reads();
    fixture.cluster.start(THREE);
    fixture.assert_writes_resume();
}

/// Leaves node 1 without space for another segment. Its active segment still takes small records.
fn fill_except_active_segment(fixture: &mut Fixture) {
    let filler = groups_on_core(0, 2)[1];
    fixture.create(filler, &[1]);
    fixture.cluster.advance(TIMEOUT);
    fixture.cluster.disk((ONE, fixture.core)).set_capacity(0);
    let is_full = (0..5_000).any(|_| {
        let data = Bytes::from_static(&[7; 4_000]);
        drop(fixture.cluster.request((ONE, fixture.core), |reply| Request::Propose { group: filler, data, reply }));
        fixture.disk_health(ONE).full
    });
    assert!(is_full);
}

#[test]
fn a_full_leader_with_space_for_small_records_completes_the_snapshot_that_its_successor_needs() {
    let mut fixture = with_voter_that_needs_a_snapshot();
    fill_except_active_segment(&mut fixture);
    fixture.cluster.start(THREE);
    fixture.cluster.advance(60 * TIMEOUT);
    fixture.assert_writes_resume();
}
