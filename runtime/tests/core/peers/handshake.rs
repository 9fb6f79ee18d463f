//! Accepting and rejecting connections. Each rejection gives the peer the reason, but is logged only once.

use crate::harness::{DialResponse, EIO, SingleCore, config, frames};
use raftyard_raft::NodeId;
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::Directory;
use raftyard_runtime::core::port::{CoreId, LinkId, Notice};
use raftyard_runtime::request::{Request, Unavailable};
use raftyard_runtime::wire::{Frame, FrameKind, Hello, Introduction, Purpose, Refusal, WIRE_VERSION, WIRE_VERSION_MIN};
use raftyard_storage::incarnations::BootIds;
use raftyard_storage::sim::FaultTarget;
use raftyard_storage::wal::{BatchSeq, StoreId};
use std::sync::Arc;
use std::time::Duration;

const PEER: NodeId = NodeId(2);
/// The log marks the record of a node's startup with the highest bit of its id.
const LARGE: NodeId = NodeId(1 << 63 | PEER.0);

pub(super) fn hello(store: u128) -> Vec<u8> {
    hello_of(PEER, store)
}

fn hello_of(node: NodeId, store: u128) -> Vec<u8> {
    let hello = Hello { node, store: StoreId(store), ..frames::hello_body(Purpose::Messages) };
    let payload = Introduction::new(1, BootIds::UNKNOWN.and(1), BatchSeq(1)).encode();
    frames::encode(FrameKind::Hello, &payload, |body| hello.write(body))
}

/// Connects a process that also responds at its node's address.
fn connect(sim: &mut SingleCore, hello: &[u8]) -> Result<LinkId, Refusal> {
    match send_hello(sim, hello) {
        Ok(link) => {
            sim.answer_dials(hello);
            assert!(sim.core().has_accepted(link));
            Ok(link)
        }
        Err(Refusal::Unconfirmed) => {
            sim.answer_dials(hello);
            send_hello(sim, hello)
        }
        Err(refusal) => Err(refusal),
    }
}

/// Opens a connection, and returns the core's first response.
pub(super) fn send_hello(sim: &mut SingleCore, hello: &[u8]) -> Result<LinkId, Refusal> {
    let link = sim.accept();
    sim.peer().received.clear();
    sim.receive(link, hello);

    let response = sim.peer().received.remove(0);
    let (frame, _) = Frame::parse(&response, response.len()).expect("a frame").expect("a complete frame");
    if frame.kind == FrameKind::Welcome { Ok(link) } else { Err(Refusal::read(frame.body).expect("a reason")) }
}

#[test]
fn a_retired_node_is_disconnected_and_stays_out_after_a_restart() {
    let mut sim = SingleCore::new(CoreConfig { peers: vec![PEER], ..config() });
    let link = connect(&mut sim, &hello(5)).expect("the node is a peer");
    assert_eq!(sim.call(|reply| Request::Retire { node: PEER, reply }), Ok(()));
    assert!(sim.peer().closed.contains(&link));
    sim.create_group_with(1, &[1, PEER.0]).expect("other members may have created it before");
    sim.peer().dial_response = DialResponse::Accept;
    for clean in [false, true, false] {
        assert_eq!([5, 6].map(|store| connect(&mut sim, &hello(store))), [Err(Refusal::Retired); 2]);
        sim.advance(Duration::from_secs(6));
        assert_eq!(sim.peer().dialled, []);
        if clean {
            sim.shut_down();
        }
        sim.restart();
    }
}

#[test]
fn a_retirement_is_confirmed_only_when_it_is_durable() {
    let mut sim = SingleCore::new(config());
    sim.hold_disk = true;

    let requests = [(); 2].map(|()| {
        let request = sim.request(|reply| Request::Retire { node: PEER, reply });
        sim.settle();
        request
    });
    assert!(requests.iter().all(|request| !request.has_message()), "a repeated request waits too");

    sim.hold_disk = false;
    sim.settle();
    assert_eq!(requests.map(|request| request.try_recv().ok()), [Some(Ok(())); 2]);

    sim.restart();
    assert_eq!(connect(&mut sim, &hello(5)), Err(Refusal::Retired));
}

