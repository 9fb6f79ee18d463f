//! Checks the documentation and the examples against the code.

mod configuration_reference;
#[cfg(feature = "cluster")]
#[allow(dead_code, reason = "the tests use only the example's store")]
#[path = "../../../examples/counters.rs"]
mod counters;
mod examples;
mod links;
