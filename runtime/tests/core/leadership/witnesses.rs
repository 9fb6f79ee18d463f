//! Witnesses: leadership in groups that have them, and the conversion of a witness into an ordinary member.

use crate::harness::{ScriptedLeader, SimCluster, SingleCore, config, frames, set_timing};
use asyncband::oneshot;
use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId, Term};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::{GroupConfig, GroupOptions};
use raftyard_runtime::request::Request;
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
/// The longest election timeout.
const TIMEOUT: Duration = Duration::from_millis(100);

fn witness() -> GroupOptions {
    let mut options = GroupOptions::default();
    options.witness = true;
    options
}

fn restart(cluster: &mut SimCluster, node: u64, options: GroupOptions) {
    cluster.kill(NodeId(node));
    cluster.options.insert(NodeId(node), options);
    cluster.start(NodeId(node));
}

/// A group on all nodes, which is about to elect its first leader.
fn cluster_with_witnesses(nodes: u64, witnesses: &[u64], preferred: u64) -> SimCluster {
    let mut cluster = SimCluster::with_config(nodes, |config| {
        set_timing(config, TIMEOUT / 10, TIMEOUT / 2);
        (config.leader_handovers_per_second, config.handover_pause) = (50, TIMEOUT);
    });
    witnesses.iter().for_each(|&node| restart(&mut cluster, node, witness()));
    let members = (1..=nodes).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) });
    let configuration = Configuration::new(members.collect()).expect("distinct nodes");
    let config = GroupConfig { group: GROUP, configuration, preferred_leader: Some(NodeId(preferred)) };
    for node in (1..=nodes).map(NodeId) {
        let request = Request::CreateGroup { config: config.clone(), reply: oneshot::channel().0 };
        cluster.input(cluster.core_hosting(node, GROUP), Input::Mail(request));
    }
    cluster
}

fn leader(cluster: &SimCluster) -> (NodeId, Term) {
    cluster.leader(GROUP).expect("the group has a leader")
}

/// Such a group's heartbeats are never coalesced, so there is no agreement that could name the witness.
#[test]
fn a_group_that_is_never_idle_is_not_handed_to_its_witness() {
    let mut cluster = cluster_with_witnesses(3, &[3], 3);
    let mut write = |timeouts: u32| {
        for _ in 0..(TIMEOUT * timeouts).as_millis() {
            if let Some((node, _)) = cluster.leader(GROUP) {
                cluster.propose(node, GROUP);
            }
            cluster.advance(Duration::from_millis(1));
        }
        leader(&cluster)
    };
    // A busy group is transferred after thirty timeouts. It may move once to the other member with data.
    let settled = write(35);
    assert_eq!(write(35), settled);
}

#[test]
fn two_witnesses_do_not_hand_a_group_to_each_other() {
    let mut cluster = cluster_with_witnesses(5, &[1, 2], 3);
    cluster.advance(TIMEOUT * 2);
    // Followers connect to each other when one of them first campaigns.
    for node in [4, 5, 3].map(NodeId) {
        cluster.transfer(leader(&cluster).0, GROUP, node);
        cluster.advance(TIMEOUT * 2);
    }
    // A witness's choice of successor depends on the time.
    for _ in 0..8 {
        let (node, term) = leader(&cluster);
        cluster.transfer(node, GROUP, NodeId(1));
        for _ in 0..TIMEOUT.as_millis() {
            cluster.advance(Duration::from_millis(1));
            let newest = cluster.cores.values().filter_map(|core| Some(core.replica(GROUP)?.term())).max();
            assert!(newest <= Some(Term(term.0 + 2)), "from {term} to {newest:?}");
        }
        let (next, next_term) = leader(&cluster);
        assert!(next > NodeId(2) && next_term > term, "{next} leads in {next_term}");
    }
}

#[test]
fn a_preferred_leader_takes_over_once_it_is_no_longer_a_witness() {
    let mut cluster = cluster_with_witnesses(3, &[3], 3);
    cluster.advance(TIMEOUT * 15);
    let before = leader(&cluster);
    restart(&mut cluster, 3, witness());
    cluster.advance(TIMEOUT * 15);
    assert_eq!(leader(&cluster), before);
    restart(&mut cluster, 3, GroupOptions::default());
    cluster.advance(TIMEOUT * 15);
    assert_eq!(leader(&cluster).0, NodeId(3));
}

/// The power fails after a snapshot's membership is recorded, but before the log is reset to the snapshot. An in-memory
/// state machine must not mistake that record for a snapshot of its state.
#[test]
fn a_witness_that_crashed_during_a_snapshot_gets_the_data_after_conversion() {
    for joins in [false, true] {
        let mut sim = SingleCore::new(config());
        sim.restart_with(witness());
        if joins { sim.join_group(1, 1) } else { sim.create_group_with(1, &[1, 2]) }.expect("a new replica");
        let link = sim.connect_peer(Purpose::Snapshots);
        sim.hold_disk = true;
        sim.receive(link, &frames::snapshot_begin(ReplicaId(1)));
        sim.complete_io();
        sim.hold_disk = false;
        sim.restart_with(GroupOptions::default());
        if sim.status(1).expect("the group exists").failure.is_some() {
            assert_eq!(sim.restart_group(1), Some(Ok(())), "joins: {joins}");
        }
        ScriptedLeader::connect(&mut sim).send_snapshot(&mut sim);
        sim.restart();
        assert_eq!(sim.applied(1), ["one", "two", "three"]);
    }
}
