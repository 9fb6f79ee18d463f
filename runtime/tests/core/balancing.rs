//! Leader balancing: leadership returns to the preferred nodes gradually, and only after they have been healthy for a
//! while.

use crate::house::House;
use bytes::Bytes;
use raftyard_raft::{GroupId, MemberChange, NodeId, ReplicaId, Term};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::CoreStatus;
use raftyard_runtime::mail::{Mail, NotProposed, ProposeError};
use std::collections::BTreeMap;
use std::time::Duration;

const GROUPS: u64 = 600;
/// How long a node must be in contact, and a leader must have led, before a transfer: five election timeouts.
const WELL_AFTER: Duration = Duration::from_secs(1);

fn leaders(house: &House) -> BTreeMap<u64, NodeId> {
    let leaders = (1..=GROUPS).filter_map(|group| Some((group, house.leader(GroupId(group))?.0)));
    leaders.collect()
}

/// The number of groups whose leader differs from `before`.
fn changed(house: &House, before: &BTreeMap<u64, NodeId>) -> usize {
    leaders(house).iter().filter(|(group, node)| before[*group] != **node).count()
}

fn led_by(house: &House, node: u64) -> usize {
    leaders(house).values().filter(|leader| leader.0 == node).count()
}

fn founded(handovers_per_second: u32) -> House {
    let mut house = House::new(3, handovers_per_second);
    (1..=GROUPS).map(GroupId).for_each(|group| house.create(group));
    house.pass(Duration::from_millis(500));
    assert_eq!(leaders(&house).len() as u64, GROUPS);
    house
}

/// Returns the status of each core of a node.
fn statuses(house: &mut House, node: NodeId) -> Vec<CoreStatus> {
    let places: Vec<_> = house.cores.keys().copied().filter(|place| place.0 == node).collect();
    let told = places.into_iter().map(|place| {
        let (reply, answer) = oneshot::channel();
        house.input(place, Input::Mail(Mail::Load { reply }));
        house.pass(Duration::from_millis(1));
        answer.try_recv().expect("the reply arrives in the same turn").expect("told").remove(0)
    });
    told.collect()
}

#[test]
fn a_restarted_node_gradually_regains_the_groups_that_it_led() {
    let mut house = founded(50);
    let before = leaders(&house);
    house.kill(NodeId(1));
    house.pass(Duration::from_secs(2));
    assert_eq!(leaders(&house).len() as u64, GROUPS, "the others took over");
    let for_others = |house: &mut House| -> usize {
        [2, 3].iter().flat_map(|&node| statuses(house, NodeId(node))).map(|status| status.leads_for_others).sum()
    };
    let astray = for_others(&mut house);
    assert_eq!(astray, before.values().filter(|node| node.0 == 1).count());
    house.start(NodeId(1));
    house.pass(WELL_AFTER - Duration::from_millis(50));
    assert_eq!(led_by(&house, 1), 0, "the node has not been healthy for long enough");
    house.pass(Duration::from_millis(1_050));
    let soon = led_by(&house, 1);
    // Two nodes with two cores each transfer fifty groups per second and core.
    assert!((50..=220).contains(&soon), "{soon} came back in a second");
    house.pass(Duration::from_secs(2));
    assert_eq!(changed(&house, &before), 0);
    assert_eq!(for_others(&mut house), 0);
    let leads: usize = [1, 2, 3].iter().flat_map(|&n| statuses(&mut house, NodeId(n))).map(|status| status.leads).sum();
    assert_eq!(leads as u64, GROUPS);
}

#[test]
fn a_flapping_node_waits_longer_for_its_groups_each_time() {
    let mut house = founded(1_000);
    house.pass(WELL_AFTER);
    let all = led_by(&house, 1);
    for waits in [WELL_AFTER, Duration::from_secs(60), Duration::from_secs(120)] {
        house.kill(NodeId(1));
        house.pass(Duration::from_millis(500));
        house.start(NodeId(1));
        // Subtract the time that the node was down and needed to reconnect.
        house.pass(waits - Duration::from_millis(600));
        assert_eq!(led_by(&house, 1), 0, "it waits for {waits:?}");
        house.pass(Duration::from_secs(2));
        assert_eq!(led_by(&house, 1), all, "it has waited for {waits:?}");
    }
}

#[test]
fn the_groups_of_a_node_that_stays_down_are_spread_over_the_other_nodes() {
    let mut house = founded(1_000);
    house.kill(NodeId(2));
    house.pass(Duration::from_secs(1));
    let elected = leaders(&house);
    house.pass(Duration::from_secs(5));
    assert_eq!(changed(&house, &elected), 0, "it may be back soon");
    // Node 1 leads all groups until node 3 is healthy again.
    house.kill(NodeId(3));
    house.start(NodeId(3));
    house.pass(Duration::from_secs(5));
    let own = led_by(&house, 3) as u64;
    assert!((GROUPS * 3 / 10..GROUPS * 4 / 10).contains(&own), "node 3 leads {own}");
    house.pass(Duration::from_secs(30));
    let share = led_by(&house, 3) as u64;
    assert!((GROUPS * 4 / 10..GROUPS * 6 / 10).contains(&share), "node 3 leads {share}");
}