#[test]
fn a_retirement_fails_if_it_cannot_be_written() {
    let mut sim = SingleCore::new(config());
    sim.settle();
    sim.disk().inject_fault(FaultTarget::Write, 0, EIO);

    for _ in 0..2 {
        assert_eq!(sim.call(|reply| Request::Retire { node: PEER, reply }), Err(Unavailable::WalFailed));
    }
}

#[test]
fn an_unknown_node_is_rejected_every_time_but_logged_once() {
    let mut sim = SingleCore::new(CoreConfig { peers: Vec::new(), ..config() });
    for _ in 0..5 {
        assert_eq!(connect(&mut sim, &hello(5)), Err(Refusal::Stranger));
        sim.advance(Duration::from_secs(1));
    }
    assert_eq!(sim.notices.len(), 1);
}

/// The first of several cores keeps accepting connections after its log has failed. The rejection would tell the operator
/// to change settings that are correct.
#[test]
fn a_core_that_cannot_add_peers_does_not_report_a_known_node_as_unknown() {
    let directory = Directory(Some(Arc::new(|node| node == PEER)));
    let mut sim = SingleCore::new(CoreConfig { cores: 2, peers: Vec::new(), directory, ..config() });
    sim.create_group(1, 1).expect("a new group");
    sim.disk().inject_fault(FaultTarget::Write, 0, EIO);
    let _unknown = sim.propose(1, b"x");
    sim.settle();
    let (notices, link) = (sim.notices.len(), sim.accept());
    sim.receive(link, &hello(5));
    assert!(sim.peer().closed.contains(&link));
    assert_eq!((sim.peer().received.len(), sim.notices.len()), (0, notices));
}

/// Returns a hello of a release with this wire version. Version 5 sends no payload.
fn hello_with_version(speaks: u8) -> Vec<u8> {
    let introduction = Introduction { speaks, ..Introduction::new(1, BootIds::UNKNOWN.and(1), BatchSeq(1)) };
    let payload = if speaks == 5 { Vec::new() } else { introduction.encode() };

    frames::encode(FrameKind::Hello, &payload, |body| frames::hello_body(Purpose::Messages).write(body))
}

fn assert_upgrade_is_explained_once(sim: &SingleCore, version: u8) {
    let [Notice::Refused(text)] = &sim.notices[..] else { panic!("{:?}", sim.notices) };

    assert!(text.starts_with(&format!("node 2 is refused: it runs a release with wire version {version},")), "{text}");
    assert!(text.contains("Upgrade one release at a time, or stop all nodes"), "{text}");
}

#[test]
fn the_hello_of_an_older_release_is_rejected_until_the_node_is_upgraded() {
    for version in 5..WIRE_VERSION_MIN {
        let mut sim = SingleCore::new(config());
        for _ in 0..3 {
            assert_eq!(send_hello(&mut sim, &hello_with_version(version)), Err(Refusal::Format));
        }
        assert_upgrade_is_explained_once(&sim, version);

        assert!(connect(&mut sim, &hello_with_version(WIRE_VERSION_MIN)).is_ok());
    }
}

#[test]
fn the_welcome_of_an_older_release_closes_the_connection() {
    for version in 5..WIRE_VERSION_MIN {
        let mut sim = SingleCore::new(config());
        sim.peer().dial_response = DialResponse::Accept;
        sim.advance(Duration::from_secs(6));

        let link = *sim.peer().dialled.last().expect("the core has dialled its peer");
        assert!(!sim.peer().closed.contains(&link));
        sim.receive(link, &frames::welcome_of(&hello_with_version(version)));

        assert!(sim.peer().closed.contains(&link));
        assert_upgrade_is_explained_once(&sim, version);
    }
}

