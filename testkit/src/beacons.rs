//! A cluster of beacons that run in this process.

use crate::ports::free_runs;
use raftyard::beacon::{Address, Beacon, BeaconConfig, MemberId, Role};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Deadline for any condition that must eventually hold. It is generous, because it only determines when a hung test fails.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);

/// Polls until the condition holds, and panics at the deadline.
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < WITHIN, "waited too long: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Returns free ports. Each call returns different ports, because tests run concurrently.
pub(crate) fn free_ports(count: u16) -> Vec<SocketAddr> {
    free_runs(count, 1).expect("free ports")
}

pub(crate) fn id(place: usize) -> MemberId {
    (place + 1).to_string().parse().expect("an id")
}

pub(crate) struct Cluster {
    /// Removed when the cluster is dropped.
    _home: TempDir,
    pub(crate) configs: Vec<BeaconConfig>,
    pub(crate) beacons: Vec<Option<Beacon>>,
}

impl Cluster {
    pub(crate) fn start(members: u16) -> Cluster {
        Cluster::start_with(members, |_| {})
    }

    /// Starts the members after applying `change` to each configuration.
    pub(crate) fn start_with(members: u16, change: impl Fn(&mut BeaconConfig)) -> Cluster {
        let home = tempfile::tempdir().expect("a directory");
        let ports = free_ports(members);
        let addresses: Vec<Address> = ports.iter().map(|port| port.to_string().parse().expect("an address")).collect();
        let config = |place: usize| {
            let mut config = BeaconConfig::new(id(place), addresses[place].clone());
            config.members =
                addresses.iter().cloned().enumerate().map(|(place, address)| (id(place), address)).collect();
            config.data_dir = home.path().join(place.to_string());
            // Short timeouts keep the tests fast. No test depends on their values.
            config.heartbeat_interval = Duration::from_millis(50);
            config.election_timeout_min = Duration::from_millis(400);
            config.election_timeout_max = Duration::from_millis(800);
            change(&mut config);
            config
        };
        let configs: Vec<_> = (0..addresses.len()).map(config).collect();
        let beacons = configs.iter().map(|config| Some(Beacon::start(config.clone()).expect("it starts"))).collect();
        Cluster { _home: home, configs, beacons }
    }

    pub(crate) fn beacon(&self, place: usize) -> &Beacon {
        self.beacons[place].as_ref().expect("it runs")
    }

    pub(crate) fn address(&self, place: usize) -> String {
        self.configs[place].address.to_string()
    }

    /// Waits until there is a leader and every running member knows its address.
    pub(crate) fn leader(&self) -> usize {
        let mut leader = None;
        eventually("one leads and all know", || {
            let running =
                || self.beacons.iter().enumerate().filter_map(|(place, beacon)| Some((place, beacon.as_ref()?)));
            leader = running().find(|(_, beacon)| beacon.role() == Role::Leader).map(|(place, _)| place);
            let url = leader.map(|place| self.address(place));
            leader.is_some() && running().all(|(_, beacon)| beacon.leader_url() == url)
        });
        leader.expect("waited for")
    }
}
