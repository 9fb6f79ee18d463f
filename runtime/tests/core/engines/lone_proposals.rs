//! The only proposal of a core, to which its job responds.

use super::busy_engine;
use crate::harness::{PANIC_ONCE, config, try_response, unknown};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::{ProposeError, Request, Unknown};

#[test]
fn the_caller_gets_its_response_before_the_core_has_the_result() {
    let mut sim = busy_engine();
    let proposal = sim.propose(1, b"alone");
    sim.settle();

    let mut done = sim.take_next_job().run();
    done.take_proposal_answer().expect("the job has the reply channel").deliver();
    let applied = try_response(&proposal).expect("the caller has a result").expect("the proposal succeeds");
    assert_eq!(applied.response, "alone");

    sim.input(Input::Mail(Request::Done(done)));
    assert_eq!(sim.status(1).expect("the group exists").applied_index, applied.index);
    assert_eq!(sim.core_status().proposals, 0);
}

#[test]
fn the_core_responds_if_the_driver_leaves_the_answer_in_the_result() {
    let mut sim = busy_engine();
    let proposal = sim.propose(1, b"alone");
    sim.settle();

    let done = sim.take_next_job().run();
    sim.input(Input::Mail(Request::Done(done)));
    sim.settle();

    assert!(matches!(try_response(&proposal), Some(Ok(applied)) if applied.response == "alone"));
}

#[test]
fn a_proposal_times_out_while_its_job_hangs() {
    let mut sim = busy_engine();
    let proposal = sim.propose(1, b"alone");
    sim.settle();

    sim.advance(config().proposal_timeout * 2);
    assert_eq!(try_response(&proposal), unknown(Unknown::TimedOut));
    assert!(sim.take_next_job().run().take_proposal_answer().is_none());
}

#[test]
fn a_failed_job_acknowledges_nothing() {
    let mut sim = busy_engine();
    let proposal = sim.propose(1, PANIC_ONCE);
    sim.settle();

    sim.run_next_job();
    sim.settle();
    assert!(matches!(try_response(&proposal), Some(Err(ProposeError::Unknown(_)))));
}

#[test]
fn a_job_does_not_overtake_the_answer_to_an_earlier_proposal() {
    let mut sim = busy_engine();
    let _first = sim.propose(1, b"first");
    sim.settle();
    let first_done = sim.take_next_job().run();

    sim.hold_disk = true;
    let _second = sim.propose(1, b"second");
    sim.settle();

    // One turn answers the first proposal and submits the second.
    sim.hold_disk = false;
    assert!(sim.complete_io());
    sim.input(Input::Mail(Request::Done(first_done)));
    sim.settle();

    assert!(sim.take_next_job().run().take_proposal_answer().is_none());
    assert_eq!(sim.applied(1), ["first", "second"]);
}
