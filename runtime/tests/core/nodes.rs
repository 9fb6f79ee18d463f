//! Nodes with two cores each: leadership at creation and after a restart, heartbeats between nodes, and which groups
//! change their leader when a disk stalls.

use crate::house::{House, Place};
use crate::rig::{Rig, config};
use crate::snapshots::{frame, introduction};
use bytes::Bytes;
use raftyard_raft::{CampaignError as Refused, GroupId, NodeId, Raft, Term};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::mail::{CampaignError, Mail, ProposeError, ReadMode, Unknown};
use raftyard_runtime::wire::{FrameKind, Hello, Purpose};
use raftyard_storage::sim::FaultTarget;
use raftyard_storage::wal::StoreId;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(crate) fn group_of(core: u16) -> GroupId {
    (1..).map(GroupId).find(|&group| core_of(group, 2) == CoreId(core)).expect("cores share the groups")
}

/// The elections finish long before any timeout, because no replica campaigns before it can win.
#[test]
fn new_groups_elect_evenly_spread_leaders_immediately() {
    let mut house = House::new(2, 0);
    (1..=900).map(GroupId).for_each(|group| house.create(group));
    house.pass(Duration::from_millis(50));
    let leaders: Vec<_> = (1..=900).filter_map(|group| house.leader(GroupId(group))).collect();
    assert_eq!(leaders.len(), 900);
    assert!(leaders.iter().all(|(_, term)| *term == Term(1)), "none had to try again");
    let first = leaders.iter().filter(|(node, _)| *node == NodeId(1)).count();
    assert!((300..600).contains(&first), "node 1 leads {first} of 900");
}

#[test]
fn an_idle_node_sends_one_frame_per_heartbeat() {
    let mut house = House::new(2, 0);
    house.create(group_of(0));
    house.create(group_of(1));
    house.pass(Duration::from_secs(1));
    assert!(house.leader(group_of(0)).is_some() && house.leader(group_of(1)).is_some());
    house.sent.clear();
    house.pass(Duration::from_secs(1));
    let speaks: Vec<_> = house.sent.iter().map(|(((node, core), _), frames)| (node.0, core.0, *frames)).collect();
    assert_eq!(speaks, [(1, 0, 50), (2, 0, 50)], "one second has fifty heartbeats of 20 ms");
}

#[test]
fn the_traffic_of_an_idle_node_does_not_grow_with_its_groups() {
    let [few, many] = [20, 1_000].map(|groups| {
        let mut house = House::new(2, 0);
        (1..=groups).map(GroupId).for_each(|group| house.create(group));
        house.pass(Duration::from_secs(1));
        assert!((1..=groups).all(|group| house.leader(GroupId(group)).is_some()));
        house.bytes = 0;
        house.pass(Duration::from_secs(1));
        house.bytes
    });
    assert!(few > 0);
    assert_eq!(many, few);
}

#[test]
fn heartbeats_use_a_separate_connection() {
    // The first core sends the heartbeats, too.
    let (mut house, group) = (House::new(2, 0), group_of(0));
    house.create(group);
    house.pass(Duration::from_secs(1));
    let (leader, _) = house.leader(group).expect("somebody leads");
    let (from, to) = ((leader, CoreId(0)), (NodeId(3 - leader.0), CoreId(0)));
    house.delays.begin(from, to, false);
    let written = house.propose(leader, group);
    house.pass(Duration::from_millis(60));
    assert!(written.try_recv().is_err(), "the append is held up");
    assert!(!house.delays.has(from, to, FrameKind::Heartbeats), "heartbeats wait behind the append");
    house.delays.begin(from, to, true);
    house.pass(Duration::from_millis(20));
    assert!(house.delays.has(from, to, FrameKind::Heartbeats), "they do go from this core to that one");
}

#[test]
fn a_core_whose_log_failed_still_relays_the_heartbeats_of_other_cores() {
    let mut house = House::new(2, 0);
    house.create(group_of(1));
    house.pass(Duration::from_secs(1));
    let before = house.leader(group_of(1));
    let (node, _) = before.expect("somebody leads");
    house.cores.get_mut(&(node, CoreId(0))).expect("it is up").1.inject_fault(FaultTarget::Any, 0, 5);
    // Its next write fails.
    house.create(group_of(0));
    house.pass(Duration::from_secs(2));
    assert_eq!(house.failed, [node]);
    assert_eq!(house.leader(group_of(1)), before, "the other core's groups have not noticed");
}

