//! Members that stop, hang, lose their data or cannot write it.

use raftyard::beacon::{Client, MemberProblem, PublishError, Role};
use raftyard_testkit::beacons::BeaconCluster;
use raftyard_testkit::wait_until;
use std::time::Duration;

#[test]
fn configuration_survives_shutdown_of_the_leader() {
    let mut cluster = BeaconCluster::start(3);
    let old = cluster.leader();
    let stamp = cluster.beacon(old).publish("kept: yes\n").wait().expect("published");
    let mut subscription = cluster.beacon(old).subscribe();
    cluster.beacons[old].take().expect("the member is running").shutdown().expect("the shutdown is clean");
    while subscription.wait().is_some() {}
    let new = cluster.leader();
    let configuration = cluster.beacon(new).status().configuration;
    assert_eq!((configuration.stamp.version, &configuration.bytes[..]), (stamp.version, &b"kept: yes\n"[..]));
    assert!(configuration.stamp > stamp);
    // The old leader restarts from its stored state and becomes a follower.
    cluster.restart(old);
    assert_eq!(cluster.leader(), new, "the leader is not deposed");
}

#[test]
fn leader_without_a_majority_confirms_nothing_and_steps_down() {
    let mut cluster = BeaconCluster::start_with(3, |config| config.publish_timeout = Duration::from_secs(30));
    let leader = cluster.leader();
    for index in (0..3).filter(|index| *index != leader) {
        drop(cluster.beacons[index].take());
    }
    let unknown = cluster.beacon(leader).publish("lonely: yes\n").wait().expect_err("no majority has it");
    assert!(matches!(unknown, PublishError::Unknown { .. } | PublishError::NotLeader { .. }), "{unknown}");
    wait_until("the leader to step down", || cluster.beacon(leader).role() != Role::Leader);
    assert_eq!(cluster.beacon(leader).leader_url(), None);
}

#[test]
fn member_with_a_wiped_directory_is_notified_and_excluded_from_the_quorum() {
    let mut cluster = BeaconCluster::start(3);
    let leader = cluster.leader();
    let wiped = (leader + 1) % 3;
    drop(cluster.beacons[wiped].take());
    std::fs::remove_dir_all(&cluster.configs[wiped].data_dir).expect("the directory is unused");
    cluster.restart(wiped);
    wait_until("a warning", || matches!(cluster.beacon(wiped).status().trouble, Some(MemberProblem::Forgetful { .. })));
    cluster.leader();
    drop(cluster.beacons[(leader + 2) % 3].take());
    wait_until("the leader has no majority", || cluster.beacon(leader).role() != Role::Leader);
}

#[test]
fn member_stops_and_reports_the_cause_when_a_write_fails() {
    let mut cluster = BeaconCluster::start(1);
    cluster.leader();
    let beacon = cluster.beacon(0);
    std::fs::remove_dir_all(&cluster.configs[0].data_dir).expect("the directory can be removed");
    assert_eq!(beacon.publish("x: 1\n").wait(), Err(PublishError::Lost), "it confirms nothing that is not durable");
    wait_until("the shutdown is clean", || beacon.has_ended());
    assert_eq!(beacon.publish("x: 2\n").wait(), Err(PublishError::Ended));
    assert_eq!(beacon.role(), Role::Follower, "it is no longer the leader");
    let lost = cluster.beacons[0].take().expect("it exists").shutdown().expect_err("its disk failed").to_string();
    assert!(lost.contains("state.new") && lost.contains("member 1"), "{lost}");
}

#[test]
fn hung_member_does_not_block_publishing_and_catches_up_later() {
    let mut cluster = BeaconCluster::start(3);
    let leader = cluster.leader();
    let hung = (leader + 1) % 3;
    drop(cluster.beacons[hung].take());
    // This listener accepts a connection but never replies.
    let listener = std::net::TcpListener::bind(cluster.address(hung)).expect("its port is free");
    let acceptor = std::thread::spawn(move || listener.accept().map(|(connection, _)| (listener, connection)));
    let first = cluster.beacon(leader).publish("x: 1\n").wait().expect("two of three are enough");
    let held = acceptor.join().expect("the thread does not panic").expect("the others call it");
    let second = cluster.beacon(leader).publish("x: 2\n").wait().expect("two members are still enough");
    assert!(first < second);
    drop(held);
    cluster.restart(hung);
    wait_until("the member to catch up", || cluster.beacon(hung).status().configuration.stamp >= second);
}

#[test]
fn connection_flood_does_not_disrupt_the_members() {
    let cluster = BeaconCluster::start(3);
    let leader = cluster.leader();
    let flood: Vec<_> = (0..400).map(|_| std::net::TcpStream::connect(cluster.address(leader))).collect();
    cluster.beacon(leader).publish("x: 1\n").wait().expect("the members' connections are open");
    drop(flood);
    wait_until("connections are accepted again", || {
        Client::new(&cluster.address(leader), None).is_ok_and(|mut c| c.status().is_ok())
    });
}
