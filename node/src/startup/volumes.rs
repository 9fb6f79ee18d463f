//! Finds the volume of each log, and derives the log's settings from the size of that volume.

use crate::settings::config::NodeConfig;
use crate::settings::node_settings::NodeSettings;
use crate::startup::preflight::PreflightError;
use raftyard_runtime::core::port::CoreId;
use raftyard_storage::device::VolumeGauge;
use raftyard_storage::io::{Directory, Volume, WalId};
use raftyard_storage::wal::{WalConfig, fit_to_volume};
use std::io;
use std::os::unix::fs::MetadataExt;

/// The volumes of a node's logs.
pub(super) struct Volumes {
    /// Indexed by core. A filesystem that reports no size has no gauge.
    gauges: Vec<Option<VolumeGauge>>,
}

impl Volumes {
    /// Opens the volumes. The links to the logs in `wal_dirs` must exist already.
    pub(super) fn open(config: &NodeConfig) -> Result<Volumes, PreflightError> {
        let gauges = open_gauges(config);
        let gauges = gauges.map_err(|error| PreflightError::DataDir { path: config.data_dir.clone(), error })?;

        Ok(Volumes { gauges })
    }

    /// Returns the settings of a log. The log may belong to a core that the node no longer has.
    pub(super) fn wal_config(&self, settings: &NodeSettings, wal: WalId, initialised: bool) -> WalConfig {
        let config = settings.config.wal(CoreId(wal.0), initialised);

        match &self.gauges[usize::from(wal.0) % self.gauges.len()] {
            Some(gauge) => fit_defaults(config, settings, gauge.measure()),
            None => config,
        }
    }

    /// Takes the gauge for a core.
    pub(super) fn take_gauge(&mut self, core: CoreId) -> Option<VolumeGauge> {
        self.gauges[usize::from(core.0)].take()
    }
}

fn open_gauges(config: &NodeConfig) -> io::Result<Vec<Option<VolumeGauge>>> {
    let mut directories = Vec::new();
    for number in 0..config.cores {
        // A log that does not exist yet will be created in the data directory.
        let log = config.data_dir.join(Directory::Wal(WalId(number)).to_string());
        let directory = if log.exists() { log } else { config.data_dir.clone() };

        directories.push((directory.metadata()?.dev(), directory));
    }

    let logs_on = |device: u64| directories.iter().map(|(other, _)| u16::from(*other == device)).sum();
    directories.iter().map(|(device, directory)| VolumeGauge::open(directory, logs_on(*device))).collect()
}

/// Lowers the settings that the program has not chosen.
fn fit_defaults(config: WalConfig, settings: &NodeSettings, volume: Volume) -> WalConfig {
    if settings.chosen.segment_bytes {
        return config;
    }

    // A batch is limited to a quarter of a shortened segment.
    let segment_bytes_min = if settings.chosen.batch_bytes_max { 4 * config.batch_bytes_max as u64 } else { 0 };
    fit_to_volume(config, volume, segment_bytes_min)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Node, NodeBuilder, NodeId};

    fn builder() -> NodeBuilder {
        Node::builder(NodeId(1), "data")
    }

    /// Returns the segment length and the batch limit on a volume of 384 MiB with two logs.
    fn limits(builder: &NodeBuilder) -> (u64, usize) {
        let volume = Volume { bytes: 384 << 20, free_bytes: 0, logs: 2 };
        let config = fit_defaults(builder.config().wal(CoreId(0), false), builder.settings(), volume);

        (config.segment_bytes, config.batch_bytes_max)
    }

    #[test]
    fn only_default_settings_follow_the_volume() {
        assert_eq!(limits(&builder()), (2 << 20, 512 << 10));
        assert_eq!(limits(&builder().segment_bytes(64 << 20)), (64 << 20, 1 << 20));
        assert_eq!(limits(&builder().batch_bytes_max(1 << 20)), (4 << 20, 1 << 20));

        let loaded = NodeConfig { segment_bytes: 32 << 20, ..NodeConfig::default() };
        assert_eq!(limits(&NodeBuilder::from_settings(loaded, Default::default())), (32 << 20, 1 << 20));
    }

    #[test]
    fn only_the_default_retention_follows_the_volume() {
        let follows =
            |builder: NodeBuilder| builder.with_default_retention(256 << 20).settings().core().retention_follows_volume;

        assert!(follows(builder()));
        assert!(!follows(builder().retain_bytes_per_core(256 << 20)));
        assert!(!follows(builder().retain_bytes(32 << 20)));
    }

    #[test]
    fn logs_in_one_directory_share_its_volume() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::create_dir(directory.path().join("wal-0")).expect("the directory is writable");

        let config = NodeConfig { data_dir: directory.path().to_owned(), cores: 3, ..NodeConfig::default() };
        let mut volumes = Volumes::open(&config).expect("the directory exists");
        let volume = volumes.take_gauge(CoreId(2)).expect("the filesystem has a size").measure();

        assert_eq!(volume.logs, 3);
        assert!(volume.bytes > 0 && volume.free_bytes <= volume.bytes, "{volume:?}");
    }
}
