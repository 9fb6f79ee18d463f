//! Changes of the member list.

use raftyard_testkit::beacons::{BeaconCluster, member_id};
use raftyard_testkit::wait_until;

#[test]
fn new_member_can_vote_after_a_removed_member_responded_at_its_address() {
    let mut cluster = BeaconCluster::start(2);
    cluster.leader();
    for config in &mut cluster.configs {
        let address = config.members.remove(&member_id(1)).expect("a member");
        config.members.insert(member_id(2), address);
    }
    let restart = |cluster: &mut BeaconCluster, index: usize| {
        cluster.beacons[index].take().expect("the member is running").shutdown().expect("a clean shutdown");
        cluster.restart(index);
    };

    // Member 1 now calls the address of member 3, at which member 2 still runs.
    restart(&mut cluster, 0);
    wait_until("the removed member is rejected", || {
        cluster.beacon(0).status().refused.contains_key("response from a removed member")
    });

    cluster.configs[1].id = member_id(2);
    cluster.configs[1].data_dir.set_file_name("new");
    restart(&mut cluster, 1);
    wait_until("the new member is admitted", || cluster.beacon(1).status().trouble.is_none());
    // An election needs the votes of both members.
    cluster.leader();
}
