//! Chooses the number of cores for a program that has not set it.

use super::preflight;
use crate::offline::StoppedNode;
use crate::settings::config::NodeConfig;
use crate::settings::node_settings::NodeSettings;
use crate::startup::error::OpenError;
use raftyard_storage::device::VolumeGauge;
use std::io;
use std::path::Path;

/// The other CPUs run the store, the application and the kernel's network stack.
const CPUS_PER_CORE: usize = 4;
/// Each core has a log, which needs a share of the volume.
const VOLUME_BYTES_PER_CORE: u64 = 4 << 30;

/// Returns the number of logs in an existing directory. A new node gets several cores only if it `can_use_several`.
pub(crate) fn default_cores(settings: &NodeSettings, can_use_several: bool) -> Result<u16, OpenError> {
    let NodeSettings { config, options, .. } = settings;

    if preflight::has_manifest(&config.data_dir)
        && let Some(stopped) = StoppedNode::open(&config.data_dir)?
    {
        return Ok(stopped.cores());
    }
    if !can_use_several {
        return Ok(1);
    }

    // A directory that cannot be measured is reported by the checks at startup.
    let directories =
        if options.wal_dirs.is_empty() { std::slice::from_ref(&config.data_dir) } else { &options.wal_dirs };
    let smallest_volume = directories.iter().map(|directory| volume_bytes(directory).unwrap_or(0)).min().unwrap_or(0);

    // This number follows the CPU set and the quota of a container.
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let wanted = cores_for(cpus, smallest_volume);

    Ok((2..=wanted).rev().find(|cores| preflight::has_resources_for(*cores)).unwrap_or(1))
}

fn cores_for(cpus: usize, volume_bytes: u64) -> u16 {
    let cores = (volume_bytes / VOLUME_BYTES_PER_CORE).min((cpus / CPUS_PER_CORE) as u64);
    cores.clamp(1, NodeConfig::CORES_MAX.into()) as u16
}

/// Returns the size of the volume on which `directory` is, or will be created.
fn volume_bytes(directory: &Path) -> io::Result<u64> {
    let directory = std::path::absolute(directory)?;
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(&directory);

    Ok(VolumeGauge::open(existing, 1)?.map_or(u64::MAX, |gauge| gauge.measure().bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_takes_a_quarter_of_the_cpus_if_its_volume_is_large_enough() {
        let gib = |count: u64| count << 30;
        let hosts = [(1, gib(100)), (7, gib(100)), (8, gib(100)), (64, gib(100)), (64, gib(15)), (64, gib(1))];

        assert_eq!(hosts.map(|(cpus, bytes)| cores_for(cpus, bytes)), [1, 1, 2, 16, 3, 1]);
    }

    #[test]
    fn a_missing_directory_is_on_the_volume_of_its_parent() {
        let parent = tempfile::tempdir().unwrap();

        let bytes = volume_bytes(parent.path()).unwrap();
        assert_eq!(volume_bytes(&parent.path().join("new/log")).unwrap(), bytes);
    }
}
