//! Processes that claim to be a peer, but do not respond at that peer's address.

use super::handshake::{hello, send_hello};
use crate::harness::{SingleCore, config, frames};
use raftyard_raft::GroupId;
use raftyard_runtime::core::port::{Input, LinkId};
use raftyard_runtime::wire::Refusal;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);

fn follower() -> SingleCore {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(GROUP.0, &[2, 1]).expect("a new group");
    sim
}

/// Opens a connection, and sends a committed command over it.
fn send_command(sim: &mut SingleCore, hello: &[u8], command: &'static [u8]) -> LinkId {
    let link = send_hello(sim, hello).expect("the process is welcomed");
    sim.receive(link, &frames::append(GROUP, 1, command));
    link
}

#[test]
fn frames_wait_until_their_process_is_reached_and_recorded() {
    let (mut sim, peer) = (follower(), hello(5));
    let link = send_command(&mut sim, &peer, b"early");
    sim.advance(Duration::from_secs(1));
    assert!(sim.applied(GROUP.0).is_empty());

    sim.hold_disk = true;
    sim.welcome_dials(&peer);
    assert!(!sim.core().has_accepted(link));

    sim.hold_disk = false;
    sim.settle();
    assert_eq!(sim.applied(GROUP.0), [&b"early"[..]]);
}

#[test]
fn a_copy_with_a_newer_start_does_not_displace_its_original() {
    let mut sim = follower();
    let original = frames::hello_with_startup(5, &[], 100);
    let copy = frames::hello_with_startup(6, &[100], 200);

    send_hello(&mut sim, &original).expect("the original is welcomed");
    let connections = sim.welcome_dials(&original);

    let link = send_command(&mut sim, &copy, b"from the copy");
    sim.welcome_dials(&original);
    assert!(sim.peer().closed.contains(&link));
    assert_eq!(send_hello(&mut sim, &copy), Err(Refusal::Duplicate));

    assert!(sim.applied(GROUP.0).is_empty());
    assert!(connections.iter().any(|link| !sim.peer().closed.contains(link)));

    sim.restart();
    let link = send_hello(&mut sim, &original).expect("the original is still the latest start");
    assert!(sim.core().has_accepted(link));
}

#[test]
fn a_stranger_is_not_recorded_as_the_peer() {
    let (mut sim, stranger, peer) = (follower(), hello(6), hello(5));

    let link = send_command(&mut sim, &stranger, b"from the stranger");
    sim.advance(Duration::from_secs(11));
    assert!(sim.peer().closed.contains(&link));

    send_command(&mut sim, &peer, b"from the peer");
    sim.welcome_dials(&peer);
    assert_eq!(sim.applied(GROUP.0), [&b"from the peer"[..]]);
}

/// The peer's address has been given to a node of another deployment, which does not dial this node.
#[test]
fn a_process_that_only_responds_at_the_address_is_not_recorded() {
    let (mut sim, stranger, peer) = (follower(), hello(6), hello(5));
    sim.answer_dials(&stranger);

    send_command(&mut sim, &peer, b"from the peer");
    sim.welcome_dials(&peer);
    assert_eq!(sim.applied(GROUP.0), [&b"from the peer"[..]]);
}

#[test]
fn only_the_directory_at_the_address_is_told_that_it_was_replaced() {
    let (mut sim, peer, other) = (follower(), hello(5), hello(6));
    send_hello(&mut sim, &peer).expect("the peer is welcomed");
    let connections = sim.welcome_dials(&peer);
    assert_eq!(send_hello(&mut sim, &other), Err(Refusal::Unconfirmed));

    connections.into_iter().for_each(|link| sim.input(Input::LinkDown(link)));
    sim.answer_dials(&other);
    assert_eq!(send_hello(&mut sim, &other), Err(Refusal::Store));
}

#[test]
fn an_unconfirmed_process_cannot_make_a_core_hold_unlimited_data() {
    let mut sim = follower();
    let link = send_hello(&mut sim, &hello(5)).expect("the process is welcomed");

    let chunk = frames::snapshot_chunk(0, &vec![0; 1 << 20]);
    (0..17).for_each(|_| sim.receive(link, &chunk));
    assert!(sim.peer().closed.contains(&link));
}
