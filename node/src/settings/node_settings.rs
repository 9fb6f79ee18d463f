//! All settings of a node in one struct, and the configuration that follows from them for its cores.

use crate::errors::OpenError;
use crate::settings::config::NodeConfig;
use crate::settings::options::NodeOptions;
use raftyard_raft::Settings;
use raftyard_runtime::core::{CoreConfig, CoreLayout, Permits};

const LOG_TARGET: &str = "raftyard::options";

/// The limit that applies if [`NodeOptions::wal_index_bytes_max`] is `None` and the retention was not raised.
const WAL_INDEX_BYTES_DEFAULT: u64 = 512 << 20;

/// The highest number that fits into the C library's set of CPUs.
pub(crate) const CPU_NUMBER_MAX: usize = 1023;

/// The settings of a node. Programs pass them as two public structs, and all code in this crate takes them together.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeSettings {
    pub(crate) config: NodeConfig,
    pub(crate) options: NodeOptions,
    pub(crate) chosen: Chosen,
    /// Whether `retain_bytes_per_core` is the default of a service, and not the choice of the program.
    pub(crate) has_default_budget: bool,
}

/// Which settings the program has chosen. The others follow the chosen settings and the host.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Chosen {
    pub(crate) cores: bool,
    pub(crate) segment_bytes: bool,
    pub(crate) batch_bytes_max: bool,
    pub(crate) entry_bytes_max: bool,
}

impl NodeSettings {
    /// A size counts as chosen if it differs from its default. The number of cores always does.
    pub(crate) fn new(config: NodeConfig, options: NodeOptions) -> NodeSettings {
        let defaults = NodeConfig::default();
        let chosen = Chosen {
            cores: true,
            segment_bytes: config.segment_bytes != defaults.segment_bytes,
            batch_bytes_max: config.batch_bytes_max != defaults.batch_bytes_max,
            entry_bytes_max: config.entry_bytes_max != defaults.entry_bytes_max,
        };

        NodeSettings { config, options, chosen, has_default_budget: false }
    }

    pub(crate) fn validate(&self) -> Result<(), OpenError> {
        self.config.validate()?;
        self.options.validate()?;
        self.validate_cpus()
    }

    fn validate_cpus(&self) -> Result<(), OpenError> {
        let cpus = &self.options.cpus;
        let cores = self.config.cores;

        let problem = if let Some(cpu) = cpus.iter().find(|cpu| **cpu > CPU_NUMBER_MAX) {
            format!("CPU {cpu} is above the maximum of {CPU_NUMBER_MAX}")
        } else if !cpus.is_empty() && cpus.len() != usize::from(cores) {
            format!("the list has {} CPUs, but cores = {cores}; list one CPU per core", cpus.len())
        } else if let Some((_, cpu)) = cpus.iter().enumerate().find(|(index, cpu)| cpus[..*index].contains(cpu)) {
            format!("CPU {cpu} is listed twice; give each core a separate CPU")
        } else {
            return Ok(());
        };
        Err(OpenError::Config(format!("cpus: {problem}")))
    }

    /// Returns how the node assigns groups to its cores.
    pub(crate) fn layout(&self) -> CoreLayout {
        CoreLayout::new(self.config.cores, self.options.placement_cores)
    }

    /// Returns the configuration of the node's cores. The caller adds each core's number and the identity of this startup.
    /// All cores must start from clones of one result, because they share its permits.
    pub(crate) fn core(&self) -> CoreConfig {
        let NodeSettings { config, options, .. } = self;
        let defaults = CoreConfig::default();
        let replication = Settings {
            append_bytes_max: options.append_bytes_max,
            inflight_appends_max: options.inflight_appends_max,
            inflight_bytes_max: options.inflight_bytes_max,
            ..Settings::default()
        };

        CoreConfig {
            cluster: config.cluster,
            node: config.node,
            cores: config.cores,
            placement_cores: options.placement_cores,
            peers: config.other_nodes().collect(),
            raft: config.raft(replication),
            heartbeat_interval: config.heartbeat_interval,
            proposal_timeout: config.proposal_timeout,
            mailbox_max: config.mailbox_max,
            mailbox_bytes_max: config.mailbox_bytes_max,
            proposals_max: config.proposals_max,
            reads_max: config.reads_max,
            entry_bytes_max: config.entry_bytes_max,
            log_bytes_max: config.log_bytes_max,
            // Leave space for the largest command and its frame header. Never go below the default, so that nodes with
            // different limits for commands can read each other's frames up to that size.
            frame_bytes_max: defaults.frame_bytes_max.max(config.entry_bytes_max.saturating_mul(2)),
            send_buffer_bytes_max: config.send_buffer_bytes_max,
            retain_bytes: config.retain_bytes,
            retain_entries: config.retain_entries,
            retain_bytes_per_core: options.retain_bytes_per_core,
            retention_follows_volume: self.has_default_budget || !self.has_explicit_retention(),
            wal_index_bytes_max: self.wal_index_limit(),
            snapshots_max: config.snapshots_max,
            snapshots_out: Permits::new(options.snapshot_transfers_max),
            snapshots_in: Permits::new(options.snapshot_transfers_max),
            snapshot_timeout: config.snapshot_timeout,
            apply_bytes_max: options.apply_bytes_max,
            engine_stall_timeout: options.engine_stall_timeout,
            leader_handovers_per_second: config.leader_handovers_per_second,
            // The other delays before a leadership transfer are multiples of the election timeout too.
            handover_pause: defaults.handover_pause.min(config.election_timeout_max.saturating_mul(30)),
            replay_on_open: options.replay_on_open,
            start_closed: options.start_closed,
            ..defaults
        }
    }

