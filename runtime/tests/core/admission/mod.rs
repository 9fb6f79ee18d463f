//! Limits on the load that a core accepts, and fairness between its groups.

mod backpressure;
mod fairness;
pub(crate) mod log_memory;
