//! Fills the disk while a node writes, and frees the space later.
//!
//! Writes must be rejected with `DiskFull`, the log must not fail, and reads must keep working. The node must resume writing
//! automatically when space is available.

use crate::load::Load;
use crate::random::Random;
use crate::{Broken, Place};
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
/// Timeout for the steps of the test rig itself.
const RIG_WITHIN: Duration = Duration::from_secs(60);
/// Maximum free space that the filler file leaves for the log to consume.
const LEFT_BYTES_MAX: u32 = 4 << 20;
/// How long the disk stays full.
const STAYS_FULL: Duration = Duration::from_secs(2);
/// Maximum time until the node accepts writes again.
const RESUMES_WITHIN: Duration = Duration::from_secs(15);

pub(crate) fn run(load: &Load, filler: &Path, place: &Place) -> Result<String, Broken> {
    let groups = load.nodes.groups();
    if load.wait_for_more(&groups, BEFORE, RIG_WITHIN).is_none() {
        return Err(format!("the rig: nothing to fill the disk under; others: {}", load.refusals()));
    }
    let left = Random::new(place.seed).below(LEFT_BYTES_MAX);
    let filled = fill(filler, u64::from(left)).map_err(|error| format!("the rig: {}: {error}", filler.display()))?;
    let full_after = load
        .wait_for(RIG_WITHIN, |load| load.refused_as(DISK_FULL) > 0 || load.log_failed())
        .ok_or_else(|| format!("the disk is full and nothing is refused; others: {}", load.refusals()))?;
    judge_log(load)?;

    let acknowledged_before = load.acknowledged();
    std::thread::sleep(STAYS_FULL);
    let trickled = load.acknowledged() - acknowledged_before;
    let read = load.read_all();
    judge_log(load)?;
    if read < groups.len() {
        return Err(format!("{read} of {} groups answered a read while the disk was full", groups.len()));
    }
    let refused = load.refused_as(DISK_FULL);

    std::fs::remove_file(filler).map_err(|error| format!("the rig: {}: {error}", filler.display()))?;
    let resumed = load.wait_for_more(&groups, AFTER, RESUMES_WITHIN);
    judge_log(load)?;
    let resumed = resumed.ok_or_else(|| {
        format!("not every group serves {} s after there was room again; {}", RESUMES_WITHIN.as_secs(), load.refusals())
    })?;
    Ok(format!(
        "filled={filled} full_after_ms={} refused_disk_full={refused} trickled={trickled} read={read} resumed_ms={} \
         acknowledged={} others: {}",
        full_after.as_millis(),
        resumed.as_millis(),
        load.acknowledged(),
        load.refusals()
    ))
}

fn judge_log(load: &Load) -> Result<(), Broken> {
    if !load.log_failed() {
        return Ok(());
    }
    let full = load.refused_as(DISK_FULL);
    Err(format!("the log failed on a full disk; refused as {DISK_FULL}: {full}; others: {}", load.refusals()))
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
