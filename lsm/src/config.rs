//! The store's settings, and their defaults for this host.

use raftyard_cluster::Space;
use raftyard_node::service::available_memory;
use rustix::process::{Resource, getrlimit};

const MIB: u64 = 1 << 20;
/// The lowest effective value of `buffer_bytes`.
const BUFFER_BYTES_MIN: u64 = 4 * MIB;
/// The journal and its reserve can be about four times as large as the buffers, so a small disk limits the buffers.
const DISK_BYTES_PER_BUFFER_BYTE: u64 = 32;

/// The settings of an [`LsmStore`](crate::LsmStore). Each is a budget for all partitions together. They may differ
/// between nodes and between starts.
///
/// The defaults follow the memory and the CPUs of the host or of its container, and the limit of open files.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LsmConfig {
    /// The size of the cache for blocks, indexes and filters. Reads are fastest if it has at least 1% of the node's
    /// data. Default: 1/256 of the memory, from 16 MiB to 4 GiB.
    pub cache_bytes: u64,
    /// Maximum size of the writes that are in no table yet. The store starts to write tables at half of this size.
    /// More memory saves compactions if many partitions are busy. The store uses at least 4 MiB, and otherwise at most
    /// 1/32 of its disk's capacity. Default: 1/128 of the memory, from 32 MiB to 4 GiB.
    pub buffer_bytes: u64,
    /// Maximum number of tables that stay open. Default: an eighth of the process's hard limit, from 16 to 4,096.
    pub open_files_max: usize,
    /// The number of threads for compactions. Flushes have half as many. Each kind has at least one.
    /// Default: a quarter of the CPUs, from 2 to 16.
    pub compaction_threads: usize,
}

impl Default for LsmConfig {
    fn default() -> LsmConfig {
        let memory = available_memory().unwrap_or(0);
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        // A node raises the soft limit when it starts.
        let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);

        LsmConfig {
            cache_bytes: (memory / 256).clamp(16 * MIB, 4096 * MIB),
            buffer_bytes: (memory / 128).clamp(32 * MIB, 4096 * MIB),
            open_files_max: (files / 8).clamp(16, 4096) as usize,
            compaction_threads: (cpus / 4).clamp(2, 16),
        }
    }
}

impl LsmConfig {
    pub(crate) fn buffer_bytes_on(&self, disk: Space) -> u64 {
        self.buffer_bytes.min(disk.capacity / DISK_BYTES_PER_BUFFER_BYTE).max(BUFFER_BYTES_MIN)
    }
}
