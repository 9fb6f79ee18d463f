//! The calls that a state machine receives, and the containment of its panics.

use crate::harness::{PANIC_ONCE, SingleCore, config, not_proposed, try_response, unknown};
use raftyard_raft::{GroupId, LogIndex, NodeId, Term};
use raftyard_runtime::group::RoleName;
use raftyard_runtime::request::{NotProposed, Unknown};
use std::time::Duration;

#[test]
fn a_state_machine_is_notified_of_leader_changes() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    assert_eq!(sim.machines.take_leader_changes(), [(GroupId(1), Some(NodeId(1)), Term(1))]);
    // The other member of this group never responds.
    sim.create_group_with(2, &[1, 2]).expect("a new group");
    sim.advance(Duration::from_secs(1));
    assert_eq!(
        sim.machines.take_leader_changes(),
        [],
        "nothing changes for a group that is alone, and the other never had a leader"
    );
    sim.restart();
    sim.settle();
    sim.advance(Duration::from_secs(1));
    assert_eq!(sim.machines.take_leader_changes(), [(GroupId(1), Some(NodeId(1)), Term(2))]);
}

#[test]
fn on_open_is_called_once_with_the_initial_state_of_the_replica() {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    sim.join_group(2, 7).expect("a replica that knows no members");
    sim.create_group(3, 1).expect("a new group");
    assert_eq!(
        sim.machines.take_on_open_calls(),
        [(2, LogIndex(0), Term(0)), (0, LogIndex(0), Term(0)), (1, LogIndex(0), Term(0))]
    );
    let response = sim.propose(3, PANIC_ONCE);
    sim.settle();
    assert!(try_response(&response).expect("the request has completed").is_err());
    assert_eq!(sim.restart_group(3), Some(Ok(())));
    assert_eq!(sim.machines.take_on_open_calls(), [(1, LogIndex(0), Term(1))]);
    sim.advance(Duration::from_secs(1));
    let compacted = sim.compact(3, 2);
    sim.settle();
    assert_eq!(compacted.try_recv(), Ok(Ok(())));
    sim.restart();
    let result = sim.machines.take_on_open_calls();
    assert!(
        result.len() == 3 && result[2].0 == 1 && result[2].1 >= LogIndex(2) && result[2].2 >= Term(2),
        "{result:?}"
    );
}

#[test]
fn a_panicking_state_machine_stops_only_its_group() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.create_group(2, 1).expect("a new group");
    sim.settle();
    let poison = sim.propose(1, b"panic");
    let other = sim.propose(2, b"fine");
    sim.settle();
    assert_eq!(try_response(&poison), unknown(Unknown::GroupFailed));
    assert!(try_response(&other).expect("the request has completed").is_ok());
    let later = sim.propose(1, b"more");
    sim.settle();
    assert_eq!(try_response(&later), not_proposed(NotProposed::GroupFailed));
    assert_eq!(sim.status(1).expect("the group exists").role, RoleName::Failed);
}

/// A group is removed, and its state machine panics when it is dropped.
#[test]
pub(crate) fn a_panic_while_dropping_a_state_machine_does_not_stop_the_core() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.machines.panic_on_next_drop();
    let removed = sim.force_remove(1);
    sim.settle();
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
    sim.create_group(2, 1).expect("the core still creates groups");
    // The first state machine was destroyed. The second is only dropped, together with its core.
    sim.machines.panic_on_next_drop();
    sim.restart();
    assert_eq!(sim.core().replicas().count(), 1);
}
