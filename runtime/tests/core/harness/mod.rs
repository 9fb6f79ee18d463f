//! The harness that runs cores with simulated disks, connections and time.
//!
//! [`SimCluster`] is the only code that opens cores and executes their outputs. Two fixtures wrap it for tests that must control
//! the order of events within one node:
//!
//! | Type | Use it for |
//! |---|---|
//! | [`SimCluster`] | Several nodes that communicate with each other. Disk operations complete immediately. |
//! | [`SingleCore`] | One core. The test holds back disk operations and engine jobs, and acts as the peer by sending [`frames`]. |
//! | [`TwoCores`] | One node with two cores, which advances one disk operation at a time. |

mod cluster;
mod delays;
mod echo;
pub(crate) mod frames;
mod network;
mod recorder;
mod requests;
mod scenarios;
mod scripted_peer;
mod serving;
mod single_core;
mod spec;
mod two_cores;

pub(crate) use cluster::{CoreAddr, EIO, SimCluster};
pub(crate) use delays::Traffic;
pub(crate) use recorder::{PANIC_ONCE, Recorder, uses_engines};
pub(crate) use requests::{
    PendingProposal, PendingRead, group_config, group_configs, group_on_core, groups_on_core, member, not_proposed,
    overload, try_response, unknown,
};
pub(crate) use scenarios::{
    SNAPSHOT_BYTES, change_members, fail_replica, make_follower_lag, three_replicas, three_replicas_in,
    three_replicas_on, with_lagging_follower, write_commands,
};
pub(crate) use scripted_peer::{DialResponse, ScriptedLeader};
pub(crate) use serving::ServingCluster;
pub(crate) use single_core::SingleCore;
pub(crate) use spec::{CoreSetup, Spec, config, set_timing};
pub(crate) use two_cores::TwoCores;

/// A lane shows its group only in its debug output.
pub(crate) fn group_of_job(job: &raftyard_runtime::core::jobs::Job) -> u64 {
    let digits: String = format!("{:?}", job.lane()).chars().filter(char::is_ascii_digit).collect();
    digits.parse().expect("a group id")
}
