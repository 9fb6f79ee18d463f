//! Safety guards in the code for heartbeats, restarts and moves: each test fails when its guard is removed.

mod creation;
mod restarts;
