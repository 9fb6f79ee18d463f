//! How a node reports unhealthy members.

use crate::support::single_group::{GROUP, counters, create_group};
use raftyard::NodeId;
use raftyard_testkit::cluster::Cluster;
use raftyard_testkit::{eventually, wait_until};

#[test]
fn leader_reports_which_member_is_down_and_for_how_long() {
    let mut cluster = counters(3).with_stable_leaders().started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let unhealthy = |cluster: &Cluster| cluster.node(leader).unhealthy_groups().wait().expect("the node is running");
    wait_until("all groups to be healthy", || unhealthy(&cluster).is_empty());
    let stopped = leader % 3 + 1;
    cluster.stop(stopped);

    let report = eventually("a report of the stopped member", || {
        unhealthy(&cluster).into_iter().find(|status| status.down_replicas().next().is_some())
    });
    assert_eq!(report.group, GROUP);
    let down: Vec<_> = report.down_replicas().map(|peer| peer.node).collect();
    let unreachable: Vec<_> = report.unreachable().map(|peer| peer.node).collect();
    assert_eq!((down, unreachable), (vec![NodeId(stopped)], vec![NodeId(stopped)]));
    let peers = |cluster: &Cluster| cluster.group(leader, GROUP).status().wait().expect("the group exists").peers;
    let before = report.down_replicas().next().and_then(|peer| peer.down_for).expect("down");
    assert!(
        before >= cluster.config(leader).election_timeout_max,
        "expected at least one election timeout: {before:?}"
    );
    wait_until("a longer downtime", || peers(&cluster).iter().any(|peer| peer.down_for > Some(before)));

    cluster.start(stopped);
    wait_until("all groups to be healthy", || unhealthy(&cluster).is_empty());
    let statuses = cluster.node(stopped).statuses().wait().expect("the node is running");
    assert_eq!(statuses.iter().map(|status| (status.group, status.peers.len())).collect::<Vec<_>>(), [(GROUP, 0)]);
}
