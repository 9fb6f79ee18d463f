//! A cluster of beacons that run in the test's process.

use crate::{eventually, free_addresses};
use raftyard_beacon::{Address, Beacon, BeaconConfig, MemberId, Role};
use std::time::Duration;
use tempfile::TempDir;

/// Returns the id of the member at `index`. The ids start at 1.
pub fn member_id(index: usize) -> MemberId {
    (index + 1).to_string().parse().expect("an id")
}

/// Beacons that list each other as members. All methods panic on failure.
pub struct BeaconCluster {
    /// The configuration with which each member starts.
    pub configs: Vec<BeaconConfig>,
    /// The members. A stopped member is `None`.
    pub beacons: Vec<Option<Beacon>>,
    /// Declared last, so that the members stop before their directories are removed.
    _dir: TempDir,
}

impl BeaconCluster {
    /// Starts the members.
    pub fn start(members: usize) -> BeaconCluster {
        BeaconCluster::start_with(members, |_| {})
    }

    /// Starts the members after applying `change` to each configuration.
    pub fn start_with(members: usize, change: impl Fn(&mut BeaconConfig)) -> BeaconCluster {
        let dir = tempfile::tempdir().expect("a directory");
        let ports = free_addresses(members);
        let addresses: Vec<Address> = ports.iter().map(|port| port.to_string().parse().expect("an address")).collect();
        let config = |index: usize| {
            let mut config = BeaconConfig::new(member_id(index), addresses[index].clone());
            config.members =
                addresses.iter().cloned().enumerate().map(|(index, address)| (member_id(index), address)).collect();
            config.data_dir = dir.path().join(index.to_string());
            // A leader steps down if a majority is silent for an election timeout, and a member is silent during an fsync. Most
            // tests expect their leader to stay, even on a host whose disk is busy. A single member never steps down.
            config.heartbeat_interval = Duration::from_millis(50);
            config.election_timeout_min = Duration::from_millis(if members == 1 { 400 } else { 3000 });
            config.election_timeout_max = config.election_timeout_min + Duration::from_millis(400);
            change(&mut config);
            config
        };
        let configs: Vec<_> = (0..addresses.len()).map(config).collect();
        let beacons =
            configs.iter().map(|config| Some(Beacon::start(config.clone()).expect("startup succeeds"))).collect();
        BeaconCluster { _dir: dir, configs, beacons }
    }

    /// Starts a stopped member again, with its entry in [`configs`](Self::configs).
    #[track_caller]
    pub fn restart(&mut self, index: usize) {
        self.beacons[index] = Some(Beacon::start(self.configs[index].clone()).expect("the member starts"));
    }

    /// Returns a running member.
    #[track_caller]
    pub fn beacon(&self, index: usize) -> &Beacon {
        self.beacons[index].as_ref().expect("the member is running")
    }

    /// Returns the address of a member.
    pub fn address(&self, index: usize) -> String {
        self.configs[index].address.to_string()
    }

    /// Waits until there is a leader and every running member knows its address. Returns the leader's index.
    pub fn leader(&self) -> usize {
        let running = || self.beacons.iter().enumerate().filter_map(|(index, beacon)| Some((index, beacon.as_ref()?)));
        eventually("a leader that all members know", || {
            let (leader, _) = running().find(|(_, beacon)| beacon.role() == Role::Leader)?;
            let url = Some(self.address(leader));
            running().all(|(_, beacon)| beacon.leader_url() == url).then_some(leader)
        })
    }
}
