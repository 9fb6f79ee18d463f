//! Publishing configurations and subscribing to them.

use raftyard::beacon::{Configuration, PublishError, Role};
use raftyard_testkit::beacons::BeaconCluster;

#[test]
fn every_member_knows_the_leader_and_receives_its_publications() {
    let cluster = BeaconCluster::start(3);
    let leader = cluster.leader();
    assert_eq!((Role::Leader as i32, Role::Candidate as i32, Role::Follower as i32), (0, 1, 2));
    let mut subscriptions: Vec<_> = (0..3).map(|index| cluster.beacon(index).subscribe()).collect();
    let stamps: Vec<_> = (1..=3)
        .map(|number| cluster.beacon(leader).publish(format!("number: {number}\n")).wait().expect("published"))
        .collect();
    assert!(stamps.is_sorted() && stamps[2].version.get() == stamps[0].version.get() + 2);
    for subscription in &mut subscriptions {
        let mut last: Option<Configuration> = None;
        while last.as_ref().is_none_or(|last| last.stamp < stamps[2]) {
            let next = subscription.wait().expect("the member is running");
            assert!(last.is_none_or(|last| last.stamp < next.stamp), "each once, in order");
            last = Some(next);
        }
        assert_eq!(last.expect("a configuration was received").bytes, "number: 3\n");
        assert_eq!(subscription.missed(), 0);
    }
    let follower = (leader + 1) % 3;
    let rejected = cluster.beacon(follower).publish("x").wait().expect_err("the member is a follower");
    assert_eq!(rejected, PublishError::NotLeader { leader_url: Some(cluster.address(leader)) });
    let late = cluster.beacon(follower).subscribe().wait().expect("the current configuration");
    assert_eq!((late.stamp, &late.bytes[..]), (stamps[2], &b"number: 3\n"[..]));
}
