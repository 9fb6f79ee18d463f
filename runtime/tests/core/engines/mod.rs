//! Behaviour that is specific to engines, which run outside the core. The other tests cover the remaining behaviour of
//! engines, because they can also run with engines. See docs/internals/testing.md.

mod abandoned_reads;
mod batching;
mod lone_proposals;
mod moves;
mod slow_jobs;
mod stalls;
mod timeouts;
