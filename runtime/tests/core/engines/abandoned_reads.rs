//! Queries whose callers give up while the engine is busy.

use super::busy_engine;
use crate::harness::SingleCore;
use asyncband::oneshot;
use raftyard_raft::GroupId;
use raftyard_runtime::deadline::Deadline;
use raftyard_runtime::request::{ReadAnswer, ReadError, ReadMode, Request};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(100);

fn read(
    sim: &mut SingleCore,
    query: &'static str,
    deadline: Deadline,
) -> oneshot::Receiver<Result<ReadAnswer, ReadError>> {
    sim.request(|reply| {
        Request::Read { group: GroupId(1), mode: ReadMode::Index, query: query.into(), reply }.with_deadline(deadline)
    })
}

#[test]
fn a_queued_query_does_not_run_after_its_deadline() {
    let mut sim = busy_engine();
    let now = sim.now();
    let plain = read(&mut sim, "plain", Deadline::NONE);
    sim.settle();
    let wanted = read(&mut sim, "wanted", Deadline::at(now.after(3 * TIMEOUT)));
    let expired = read(&mut sim, "expired", Deadline::at(now.after(TIMEOUT)));
    sim.settle();

    sim.advance(2 * TIMEOUT);
    sim.hold_jobs = false;
    sim.settle();

    assert_eq!(sim.machines.queries(), ["plain", "wanted"]);
    assert_eq!(expired.try_recv(), Ok(Err(ReadError::TimedOut)));

    let answer = plain.try_recv().expect("the read has completed").expect("the read succeeds");
    assert_eq!(wanted.try_recv(), Ok(Ok(answer)));
    assert_eq!(sim.core_status().reads, 0);
}

#[test]
fn a_queued_query_does_not_run_after_its_caller_has_cancelled_it() {
    let mut sim = busy_engine();
    let cancelled = read(&mut sim, "cancelled", Deadline::NONE.or_drop());
    let _wanted = read(&mut sim, "wanted", Deadline::NONE.or_drop());
    sim.settle();

    drop(cancelled);
    sim.hold_jobs = false;
    sim.settle();

    assert_eq!(sim.machines.queries(), ["wanted"]);
    assert_eq!(sim.core_status().reads, 0);
}
