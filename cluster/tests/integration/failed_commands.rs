//! Commands that a store rejects, on all replicas or on some of them.

use crate::config;
use crate::corruptible::{CorruptibleStore, Fixture, KEY};
use crate::simulated::{Driver, Simulation, WaitOn};
use futures_util::FutureExt;
use futures_util::future::join_all;
use raftyard_cluster::RequestError;
use raftyard_node::errors::Cause;
use std::time::Duration;

const BAD: &str = "ten";

fn rejecting_on(nodes: &[u64]) -> Fixture {
    let fixture = Fixture::simulated(3);
    nodes.iter().for_each(|id| fixture.store(*id).faults().bad_command = Some(BAD));
    fixture
}

fn rejecting_store() -> CorruptibleStore {
    let store = CorruptibleStore::default();
    store.faults().bad_command = Some(BAD);
    store
}

#[track_caller]
fn assert_failed(error: &RequestError) {
    assert!(matches!(error, RequestError::Failed(_)) && error.root_cause() == Cause::CommandFailed, "{error}");
    assert!(error.to_string().ends_with("the amount is not a number"), "{error}");
}

#[test]
fn a_bad_command_fails_alone_through_any_node_and_any_call() {
    let fixture = rejecting_on(&[1, 2, 3]);

    for node in [1, 2, 3].map(|id| fixture.node(id)) {
        let calls = [
            node.propose(KEY, BAD),
            node.propose(KEY, "y"),
            node.propose_exactly_once(KEY, BAD),
            node.propose_with_id("id", KEY, BAD),
        ];
        let mut results = join_all(calls).wait_on(&fixture);

        results.remove(1).unwrap();
        results.iter().for_each(|result| assert_failed(result.as_ref().unwrap_err()));
    }

    assert_eq!(fixture.node(2).propose_with_id("id", KEY, "z").wait_on(&fixture).unwrap(), "xyyyz");
    let status = fixture.settled(fixture.node(1), "a status", |_| true);
    assert!(status.problems.is_empty(), "{:?}", status.problems);
}

#[test]
fn a_failure_is_final_while_a_minority_is_down() {
    let mut fixture = rejecting_on(&[1, 2, 3]);
    fixture.stop(3);
    assert_failed(&fixture.node(2).propose(KEY, BAD).wait_on(&fixture).unwrap_err());

    fixture.start(3);
    fixture.node(3).propose_exactly_once(KEY, "y").wait_on(&fixture).unwrap();
    fixture.wait_until("node 3 has passed the command", || fixture.value_on(3) == "xy");
}

#[test]
fn the_outcome_is_unknown_if_only_the_leader_fails() {
    let fixture = rejecting_on(&[1]);
    let error = fixture.node(2).propose_exactly_once(KEY, BAD).wait_on(&fixture).unwrap_err();

    assert!(matches!(error, RequestError::Unknown(_)) && error.root_cause() == Cause::CommandFailed, "{error}");
    assert_eq!([2, 3].map(|id| fixture.value_on(id)), ["xten"; 2]);
}

#[test]
fn the_first_commands_of_a_new_cluster_fail_alone_however_late_its_last_node_starts() {
    let simulation = Simulation::default();
    let open = |id| simulation.open(id, &config(3, ""), &rejecting_store());

    let first = open(1);
    let calls = join_all([first.propose(KEY, BAD), first.propose_exactly_once(KEY, BAD)]);
    let mut calls = Box::pin(calls);

    simulation.wait_until("some time has passed", || {
        assert!(calls.as_mut().now_or_never().is_none());
        simulation.now() > Duration::from_secs(3)
    });

    let _others = [2, 3].map(open);
    calls.wait_on(&simulation).iter().for_each(|result| assert_failed(result.as_ref().unwrap_err()));
    assert_eq!(first.propose_exactly_once(KEY, "y").wait_on(&simulation).unwrap(), "y");
}

#[test]
fn no_replica_passes_a_bad_command_while_a_node_runs_the_previous_release() {
    let mut simulation = Simulation::default();
    let stores = [(); 3].map(|()| rejecting_store());
    let mut nodes = Vec::new();
    for (id, store) in (1..).zip(&stores) {
        simulation.has_format_3 = id == 3;
        nodes.push(simulation.open(id, &config(3, ""), store));
    }
    simulation.settled(&nodes[0], "the previous format", |status| status.format == 3);

    let error = nodes[0].with_timeout(Duration::from_secs(5)).propose(KEY, BAD).wait_on(&simulation).unwrap_err();
    assert!(matches!(error, RequestError::Unknown(_)), "{error}");

    // A repaired program applies the command on every replica.
    stores.iter().for_each(|store| store.faults().bad_command = None);
    let has_applied =
        |store: &CorruptibleStore| store.inner.pairs().remove(KEY.as_bytes()).is_some_and(|value| value == BAD);
    simulation.wait_until("all replicas have applied it", || stores.iter().all(has_applied));
}
