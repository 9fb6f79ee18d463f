//! A state machine that panics or returns an error stops only its own group.

mod notifications;
mod panics_under_load;
