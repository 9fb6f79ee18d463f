//! Drills: scripted scenarios with random parameters, each in a separate small world.
//!
//! A storm can only assert what holds under any combination of faults. A drill creates one specific situation, such as the
//! permanent loss of a majority, and so it can assert a deadline, a limit or a particular health report. Random transient
//! faults still strike between its steps, and the checks that follow every turn of a storm apply here too.

mod backups;
mod copies;
mod drill;
mod engines;
mod forcing;
mod founding;
mod full_disks;
mod histories;
mod leases;
mod limits;
mod links;
mod load;
mod opening;
mod outages;
mod priorities;
mod removals;
mod restarts;
mod rollbacks;
mod saturation;
mod snapshot_limits;
mod witnesses;

pub(crate) use drill::Drill;
pub(crate) use saturation::Plan;

use crate::shape::Shape;
use raftyard_raft::GroupId;
use raftyard_testkit::Rng;

/// The group of a drill.
const GROUP: GroupId = GroupId(1);
/// The nodes on which it starts.
const NODES: [usize; 3] = [0, 1, 2];
/// The index of a fourth node, in drills that have one.
const SPARE: usize = 3;

/// The script of a drill.
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    /// Adjusts a random cluster of three nodes to the needs of the script.
    prepare: fn(&mut Shape, &mut Rng),
    pub(crate) run: fn(&mut Drill) -> Result<(), String>,
}

const SCENARIOS: &[Scenario] = &[
    backups::ROUND_TRIP,
    engines::ALL_STALL,
    engines::LATE_SYNC,
    engines::LEARNER_STALLS,
    engines::ONE_STALLS,
    forcing::LOST_MAJORITY,
    full_disks::PEER_RETURNS,
    full_disks::RETRY_HANGS,
    histories::DIVERGED,
    histories::MIXED_ORIGINS,
    histories::RESTORE_IN_PLACE,
    leases::DEPOSED_LEADER,
    limits::MEMORY,
    limits::QUEUES,
    limits::RETENTION,
    outages::NODES_DOWN,
    outages::LOCAL_FAILURE,
    priorities::ELECTION,
    removals::INTERRUPTED,
    removals::NOTIFIED,
    rollbacks::RESTART,
    saturation::DISK,
    saturation::ENGINES,
    saturation::LINK,
    saturation::REPLIES,
    snapshot_limits::HELD_LOG,
    snapshot_limits::HUNG_RECEIVER,
    snapshot_limits::RATE,
    restarts::ROLLING,
    witnesses::DATA_DISK_LOST,
];

/// The scenarios that create and open replicas. They have their own range of numbers.
const OPENING_SCENARIOS: &[Scenario] = &[
    copies::BESIDE_ORIGINALS,
    founding::EMPTIED_MAJORITY,
    founding::WITHOUT_IDS,
    opening::GUESSED_TERM,
    opening::NO_TERM,
    opening::REPLAY,
];
/// The number of the first drill that runs one of [`OPENING_SCENARIOS`].
pub(crate) const FIRST_OPENING_DRILL: u64 = 1_000_000_000;

/// The scenarios with connections that fail silently, which have their own range of numbers too.
const LINK_SCENARIOS: &[Scenario] =
    &[links::SILENT, links::SILENT_TO_PREVIOUS_RELEASE, links::LARGE_PACKETS_DROPPED, links::SLOW];
/// The number of the first drill that runs one of [`LINK_SCENARIOS`].
pub(crate) const FIRST_LINK_DRILL: u64 = 2_000_000_000;

/// The scenario of the drill with this number.
pub(crate) fn scenario(number: u64) -> &'static Scenario {
    let scenarios = match number {
        ..FIRST_OPENING_DRILL => SCENARIOS,
        FIRST_OPENING_DRILL..FIRST_LINK_DRILL => OPENING_SCENARIOS,
        FIRST_LINK_DRILL.. => LINK_SCENARIOS,
    };
    &scenarios[(number % scenarios.len() as u64) as usize]
}

/// The name of the scenario that the drill with this number runs.
#[must_use]
pub fn drill_name(number: u64) -> &'static str {
    scenario(number).name
}

/// The initial nodes except one.
fn others(node: usize) -> [usize; 2] {
    [(node + 1) % NODES.len(), (node + 2) % NODES.len()]
}

/// Fails with `violation` unless `holds`.
fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}
