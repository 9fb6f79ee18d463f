//! Shortens fjall's fsyncs by writing its journal to the disk in small steps first. Durability does not depend on this.
//!
//! fjall blocks its writers during an fsync, and one large fsync also stalls Raftyard's log if both are on the same disk.

use rustix::fs::{Advice, SeekFrom, fadvise, seek};
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

/// A smaller backlog is left to the fsync.
const BACKLOG_BYTES_MIN: u64 = 768 << 10;
/// Together, these two limit the rate to about 128 MiB per second.
const STEP_BYTES: u64 = 128 << 10;
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// Starts to write back the last `backlog_bytes` of the newest journal in the database's directory.
pub(crate) fn write_back(directory: &Path, backlog_bytes: u64) -> io::Result<()> {
    if backlog_bytes < BACKLOG_BYTES_MIN {
        return Ok(());
    }
    let names = fs::read_dir(directory)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let newest = names.filter_map(|name| name.strip_suffix(".jnl")?.parse::<u64>().ok()).max();
    let journal = File::open(directory.join(format!("{}.jnl", newest.ok_or(io::ErrorKind::NotFound)?)))?;
    // The unused rest of a journal is a hole.
    let end = seek(&journal, SeekFrom::Hole(0))?;
    for step in end.saturating_sub(backlog_bytes) / STEP_BYTES..end.div_ceil(STEP_BYTES) {
        // On Linux, this advice starts the writes of dirty pages without waiting for them.
        fadvise(&journal, step * STEP_BYTES, NonZeroU64::new(STEP_BYTES), Advice::DontNeed)?;
        std::thread::sleep(STEP_PAUSE);
    }
    Ok(())
}
