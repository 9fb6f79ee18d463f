//! Forcing a new membership after a group has lost its majority.

use crate::support::single_group::{GROUP, counters, create_group};
use raftyard::ReplicaId;
use raftyard::entries::LogIndex;
use raftyard::requests::MemberChange;
use raftyard_testkit::cluster::member;
use raftyard_testkit::{eventually, wait_until};

/// The survivor's log may contain an earlier membership change that it applies only after it becomes leader again.
#[test]
fn forced_membership_returns_the_index_of_its_own_entry() {
    let mut cluster = counters(3).started();
    create_group(&cluster, 3);
    let demoted = eventually("a change of members", || {
        let group = cluster.group(cluster.leader(GROUP), GROUP);
        group.change_membership(vec![MemberChange::Demote(ReplicaId(3))], "").wait().ok()
    });
    // Each call waits for a leader and applies one more command.
    let mut leader = cluster.leader(GROUP);
    for _ in 1..10 {
        leader = cluster.leader(GROUP);
    }
    let last = cluster.group(leader, GROUP).status().wait().expect("the group exists").last_index;
    let last_of_survivor = || cluster.group(1, GROUP).status().wait().map_or(LogIndex(0), |status| status.last_index);
    wait_until("the same log", || last_of_survivor() >= last);
    cluster.stop_all();
    cluster.start(1);
    let survivor = cluster.group(1, GROUP);
    let forced = eventually("a forced membership", || survivor.force_membership(Vec::new()).wait().ok());
    let status = survivor.status().wait().expect("the group exists");
    assert_eq!(status.configuration.members(), [member(1)]);
    assert_eq!(status.configuration_index, forced.index);
    assert!(forced.index > demoted.index);
}

#[test]
fn force_membership_recovers_from_a_lost_majority() {
    let mut cluster = counters(3).started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let survivor = cluster.group(1, GROUP);
    eventually("the same log everywhere", || {
        let last = cluster.group(leader, GROUP).status().wait().ok()?.last_index;
        (survivor.status().wait().ok()?.last_index == last).then_some(())
    });
    let rejected = cluster.group(leader, GROUP).force_membership(Vec::new()).wait();
    assert!(rejected.is_err(), "a majority is there");
    cluster.stop(2);
    cluster.stop(3);
    eventually("a forced membership", || survivor.force_membership(Vec::new()).wait().ok());
    assert_eq!(cluster.leader(GROUP), 1);
    let status = survivor.status().wait().expect("the group exists");
    assert_eq!(status.configuration.voters().collect::<Vec<_>>(), [member(1)]);
}