#[test]
fn a_restarted_follower_finds_its_leader_without_any_writes() {
    let mut house = House::new(2, 0);
    let group = group_of(0);
    house.create(group);
    house.pass(Duration::from_secs(1));
    let before = house.leader(group);
    let (leader, _) = before.expect("somebody leads");
    let follower = NodeId(3 - leader.0);
    house.fails[&follower].store(true, Ordering::Relaxed);
    let (mode, query, reply) = (ReadMode::Follower, Bytes::new(), oneshot::channel().0);
    house.input((follower, CoreId(0)), Input::Mail(Mail::Read { group, mode, query, reply }));
    house.pass(Duration::from_millis(60));
    assert!(house.cores[&(follower, CoreId(0))].0.replica(group).is_none(), "it failed there");
    let mail = Mail::Restart { group, reply: oneshot::channel().0 };
    house.input((follower, CoreId(0)), Input::Mail(mail));
    house.pass(Duration::from_secs(1));
    let back = house.cores[&(follower, CoreId(0))].0.replica(group).expect("it was restarted");
    assert_eq!(back.leader().map(|member| member.node), Some(leader));
    assert_eq!(house.leader(group), before);
}

/// The follower's log is complete, so it could win an election. In the second round, the leader cannot connect to it at
/// first.
#[test]
fn a_returning_follower_does_not_depose_the_leader_of_an_idle_group() {
    let mut house = House::new(3, 0);
    let group = group_of(0);
    house.create(group);
    house.pass(Duration::from_secs(1));
    let before = house.leader(group);
    let (leader, _) = before.expect("somebody leads");
    let away = NodeId(leader.0 % 3 + 1);
    for no_way in [None, Some((leader, away))] {
        house.kill(away);
        house.pass(Duration::from_millis(500));
        house.no_way = no_way;
        house.start(away);
        // Five times the longest election time-out.
        house.pass(Duration::from_secs(1));
        assert_eq!(house.leader(group), before, "no way: {no_way:?}");
        house.no_way = None;
        house.pass(Duration::from_secs(2));
        let back = house.cores[&(away, CoreId(0))].0.replica(group).expect("it is up");
        assert_eq!((back.leader().map(|member| member.node), back.term()), (Some(leader), before.expect("led").1));
    }
}

/// A requested campaign does not disturb a leader that is in contact, but succeeds once that leader is down.
#[test]
fn a_requested_campaign_succeeds_only_when_the_leader_is_down() {
    let mut house = House::new(3, 0);
    let group = group_of(0);
    house.create(group);
    house.pass(Duration::from_secs(1));
    let before = house.leader(group);
    let (leader, _) = before.expect("somebody leads");
    let next = NodeId(leader.0 % 3 + 1);
    let campaign = |house: &mut House, node: NodeId| {
        let (reply, answer) = oneshot::channel();
        house.input((node, CoreId(0)), Input::Mail(Mail::Campaign { group, reply }));
        house.pass(Duration::from_millis(2));
        answer.try_recv().expect("the reply arrives in the same turn")
    };
    assert_eq!(campaign(&mut house, leader), Err(Refused::Leads.into()));
    let refused = campaign(&mut house, next);
    assert!(matches!(refused, Err(CampaignError::Refused(Refused::Promised { .. }))), "{refused:?}");
    house.pass(Duration::from_secs(1));
    assert_eq!(house.leader(group), before);

    house.kill(leader);
    // The replica's promise to its leader lasts for one election timeout.
    (0..100).find(|_| campaign(&mut house, next).is_ok()).expect("the promise has expired");
    house.pass(Duration::from_millis(5));
    assert_eq!(house.leader(group).map(|(node, _)| node), Some(next));
}

