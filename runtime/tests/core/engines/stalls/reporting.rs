//! Status reports, events and responses while an engine is stalled.

use super::{ELECTION_MS, EngineCluster, GROUP, HANDOVER_MS, HEARTBEAT_MS, ONE, STALL_MS, THREE, TWO};
use crate::harness::member;
use raftyard_raft::{LogIndex, MemberChange};
use raftyard_runtime::apply::ApplyState;
use raftyard_runtime::event::Event;
use raftyard_runtime::group::GroupOptions;
use raftyard_runtime::health::GroupProblem;
use raftyard_runtime::request::{ProposeError, ReadMode, Request, StatusFilter, Unknown};
use std::time::Duration;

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
        let statuses = cluster.call(node, |reply| Request::StatusQuery { only: StatusFilter::Unhealthy, reply });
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
    let response = cluster.send(ONE, |reply| Request::ApplyStatus { group: GROUP, reply });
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
    let entries = |wait| move |reply| Request::Entries { group: GROUP, first, last, bytes_max, wait, reply };
    let followed = cluster.send(ONE, entries(true));
    assert_eq!(cluster.call(ONE, entries(false)), Ok(Vec::new()));
    let changes = |cluster: &EngineCluster| {
        cluster.events.iter().filter(|event| matches!(event, (ONE, Event::MembersChanged { .. }))).count()
    };
    assert!(followed.try_recv().is_err() && changes(&cluster) == 0);
    cluster.hung.clear();
    cluster.run(5);
    assert_eq!(followed.try_recv().expect("the request has completed").expect("the request succeeds").len(), 1);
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
