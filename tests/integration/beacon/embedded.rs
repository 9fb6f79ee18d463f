//! Beacon members that run inside the test process, so that a test can compare a command's effect with the library's view.

use raftyard::beacon::{Address, Beacon, BeaconConfig, MemberId, Role};
use raftyard_testkit::{eventually, free_addresses};
use std::time::Duration;
use tempfile::TempDir;

pub(super) struct EmbeddedBeacons {
    pub(super) configs: Vec<BeaconConfig>,
    /// `None` for a stopped member.
    pub(super) beacons: Vec<Option<Beacon>>,
    _dir: TempDir,
}

impl EmbeddedBeacons {
    pub(super) fn start(count: usize) -> EmbeddedBeacons {
        let dir = tempfile::tempdir().expect("a directory");
        let members: Vec<(MemberId, Address)> = (1..)
            .zip(free_addresses(count))
            .map(|(id, address)| {
                (format!("{id}").parse().expect("an id"), address.to_string().parse().expect("an address"))
            })
            .collect();
        let (mut configs, mut beacons) = (Vec::new(), Vec::new());
        for (index, (id, address)) in members.iter().cloned().enumerate() {
            let mut config = BeaconConfig::new(id, address);
            config.members = members.iter().cloned().collect();
            config.data_dir = dir.path().join(index.to_string());
            [config.heartbeat_interval, config.election_timeout_min, config.election_timeout_max] =
                [50, 400, 800].map(Duration::from_millis);
            beacons.push(Some(Beacon::start(config.clone()).expect("the member starts")));
            configs.push(config);
        }
        EmbeddedBeacons { configs, beacons, _dir: dir }
    }

    pub(super) fn beacon(&self, index: usize) -> &Beacon {
        self.beacons[index].as_ref().expect("the member is running")
    }

    pub(super) fn address(&self, index: usize) -> String {
        self.configs[index].address.to_string()
    }

    /// Waits until all running members report the same leader, and returns its index.
    pub(super) fn leader(&self) -> usize {
        eventually("all members know the leader", || {
            let is_leader =
                |beacon: &Option<Beacon>| beacon.as_ref().is_some_and(|beacon| beacon.role() == Role::Leader);
            let leader = self.beacons.iter().position(is_leader)?;
            let url = Some(self.address(leader));
            self.beacons.iter().flatten().all(|beacon| beacon.leader_url() == url).then_some(leader)
        })
    }
}
