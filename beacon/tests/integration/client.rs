//! The client of the operator service.

use raftyard::beacon::Client;
use raftyard_testkit::beacons::{BeaconCluster, member_id};
use raftyard_testkit::free_address;

#[test]
fn client_follows_redirects_and_names_an_unreachable_member() {
    let cluster = BeaconCluster::start(3);
    let leader = cluster.leader();
    let follower = cluster.address((leader + 1) % 3);
    let mut client = Client::new(&follower, None).expect("an address");
    let stamp = client.publish("a: 1\n").expect("published at the leader");
    let status = client.status().expect("a response");
    assert_eq!((status.role, status.stamp, status.leader), ("leader", stamp, Some(member_id(leader).to_string())));
    let unused = free_address().to_string();
    let error =
        Client::new(&unused, None).expect("an address").status().expect_err("nothing listens there").to_string();
    assert!(error.contains(&unused) && error.contains("refused"), "{error}");
}
