//! Elections and leadership transfers.

use crate::support::echo::{echo_cluster, group_on};
use crate::support::single_group::{GROUP, counters, create_group};
use raftyard::errors::{ControlError, Unavailable};
use raftyard::{GroupId, NodeId};
use std::time::Duration;

#[test]
fn leadership_transfers_to_the_requested_node() {
    let cluster = counters(3).with_stable_leaders().started();
    create_group(&cluster, 3);
    for round in 0..6 {
        let leader = cluster.leader(GROUP);
        let to = leader % 3 + 1;
        assert_eq!(
            cluster.group(leader, GROUP).transfer_leadership(NodeId(leader)).wait(),
            Err(ControlError::AlreadyLeads)
        );
        assert_eq!(
            cluster.group(leader, GROUP).transfer_leadership(NodeId(9)).wait(),
            Err(ControlError::TargetNotVoter(NodeId(9)))
        );
        cluster
            .group(leader, GROUP)
            .transfer_leadership(NodeId(to))
            .wait()
            .unwrap_or_else(|e| panic!("round {round}: {e}"));
        assert_eq!(cluster.leader(GROUP), to);
        let error = cluster
            .group(leader, GROUP)
            .transfer_leadership(NodeId(to))
            .wait()
            .expect_err("the node is no longer the leader");
        assert_eq!(error, ControlError::NotLeader { leader: Some(NodeId(to)) });
    }
}

#[test]
fn duplicate_leadership_transfers_both_succeed() {
    let cluster = counters(3).with_stable_leaders().started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let (group, to) = (cluster.group(leader, GROUP), NodeId(leader % 3 + 1));
    let asked = [group.transfer_leadership(to), group.transfer_leadership(to)];
    assert_eq!(asked.map(|result| result.wait()), [Ok(()), Ok(())]);
}

#[test]
fn wait_for_leader_returns_the_leader_or_none_on_timeout() {
    let cluster = echo_cluster(3);
    let node = cluster.open(1).expect("the node starts");
    node.create_group(group_on(1, 1)).wait().expect("created");
    node.create_group(group_on(2, 3)).wait().expect("created");
    let wait = |group, within| node.group(GroupId(group)).wait_for_leader(Duration::from_millis(within));
    assert_eq!(wait(1, 60_000), Ok(Some(NodeId(1))));
    assert_eq!(wait(2, 100), Ok(None), "two of its three members are missing");
    assert_eq!(wait(3, 60_000), Err(Unavailable::NoSuchGroup));
}
