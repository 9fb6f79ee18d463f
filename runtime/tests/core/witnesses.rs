//! Witnesses: leadership in groups that have them, and the conversion of a witness into an ordinary member.

use crate::house::House;
use crate::rig::{Rig, config};
use crate::snapshots::{Leader, begin, introduced};
use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId, Term};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::{GroupConfig, GroupOptions};
use raftyard_runtime::mail::Mail;
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
/// The longest election time-out.
const TIMEOUT: Duration = Duration::from_millis(100);

fn witness() -> GroupOptions {
    let mut options = GroupOptions::default();
    options.witness = true;
    options
}

fn restart(house: &mut House, node: u64, options: GroupOptions) {
    house.kill(NodeId(node));
    house.options.insert(NodeId(node), options);
    house.start(NodeId(node));
}

/// A group on all nodes, which is about to elect its first leader.
fn house(nodes: u64, witnesses: &[u64], preferred: u64) -> House {
    let mut house = House::configured(nodes, 50, (TIMEOUT / 10, TIMEOUT / 2), |config| config.handover_pause = TIMEOUT);
    witnesses.iter().for_each(|&node| restart(&mut house, node, witness()));
    let members = (1..=nodes).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) });
    let configuration = Configuration::new(members.collect()).expect("distinct nodes");
    let config = GroupConfig { group: GROUP, configuration, preferred_leader: Some(NodeId(preferred)) };
    for node in (1..=nodes).map(NodeId) {
        let mail = Mail::CreateGroup { config: config.clone(), reply: oneshot::channel().0 };
        house.input(house.place_of(node, GROUP), Input::Mail(mail));
    }
    house
}

fn leader(house: &House) -> (NodeId, Term) {
    house.leader(GROUP).expect("somebody leads")
}

/// Such a group's heartbeats are never coalesced, so there is no agreement that could name the witness.
#[test]
fn a_group_that_is_never_idle_is_not_handed_to_its_witness() {
    let mut house = house(3, &[3], 3);
    let mut write = |timeouts: u32| {
        for _ in 0..(TIMEOUT * timeouts).as_millis() {
            if let Some((node, _)) = house.leader(GROUP) {
                house.propose(node, GROUP);
            }
            house.pass(Duration::from_millis(1));
        }
        leader(&house)
    };
    // A busy group is transferred after thirty timeouts. It may move once to the other member with data.
    let settled = write(35);
    assert_eq!(write(35), settled);
}

#[test]
fn two_witnesses_do_not_hand_a_group_to_each_other() {
    let mut house = house(5, &[1, 2], 3);
    house.pass(TIMEOUT * 2);
    // Followers connect to each other when one of them first campaigns.
    for node in [4, 5, 3].map(NodeId) {
        house.transfer(leader(&house).0, GROUP, node);
        house.pass(TIMEOUT * 2);
    }
    // A witness's choice of successor depends on the time.
    for _ in 0..8 {
        let (node, term) = leader(&house);
        house.transfer(node, GROUP, NodeId(1));
        for _ in 0..TIMEOUT.as_millis() {
            house.pass(Duration::from_millis(1));
            let newest = house.cores.values().filter_map(|(core, _)| Some(core.replica(GROUP)?.term())).max();
            assert!(newest <= Some(Term(term.0 + 2)), "from {term} to {newest:?}");
        }
        let (next, next_term) = leader(&house);
        assert!(next > NodeId(2) && next_term > term, "{next} leads in {next_term}");
    }
}

#[test]
fn a_preferred_leader_takes_over_once_it_is_no_longer_a_witness() {
    let mut house = house(3, &[3], 3);
    house.pass(TIMEOUT * 15);
    let before = leader(&house);
    restart(&mut house, 3, witness());
    house.pass(TIMEOUT * 15);
    assert_eq!(leader(&house), before);
    restart(&mut house, 3, GroupOptions::default());
    house.pass(TIMEOUT * 15);
    assert_eq!(leader(&house).0, NodeId(3));
}

/// The power fails after a snapshot's membership is recorded, but before the log is reset to the snapshot. An in-memory
/// state machine must not mistake that record for a snapshot of its state.
#[test]
fn a_witness_that_crashed_during_a_snapshot_gets_the_data_after_conversion() {
    for joins in [false, true] {
        let mut rig = Rig::new(config());
        rig.restart_with(witness());
        if joins { rig.join_group(1, 1) } else { rig.create_group_with(1, &[1, 2]) }.expect("a new replica");
        let link = introduced(&mut rig, Purpose::Snapshots);
        rig.hold_disk = true;
        rig.bytes(link, &begin(ReplicaId(1)));
        rig.finish_io();
        rig.hold_disk = false;
        rig.restart_with(GroupOptions::default());
        if rig.status(1).expect("it is there").failure.is_some() {
            assert_eq!(rig.restart_group(1), Some(Ok(())), "joins: {joins}");
        }
        Leader::new(&mut rig).send(&mut rig);
        rig.restart();
        assert_eq!(rig.applied(1), ["one", "two", "three"]);
    }
}