#[test]
fn leaders_do_not_move_if_balancing_is_disabled() {
    let mut house = founded(0);
    house.kill(NodeId(1));
    house.pass(Duration::from_secs(1));
    let elected = leaders(&house);
    house.start(NodeId(1));
    house.pass(Duration::from_secs(5));
    assert_eq!(changed(&house, &elected), 0);
}

#[test]
fn the_preferred_leader_persists_across_restarts() {
    let mut house = House::new(3, 50);
    let group = GroupId(1);
    house.create(group);
    house.pass(Duration::from_millis(500));
    let (node, _) = house.leader(group).expect("somebody leads");
    let named = NodeId(node.0 % 3 + 1);
    let changes = vec![MemberChange::PreferLeader(ReplicaId(named.0))];
    let (reply, changed) = oneshot::channel();
    let mail = Mail::ChangeMembership { group, changes, context: Bytes::new(), reply };
    house.input((node, core_of(group, 2)), Input::Mail(mail));
    house.pass(WELL_AFTER + Duration::from_millis(100));
    assert!(changed.try_recv().expect("answered").is_ok());
    assert_eq!(house.leader(group).map(|(leader, _)| leader), Some(named));
    // The preference is not set again after the restart.
    (1..=3).for_each(|node| house.kill(NodeId(node)));
    [node.0, 6 - node.0 - named.0, named.0].into_iter().for_each(|node| {
        house.start(NodeId(node));
        house.pass(Duration::from_secs(1));
    });
    assert_ne!(house.leader(group).map(|(leader, _)| leader), Some(named), "the others did not wait for it");
    house.pass(WELL_AFTER + Duration::from_millis(100));
    assert_eq!(house.leader(group).map(|(leader, _)| leader), Some(named));
}

#[test]
fn a_busy_group_is_transferred_after_a_delay_despite_its_proposals() {
    let mut house = House::new(3, 50);
    let group = GroupId(1);
    house.create(group);
    house.pass(Duration::from_millis(500));
    let (first, _) = house.leader(group).expect("somebody leads");
    let to = NodeId(first.0 % 3 + 1);
    house.transfer(first, group, to);
    house.pass(Duration::from_millis(5));
    let began = house.now;
    loop {
        let answer = house.propose(to, group);
        house.pass(Duration::from_millis(1));
        match answer.try_recv().expect("answered") {
            Ok(_) => assert!(house.now.since(began) < WELL_AFTER * 7, "it is never handed over"),
            Err(refused) => {
                assert_eq!(refused, ProposeError::NotProposed(NotProposed::NotLeader { leader: Some(first) }));
                break;
            }
        }
    }
    assert!(house.now.since(began) > WELL_AFTER * 5);
    assert_eq!(house.leader(group).map(|(leader, _)| leader), Some(first));
}

#[test]
fn a_proposal_during_a_transfer_learns_the_new_leader() {
    let mut house = House::new(3, 0);
    let group = GroupId(1);
    house.create(group);
    house.pass(Duration::from_millis(500));
    let (node, _) = house.leader(group).expect("somebody leads");
    let before = house.propose(node, group);
    let to = NodeId(node.0 % 3 + 1);
    let transferred = house.transfer(node, group, to);
    let amid = house.propose(node, group);
    house.pass(Duration::from_millis(1));
    assert_eq!(transferred.try_recv(), Ok(Ok(())));
    assert!(before.try_recv().expect("answered").is_ok(), "the next leader commits it");
    let refused = ProposeError::NotProposed(NotProposed::NotLeader { leader: Some(to) });
    assert_eq!(amid.try_recv(), Ok(Err(refused)));
    // The target of the transfer is down, so the current leader continues.
    house.kill(to);
    let third = NodeId(6 - node.0 - to.0);
    house.pass(Duration::from_secs(1));
    let (leader, _) = house.leader(group).expect("two are a majority");
    assert!(leader == node || leader == third);
    let place = (leader, core_of(group, 2));
    house.transfer(leader, group, to);
    let answer = house.propose(leader, group);
    house.pass(Duration::from_millis(150));
    assert!(answer.try_recv().is_err() && !house.cores[&place].0.has_work(), "it waits, and costs nothing");
    house.pass(Duration::from_millis(100));
    assert!(answer.try_recv().expect("answered").is_ok());
}

#[test]
fn balancing_reverts_a_manual_transfer_only_after_a_delay() {
    let mut house = founded(50);
    let group = GroupId(1);
    let (node, term) = house.leader(group).expect("somebody leads");
    let to = NodeId(node.0 % 3 + 1);
    house.transfer(node, group, to);
    house.pass(WELL_AFTER - Duration::from_millis(50));
    assert_eq!(house.leader(group), Some((to, Term(term.0 + 1))));
    house.pass(Duration::from_millis(100));
    assert_eq!(house.leader(group), Some((node, Term(term.0 + 2))));
}
