//! A node restarts with an empty data directory or with an older copy of its directory, and a peer detects that.

use crate::harness::{DialResponse, SingleCore, config, frames, group_config, try_response};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{Configuration, GroupId, Member, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::{CoreId, Input, Notice};
use raftyard_runtime::group::{GroupConfig, RoleName};
use raftyard_runtime::request::{CreateGroupError, Request};
use raftyard_runtime::wire::{FrameKind, Purpose, Refusal, Welcome};
use raftyard_storage::wal::StoreId;
use std::time::Duration;

#[test]
fn a_node_whose_directory_was_replaced_cannot_create_groups() {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(1, &[1, 2]).expect("no peer has rejected this node yet");
    sim.create_group(2, 1).expect("a new group");
    sim.reject_handshakes(Refusal::Store);
    assert_eq!(
        sim.status(1).expect("the group exists").role,
        RoleName::Lost,
        "the lost replica may have voted in this group"
    );
    assert_eq!(sim.status(2).expect("the group exists").role, RoleName::Leader);
    let error = sim.create_group_with(3, &[1, 2]).expect_err("the node may have had this group before");
    assert_eq!(error, CreateGroupError::Forgetful { group: GroupId(3) });
}

/// The group's state machine cannot be opened at first. A later restart must not bring back a voter that may have voted
/// before.
#[test]
fn a_failed_group_is_also_marked_lost_when_a_peer_reports_another_directory() {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(1, &[1, 2]).expect("no peer has rejected this node yet");
    sim.machines.claim_index(u64::MAX);
    sim.restart();
    assert_eq!(sim.status(1).expect("the group exists").role, RoleName::Failed);
    sim.reject_handshakes(Refusal::Store);
    sim.machines.claim_index(0);
    assert_eq!(sim.restart_group(1), Some(Ok(())));
    assert_eq!(
        sim.status(1).expect("the group exists").role,
        RoleName::Lost,
        "the lost replica may have voted in this group"
    );
}

/// The creation was requested before the peer's report, and no other node can have had a replica of the group.
#[test]
fn a_replaced_directory_does_not_affect_a_single_replica_group_being_created() {
    let mut sim = SingleCore::new(config());
    sim.hold_disk = true;
    let member = Member { replica: ReplicaId(1), node: NodeId(1) };
    let configuration = Configuration::new(vec![member]).expect("one voter");
    let created = sim.create_groups(vec![GroupConfig { group: GroupId(1), configuration, preferred_leader: None }]);
    sim.reject_handshakes(Refusal::Store);
    sim.hold_disk = false;
    sim.advance(Duration::from_millis(500));
    assert_eq!(created.try_recv().expect("the request has completed").expect("the request was accepted"), []);
    assert_eq!(sim.status(1).expect("the group exists").role, RoleName::Leader);
}

/// The peer may be wrong, so the local data is kept.
#[test]
fn a_group_with_commands_is_kept_when_a_peer_reports_another_directory() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.advance(Duration::from_millis(300));
    let written = sim.propose(1, b"kept");
    let changes = vec![MemberChange::AddLearner(Member { replica: ReplicaId(2), node: NodeId(2) })];
    let (group, context, reply) = (GroupId(1), Bytes::new(), oneshot::channel().0);
    sim.input(Input::Mail(Request::ChangeMembership { group, changes, context, reply }));
    sim.settle();
    assert!(matches!(try_response(&written), Some(Ok(_))));
    sim.reject_handshakes(Refusal::Store);
    sim.restart();
    sim.reject_handshakes(Refusal::Store);
    sim.advance(Duration::from_millis(300));
    assert_eq!(sim.status(1).expect("the group exists").role, RoleName::Leader);
    assert_eq!(sim.applied(1), [&b"kept"[..]]);
}

/// Whether the core accepts node 2 when it connects with this startup number and name.
fn accepts(sim: &mut SingleCore, number: u64, boot: u64) -> bool {
    accepts_with_history(sim, number, &[], boot)
}

/// Like `accepts`, but node 2 also sends the names of its earlier startups.
fn accepts_with_history(sim: &mut SingleCore, number: u64, before: &[u64], boot: u64) -> bool {
    let (link, hello) = (sim.accept(), frames::hello_with_startup(number, before, boot));
    sim.receive(link, &hello);
    sim.answer_dials(&hello);
    sim.core().has_accepted(link)
}

