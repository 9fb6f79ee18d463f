//! A group that fails while it moves to another core, whose disk is slow, and then moves there again.

use crate::harness::{PANIC_ONCE, PendingProposal, TwoCores};
use asyncband::oneshot;
use raftyard_raft::GroupId;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::time::Duration;

const GROUP: GroupId = TwoCores::GROUP;

/// Advances time while the other core's disk is stalled.
fn advance_home_core(node: &mut TwoCores) {
    let (home, _) = TwoCores::home_and_other();
    for _ in 0..50 {
        node.cluster.now = node.cluster.now.after(Duration::from_millis(10));
        node.input(home, Input::Deadline);
        while node.turn(home) | node.complete_next_io(home) {}
    }
}

/// The group starts to move, fails before the other core's disk operations complete, and is restarted.
fn fail_during_a_move(node: &mut TwoCores) {
    let (home, other_core) = TwoCores::home_and_other();
    drop(node.move_group(home, other_core));
    node.turn(home);
    node.turn(other_core);
    drop(node.propose_command(home, PANIC_ONCE.into()));
    while node.turn(home) | node.complete_next_io(home) {}
    node.turn(other_core);
    let (reply, restarted) = oneshot::channel();
    node.input(home, Input::Mail(Request::Restart { group: GROUP, reply }));
    while node.turn(home) | node.complete_next_io(home) {}
    restarted.try_recv().expect("the request has completed").expect("the restart succeeds");
}

/// Returns the acknowledged commands, the commands that survive a power failure, and whether the group moved.
fn move_twice(seed: u64) -> (Vec<u64>, Vec<u64>, bool) {
    let mut rng = Rng::new(seed);
    let mut node = TwoCores::new();
    let (home, other_core) = TwoCores::home_and_other();
    node.create_group(GROUP, &[1]);
    let mut proposed: Vec<(u64, PendingProposal)> =
        (0..10).map(|number| (number, node.propose(home, number))).collect();
    node.settle();
    fail_during_a_move(&mut node);
    advance_home_core(&mut node);
    let moved = node.move_group(home, other_core);
    for number in 10..200 {
        match rng.below(8) {
            0..=2 => drop(node.turn(home)),
            3 => drop(node.turn(other_core)),
            4 | 5 => drop(node.complete_next_io(home)),
            6 => drop(node.complete_next_io(other_core)),
            _ => proposed.push((number, node.propose(home, number))),
        }
    }
    node.settle();
    let moved = matches!(moved.try_recv(), Ok(Ok(())));
    for number in 200..205 {
        proposed.push((number, node.propose(home, number)));
        node.settle();
    }
    let acknowledged = proposed.iter().filter(|(_, response)| matches!(response.try_recv(), Ok(Ok(_))));
    let acknowledged = acknowledged.map(|(number, _)| *number).collect();
    node.restart();
    node.advance(Duration::from_millis(600));
    (acknowledged, node.applied(), moved)
}

/// The other core's reply to the first move must not be mistaken for a reply to the second move. Otherwise two messages
/// would be in flight at once, and the group would move without the entries of one message.
#[test]
fn a_group_that_fails_during_a_move_can_be_moved_again() {
    let mut moves = 0;
    for seed in 0..300 {
        let (acknowledged, applied, moved) = move_twice(seed);
        let lost: Vec<_> = acknowledged.iter().filter(|number| !applied.contains(number)).collect();
        assert!(lost.is_empty(), "seed {seed}: {lost:?} of {acknowledged:?} were lost");
        moves += usize::from(moved);
    }
    assert!(moves > 100, "{moves}");
}
