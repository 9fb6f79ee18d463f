//! Requests that stop waiting for an engine which does not open or close.

use crate::harness::{PANIC_ONCE, SingleCore, config, group_config};
use raftyard_raft::GroupId;
use raftyard_runtime::cause::Cause;
use raftyard_runtime::event::Event;
use raftyard_runtime::request::{ControlError, CreateGroupError, RestartError};
use std::time::Duration;

/// The time for which a core waits for an engine to open or to delete its data, and a few heartbeats.
const ENGINE_WAIT: Duration = Duration::from_millis(3300);

#[test]
fn a_creation_fails_if_its_engine_does_not_open_and_can_be_repeated() {
    let mut sim = SingleCore::with_engines(config());
    sim.machines.lock_files();
    sim.hold_jobs = true;
    let failed = sim.create_groups(vec![group_config(1, &[1])]);
    sim.advance(ENGINE_WAIT);
    assert_eq!(
        failed.try_recv().expect("the request has completed").expect("the core is running")[0].1,
        CreateGroupError::EngineTimedOut { group: GroupId(1) }
    );
    assert!(
        sim.events.iter().any(|event| matches!(event, Event::GroupNotCreated { cause: Cause::EngineTimedOut, .. }))
    );
    let created = sim.create_groups(vec![group_config(1, &[1])]);
    sim.settle();
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!((created.try_recv(), sim.machines.open_count()), (Ok(Ok(Vec::new())), 1));
}

#[test]
fn creations_in_a_long_queue_do_not_fail_while_engines_keep_opening() {
    let mut sim = SingleCore::with_engines(config());
    sim.hold_jobs = true;
    let created = sim.create_groups((1..=4).map(|group| group_config(group, &[1])).collect());
    for _ in 0..4 {
        sim.advance(ENGINE_WAIT / 2);
        sim.run_next_job();
    }
    sim.settle();
    assert_eq!(created.try_recv(), Ok(Ok(Vec::new())));
}

#[test]
fn a_removal_stops_waiting_for_a_hung_engine_and_completes_later() {
    let mut sim = SingleCore::with_engines(config());
    sim.create_group(1, 1).expect("a new group");
    sim.hold_jobs = true;
    let removed = sim.force_remove(1);
    sim.advance(ENGINE_WAIT);
    assert_eq!(removed.try_recv(), Ok(Err(ControlError::RemovalDelayed)));
    sim.hold_jobs = false;
    sim.settle();
    sim.restart();
    assert!(sim.status(1).is_none());
}

#[test]
fn a_restart_stops_waiting_for_a_hung_engine_and_completes_later() {
    let mut sim = SingleCore::with_engines(config());
    sim.create_group(1, 1).expect("a new group");
    let _failed = sim.propose(1, PANIC_ONCE);
    sim.settle();
    sim.hold_jobs = true;
    for _ in 0..2 {
        let restarted = sim.request_restart(1);
        sim.advance(ENGINE_WAIT);
        assert_eq!(restarted.try_recv(), Ok(Err(RestartError::InProgress)));
    }
    sim.machines.take_on_open_calls();
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!((sim.status(1).expect("the group exists").failure, sim.machines.take_on_open_calls().len()), (None, 1));
}
