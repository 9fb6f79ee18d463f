//! Nodes that announce their addresses through the beacon.

use raftyard::NodeId;
use raftyard::beacon::Directory;
use raftyard_testkit::beacons::BeaconCluster;
use raftyard_testkit::wait_until;
use std::sync::Arc;
use std::time::Duration;

#[test]
fn announcing_a_node_address_never_reverts_a_publication() {
    let mut cluster = BeaconCluster::start(1);
    cluster.leader();
    let beacon = Arc::new(cluster.beacons[0].take().expect("the member is running"));
    let location = "127.0.0.1:7100 cores=2".parse().expect("a valid location");
    let nodes = [NodeId(1), NodeId(2)].into();
    let directory = Directory::join(&beacon, None, NodeId(1), location, nodes).expect("a thread");
    let now = || String::from_utf8(beacon.status().configuration.bytes.to_vec()).expect("text");
    for number in 1..=300 {
        // Publish as an operator would, without the lines that list the nodes.
        beacon.publish(format!("number: {number}\n")).wait().expect("published");
        std::thread::sleep(Duration::from_millis(number % 7));
        assert!(now().contains(&format!("number: {number}\n")), "{number} was confirmed, and now it says {}", now());
    }
    wait_until("the address is announced", || now().contains("raftyard-1: \"127.0.0.1:7100 cores=2\"\n"));
    drop(directory);
}

#[test]
fn frequent_publications_do_not_postpone_the_announcement_of_a_node() {
    let mut cluster = BeaconCluster::start(1);
    cluster.leader();
    let beacon = Arc::new(cluster.beacons[0].take().expect("the member is running"));
    let location = "127.0.0.1:7100 cores=2".parse().expect("a valid location");
    // The node with the highest id waits longest before it announces itself.
    let _directory =
        Directory::join(&beacon, None, NodeId(9), location, (1..=9).map(NodeId).collect()).expect("a thread");
    let mut number = 0;
    wait_until("the address is announced", || {
        number += 1;
        beacon.publish(format!("number: {number}\n")).wait().expect("published");
        std::thread::sleep(Duration::from_millis(50));
        String::from_utf8_lossy(&beacon.status().configuration.bytes).contains("raftyard-9")
    });
}
