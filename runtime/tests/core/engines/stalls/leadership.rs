//! The leadership moves to replicas whose engines keep up, but only if that helps.

use super::{ELECTION_MS, EngineCluster, GROUP, HANDOVER_MS, HEARTBEAT_MS, ONE, STALL_MS, THREE, TWO, run_under_load};
use raftyard_raft::Term;
use raftyard_runtime::group::GroupOptions;
use raftyard_runtime::request::{ControlError, ReadMode};
use std::collections::BTreeMap;
use std::time::Duration;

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
    assert_eq!(transfer.try_recv(), Ok(Err(ControlError::TimedOut)));
    cluster.hung.clear();
    cluster.run(ELECTION_MS);
    assert_eq!(cluster.leader_and_term(), before, "the request has expired");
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
    assert_eq!(failed.try_recv(), Ok(Err(ControlError::TimedOut)));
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
fn a_draining_node_keeps_the_leadership_that_it_took_from_a_stalled_leader() {
    let mut cluster = EngineCluster::new(3);
    cluster.drain(THREE);
    cluster.hang(&[ONE, TWO]);
    run_under_load(&mut cluster, 8 * STALL_MS);
    assert_eq!(cluster.leader_and_term(), (THREE, Term(2)));
}
