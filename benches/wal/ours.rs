//! Runs Raftyard's log with every writer as a task on the log's thread, as in a node.

use crate::case::{Case, Payloads, Writer};
use crate::options::{Options, Wake};
use crate::sample::{Mark, Sample, latencies, record_latency};
use bytes::Bytes;
use hdrhistogram::Histogram;
use raftyard_benches::log::{Failure, Log};
use raftyard_raft::GroupId;
use raftyard_storage::io::WalId;
use raftyard_storage::wal::{BatchSeq, WalConfig};
use std::collections::VecDeque;
use std::path::Path;
use std::time::Instant;

/// A round stops after writing this many bytes.
const ROUND_BYTES_MAX: u64 = 3 << 29;
/// Segments become free after checkpoints, and a log writes four checkpoints for this many bytes.
const AGEING_BYTES: u64 = 1 << 30;
const AGEING_ENTRY_BYTES: usize = 512 << 10;

/// Opens a log in a new directory, and creates all groups that the case writes to.
pub(crate) fn open(dir: &Path, options: &Options, case: &Case, wake: Wake) -> Result<Log, Failure> {
    let config = WalConfig {
        depth: usize::from(options.depth),
        mode: options.write_mode.into(),
        segment_bytes: u64::from(options.segment_mib) << 20,
        ..WalConfig::new(WalId(0))
    };
    let (mut log, _) = Log::open(dir, config, wake == Wake::Eventfd)?;
    let groups = case.groups.max(case.writers);
    log.create_groups(groups + u64::from(options.recycled))?;
    if options.recycled {
        age(&mut log, groups + 1)?;
    }
    Ok(log)
}

/// Writes large entries to a spare group and compacts them. Stops when the log has just freed several segments for reuse.
fn age(log: &mut Log, group: u64) -> Result<(), Failure> {
    let data = Bytes::from(vec![7; AGEING_ENTRY_BYTES]);
    for index in 1.. {
        while !log.has_room() {
            log.turn()?;
        }
        let before = log.wal.usage().segments;
        log.record((group, index, data.clone()));
        log.compact(group, index);
        log.settle()?;
        if log.submitted_bytes >= AGEING_BYTES && log.wal.usage().segments < before {
            break;
        }
    }
    (log.submitted_bytes, log.created_files) = (0, 0);
    Ok(())
}

/// Whether a round must end early. A round compacts nothing, so it can use up the disk or the recycled segments.
pub(crate) fn is_used_up(log: &Log, options: &Options) -> bool {
    log.submitted_bytes >= ROUND_BYTES_MAX || (options.recycled && log.created_files > 0)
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
    pub(crate) fn begin(log: &Log, options: &Options) -> Result<Window, Failure> {
        if is_used_up(log, options) {
            return Err("the warm-up used up the log's space for one round; lower --warmup".into());
        }
        Ok(Window {
            begin: Mark::now(),
            submitted_bytes: log.submitted_bytes,
            batches: log.batches,
            batch_bytes: log.wal.batch_bytes(),
        })
    }

    pub(crate) fn end(&self, log: &Log) -> Counted {
        Counted {
            marks: (self.begin, Mark::now()),
            submitted_bytes: log.submitted_bytes - self.submitted_bytes,
            batch_bytes_mean: (log.wal.batch_bytes() - self.batch_bytes) as f64
                / (log.batches - self.batches).max(1) as f64,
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
                window = Some((now, Window::begin(&log, options)?));
            }
            Some((since, window)) if now - *since >= options.window() || is_used_up(&log, options) => {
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
