//! Crash tests with three node processes that use real disks and sockets. This process generates load and sends SIGKILL to one,
//! two or all three nodes. The kills hit nodes that are moving groups between cores, restarting with a different core count, or
//! starting for the first time. After every round, all groups must serve again, all replicas must be identical, and no
//! acknowledged operation may be lost or duplicated. The `transient_faults` module checks the same properties when a disk
//! stalls or a link is temporarily blocked.
//!
//! `RAFTYARD_KILL_ROUNDS` and `RAFTYARD_KILL_SEED` set the number of rounds and the first seed (see
//! scripts/node/kill.sh). Each node process is this test binary, re-executed with [`node::ENVIRONMENT`] set.

mod churn;
mod cluster;
mod connection;
mod fault_injection;
mod kill_campaign;
mod load;
mod node;
mod relay;
mod steady_load;
mod transient_faults;

use crate::support::process::{heavy_load_lock, test_command};
use raftyard::settings::IoDriver;
use raftyard_testkit::cluster::guard_spawn;
use raftyard_testkit::processes::ProcessCluster;
use std::time::Duration;

/// Default number of rounds. It covers every kind of kill, and is small enough to run on every change.
const ROUNDS: u32 = 20;

/// The entry point of the node processes that the tests spawn. It does nothing unless its settings are in the environment.
#[test]
#[ignore = "entry point of child processes"]
fn node_process() {
    if let Some(settings) = node::Settings::from_environment() {
        node::run(settings);
    }
    if let Ok(settings) = std::env::var(churn::node::ENVIRONMENT) {
        churn::node::run(&settings);
    }
}

#[test]
fn nothing_acknowledged_is_lost_when_processes_are_killed() {
    let _lock = heavy_load_lock();
    kill_campaign::run(number_from_env("RAFTYARD_KILL_ROUNDS", ROUNDS), number_from_env("RAFTYARD_KILL_SEED", 1), &[]);
}

/// Seven rounds kill every subset of the nodes.
#[test]
fn nothing_acknowledged_is_lost_when_drivers_are_mixed_and_swapped() {
    let _lock = heavy_load_lock();
    let drivers = &[IoDriver::Auto, IoDriver::Epoll, IoDriver::EpollBuffered];
    kill_campaign::run(number_from_env("RAFTYARD_KILL_ROUNDS", 7), number_from_env("RAFTYARD_KILL_SEED", 1), drivers);
}

#[test]
#[ignore = "takes minutes; run scripts/node/churn.sh"]
fn engines_lose_no_writes_while_nodes_are_killed_and_replaced() {
    let _lock = heavy_load_lock();
    churn::run(number_from_env("RAFTYARD_CHURN_KILLS", 50), number_from_env("RAFTYARD_CHURN_SEED", 1));
}

#[test]
fn node_with_a_wiped_directory_is_rejected() {
    let _lock = heavy_load_lock();
    kill_campaign::wipe_a_directory();
}

#[test]
fn blocked_link_changes_only_the_leaders_of_affected_groups() {
    let _lock = heavy_load_lock();
    let observation = Duration::from_millis(number_from_env("RAFTYARD_STALL_WATCHED_MS", 1000).into());
    transient_faults::block_links(number_from_env("RAFTYARD_STALL_GROUPS", 24).into(), observation);
}

#[test]
#[ignore = "needs the disk that scripts/disks/stall.sh creates"]
fn stalled_disk_changes_only_the_leaders_of_affected_groups() {
    let variable = |name: &str| std::env::var(name).unwrap_or_else(|_| panic!("{name}: set by scripts/disks/stall.sh"));
    let disk = transient_faults::Disk {
        directory: variable("RAFTYARD_STALL_DISK").into(),
        process: variable("RAFTYARD_STALL_PROCESS"),
    };
    let observation = Duration::from_millis(number_from_env("RAFTYARD_STALL_WATCHED_MS", 5000).into());
    let (cores, core) =
        (number_from_env("RAFTYARD_STALL_CORES", 1) as u16, number_from_env("RAFTYARD_STALL_CORE", 0) as u16);
    let (rounds, groups) = (number_from_env("RAFTYARD_STALL_ROUNDS", 1), number_from_env("RAFTYARD_STALL_GROUPS", 300));
    transient_faults::stall_disk(&disk, cores, core, rounds, groups.into(), observation);
}

/// Reads a number from an environment variable.
fn number_from_env(name: &str, default: u32) -> u32 {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number"));
    std::env::var(name).ok().map_or(default, parse)
}

/// Returns an empty cluster of processes, in a directory on a real disk.
fn new_processes() -> ProcessCluster {
    ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR"))
}

/// Re-executes this binary as a node, and passes its settings in environment variables.
fn spawn_node_process(processes: &mut ProcessCluster, index: usize, variables: &[(&str, &str)]) {
    let mut command = test_command("crashes::node_process");
    command.envs(variables.iter().copied());
    guard_spawn(|| processes.spawn(index, command));
}
