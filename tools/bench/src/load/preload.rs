//! Writes every record before the load. These writes are verified, but not measured.

use super::workload::Workload;
use super::{Answer, Backend, History};
use crate::BenchError;
use crate::options::BenchArgs;
use crate::verify::{OperationId, Outcome};
use raftyard_node::GroupId;
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::progress::Progress;
use std::time::{Duration, Instant};

/// The run fails if no record is acknowledged for this long.
const STALL_MAX: Duration = Duration::from_secs(60);
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Returns when every record has an acknowledged write. A failed write is replaced by a write with a new id.
pub(crate) fn preload(
    args: &BenchArgs,
    backend: &mut impl Backend,
    history: &mut History,
    progress: &mut Progress,
    interrupt: &Interrupt,
) -> Result<(), BenchError> {
    let Some(records) = args.records else { return Ok(()) };
    progress.phase("preloading records", records.into());

    let mut workload = Workload::new(args);
    let mut unsent = 0..records;
    // The slots whose record is sent next.
    let mut ready = (0..args.slots()).zip(&mut unsent).collect::<Vec<_>>();
    let mut in_flight = vec![(0, OperationId(0)); ready.len()];
    let mut loaded = 0;
    let mut progressed_at = Instant::now();

    while loaded < records {
        for (slot, record) in ready.drain(..) {
            let id = history.start(GroupId(u64::from(record % args.groups) + 1));
            let bytes = workload.next_value_bytes();
            in_flight[slot] = (record, id);
            backend.submit(slot, 0, record, Some(workload.value(id, bytes)));
        }

        backend.wait(WAIT_MAX);
        while backend.poll_trace().is_some() {}

        while let Some((slot, answer)) = backend.poll_reply() {
            let (record, id) = in_flight[slot];
            history.settle(id, outcome_of(answer));

            if let Answer::Done(_) = answer {
                loaded += 1;
                progressed_at = Instant::now();
                ready.extend(unsent.next().map(|next| (slot, next)));
            } else {
                ready.push((slot, record));
            }
        }

        BenchError::check(interrupt)?;
        backend.check_health()?;
        if progressed_at.elapsed() > STALL_MAX {
            return Err(BenchError::Preload(loaded));
        }
        if progress.is_due(progressed_at) {
            progress.draw(progressed_at, loaded.into(), loaded.to_string());
        }
    }

    backend.synchronise();
    while backend.poll_trace().is_some() {}
    Ok(())
}

fn outcome_of(answer: Answer) -> Outcome {
    match answer {
        Answer::Done(index) => Outcome::Acknowledged(index),
        Answer::Unknown(_) => Outcome::Unknown,
        Answer::Refused(..) => Outcome::NotProposed,
    }
}
