//! Crash tests with three node processes that use real disks and sockets. This process generates load and sends SIGKILL to one,
//! two or all three nodes. The kills hit nodes that are moving groups between cores, restarting with a different core count, or
//! starting for the first time. After every round, all groups must serve again, all replicas must be identical, and no
//! acknowledged operation may be lost or duplicated. The `troubles` module checks the same properties when a disk stalls or a
//! link is temporarily blocked.
//!
//! `RAFTYARD_KILL_ROUNDS` and `RAFTYARD_KILL_SEED` set the number of rounds and the first seed (see scripts/kill.sh). Each node
//! process is this test binary, re-executed with [`node::ENVIRONMENT`] set.

mod campaign;
mod churn;
mod cluster;
mod connection;
mod load;
mod node;
#[path = "../../../tools/bench/src/ports.rs"]
mod ports;
mod processes;
#[path = "../../../tools/bench/src/random.rs"]
mod random;
mod relay;
mod steady;
mod trouble;
mod troubles;
#[path = "../../../tools/bench/src/verify.rs"]
mod verify;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Default number of rounds. It covers every kind of kill, and is small enough to run on every change.
const ROUNDS: u32 = 20;

/// The entry point of the node processes that the tests spawn. It does nothing when it runs as an ordinary test.
#[test]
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
    let _alone = alone();
    campaign::run(number("RAFTYARD_KILL_ROUNDS", ROUNDS), number("RAFTYARD_KILL_SEED", 1));
}

#[test]
#[ignore = "takes minutes: scripts/churn.sh"]
fn engines_lose_no_writes_while_nodes_are_killed_and_replaced() {
    let _alone = alone();
    churn::run(number("RAFTYARD_CHURN_KILLS", 50), number("RAFTYARD_CHURN_SEED", 1));
}

#[test]
fn node_with_a_wiped_directory_is_rejected() {
    let _alone = alone();
    campaign::empty_a_directory();
}

/// Allows only one cluster to run at a time, because a node that is starved of CPU may be mistaken for a dead node.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads a number from an environment variable.
fn number(name: &str, default: u32) -> u32 {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number"));
    std::env::var(name).ok().map_or(default, parse)
}

#[test]
fn blocked_link_changes_only_the_leaders_of_affected_groups() {
    let _alone = alone();
    let watched = Duration::from_millis(number("RAFTYARD_STALL_WATCHED_MS", 1000).into());
    troubles::block_ways(number("RAFTYARD_STALL_GROUPS", 24).into(), watched);
}

#[test]
#[ignore = "scripts/stall.sh makes the disk"]
fn stalled_disk_changes_only_the_leaders_of_affected_groups() {
    let told = |name: &str| std::env::var(name).unwrap_or_else(|_| panic!("{name}: set by scripts/stall.sh"));
    let disk =
        troubles::Disk { directory: told("RAFTYARD_STALL_DISK").into(), process: told("RAFTYARD_STALL_PROCESS") };
    let watched = Duration::from_millis(number("RAFTYARD_STALL_WATCHED_MS", 5000).into());
    let (cores, core) = (number("RAFTYARD_STALL_CORES", 1) as u16, number("RAFTYARD_STALL_CORE", 0) as u16);
    let (rounds, groups) = (number("RAFTYARD_STALL_ROUNDS", 1), number("RAFTYARD_STALL_GROUPS", 300));
    troubles::stall_disk(&disk, cores, core, rounds, groups.into(), watched);
}
