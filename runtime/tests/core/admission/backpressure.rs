//! Proposals that exceed a limit are rejected, with the reason and a retry delay.

use crate::harness::{SingleCore, config, not_proposed, overload, try_response};
use raftyard_runtime::request::{Limit, NotProposed};
use std::time::Duration;

#[test]
fn invalid_and_excessive_proposals_are_rejected_with_specific_errors() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    let nowhere = sim.propose(9, b"x");
    let large = sim.propose(1, &[0; 5000]);
    sim.settle();
    assert_eq!(try_response(&nowhere), not_proposed(NotProposed::NoSuchGroup));
    assert_eq!(try_response(&large), not_proposed(NotProposed::TooLarge { bytes: 5000, bytes_max: 4096 }));

    // With a stalled disk, the uncommitted entries grow only up to their limit.
    sim.hold_disk = true;
    let waiting: Vec<_> = (0..100).map(|_| sim.propose(1, &[7; 1000])).collect();
    sim.settle();
    let rejected = waiting.iter().filter_map(|response| try_response(response)).collect::<Vec<_>>();
    assert!(!rejected.is_empty() && rejected.len() < 90, "{}", rejected.len());
    assert!(rejected.iter().all(|response| overload(response).limit == Limit::Uncommitted));
}

#[test]
fn the_suggested_retry_delay_reflects_the_current_latency() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    for _ in 0..40 {
        sim.hold_disk = true;
        let response = sim.propose(1, b"slow");
        sim.advance(Duration::from_millis(50));
        sim.hold_disk = false;
        sim.settle();
        assert!(try_response(&response).is_some());
    }
    sim.hold_disk = true;
    let responses: Vec<_> = (0..100).map(|_| sim.propose(1, &[7; 1000])).collect();
    sim.settle();
    let rejected = responses.iter().find_map(|response| try_response(response)).expect("too much for one group");
    let result = overload(&rejected).retry_after;
    assert!((Duration::from_millis(40)..Duration::from_millis(60)).contains(&result), "{result:?}");
}
