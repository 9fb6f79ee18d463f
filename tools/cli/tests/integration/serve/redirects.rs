//! Redirects from a node that has no replica of a group.

use crate::serve::harness::{Cluster, send_to};
use raftyard_testkit::{eventually, wait_until};

#[test]
fn a_node_without_a_replica_redirects_to_a_live_replica_when_the_leader_is_gone() {
    let mut cluster = Cluster::new();
    cluster.flags.fill(["--replicas", "2", "--groups", "1"].map(str::to_owned).into());
    (0..3).for_each(|index| cluster.start_node(index));
    let addresses = cluster.addresses.clone();
    let send = |index: usize, requests: &str| send_to(addresses[index], requests);
    let (leader, follower) = eventually("one node leads and one has no replica", || {
        let leader = (0..3).find(|index| send(*index, "SET k 1\r\n") == "+OK\r\n");
        let follower = (0..3)
            .find(|index| Some(*index) != leader && send(*index, "READONLY\r\nGET k\r\n").ends_with("$1\r\n1\r\n"));
        leader.zip(follower)
    });
    cluster.kill(leader);
    for request in ["SET k 2\r\n", "GET k\r\n"] {
        wait_until("the client is sent to the remaining replica", || {
            let reply = send(3 - leader - follower, request);
            assert!(!reply.contains("no such group"), "{reply}");
            reply.starts_with("-MOVED") && reply.trim_end().ends_with(&addresses[follower].to_string())
        });
    }
}
