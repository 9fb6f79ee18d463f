//! The hardware baseline: writes to the same device without a log.

use crate::options::Options;
use crate::sample::{Mark, Sample, latencies, record_latency};
use raftyard_benches::log::Failure;
use raftyard_storage::device::{RawFile, RawWrites};
use raftyard_storage::io::WriteMode;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

/// Length of the file that is repeatedly overwritten.
const FILE_BYTES: u64 = 64 << 20;
/// Duration of the baseline measurement, as a fraction of a round's duration.
const SHARE: f64 = 0.25;

/// Performs sequential durable writes of `bytes` bytes each.
pub(crate) fn run(file: &RawFile, bytes: usize, options: &Options) -> Result<Sample, Failure> {
    let how = RawWrites { bytes, mode: WriteMode::Dsync, depth: 1, registered: false, polled: false };
    let mut latencies = latencies();
    let (warmup, window) = (options.warmup().mul_f64(SHARE), options.window().mul_f64(SHARE));
    let started = Instant::now();
    let mut begin = None;
    let each = |took: Duration| {
        match begin {
            None if started.elapsed() >= warmup => begin = Some(Mark::now()),
            None => {}
            Some(_) => record_latency(&mut latencies, took),
        }
        if started.elapsed() < warmup + window { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    file.write(how, each)?;
    let marks = (begin.ok_or("no write was faster than the warm-up")?, Mark::now());
    let submitted_bytes = latencies.len() * bytes as u64;
    Ok(Sample { write_bytes: bytes as f64, ..Sample::new(&latencies, marks, bytes as u64, Some(submitted_bytes)) })
}

pub(crate) fn file(dir: &Path) -> Result<RawFile, Failure> {
    Ok(RawFile::create(dir, FILE_BYTES)?)
}
