//! Measures how much the in-process nodes write: the bytes that reach the device, and the bytes of log batches.

use raftyard_node::Node;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum number of health queries for one reading of a node. A core rejects the query while its mailbox is full.
const QUERIES_MAX: usize = 100;
const QUERY_BACKOFF: Duration = Duration::from_millis(1);

/// The bytes that all nodes wrote during some period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Written {
    /// The bytes that this process sent to storage, including zero-filling and segment headers.
    pub(super) device_bytes: u64,
    /// The bytes of log batches, including padding and rewritten records.
    pub(super) batch_bytes: u64,
}

impl Written {
    /// Returns `None` if nothing was logged, or if the kernel does not account for writes to this filesystem.
    pub(super) fn ratio(self) -> Option<f64> {
        (self.device_bytes > 0 && self.batch_bytes > 0).then(|| self.device_bytes as f64 / self.batch_bytes as f64)
    }
}

impl std::ops::AddAssign for Written {
    fn add_assign(&mut self, other: Written) {
        self.device_bytes += other.device_bytes;
        self.batch_bytes += other.batch_bytes;
    }
}

/// Tracks the writes of all nodes.
pub(super) struct DiskMeter<'a> {
    /// Each node, and its total of batch bytes at the last reading.
    nodes: Vec<(&'a Node, u64)>,
    log_dirs: Vec<PathBuf>,
    device_bytes: u64,
}

impl<'a> DiskMeter<'a> {
    /// Starts to track running nodes that have these data directories.
    pub(super) fn new(
        nodes: impl Iterator<Item = &'a Node>,
        data_dirs: impl Iterator<Item = PathBuf>,
    ) -> DiskMeter<'a> {
        let logs = data_dirs.flat_map(|data_dir| list(&data_dir)).filter(|(name, _)| name.starts_with("wal-"));
        let mut meter = DiskMeter {
            nodes: nodes.map(|node| (node, 0)).collect(),
            log_dirs: logs.map(|(_, path)| path).collect(),
            device_bytes: 0,
        };
        meter.take();
        meter
    }

    /// Returns the bytes that were written since the previous call. If a node is unavailable, its batches are counted
    /// by the next call.
    pub(super) fn take(&mut self) -> Written {
        let mut batch_bytes = 0;
        for (node, last) in &mut self.nodes {
            let total = total_batch_bytes(node).unwrap_or(*last);
            batch_bytes += total.saturating_sub(std::mem::replace(last, total));
        }
        let before = std::mem::replace(&mut self.device_bytes, device_bytes());
        Written { device_bytes: self.device_bytes.saturating_sub(before), batch_bytes }
    }

    /// Returns the total size of the files of all logs.
    pub(super) fn file_bytes(&self) -> u64 {
        let files = self.log_dirs.iter().flat_map(|directory| list(directory));
        files.filter_map(|(_, path)| path.metadata().ok()).map(|file| file.len()).sum()
    }
}

/// Returns the size of all batches that a node has written since it started, or `None` if the node is unavailable.
fn total_batch_bytes(node: &Node) -> Option<u64> {
    let query = |_| node.health().wait().inspect_err(|_| std::thread::sleep(QUERY_BACKOFF)).ok();
    Some((0..QUERIES_MAX).find_map(query)?.cores.iter().map(|core| core.disk.batch_bytes).sum())
}

fn list(directory: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
}

/// Returns the bytes that this process has sent to storage, or 0 if the kernel does not report them.
fn device_bytes() -> u64 {
    let io = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    io.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::Ledger;
    use raftyard_node::settings::NodeConfig;
    use raftyard_node::{Configuration, GroupConfig, GroupId, Member, NodeBuilder, NodeId, ReplicaId};

    #[test]
    fn small_and_large_batches_are_counted_across_segments() {
        let program = std::env::current_exe().expect("this program");
        let scratch = tempfile::tempdir_in(program.parent().expect("a folder on a disk")).expect("a directory");
        let (node, group, data_dir) = (NodeId(1), GroupId(1), scratch.path().join("node"));
        let listen = raftyard_testkit::free_address();
        let config = NodeConfig { node, data_dir: data_dir.clone(), listen, pin: false, ..NodeConfig::default() };
        let ledger = Ledger::new(1, 1, None);
        let running = NodeBuilder::from_settings(config.with_segment_bytes(2 << 20), Default::default())
            .open(move |group| ledger.machine(node, group));
        let running = running.expect("the node starts");
        let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node }]).expect("one voter");
        running
            .create_group(GroupConfig { group, configuration, preferred_leader: Some(node) })
            .wait()
            .expect("created");
        let group = running.group(group);
        assert_eq!(group.wait_for_leader(Duration::from_secs(60)), Ok(Some(node)));

        let mut meter = DiskMeter::new(std::iter::once(&running), [data_dir].into_iter());
        for (count, bytes) in [(40, 3000), (25, 200_000)] {
            (0..count).for_each(|_| drop(group.propose(vec![7; bytes]).wait().expect("applied")));
            let (payload, batches) = (count * bytes as u64, meter.take().batch_bytes);
            assert!((payload..payload * 4).contains(&batches), "{batches} bytes of batches for {payload} bytes");
        }
        running.shutdown().expect("no core was lost");
    }
}