/// Continuous proposals show the followers that their leader is alive, but a faulty leader must still be replaced.
/// `begin` injects a fault into the second core of the first node, and `end` removes the fault.
fn only_its_leaders_go(begin: fn(&mut House, Place), lasts: Duration, end: fn(&mut House)) {
    let mut house = House::new(3, 0);
    let groups: Vec<GroupId> = (1..=24).map(GroupId).collect();
    groups.iter().for_each(|&group| house.create(group));
    house.pass(Duration::from_secs(1));
    let leaders = |house: &House| groups.iter().map(|&group| house.leader(group).expect("led")).collect::<Vec<_>>();
    let before = leaders(&house);
    let place = (NodeId(1), CoreId(1));
    let concerns = |(group, (node, _)): (&GroupId, &(NodeId, Term))| (*node, core_of(*group, 2)) == place;
    let concerned: Vec<bool> = groups.iter().zip(&before).map(concerns).collect();
    assert!(concerned.contains(&true) && concerned.contains(&false));

    begin(&mut house, place);
    let mut answers = Vec::new();
    let until = house.now.after(lasts);
    while house.now < until {
        answers.extend(groups.iter().zip(&before).map(|(&group, (node, _))| house.propose(*node, group)));
        house.pass(Duration::from_millis(10));
    }
    let during = leaders(&house);
    for ((before, during), concerned) in before.iter().zip(&during).zip(&concerned) {
        assert_eq!((before.0 != during.0, before.1 != during.1), (*concerned, *concerned), "{before:?} {during:?}");
    }
    for (answer, concerned) in answers.iter().zip(&concerned) {
        let answer = answer.try_recv().expect("no proposal waits for long");
        assert_eq!(answer.err(), concerned.then_some(ProposeError::Unknown(Unknown::LeaderChanged)));
    }

    end(&mut house);
    house.pass(Duration::from_secs(1));
    assert_eq!(leaders(&house), during, "the recovered core deposes no leader");
    for &group in &groups {
        let commits =
            [1, 2, 3].map(|n| house.cores[&(NodeId(n), core_of(group, 2))].0.replica(group).map(Raft::commit));
        assert_eq!(commits, [commits[0]; 3], "{group}");
    }
}

#[test]
fn a_stalled_disk_deposes_only_the_leaders_on_its_core() {
    // Twice the longest election time-out.
    let lasts = Duration::from_millis(400);
    only_its_leaders_go(|house, place| house.stalled = Some(place), lasts, House::go_on);
}

/// The core's heartbeats still arrive through the first core. They must not hide that its messages are not arriving.
#[test]
fn a_core_that_receives_no_messages_loses_leadership() {
    // Three times the longest election time-out. A leader that commits nothing steps down after four.
    let lasts = Duration::from_millis(600);
    let end = |house: &mut House| {
        let place = house.deaf.take().expect("a core is deaf");
        for (link, bytes) in std::mem::take(&mut house.unheard) {
            house.input(place, Input::Bytes { link, bytes: &bytes });
        }
    };
    only_its_leaders_go(|house, place| house.deaf = Some(place), lasts, end);
}

/// Each core of a peer dials the first core of every node to learn its number of cores. One of the peer's cores dials
/// once more, for the heartbeats.
#[test]
fn all_cores_of_all_peers_are_accepted_but_unidentified_connections_are_limited() {
    let (peers, cores) = (2..=9, 32);
    let mut rig = Rig::new(CoreConfig { peers: peers.clone().map(NodeId).collect(), ..config() });
    for node in peers {
        let purposes = (0..cores).map(|core| (core, Purpose::Messages)).chain([(0, Purpose::Heartbeats)]);
        for (core, purpose) in purposes {
            let hello = Hello {
                node: NodeId(node),
                core: CoreId(core),
                cores,
                store: StoreId(node.into()),
                ..introduction(purpose)
            };
            let link = rig.accept();
            rig.bytes(link, &frame(FrameKind::Hello, &[], |body| hello.write(body)));
        }
    }
    assert_eq!(rig.closed, []);
    let strangers: Vec<_> = (0..300).map(|_| rig.accept()).collect();
    rig.settle();
    assert_eq!(rig.closed, strangers[256..]);
}
