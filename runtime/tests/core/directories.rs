//! A node that comes back with an empty directory, or an older copy of the one that it had, while a peer knows better.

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

/// Node 2 refuses this one, because it knows another directory of it.
fn refuse(rig: &mut Rig) {
    refuse_for(rig, Refusal::Store);
}

fn refuse_for(rig: &mut Rig, refusal: Refusal) {
    rig.takes_dials = true;
    rig.pass(Duration::from_millis(500));
    let links = std::mem::take(&mut rig.dialled);
    assert!(!links.is_empty(), "it looks for its peer");
    for link in links {
        rig.bytes(link, &frame(FrameKind::Refusal, &[], |body| refusal.write(body)));
    }
}

#[test]
fn a_node_that_is_known_by_another_directory_founds_nothing() {
    let mut rig = Rig::new(config());
    rig.create_group_with(1, &[1, 2]).expect("nobody has said anything yet");
    rig.create_group(2, 1).expect("it concerns no other node");
    refuse(&mut rig);
    assert_eq!(rig.status(1).expect("it is there").role, RoleName::Lost, "it may have voted in this group");
    assert_eq!(rig.status(2).expect("it is there").role, RoleName::Leader);
    let error = rig.create_group_with(3, &[1, 2]).expect_err("the peer may have this one, too");
    assert_eq!(error, CreateGroupError::Forgetful { group: GroupId(3) });
}

/// Its state machine can't be used at first. Whoever restarts it later gets no voter that may have voted before.
#[test]
fn a_group_that_stood_still_when_another_directory_was_known_is_lost_too() {
    let mut rig = Rig::new(config());
    rig.create_group_with(1, &[1, 2]).expect("nobody has said anything yet");
    rig.machines_claim(u64::MAX);
    rig.restart();
    assert_eq!(rig.status(1).expect("it is there").role, RoleName::Failed);
    refuse(&mut rig);
    rig.machines_claim(0);
    assert_eq!(rig.restart_group(1), Some(Ok(())));
    assert_eq!(rig.status(1).expect("it is there").role, RoleName::Lost, "it may have voted in this group");
}

/// It was asked for before the peer said so, and no other node can have had a replica of it.
#[test]
fn a_group_of_one_replica_that_is_being_created_is_no_other_nodes_concern() {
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

/// The one that is wrong may be the peer: what is here is kept.
#[test]
fn a_group_with_commands_is_not_given_up_for_what_a_peer_believes() {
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

/// Whether the core takes node 2 for who it was, which comes with a start of that number and name.
fn takes(rig: &mut Rig, number: u64, boot: u64) -> bool {
    takes_after(rig, number, &[], boot)
}

/// The same, and its directory calls the starts before by these names.
fn takes_after(rig: &mut Rig, number: u64, before: &[u64], boot: u64) -> bool {
    let link = rig.accept();
    rig.bytes(link, &hello_of_start(number, before, boot));
    rig.settle();
    !rig.closed.contains(&link)
}

#[test]
fn a_peer_with_an_older_copy_of_its_directory_is_refused_also_after_a_restart() {
    let mut rig = Rig::new(config());
    assert!(takes(&mut rig, 5, 100));
    assert!(takes(&mut rig, 5, 100), "another connection of the same start");
    assert!(!takes(&mut rig, 4, 200));
    assert!(!takes(&mut rig, 5, 200), "of two starts with one number the second began from a copy");
    rig.restart();
    assert!(!takes(&mut rig, 5, 200));
    assert!(takes(&mut rig, 6, 300));
    assert!(!takes(&mut rig, 5, 100));
}

/// Its starts count on while nobody hears them, or nobody who knows better.
#[test]
fn a_peer_with_an_older_copy_is_refused_also_when_it_was_started_more_often_than_was_met() {
    let mut rig = Rig::new(config());
    assert!(takes_after(&mut rig, 5, &[80, 90], 100));
    assert!(!takes_after(&mut rig, 6, &[80, 90, 101], 200), "it was another start that was met");
    assert!(!takes_after(&mut rig, 7, &[80, 90, 101, 200], 300));
    assert!(takes_after(&mut rig, 8, &[80, 90, 100, 400, 500], 600), "this one has all that was there");
    let many: Vec<u64> = (1000..1100).collect();
    assert!(takes_after(&mut rig, 108, &many, 1100), "that is too long ago to tell");
}

#[test]
fn a_node_on_an_older_copy_of_its_directory_says_nothing_more() {
    let mut rig = Rig::new(CoreConfig { start: 5, ..config() });
    rig.create_group(1, 1).expect("created");
    refuse_for(&mut rig, Refusal::Outdated(4));
    assert!(!rig.notices.iter().any(Notice::is_fatal), "that was an earlier start");
    // It asks again after a while.
    rig.pass(Duration::from_secs(5));
    refuse_for(&mut rig, Refusal::Outdated(5));
    let met = |notice: &Notice| matches!(notice, Notice::Outdated { met: 5, .. });
    assert!(rig.notices.iter().any(met), "{:?}", rig.notices);
    rig.dialled.clear();
    rig.pass(Duration::from_secs(10));
    assert_eq!(rig.dialled, [], "it looks for nobody any more");
    assert_ne!(rig.status(1).map(|status| status.role), Some(RoleName::Leader));
}

/// A copy of a node with a disk of its own answers at its address. It has more cores than the node.
#[test]
fn nothing_is_believed_of_a_node_before_it_is_known_by_its_directory() {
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

/// The copy is from before its groups with that peer, which is the only one to know better, and is cut off for long.
#[test]
fn a_node_asks_each_configured_peer_about_its_directory_however_late() {
    let mut rig = Rig::new(CoreConfig { start: 5, ..config() });
    rig.pass(Duration::from_secs(10));
    rig.takes_dials = true;
    rig.pass(Duration::from_secs(1));
    refuse_for(&mut rig, Refusal::Outdated(7));
    assert!(rig.notices.iter().any(Notice::is_fatal), "{:?}", rig.notices);
}