#[test]
fn a_peer_with_a_later_wire_version_is_accepted() {
    assert!(connect(&mut SingleCore::new(config()), &hello_with_version(WIRE_VERSION + 1)).is_ok());
}

#[test]
fn a_peer_with_another_frame_layout_gets_a_rejection() {
    let mut hello = hello(5);
    hello[4] = 99;
    assert_eq!(connect(&mut SingleCore::new(config()), &hello), Err(Refusal::Format));
}

#[test]
fn an_emptied_node_with_a_large_id_stays_out_after_a_restart() {
    let mut sim = SingleCore::new(CoreConfig { peers: vec![LARGE], ..config() });
    assert_eq!(connect(&mut sim, &hello_of(LARGE, 5 << 120)).map(drop), Ok(()));
    sim.restart();
    assert_eq!(
        [6, 5].map(|store| connect(&mut sim, &hello_of(LARGE, store << 120)).map(drop)),
        [Err(Refusal::Store), Ok(())]
    );
}

#[test]
fn retiring_a_large_id_does_not_mark_another_node_as_outdated() {
    let mut sim = SingleCore::new(config());
    assert_eq!(connect(&mut sim, &hello_of(PEER, 5)).map(drop), Ok(()));
    assert_eq!(sim.call(|reply| Request::Retire { node: LARGE, reply }), Ok(()));
    sim.restart();
    assert_eq!(
        [PEER, LARGE].map(|node| connect(&mut sim, &hello_of(node, 5)).map(drop)),
        [Ok(()), Err(Refusal::Retired)]
    );
}

#[test]
fn garbage_does_not_suppress_the_notice_about_a_rejected_peer() {
    let mut sim = SingleCore::new(config());
    for version in 100..200 {
        let link = sim.accept();
        sim.receive(link, &[b'R', b'Y', b'D', b'F', version]);
    }
    assert_eq!([5, 6].map(|store| connect(&mut sim, &hello_of(PEER, store)).map(drop)), [Ok(()), Err(Refusal::Store)]);
    assert_eq!(sim.notices.len(), 1);
}

#[test]
fn connections_that_send_garbage_or_stay_silent_are_closed() {
    let mut sim = SingleCore::new(config());
    for bytes in
        [&b"GET / HTTP/1.1\r\n"[..], &[0; 64], b"RYDF\x01", b"RYDF\x02\x04\0\0\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0"]
    {
        let link = sim.accept();
        sim.receive(link, bytes);
        assert!(sim.peer().closed.contains(&link), "{bytes:?}");
    }
    let silent = sim.accept();
    sim.advance(Duration::from_secs(6));
    assert!(sim.peer().closed.contains(&silent), "a silent connection must be closed");
}

/// Each core of a peer dials the first core of every node to learn its number of cores. One of the peer's cores dials
/// once more, for the heartbeats.
#[test]
fn all_cores_of_all_peers_are_accepted_but_unidentified_connections_are_limited() {
    let (peers, cores) = (2..=9, 32);
    let mut sim = SingleCore::new(CoreConfig { peers: peers.clone().map(NodeId).collect(), ..config() });
    for node in peers {
        let purposes = (0..cores).map(|core| (core, Purpose::Messages)).chain([(0, Purpose::Heartbeats)]);
        for (core, purpose) in purposes {
            let hello = Hello {
                node: NodeId(node),
                core: CoreId(core),
                cores,
                store: StoreId(node.into()),
                ..frames::hello_body(purpose)
            };
            let link = sim.accept();
            sim.receive(link, &frames::encode(FrameKind::Hello, &frames::introduction(), |body| hello.write(body)));
        }
    }
    assert_eq!(sim.peer().closed, []);
    let unidentified: Vec<_> = (0..300).map(|_| sim.accept()).collect();
    sim.settle();
    assert_eq!(sim.peer().closed, unidentified[256..]);
}
