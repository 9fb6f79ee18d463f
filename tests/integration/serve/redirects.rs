//! Redirects from a node that has no replica of a group.

use crate::cluster::{Cluster, ask, eventually};
use std::net::TcpStream;

#[test]
fn a_node_without_a_replica_redirects_to_a_live_replica_when_the_leader_is_gone() {
    let mut cluster = Cluster::new();
    cluster.flags.fill(["--replicas", "2", "--groups", "1"].map(str::to_owned).into());
    (0..3).for_each(|place| cluster.spawn(place));
    let addresses = cluster.addresses.clone();
    let send = |place: usize, requests: &str| {
        TcpStream::connect(addresses[place]).map_or(String::new(), |socket| ask(socket, requests.as_bytes()))
    };
    let mut roles = None;
    eventually("one node leads and one has no replica", || {
        let leader = (0..3).find(|place| send(*place, "SET k 1\r\n") == "+OK\r\n");
        let follower = (0..3)
            .find(|place| Some(*place) != leader && send(*place, "READONLY\r\nGET k\r\n").ends_with("$1\r\n1\r\n"));
        roles = leader.zip(follower);
        roles.is_some()
    });
    let (leader, follower) = roles.unwrap();
    cluster.kill(leader);
    for request in ["SET k 2\r\n", "GET k\r\n"] {
        eventually("the client is sent to the remaining replica", || {
            let reply = send(3 - leader - follower, request);
            assert!(!reply.contains("no such group"), "{reply}");
            reply.starts_with("-MOVED") && reply.trim_end().ends_with(&addresses[follower].to_string())
        });
    }
}
