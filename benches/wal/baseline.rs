//! The hardware baseline: writes to the same device without a log.

use crate::options::Options;
use crate::sample::{Mark, Sample, latencies, record_latency};
use raftyard_benches::log::Failure;
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::device::{RawFile, RawWrites};
use raftyard_storage::io::{BLOCK_BYTES, WriteMode};
use rustix::fs::{FallocateFlags, OFlags, fallocate, fcntl_setfl};
use rustix::io::{ReadWriteFlags, pwritev2};
use std::io::IoSlice;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

/// Length of the file that is repeatedly overwritten.
const FILE_BYTES: u64 = 64 << 20;
/// Larger chunks are no faster.
const ZERO_CHUNK_BYTES: usize = 256 << 10;
/// Duration of the baseline measurement, as a fraction of a round's duration.
const SHARE: f64 = 0.25;

/// Performs sequential durable writes of `bytes` bytes each.
pub(crate) fn run(file: &RawFile, bytes: usize, options: &Options) -> Result<Sample, Failure> {
    let how = RawWrites { bytes, mode: WriteMode::Dsync, depth: 1, registered: false, polled: false };
    measure(bytes, options, |each| Ok(file.write(how, each)?))
}

/// Performs sequential durable writes of one block each to a file whose blocks are allocated but were never written. A write that
/// reaches such blocks also zero-fills the following blocks, which is the fastest method that we know for a new file.
pub(crate) fn run_on_new_file(options: &Options) -> Result<Sample, Failure> {
    let file = tempfile::tempfile_in(&options.dir)?;
    fcntl_setfl(&file, OFlags::DIRECT)?;
    let mut chunk = AlignedBuf::zeroed(ZERO_CHUNK_BYTES);
    chunk[..BLOCK_BYTES].fill(7);
    let sample = measure(BLOCK_BYTES, options, |each| {
        for offset in (0..).step_by(BLOCK_BYTES) {
            if offset % FILE_BYTES == 0 {
                fallocate(&file, FallocateFlags::empty(), offset, FILE_BYTES)?;
            }
            let bytes = if offset % ZERO_CHUNK_BYTES as u64 == 0 { ZERO_CHUNK_BYTES } else { BLOCK_BYTES };
            let started = Instant::now();
            if pwritev2(&file, &[IoSlice::new(&chunk[..bytes])], offset, ReadWriteFlags::DSYNC)? < bytes {
                return Err("a write to a new file was incomplete; check that the disk is not full".into());
            }
            if each(started.elapsed()).is_break() {
                break;
            }
        }
        Ok(())
    })?;
    // Every block of a chunk except the first is written twice.
    Ok(Sample { written: 2.0 - BLOCK_BYTES as f64 / ZERO_CHUNK_BYTES as f64, ..sample })
}

/// Runs `write`, which must report the latency of each write until it is told to stop.
fn measure(
    bytes: usize,
    options: &Options,
    write: impl FnOnce(&mut dyn FnMut(Duration) -> ControlFlow<()>) -> Result<(), Failure>,
) -> Result<Sample, Failure> {
    let mut latencies = latencies();
    let (warmup, window) = (options.warmup().mul_f64(SHARE), options.window().mul_f64(SHARE));
    let started = Instant::now();
    let mut begin = None;
    let mut each = |took: Duration| {
        match begin {
            None if started.elapsed() >= warmup => begin = Some(Mark::now()),
            None => {}
            Some(_) => record_latency(&mut latencies, took),
        }
        if started.elapsed() < warmup + window { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    write(&mut each)?;
    let marks = (begin.ok_or("no write was faster than the warm-up")?, Mark::now());
    let submitted_bytes = latencies.len() * bytes as u64;
    Ok(Sample { write_bytes: bytes as f64, ..Sample::new(&latencies, marks, bytes as u64, Some(submitted_bytes)) })
}

pub(crate) fn file(dir: &Path) -> Result<RawFile, Failure> {
    Ok(RawFile::create(dir, FILE_BYTES)?)
}
