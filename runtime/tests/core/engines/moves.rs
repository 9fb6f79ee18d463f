//! Moves of a group whose engine has pending jobs.

use crate::harness::{PANIC_ONCE, TwoCores, frames};
use asyncband::oneshot;
use raftyard_raft::{GroupId, ReplicaId};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::Joining;
use raftyard_runtime::request::Request;
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

const GROUP: GroupId = TwoCores::GROUP;

/// A move waits for the group's engine to finish its pending work, but that work fails.
#[test]
fn an_engine_failure_during_a_move_leaves_the_group_failed_on_its_old_core() {
    let mut node = TwoCores::with_engines();
    node.create_group(GROUP, &[1]);
    let (home, other_core) = TwoCores::home_and_other();
    node.hold_jobs = true;
    let pending = node.propose_command(home, PANIC_ONCE.into());
    node.settle();
    let moved = node.move_group(home, other_core);
    node.settle();
    assert!(
        moved.try_recv().is_err() && node.core(home).replica(GROUP).is_some(),
        "the replica runs until its engine is idle"
    );
    node.hold_jobs = false;
    node.advance(Duration::from_secs(10));
    assert!(pending.try_recv().expect("the request has completed").is_err());
    assert!(moved.try_recv().expect("the request has completed").is_err());
    assert_eq!(node.core(home).failures().count(), 1, "an operator can restart it");
}

/// A joining replica moves to another core while its replacement's engine is being opened. By the time the engine is
/// open, another group uses the old row.
#[test]
fn a_replica_that_moved_away_is_not_replaced_in_its_old_row() {
    let mut node = TwoCores::with_engines();
    let (home, other_core) = TwoCores::home_and_other();
    let (reply, joined) = oneshot::channel();
    node.input(
        home,
        Input::Mail(Request::JoinGroup { joining: Joining { group: GROUP, replica: ReplicaId(3) }, reply }),
    );
    node.settle();
    joined.try_recv().expect("the request has completed").expect("a new replica");
    let link = node.accept(home);
    node.advance(Duration::from_millis(200));
    node.hold_jobs = true;
    for bytes in [frames::hello(Purpose::Messages, home)].into_iter().chain(frames::replacement_replies(5)) {
        node.receive(home, link, &bytes);
    }
    let open_job = node.cluster.jobs.pop_front().expect("the replacement's engine is being opened");
    node.hold_jobs = false;
    let moved = node.move_group(home, other_core);
    node.settle();
    let moved = moved.try_recv();
    let other =
        (2..).map(GroupId).find(|&group| core_of(group, 2) == core_of(GROUP, 2)).expect("the core has more groups");
    node.create_group(other, &[1]);
    node.cluster.jobs.push_back(open_job);
    node.settle();
    assert!(node.core(home).replica(other).is_some(), "the other group must be unaffected; the move: {moved:?}");
}
