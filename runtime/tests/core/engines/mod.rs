//! Behaviour that is specific to engines, which run outside the core. The other tests cover the remaining behaviour of
//! engines, because they can also run with engines. See docs/internals/testing.md.

mod abandoned_reads;
mod batching;
mod lone_proposals;
mod moves;
mod slow_jobs;
mod stalls;
mod timeouts;

use crate::harness::{SingleCore, config};

/// A core that leads group 1, and whose jobs wait until a test runs them.
fn busy_engine() -> SingleCore {
    let mut sim = SingleCore::with_engines(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    sim.hold_jobs = true;
    sim
}
