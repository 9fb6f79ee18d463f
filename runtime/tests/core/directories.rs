//! A node restarts with an empty data directory or with an older copy of its directory, and a peer detects that.

use crate::rig::{Rig, config};
use crate::snapshots::{frame, hello_of_start};
use bytes::Bytes;
use raftyard_raft::{Configuration, GroupId, Member, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::{CoreId, Input, Notice};
use raftyard_runtime::group::{GroupConfig, RoleName};
use raftyard_runtime::mail::{CreateGroupError, Mail};
use raftyard_runtime::wire::{FrameKind, Refusal, Welcome};
use raftyard_storage::wal::StoreId;
use std::time::Duration;

/// Makes node 2 reject this node, because node 2 has recorded a different data directory for it.
fn refuse(rig: &mut Rig) {
    refuse_for(rig, Refusal::Store);
}

fn refuse_for(rig: &mut Rig, refusal: Refusal) {
    rig.takes_dials = true;
    rig.pass(Duration::from_millis(500));
    let links = std::mem::take(&mut rig.dialled);
    assert!(!links.is_empty(), "the core dials its peer");
    for link in links {
        rig.bytes(link, &frame(FrameKind::Refusal, &[], |body| refusal.write(body)));
    }
}

#[test]
fn a_node_whose_directory_was_replaced_cannot_create_groups() {
    let mut rig = Rig::new(config());
    rig.create_group_with(1, &[1, 2]).expect("no peer has rejected this node yet");
    rig.create_group(2, 1).expect("it concerns no other node");
    refuse(&mut rig);
    assert_eq!(rig.status(1).expect("it is there").role, RoleName::Lost, "it may have voted in this group");
    assert_eq!(rig.status(2).expect("it is there").role, RoleName::Leader);
    let error = rig.create_group_with(3, &[1, 2]).expect_err("the peer may have this one, too");
    assert_eq!(error, CreateGroupError::Forgetful { group: GroupId(3) });
}

/// The group's state machine cannot be opened at first. A later restart must not bring back a voter that may have voted
/// before.
#[test]
fn a_failed_group_is_also_marked_lost_when_a_peer_reports_another_directory() {
    let mut rig = Rig::new(config());
    rig.create_group_with(1, &[1, 2]).expect("no peer has rejected this node yet");
    rig.machines_claim(u64::MAX);
    rig.restart();
    assert_eq!(rig.status(1).expect("it is there").role, RoleName::Failed);
    refuse(&mut rig);
    rig.machines_claim(0);
    assert_eq!(rig.restart_group(1), Some(Ok(())));
    assert_eq!(rig.status(1).expect("it is there").role, RoleName::Lost, "it may have voted in this group");
}

/// The creation was requested before the peer's report, and no other node can have had a replica of the group.
#[test]
fn a_replaced_directory_does_not_affect_a_single_replica_group_being_created() {
    let mut rig = Rig::new(config());
    rig.hold_disk = true;
    let member = Member { replica: ReplicaId(1), node: NodeId(1) };
    let configuration = Configuration::new(vec![member]).expect("one voter");
    let founded = rig.create_groups(vec![GroupConfig { group: GroupId(1), configuration, preferred_leader: None }]);
    refuse(&mut rig);
    rig.hold_disk = false;
    rig.pass(Duration::from_millis(500));
    assert_eq!(founded.try_recv().expect("answered").expect("taken"), []);
    assert_eq!(rig.status(1).expect("it is there").role, RoleName::Leader);
}

/// The peer may be wrong, so the local data is kept.
#[test]
fn a_group_with_commands_is_kept_when_a_peer_reports_another_directory() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("created");
    rig.pass(Duration::from_millis(300));
    let written = rig.propose(1, b"kept");
    let changes = vec![MemberChange::AddLearner(Member { replica: ReplicaId(2), node: NodeId(2) })];
    let (group, context, reply) = (GroupId(1), Bytes::new(), oneshot::channel().0);
    rig.input(Input::Mail(Mail::ChangeMembership { group, changes, context, reply }));
    rig.settle();
    assert!(matches!(rig.answer(&written), Some(Ok(_))));
    refuse(&mut rig);
    rig.restart();
    refuse(&mut rig);
    rig.pass(Duration::from_millis(300));
    assert_eq!(rig.status(1).expect("it is there").role, RoleName::Leader);
    assert_eq!(rig.applied(1), [&b"kept"[..]]);
}

