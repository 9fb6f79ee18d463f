//! Fills the disk while a node writes, and frees the space later.
//!
//! Writes must be rejected with `DiskFull`, the log must not fail, and reads must keep working. The node must resume writing
//! automatically when space is available.

use crate::load::Load;
use crate::{Failure, Setup};
use raftyard_testkit::Rng;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

/// Name of the error for a full disk.
const DISK_FULL: &str = "DiskFull";

/// Number of writes that every group must acknowledge before the disk is filled.
const BEFORE: u64 = 20;
/// Number of writes that every group must acknowledge after space is freed.
const AFTER: u64 = 20;
/// Timeout for the steps of the setup.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum free space that the filler file leaves for the log to consume.
const LEFT_BYTES_MAX: u64 = 4 << 20;
/// How long the disk stays full.
const STAYS_FULL: Duration = Duration::from_secs(2);
/// Maximum time until the node accepts writes again.
const RESUMES_WITHIN: Duration = Duration::from_secs(15);

pub(crate) fn run(load: &Load, filler: &Path, setup: &Setup) -> Result<String, Failure> {
    let groups = load.nodes.groups();
    if load.wait_for_more(&groups, BEFORE, SETUP_TIMEOUT).is_none() {
        return Err(format!("setup failed: too few writes before filling the disk; others: {}", load.error_summary()));
    }
    let left = Rng::new(setup.seed).below(LEFT_BYTES_MAX);
    let filled = fill(filler, left).map_err(|error| format!("setup failed: {}: {error}", filler.display()))?;
    let full_after = load
        .wait_for(SETUP_TIMEOUT, |load| load.error_count(DISK_FULL) > 0 || load.log_failed())
        .ok_or_else(|| format!("no write was rejected although the disk is full; others: {}", load.error_summary()))?;
    check_log(load)?;

    let acknowledged_before = load.acknowledged();
    std::thread::sleep(STAYS_FULL);
    let trickled = load.acknowledged() - acknowledged_before;
    let read = load.read_all();
    check_log(load)?;
    if read < groups.len() {
        return Err(format!("{read} of {} groups served a read while the disk was full", groups.len()));
    }
    let rejected = load.error_count(DISK_FULL);

    std::fs::remove_file(filler).map_err(|error| format!("setup failed: {}: {error}", filler.display()))?;
    let resumed = load.wait_for_more(&groups, AFTER, RESUMES_WITHIN);
    check_log(load)?;
    let resumed = resumed.ok_or_else(|| {
        format!("not every group serves {} s after space was freed; {}", RESUMES_WITHIN.as_secs(), load.error_summary())
    })?;
    Ok(format!(
        "filled={filled} full_after_ms={} refused_disk_full={rejected} trickled={trickled} read={read} resumed_ms={} \
         acknowledged={} others: {}",
        full_after.as_millis(),
        resumed.as_millis(),
        load.acknowledged(),
        load.error_summary()
    ))
}

fn check_log(load: &Load) -> Result<(), Failure> {
    if !load.log_failed() {
        return Ok(());
    }
    let full = load.error_count(DISK_FULL);
    Err(format!("the log failed on a full disk; rejected with {DISK_FULL}: {full}; others: {}", load.error_summary()))
}

/// Allocates all free space on the disk except `left` bytes. Returns the number of bytes allocated.
fn fill(filler: &Path, left: u64) -> io::Result<u64> {
    let file = File::create(filler)?;
    let mut filled = 0;
    // The log allocates space concurrently, so take only half of the remainder in each step.
    loop {
        let free = statvfs(filler)?;
        let step = ((free.f_bavail * free.f_frsize).saturating_sub(left) / 2).next_multiple_of(4096);
        if step <= 4096 {
            return Ok(filled);
        }
        match fallocate(&file, FallocateFlags::empty(), filled, step) {
            Ok(()) => filled += step,
            Err(rustix::io::Errno::NOSPC) => return Ok(filled),
            Err(error) => return Err(error.into()),
        }
    }
}
