//! The settings of a simulated cluster and of its cores.

use super::scripted_peer::DialResponse;
use raftyard_raft::{NodeId, Settings};
use raftyard_runtime::CoreConfig;
use raftyard_storage::wal::WalConfig;
use std::time::Duration;

/// Describes a [`SimCluster`](super::SimCluster).
pub(crate) struct Spec {
    /// The nodes have the ids `1..=nodes`.
    pub(crate) nodes: u64,
    /// The number of cores per node.
    pub(crate) cores: u16,
    /// The step by which the clock advances.
    pub(crate) tick: Duration,
    /// Whether disk operations stay pending until the test completes them.
    pub(crate) manual_io: bool,
    /// If set, the test acts as the peer of the cluster's only node, and outgoing connections get this response.
    pub(crate) scripted_peer: Option<DialResponse>,
    /// Adjusts the settings of each core whenever its node starts.
    pub(crate) setup: Box<dyn Fn(&mut CoreSetup)>,
}

/// The settings with which one core opens.
pub(crate) struct CoreSetup {
    pub(crate) config: CoreConfig,
    pub(crate) wal: WalConfig,
    pub(crate) seed: u64,
}

impl Spec {
    /// Returns the default: two cores per node, steps of 1 ms, and disk operations that complete immediately.
    pub(crate) fn new(nodes: u64) -> Spec {
        let tick = Duration::from_millis(1);
        Spec { nodes, cores: 2, tick, manual_io: false, scripted_peer: None, setup: Box::new(|_| {}) }
    }
}

/// Returns the base configuration of the tests: node 1 with the peer 2, short timeouts and small limits.
pub(crate) fn config() -> CoreConfig {
    CoreConfig {
        peers: vec![NodeId(2)],
        raft: Settings {
            election_timeout_min: Duration::from_millis(100),
            election_timeout_max: Duration::from_millis(200),
            uncommitted_bytes_max: 20_000,
            ..Settings::default()
        },
        proposal_timeout: Duration::from_secs(1),
        entry_bytes_max: 4096,
        log_bytes_max: 200_000,
        ..CoreConfig::default()
    }
}

/// Sets the heartbeat interval and the election timeouts. The maximum election timeout is twice the minimum.
pub(crate) fn set_timing(config: &mut CoreConfig, heartbeat_interval: Duration, election_timeout_min: Duration) {
    config.heartbeat_interval = heartbeat_interval;
    config.raft.election_timeout_min = election_timeout_min;
    config.raft.election_timeout_max = election_timeout_min * 2;
}
