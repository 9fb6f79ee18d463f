//! Changes of the member list.

use crate::cluster::{Cluster, eventually, id};
use raftyard::beacon::Beacon;

#[test]
fn new_member_can_vote_after_a_removed_member_responded_at_its_address() {
    let mut cluster = Cluster::start(2);
    cluster.leader();
    for config in &mut cluster.configs {
        let address = config.members.remove(&id(1)).expect("a member");
        config.members.insert(id(2), address);
    }
    let restart = |cluster: &mut Cluster, place: usize| {
        cluster.beacons[place].take().expect("it runs").shutdown().expect("a clean shutdown");
        cluster.beacons[place] = Some(Beacon::start(cluster.configs[place].clone()).expect("it starts"));
    };

    // Member 1 now calls the address of member 3, at which member 2 still runs.
    restart(&mut cluster, 0);
    eventually("the removed member is rejected", || {
        cluster.beacon(0).status().refused.contains_key("response from a removed member")
    });

    cluster.configs[1].id = id(2);
    cluster.configs[1].data_dir.set_file_name("new");
    restart(&mut cluster, 1);
    eventually("the new member is admitted", || cluster.beacon(1).status().trouble.is_none());
    // An election needs the votes of both members.
    cluster.leader();
}
