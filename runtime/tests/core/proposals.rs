//! The responses that proposals get, including on timeouts, shutdowns and restarts.

use crate::harness::{SingleCore, config, group_configs, not_proposed, try_response, unknown};
use bytes::Bytes;
use raftyard_raft::Term;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::RoleName;
use raftyard_runtime::request::{NotProposed, Request, Unknown};
use std::time::Duration;

#[test]
fn a_proposal_is_applied_and_acknowledged() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    let response = sim.propose(1, b"hello");
    sim.settle();
    let applied = try_response(&response).expect("the request has completed").expect("the request succeeds");
    assert_eq!((applied.term, &applied.response[..]), (Term(1), &b"hello"[..]));
    let status = sim.status(1).expect("the group exists");
    assert_eq!((status.role, status.applied_index), (RoleName::Leader, applied.index));
    assert_eq!(sim.status(2), None);
}

#[test]
fn a_proposal_is_not_acknowledged_before_it_is_durable() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    sim.hold_disk = true;
    let response = sim.propose(1, b"hello");
    sim.settle();
    assert!(try_response(&response).is_none());
    sim.hold_disk = false;
    sim.settle();
    assert!(try_response(&response).expect("the request has completed").is_ok());
}

#[test]
fn a_proposal_without_a_majority_times_out_with_an_unknown_outcome() {
    let mut sim = SingleCore::new(config());
    // Only one of the two voters ever runs, so the group never elects a leader.
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    let response = sim.propose(1, b"x");
    sim.settle();
    assert_eq!(try_response(&response), not_proposed(NotProposed::NotLeader { leader: None }));

    sim.create_group(2, 1).expect("a new group");
    sim.settle();
    sim.hold_disk = true;
    let stuck = sim.propose(2, b"x");
    sim.advance(Duration::from_millis(900));
    assert!(try_response(&stuck).is_none());
    sim.advance(Duration::from_millis(300));
    assert_eq!(try_response(&stuck), unknown(Unknown::TimedOut));
}

#[test]
fn proposals_expire_while_the_disk_is_stalled_and_the_batch_is_full() {
    let mut config = config();
    config.raft.uncommitted_bytes_max = 10 << 20;
    config.log_bytes_max = 10 << 20;
    let mut sim = SingleCore::new(config);
    // Use two groups, because the second group is no longer polled once the first group has filled the batch.
    sim.create_group(1, 1).expect("a new group");
    sim.create_group(2, 1).expect("a new group");
    sim.settle();
    sim.hold_disk = true;
    let mut waiting = Vec::new();
    for _ in 0..200 {
        waiting.push(sim.propose(1, &[7; 4000]));
        waiting.push(sim.propose(2, &[7; 4000]));
        sim.settle();
    }
    sim.advance(Duration::from_millis(1300));
    assert!(waiting.iter().all(|response| try_response(response).is_some()), "every proposal gets a reply");
}

#[test]
fn a_shutdown_completes_proposals_in_flight() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    sim.hold_disk = true;
    let in_flight = sim.propose(1, b"x");
    sim.settle();
    let stopped = sim.request_shutdown();
    let late = sim.propose(1, b"y");
    sim.settle();
    assert_eq!(try_response(&late), not_proposed(NotProposed::ShuttingDown));
    assert!(stopped.try_recv().is_err());
    sim.hold_disk = false;
    sim.settle();
    assert!(try_response(&in_flight).expect("the request has completed").is_ok());
    assert!(stopped.try_recv().is_ok());
}

#[test]
fn a_hurried_shutdown_fails_proposals_in_flight_but_still_closes_the_log() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    sim.hold_disk = true;
    let in_flight = sim.propose(1, b"x");
    sim.settle();

    sim.input(Input::Mail(Request::HurryShutdown));
    let stopped = sim.request_shutdown();
    sim.settle();
    assert_eq!(try_response(&in_flight), unknown(Unknown::Stopped));
    assert!(stopped.try_recv().is_err());

    sim.hold_disk = false;
    sim.settle();
    assert!(stopped.try_recv().is_ok());
}

#[test]
fn a_restart_serves_what_was_acknowledged() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    let response = sim.propose(1, b"kept");
    sim.settle();
    assert!(try_response(&response).expect("the request has completed").is_ok());
    sim.restart();
    sim.advance(Duration::from_secs(3));
    assert_eq!(sim.applied(1), [Bytes::from_static(b"kept")]);
}

#[test]
fn concurrent_proposals_to_many_groups_share_few_disk_writes() {
    let mut sim = SingleCore::new(config());
    let created = sim.create_groups(group_configs(1..=200, &[1]));
    sim.settle();
    assert_eq!(created.try_recv().expect("the request has completed"), Ok(Vec::new()));
    let before = sim.disk_writes();
    let written: Vec<_> = (1..=200).map(|group| sim.propose(group, b"x")).collect();
    sim.settle();
    assert!(written.iter().all(|response| try_response(response).expect("the request has completed").is_ok()));
    assert!(sim.disk_writes() - before < 5, "{} writes", sim.disk_writes() - before);
}

#[test]
fn proposals_of_turns_that_end_without_a_write_share_one_write() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    assert!(!sim.core_mut().end_turn_without_write(), "no record is waiting");
    let before = sim.disk_writes();
    let proposals = [b"a", b"b", b"c"].map(|command| {
        let proposal = sim.propose(1, command);
        assert!(sim.core_mut().end_turn_without_write());
        proposal
    });
    sim.settle();
    assert!(proposals.iter().all(|proposal| matches!(proposal.try_recv(), Ok(Ok(_)))));
    assert_eq!(sim.disk_writes() - before, 1);
}
