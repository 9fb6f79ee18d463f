//! Recovery from lost or outdated data, in the log or in a state machine.

mod group_restarts;
mod lost_log;
mod rolled_back_directory;
mod state_machine_storage;
