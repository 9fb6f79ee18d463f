//! How a node reports unhealthy members.

use crate::cluster::{Cluster, GROUP, eventually};
use raftyard::NodeId;
use std::time::Duration;

#[test]
fn leader_reports_which_member_is_down_and_for_how_long() {
    let mut cluster = Cluster::new(3, false);
    cluster.create(3);
    let leader = cluster.leader();
    let unhealthy = |cluster: &Cluster| cluster.nodes[&NodeId(leader)].unhealthy_groups().wait().expect("it runs");
    eventually("node without complaints", || unhealthy(&cluster).is_empty().then_some(()));
    let away = leader % 3 + 1;
    cluster.nodes.remove(&NodeId(away)).expect("it runs").shutdown().expect("no core was lost");

    let told = eventually("complaint", || {
        unhealthy(&cluster).into_iter().find(|status| status.down_replicas().next().is_some())
    });
    assert_eq!(told.group, GROUP);
    let down: Vec<_> = told.down_replicas().map(|peer| peer.node).collect();
    let unreachable: Vec<_> = told.unreachable().map(|peer| peer.node).collect();
    assert_eq!((down, unreachable), (vec![NodeId(away)], vec![NodeId(away)]));
    let for_long = |cluster: &Cluster| cluster.group(leader).status().wait().expect("here").peers;
    let before = told.down_replicas().next().and_then(|peer| peer.down_for).expect("down");
    assert!(before >= Duration::from_millis(800), "an election time-out at least: {before:?}");
    eventually("longer time", || for_long(&cluster).iter().any(|peer| peer.down_for > Some(before)).then_some(()));

    cluster.open(NodeId(away));
    eventually("node without complaints", || unhealthy(&cluster).is_empty().then_some(()));
    let statuses = cluster.nodes[&NodeId(away)].statuses().wait().expect("it runs");
    assert_eq!(statuses.iter().map(|status| (status.group, status.peers.len())).collect::<Vec<_>>(), [(GROUP, 0)]);
}
