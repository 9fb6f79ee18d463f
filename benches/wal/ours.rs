//! Runs Raftyard's log with every writer as a task on the log's thread, as in a node.

use crate::ROUND_BYTES_MAX;
use crate::case::{Case, Payloads, Writer};
use crate::options::{Options, Wake};
use crate::sample::{Mark, Sample, latencies, record_latency};
use hdrhistogram::Histogram;
use raftyard_benches::log::{Failure, Log};
use raftyard_raft::GroupId;
use raftyard_storage::io::WalId;
use raftyard_storage::wal::{BatchSeq, WalConfig};
use std::collections::VecDeque;
use std::path::Path;
use std::time::Instant;

/// Opens a log in a new directory, and creates all groups that the case writes to.
pub(crate) fn open(dir: &Path, options: &Options, case: &Case, wake: Wake) -> Result<Log, Failure> {
    let config = WalConfig {
        depth: usize::from(options.depth),
        mode: options.write_mode.into(),
        segment_bytes: u64::from(options.segment_mib) << 20,
        ..WalConfig::new(WalId(0))
    };
    let (mut log, _) = Log::open(dir, config, wake == Wake::Eventfd)?;
    log.create_groups(case.groups.max(case.writers))?;
    Ok(log)
}

/// The counters of a log at the start of the measured window.
pub(crate) struct Window {
    begin: Mark,
    submitted_bytes: u64,
    batches: u64,
    batch_bytes: u64,
}

/// The counter differences over the measured window.
pub(crate) struct Counted {
    marks: (Mark, Mark),
    submitted_bytes: u64,
    batch_bytes_mean: f64,
}

impl Window {
    pub(crate) fn begin(log: &Log) -> Window {
        Window {
            begin: Mark::now(),
            submitted_bytes: log.submitted_bytes,
            batches: log.batches,
            batch_bytes: log.batch_bytes,
        }
    }

    pub(crate) fn end(&self, log: &Log) -> Counted {
        Counted {
            marks: (self.begin, Mark::now()),
            submitted_bytes: log.submitted_bytes - self.submitted_bytes,
            batch_bytes_mean: (log.batch_bytes - self.batch_bytes) as f64 / (log.batches - self.batches).max(1) as f64,
        }
    }
}

impl Counted {
    pub(crate) fn sample(&self, latencies: &Histogram<u64>, case: &Case) -> Sample {
        let sample = Sample::new(latencies, self.marks, case.payload_bytes(), Some(self.submitted_bytes));
        Sample { write_bytes: self.batch_bytes_mean, ..sample }
    }
}

/// Number of groups to prefetch before their entries are recorded.
const PREFETCH_MAX: u64 = 16;

/// A write in flight.
struct Write {
    writer: usize,
    started: Instant,
    entries_left: u64,
    sequence: BatchSeq,
}

/// Runs one round.
pub(crate) fn run(case: &Case, options: &Options, payloads: &Payloads, dir: &Path) -> Result<Sample, Failure> {
    let mut log = open(dir, options, case, options.wake)?;
    let mut writers = (0..case.writers).map(|number| Writer::new(case, number, payloads)).collect::<Vec<_>>();
    let mut latencies = latencies();
    let begin = Instant::now();
    let mut window: Option<(Instant, Window)> = None;
    // Two FIFO queues: writes that wait to be recorded, and recorded writes that wait to become durable.
    let mut unrecorded = VecDeque::with_capacity(writers.len());
    let mut waiting = VecDeque::<Write>::with_capacity(writers.len());
    for (writer, load) in writers.iter_mut().enumerate() {
        load.start_write();
        unrecorded.push_back(Write { writer, started: begin, entries_left: case.entries, sequence: BatchSeq(0) });
    }
    loop {
        record(&mut log, &mut writers, &mut unrecorded, &mut waiting);
        log.submit();
        log.sleep()?;
        let released = log.take_completions()?;
        let now = Instant::now();
        while let Some(write) = waiting.pop_front_if(|write| write.sequence <= released) {
            record_latency(&mut latencies, now - write.started);
            writers[write.writer].start_write();
            unrecorded.push_back(Write { started: now, entries_left: case.entries, ..write });
        }
        match &window {
            None if now - begin >= options.warmup() => {
                latencies.reset();
                window = Some((now, Window::begin(&log)));
            }
            Some((since, window)) if now - *since >= options.window() || log.submitted_bytes >= ROUND_BYTES_MAX => {
                return Ok(window.end(&log).sample(&latencies, case));
            }
            _ => {}
        }
    }
}

fn record(log: &mut Log, writers: &mut [Writer], unrecorded: &mut VecDeque<Write>, waiting: &mut VecDeque<Write>) {
    while let Some(write) = unrecorded.front_mut() {
        while write.entries_left > 0 {
            if !log.has_room() {
                return;
            }
            if write.entries_left.is_multiple_of(PREFETCH_MAX) {
                // Prefetch the groups, as a core does in each turn.
                let next = writers[write.writer].next_groups(PREFETCH_MAX as usize);
                log.wal.prefetch(next.map(GroupId));
            }
            write.sequence = log.record(writers[write.writer].next_entry());
            write.entries_left -= 1;
        }
        waiting.extend(unrecorded.pop_front());
    }
}