/// Whether the core accepts node 2 when it connects with this startup number and name.
fn takes(rig: &mut Rig, number: u64, boot: u64) -> bool {
    takes_after(rig, number, &[], boot)
}

/// Like `takes`, but node 2 also sends the names of its earlier startups.
fn takes_after(rig: &mut Rig, number: u64, before: &[u64], boot: u64) -> bool {
    let link = rig.accept();
    rig.bytes(link, &hello_of_start(number, before, boot));
    rig.settle();
    !rig.closed.contains(&link)
}

#[test]
fn a_peer_with_an_older_directory_is_rejected_even_after_a_restart() {
    let mut rig = Rig::new(config());
    assert!(takes(&mut rig, 5, 100));
    assert!(takes(&mut rig, 5, 100), "another connection from the same startup");
    assert!(!takes(&mut rig, 4, 200));
    assert!(!takes(&mut rig, 5, 200), "a second startup with the same number must come from a copy");
    rig.restart();
    assert!(!takes(&mut rig, 5, 200));
    assert!(takes(&mut rig, 6, 300));
    assert!(!takes(&mut rig, 5, 100));
}

/// The copy's startup number keeps increasing while it has no contact with a peer that could detect the copy.
#[test]
fn a_peer_with_an_older_directory_is_rejected_despite_a_higher_startup_number() {
    let mut rig = Rig::new(config());
    assert!(takes_after(&mut rig, 5, &[80, 90], 100));
    assert!(!takes_after(&mut rig, 6, &[80, 90, 101], 200), "the core has seen a different startup with number 5");
    assert!(!takes_after(&mut rig, 7, &[80, 90, 101, 200], 300));
    assert!(takes_after(&mut rig, 8, &[80, 90, 100, 400, 500], 600), "this history includes the known startup");
    let many: Vec<u64> = (1000..1100).collect();
    assert!(takes_after(&mut rig, 108, &many, 1100), "the known startup is too old to compare");
}

#[test]
fn a_node_stops_communicating_when_its_directory_is_reported_outdated() {
    let mut rig = Rig::new(CoreConfig { start: 5, ..config() });
    rig.create_group(1, 1).expect("created");
    refuse_for(&mut rig, Refusal::Outdated(4));
    assert!(!rig.notices.iter().any(Notice::is_fatal), "the rejection concerns an earlier startup");
    // The node reconnects after a while.
    rig.pass(Duration::from_secs(5));
    refuse_for(&mut rig, Refusal::Outdated(5));
    let met = |notice: &Notice| matches!(notice, Notice::Outdated { met: 5, .. });
    assert!(rig.notices.iter().any(met), "{:?}", rig.notices);
    rig.dialled.clear();
    rig.pass(Duration::from_secs(10));
    assert_eq!(rig.dialled, [], "the core no longer dials");
    assert_ne!(rig.status(1).map(|status| status.role), Some(RoleName::Leader));
}

/// A clone of a node, with a different data directory and more cores, responds at that node's address.
#[test]
fn a_peer_is_not_trusted_before_its_directory_is_verified() {
    let mut rig = Rig::new(config());
    rig.takes_dials = true;
    (1..9).for_each(|group| rig.create_group_with(group, &[1, 2]).expect("a new group"));
    let mut welcome = |store, cores| {
        rig.pass(Duration::from_secs(6));
        let links = std::mem::take(&mut rig.dialled);
        let welcome = Welcome { node: NodeId(2), core: CoreId(0), cores, store: StoreId(store), boot: 1 };
        for &link in &links {
            rig.bytes(link, &frame(FrameKind::Welcome, &[], |body| welcome.write(body)));
        }
        rig.pass(Duration::from_millis(500));
        links.iter().for_each(|&link| rig.input(Input::LinkDown(link)));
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
    let mut rig = Rig::new(CoreConfig { start: 5, ..config() });
    rig.pass(Duration::from_secs(10));
    rig.takes_dials = true;
    rig.pass(Duration::from_secs(1));
    refuse_for(&mut rig, Refusal::Outdated(7));
    assert!(rig.notices.iter().any(Notice::is_fatal), "{:?}", rig.notices);
}
