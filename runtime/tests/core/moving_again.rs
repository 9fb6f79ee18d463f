//! A group that fails while it moves to another core, whose disk is slow, and then moves there again.

use crate::cores::{GROUP, Node, Proposed, STUMBLE, home};
use raftyard_raft::GroupId;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::mail::Mail;
use std::time::Duration;

/// Returns the next pseudo-random number.
fn draw(seed: &mut u64) -> u64 {
    *seed ^= *seed << 13;
    *seed ^= *seed >> 7;
    *seed ^= *seed << 17;
    *seed >> 20
}

/// Advances time while the other core's disk is stalled.
fn pass_at_home(node: &mut Node) {
    for _ in 0..50 {
        node.now = node.now.after(Duration::from_millis(10));
        node.cores[home()].handle(node.now, Input::Deadline);
        while node.turn(home()) | node.end_io(home()) {}
    }
}

/// The group starts to move, fails before the other core's disk operations complete, and is restarted.
fn fail_amid_a_move(node: &mut Node) {
    let (home, away) = (home(), 1 - home());
    drop(node.move_group(home, away));
    node.turn(home);
    node.turn(away);
    drop(node.propose(home, STUMBLE));
    while node.turn(home) | node.end_io(home) {}
    node.turn(away);
    node.applied.lock().expect("the lock is not poisoned").remove(&GROUP);
    let (reply, restarted) = oneshot::channel();
    node.mail(home, Mail::Restart { group: GROUP, reply });
    while node.turn(home) | node.end_io(home) {}
    restarted.try_recv().expect("answered").expect("restarted");
}

/// Returns the acknowledged commands, the commands that survive a power failure, and whether the group moved.
fn live(seed: u64) -> (Vec<u64>, Vec<u64>, bool) {
    let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut node = Node::new();
    let (home, away) = (home(), 1 - home());
    node.create();
    let mut proposed: Vec<(u64, Proposed)> = (0..10).map(|number| (number, node.propose(home, number))).collect();
    node.settle();
    fail_amid_a_move(&mut node);
    pass_at_home(&mut node);
    let moved = node.move_group(home, away);
    for number in 10..200 {
        match draw(&mut random) % 8 {
            0..=2 => drop(node.turn(home)),
            3 => drop(node.turn(away)),
            4 | 5 => drop(node.end_io(home)),
            6 => drop(node.end_io(away)),
            _ => proposed.push((number, node.propose(home, number))),
        }
    }
    node.settle();
    let moved = matches!(moved.try_recv(), Ok(Ok(())));
    for number in 200..205 {
        proposed.push((number, node.propose(home, number)));
        node.settle();
    }
    let acknowledged = proposed.iter().filter(|(_, answer)| matches!(answer.try_recv(), Ok(Ok(_))));
    let acknowledged = acknowledged.map(|(number, _)| *number).collect();
    node.restart();
    // Record that the state machine has already panicked once.
    node.applied.lock().expect("the lock is not poisoned").insert(GroupId(STUMBLE), Vec::new());
    node.pass(Duration::from_millis(600));
    (acknowledged, node.applied(), moved)
}

/// The other core's reply to the first move must not be mistaken for a reply to the second move. Otherwise two messages
/// would be in flight at once, and the group would move without the entries of one message.
#[test]
fn a_group_that_fails_during_a_move_can_be_moved_again() {
    let mut moves = 0;
    for seed in 0..300 {
        let (acknowledged, applied, moved) = live(seed);
        let lost: Vec<_> = acknowledged.iter().filter(|number| !applied.contains(number)).collect();
        assert!(lost.is_empty(), "seed {seed}: {lost:?} of {acknowledged:?} are not there");
        moves += usize::from(moved);
    }
    assert!(moves > 100, "{moves}");
}