    /// Returns the effective limit for the index of each core's log, or `None` if there is no limit.
    fn wal_index_limit(&self) -> Option<u64> {
        match self.options.wal_index_bytes_max {
            Some(u64::MAX) => None,
            Some(bytes) => Some(bytes),
            None if self.has_explicit_retention() => None,
            None => Some(WAL_INDEX_BYTES_DEFAULT),
        }
    }

    /// Whether the program has set a budget, or has asked each group to retain more than the default.
    pub(crate) fn has_explicit_retention(&self) -> bool {
        let defaults = NodeConfig::default();

        self.config.retain_bytes > defaults.retain_bytes
            || self.config.retain_entries > defaults.retain_entries
            || self.options.retain_bytes_per_core.is_some()
    }

    /// Checks that the certificate is for this node, and warns if other hosts can connect without a certificate.
    pub(crate) fn check_tls(&self) -> Result<(), OpenError> {
        let address = self.config.listen;
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.options.tls {
            if let Err(error) = tls.bind(self.config.cluster, self.config.node) {
                let problem = format!("the setting `tls` is invalid: {error}");
                return Err(OpenError::failed(crate::errors::Cause::Certificate, problem));
            }
            if tls.mode() == crate::settings::TlsMode::Require {
                return Ok(());
            }
        }

        if !address.ip().to_canonical().is_loopback() {
            tracing::warn!(
                target: LOG_TARGET,
                "nodes may connect to {address} without TLS: anyone who can reach this address can read and \
                 change all data; see docs/security.md"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn size_options_reach_the_core_and_are_capped_by_the_send_buffer() {
        let options = NodeOptions {
            append_bytes_max: 3,
            inflight_appends_max: 5,
            inflight_bytes_max: 1 << 30,
            apply_bytes_max: 7,
            ..NodeOptions::default()
        };
        let core = NodeSettings::new(NodeConfig::default(), options.clone()).core();
        assert_eq!((core.raft.append_bytes_max, core.raft.inflight_appends_max, core.apply_bytes_max), (3, 5, 7));
        assert_eq!(core.raft.inflight_bytes_max, core.send_buffer_bytes_max - NodeConfig::SEND_OVERHEAD_BYTES);

        let error = NodeOptions { inflight_appends_max: 0, ..options }.validate().expect_err("nothing would be sent");
        assert_eq!(error.to_string(), "inflight_appends_max = 0: must be from 1 to 65536");
    }

    #[test]
    fn short_election_timeouts_shorten_the_pause_after_a_failed_leadership_transfer() {
        let pause = |election_timeout_max| {
            let config = NodeConfig { election_timeout_max, ..NodeConfig::default() };
            NodeSettings { config, ..NodeSettings::default() }.core().handover_pause
        };

        let timeouts =
            [Duration::from_millis(600), NodeConfig::default().election_timeout_max, Duration::from_secs(20)];
        assert_eq!(timeouts.map(|timeout| pause(timeout).as_secs()), [18, 60, 60]);
    }

    fn index_limit(wal_index_bytes_max: Option<u64>, config: &NodeConfig) -> Option<u64> {
        let options = NodeOptions { wal_index_bytes_max, ..NodeOptions::default() };
        NodeSettings::new(config.clone(), options).core().wal_index_bytes_max
    }

    #[test]
    fn default_index_limit_is_512_mib_unless_retention_is_raised() {
        let NodeConfig { retain_bytes: bytes, retain_entries: entries, .. } = NodeConfig::default();
        for (retain_bytes, retain_entries, expected) in [
            (bytes, entries, Some(512 << 20)),
            (bytes - 1, entries - 1, Some(512 << 20)),
            (bytes + 1, entries, None),
            (bytes, entries + 1, None),
            (bytes + 1, entries - 1, None),
        ] {
            let config = NodeConfig { retain_bytes, retain_entries, ..NodeConfig::default() };
            assert_eq!(index_limit(None, &config), expected, "{retain_bytes} bytes, {retain_entries} entries");
        }
    }

    #[test]
    fn default_index_limit_does_not_override_a_budget() {
        let options = NodeOptions { retain_bytes_per_core: Some(16 << 30), ..NodeOptions::default() };
        assert_eq!(NodeSettings { options, ..NodeSettings::default() }.core().wal_index_bytes_max, None);
    }

    #[test]
    fn explicit_index_limit_applies_regardless_of_retention() {
        for config in [NodeConfig::default(), NodeConfig { retain_bytes: 1 << 30, ..NodeConfig::default() }] {
            assert_eq!(index_limit(Some(1), &config), Some(1));
            assert_eq!(index_limit(Some(1 << 40), &config), Some(1 << 40));
            assert_eq!(index_limit(Some(u64::MAX), &config), None);
        }
    }
}
