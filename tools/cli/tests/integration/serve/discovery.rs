//! Nodes that are configured only with the beacon's variables discover each other, and keep serving after one of them
//! changes its address.

use crate::program::PROGRAM;
use crate::serve::harness::{cluster_client, run, send_to};
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{free_addresses, free_ports_with_offsets, wait_until};
use redis::Commands;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

/// The offsets of a node's beacon port, client port and replication port from its beacon port.
const OFFSETS: [u16; 3] = [0, 1000, 11_000];

/// Builds a `raftyard serve` command that has only the beacon's variables.
fn node_command(beacon_ports: &[u16], index: usize) -> Command {
    let members: Vec<_> = (1..).zip(beacon_ports).map(|(id, port)| format!("{id}=127.0.0.1:{port}")).collect();
    let mut command = Command::new(PROGRAM);
    command.arg("serve").env("CLUSTER", members.join(",")).env("BROKER_ID", (index + 1).to_string());
    command.env("NODE_ADDRESS", format!("127.0.0.1:{}", beacon_ports[index]));
    command
}

#[test]
fn nodes_find_each_other_through_the_beacon_even_after_an_address_change() {
    let mut nodes = ProcessCluster::new();
    let ports = free_ports_with_offsets(3, &OFFSETS);
    (0..3).for_each(|index| nodes.spawn(index, node_command(&ports, index)));
    let first = SocketAddr::from((Ipv4Addr::LOCALHOST, ports[0] + OFFSETS[1]));
    wait_until("every slot has a leader", || send_to(first, "CLUSTER INFO\r\n").contains("cluster_state:ok"));
    let () = cluster_client(&[first]).expect("the nodes know their leaders").set("k", 1).expect("written");
    // The third node restarts on different ports, like a pod that restarts with a new address.
    nodes.kill(2);
    let moved = free_addresses(2);
    let address = format!("{}@{}", moved[0], moved[1].port());
    let mut command = node_command(&ports, 2);
    command.env("RAFTYARD_ADDRESS", &address);
    nodes.spawn(2, command);
    wait_until("the first node knows the new address", || send_to(first, "CLUSTER NODES\r\n").contains(&address));
    // Without the second node, the first node needs the third for every majority.
    nodes.kill(1);
    wait_until("the other two nodes serve", || {
        let client = cluster_client(&[first, moved[0]]);
        client.and_then(|mut client| client.set::<_, _, ()>("k", 2).and_then(|()| client.get("k"))) == Ok(2)
    });
}

#[test]
fn cluster_status_warns_about_a_beacon_without_a_majority_and_still_succeeds() {
    let ports: Vec<_> = free_addresses(3).iter().map(SocketAddr::port).collect();
    let (mut nodes, clients, replication) = (ProcessCluster::new(), free_addresses(3), free_addresses(3));
    for index in 0..3 {
        let mut command = node_command(&ports, index);
        command.env("RAFTYARD_ADDRESS", format!("{}@{}", clients[index], replication[index].port()));
        command.env("RAFTYARD_DATA_DIR", format!("data-{index}"));
        command.envs([("RAFTYARD_ADMIN", "off"), ("RAFTYARD_GROUPS", "2"), ("RAFTYARD_SEGMENT_BYTES", "1048576")]);
        nodes.spawn(index, command);
    }
    let target = clients[0].to_string();
    let wait_for_status = |description, expected, holds: fn(&str) -> bool| {
        wait_until(description, || {
            let (code, stdout, _) = run(&["cluster", "status", "--target", &target]);
            code == Some(expected) && holds(&stdout)
        });
    };
    wait_for_status("the beacon is healthy", 0, |text| !text.contains("beacon"));
    // Two nodes keep their groups but lose their votes in the beacon.
    for index in [1, 2] {
        nodes.kill(index);
        let beacon = nodes.dir().join(format!("data-{index}/beacon"));
        std::fs::remove_dir_all(beacon).expect("the node is stopped");
        nodes.restart(index);
    }
    wait_for_status("both problems are shown", 3, |text| {
        text.contains("warning: the beacon member on node 1: the beacon has no leader")
            && text.contains("warning: the beacon member on node 2: member 1 has recorded a different data directory")
    });
}
