//! Measures how much the in-process nodes write: the bytes that reach the device, and the bytes of log batches.
//!
//! The size of the batches is derived from the position at which each log currently ends. This module only reads the
//! logs, and it reads only a few blocks of each.

use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::format::batch::claimed_bytes;
use raftyard_storage::format::segment::{BATCHES_OFFSET, SegmentHeader, decode_header};
use raftyard_storage::io::BLOCK_BYTES;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Number of bytes that one step of the search for a log's end reads.
const PROBE_BYTES: usize = 64 << 10;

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

/// Follows the logs of all cores.
pub(super) struct DiskMeter {
    /// Each log's directory, and the position at which the log ended at the last reading.
    logs: Vec<(PathBuf, LogEnd)>,
    device_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LogEnd {
    segment: u64,
    offset: u64,
    segment_bytes: u64,
}

impl DiskMeter {
    /// Starts to follow the logs in the data directories of running nodes.
    pub(super) fn new(nodes: impl Iterator<Item = PathBuf>) -> DiskMeter {
        let logs = nodes.flat_map(|node| list(&node)).filter(|(name, _)| name.starts_with("wal-"));
        let mut meter = DiskMeter { logs: logs.map(|(_, path)| (path, LogEnd::default())).collect(), device_bytes: 0 };
        meter.take();
        meter
    }

    /// Returns the bytes that were written since the previous call. If a log cannot be read, its batches are counted by
    /// the next call.
    pub(super) fn take(&mut self) -> Written {
        let mut batch_bytes = 0;
        for (directory, last) in &mut self.logs {
            let segments = segments_in(directory);
            // The newest segment may have been prepared in advance, in which case it contains no batch yet.
            if let Some(end) = segments.values().rev().find_map(|path| Segment::open(path)?.end()) {
                let length = |number| Some(segments.get(&number)?.metadata().ok()?.len());
                batch_bytes += end.bytes_since(std::mem::replace(last, end), length);
            }
        }
        let before = std::mem::replace(&mut self.device_bytes, device_bytes());
        Written { device_bytes: self.device_bytes.saturating_sub(before), batch_bytes }
    }

    /// Returns the total size of the files of all logs.
    pub(super) fn file_bytes(&self) -> u64 {
        let files = self.logs.iter().flat_map(|(directory, _)| list(directory));
        files.filter_map(|(_, path)| path.metadata().ok()).map(|file| file.len()).sum()
    }
}

impl LogEnd {
    /// Returns the distance between two positions. A segment that has been freed in the meantime is assumed to be as
    /// long as the current segment. The unused space at the end of a segment, which is smaller than a batch, is
    /// included.
    fn bytes_since(self, earlier: LogEnd, length: impl Fn(u64) -> Option<u64>) -> u64 {
        if self.segment <= earlier.segment {
            return self.offset.saturating_sub(earlier.offset);
        }
        let between = (earlier.segment + 1..self.segment).map(|number| length(number).unwrap_or(self.segment_bytes));
        let batches = between.chain([self.offset]).map(|end| end.saturating_sub(BATCHES_OFFSET)).sum::<u64>();
        earlier.segment_bytes.saturating_sub(earlier.offset) + batches
    }
}

/// A segment file that a core may be writing to.
struct Segment {
    file: File,
    header: SegmentHeader,
    buffer: AlignedBuf,
}

impl Segment {
    fn open(path: &Path) -> Option<Segment> {
        // Pages in the page cache would slow down the core's direct writes to this file.
        let file = File::options().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(path).ok()?;
        let mut buffer = AlignedBuf::zeroed(PROBE_BYTES);
        file.read_exact_at(&mut buffer[..BATCHES_OFFSET as usize], 0).ok()?;
        let header = decode_header(&buffer[..BATCHES_OFFSET as usize]).ok()?;
        Some(Segment { file, header, buffer })
    }

    /// Finds the end of the last batch by bisection. Returns `None` if the segment contains no batch.
    fn end(mut self) -> Option<LogEnd> {
        let segment_bytes = self.header.segment_bytes;
        let (mut offset, mut step) = (self.probe(BATCHES_OFFSET)?, segment_bytes / 2);
        loop {
            // A probe also finds nothing in the middle of a large batch. The search therefore stops only when no batch
            // starts directly at `offset`.
            match self.probe(offset + step - step % PROBE_BYTES as u64) {
                Some(end) => offset = end,
                None if step >= PROBE_BYTES as u64 => step /= 2,
                None => return Some(LogEnd { segment: self.header.number.0, offset, segment_bytes }),
            }
        }
    }

    /// Returns the end of the last batch that starts within [`PROBE_BYTES`] of `start`. Batches from an earlier use of
    /// a recycled file have another checksum seed, so they are not found.
    fn probe(&mut self, start: u64) -> Option<u64> {
        let read = self.file.read_at(&mut self.buffer, start).ok()?;
        let seed = self.header.checksum_seed();
        self.buffer[..read].chunks_exact(BLOCK_BYTES).enumerate().rev().find_map(|(index, block)| {
            let offset = start + (index * BLOCK_BYTES) as u64;
            Some(offset + claimed_bytes(block, seed, offset)?)
        })
    }
}

fn segments_in(directory: &Path) -> BTreeMap<u64, PathBuf> {
    let number = |name: &str| name.strip_prefix("segment-")?.strip_suffix(".wal")?.parse().ok();
    list(directory).filter_map(|(name, path)| Some((number(&name)?, path))).collect()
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
    use raftyard_node::{Configuration, GroupConfig, GroupId, Member, Node, NodeConfig, NodeId, ReplicaId};
    use std::time::Duration;

    #[test]
    fn freed_segments_count_with_the_current_length() {
        let at =
            |segment, offset| LogEnd { segment, offset: BATCHES_OFFSET + offset, segment_bytes: BATCHES_OFFSET + 100 };
        let length = |number| (number == 3).then_some(BATCHES_OFFSET + 50);
        assert_eq!(at(1, 70).bytes_since(at(1, 30), length), 40);
        assert_eq!(at(4, 10).bytes_since(at(1, 30), length), 70 + 100 + 50 + 10);
    }

    #[test]
    fn small_and_large_batches_are_counted_across_segments() {
        let program = std::env::current_exe().expect("this program");
        let scratch = tempfile::tempdir_in(program.parent().expect("a folder on a disk")).expect("a directory");
        let (node, group, data_dir) = (NodeId(1), GroupId(1), scratch.path().join("node"));
        let listen = crate::ports::free_runs(1, 1).expect("a free port")[0];
        let config = NodeConfig { node, data_dir: data_dir.clone(), listen, pin: false, ..NodeConfig::default() };
        let ledger = Ledger::new(1, 1, None);
        let running = Node::open(config.with_segment_bytes(2 << 20), move |group| ledger.machine(node, group));
        let running = running.expect("the node starts");
        let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node }]).expect("one voter");
        running
            .create_group(GroupConfig { group, configuration, preferred_leader: Some(node) })
            .wait()
            .expect("created");
        let group = running.group(group);
        assert_eq!(group.wait_for_leader(Duration::from_secs(60)), Ok(Some(node)));

        let mut meter = DiskMeter::new([data_dir].into_iter());
        for (count, bytes) in [(40, 3000), (25, 200_000)] {
            (0..count).for_each(|_| drop(group.propose(vec![7; bytes]).wait().expect("applied")));
            let (payload, batches) = (count * bytes as u64, meter.take().batch_bytes);
            assert!((payload..payload * 4).contains(&batches), "{batches} bytes of batches for {payload} bytes");
        }
        running.shutdown().expect("no core was lost");
    }
}
