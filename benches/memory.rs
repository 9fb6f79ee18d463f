//! The memory usage of this process.

use std::io;

/// Returns the resident memory of this process.
///
/// # Errors
/// Fails if `/proc/self/statm` cannot be read.
pub fn resident_bytes() -> io::Result<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm")?;
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    let pages = pages.ok_or_else(|| io::Error::other("/proc/self/statm has an unexpected format"))?;
    Ok(pages * rustix::param::page_size() as u64)
}