#[test]
fn a_peer_with_an_older_directory_is_rejected_even_after_a_restart() {
    let mut sim = SingleCore::new(config());
    assert!(accepts(&mut sim, 5, 100));
    assert!(accepts(&mut sim, 5, 100), "another connection from the same startup");
    assert!(!accepts(&mut sim, 4, 200));
    assert!(!accepts(&mut sim, 5, 200), "a second startup with the same number must come from a copy");
    sim.restart();
    assert!(!accepts(&mut sim, 5, 200));
    assert!(accepts(&mut sim, 6, 300));
    assert!(!accepts(&mut sim, 5, 100));
}

/// The copy's startup number keeps increasing while it has no contact with a peer that could detect the copy.
#[test]
fn a_peer_with_an_older_directory_is_rejected_despite_a_higher_startup_number() {
    let mut sim = SingleCore::new(config());
    assert!(accepts_with_history(&mut sim, 5, &[80, 90], 100));
    assert!(
        !accepts_with_history(&mut sim, 6, &[80, 90, 101], 200),
        "the core has seen a different startup with number 5"
    );
    assert!(!accepts_with_history(&mut sim, 7, &[80, 90, 101, 200], 300));
    assert!(
        accepts_with_history(&mut sim, 8, &[80, 90, 100, 400, 500], 600),
        "this history includes the known startup"
    );
    let many: Vec<u64> = (1000..1100).collect();
    assert!(accepts_with_history(&mut sim, 108, &many, 1100), "the known startup is too old to compare");
}

#[test]
fn a_node_stops_communicating_when_its_directory_is_reported_outdated() {
    let mut sim = SingleCore::new(CoreConfig { start: 5, ..config() });
    sim.create_group(1, 1).expect("a new group");
    sim.reject_handshakes(Refusal::Outdated(4));
    assert!(!sim.notices.iter().any(Notice::is_fatal), "the rejection concerns an earlier startup");
    // The node reconnects after a while.
    sim.advance(Duration::from_secs(5));
    sim.reject_handshakes(Refusal::Outdated(5));
    let is_outdated = |notice: &Notice| matches!(notice, Notice::Outdated { met: 5, .. });
    assert!(sim.notices.iter().any(is_outdated), "{:?}", sim.notices);
    sim.peer().dialled.clear();
    sim.advance(Duration::from_secs(10));
    assert_eq!(sim.peer().dialled, [], "the core no longer dials");
    assert_ne!(sim.status(1).map(|status| status.role), Some(RoleName::Leader));
}

/// A clone of a node, with a different data directory and more cores, responds at that node's address.
#[test]
fn a_peer_is_not_trusted_before_its_directory_is_verified() {
    let mut sim = SingleCore::new(config());
    sim.connect_peer(Purpose::Heartbeats);
    sim.peer().dial_response = DialResponse::Accept;
    (1..9).for_each(|group| sim.create_group_with(group, &[1, 2]).expect("a new group"));
    let mut welcome = |store, cores| {
        sim.advance(Duration::from_secs(6));
        let links = std::mem::take(&mut sim.peer().dialled);
        let welcome = Welcome { node: NodeId(2), core: CoreId(0), cores, store: StoreId(store), boot: 1 };
        for &link in &links {
            sim.receive(link, &frames::encode(FrameKind::Welcome, &frames::introduction(), |body| welcome.write(body)));
        }
        sim.advance(Duration::from_millis(500));
        links.iter().for_each(|&link| sim.input(Input::LinkDown(link)));
        links.len()
    };
    let connections = welcome(2, 1);
    assert_ne!(connections, 0);
    welcome(3, 16);
    assert!(welcome(2, 1) <= connections, "only cores that the node has are dialled");
}

/// The copy predates the node's groups with this peer. Only this peer can detect the copy, and it is unreachable for a
/// long time.
#[test]
fn a_node_keeps_dialling_each_configured_peer_until_its_directory_is_checked() {
    let mut sim = SingleCore::new(CoreConfig { start: 5, ..config() });
    sim.advance(Duration::from_secs(10));
    sim.peer().dial_response = DialResponse::Accept;
    sim.advance(Duration::from_secs(1));
    sim.reject_handshakes(Refusal::Outdated(7));
    assert!(sim.notices.iter().any(Notice::is_fatal), "{:?}", sim.notices);
}

/// A replica in the node's previous directory may have voted under the same id.
#[test]
fn replica_counts_as_lost_if_a_peer_reports_another_directory_during_its_creation() {
    let mut sim = SingleCore::new(config());
    sim.hold_disk = true;
    let _created = sim.create_groups(vec![group_config(1, &[1, 2])]);
    sim.reject_handshakes(Refusal::Store);
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(sim.status(1).expect("the group was created").role, RoleName::Lost);
}
