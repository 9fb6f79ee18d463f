//! The steps that involve all nodes, wherever they run: preparing the groups, and waiting for lagging replicas.

use super::BenchError;
use super::cluster::ClusterError;
use super::options::BenchArgs;
use super::routes::{Route, Routes};
use raftyard_node::status::GroupStatus;
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::progress::Progress;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::time::{Duration, Instant};

/// Maximum number of creations and status queries in flight. This is enough to fill a core's batches, but fits in any
/// mailbox.
pub(super) const IN_FLIGHT_MAX: usize = 256;
/// Maximum time to wait for all groups to elect a leader.
pub(super) const ELECTION_WAIT_MAX: Duration = Duration::from_secs(60);
/// The polling interval while groups have no leader or replicas are lagging.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The polling interval while a `Cluster` starts. Each poll lists all partitions.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// Some nodes of the cluster under test. The indexes of nodes and groups are zero-based.
pub(super) trait Nodes {
    /// Creates the preferred leaders of these groups, or all their other replicas.
    fn create_replicas(&self, groups: Range<u32>, leaders: bool) -> Result<(), BenchError>;

    /// Asks the preferred leaders of these groups, and returns each group that has a leader together with that leader.
    fn leaders(&self, groups: &[u32]) -> Result<Vec<(u32, u16)>, BenchError>;

    /// Asks the first node about the partitions.
    fn readiness(&self) -> Result<Readiness, BenchError>;

    /// Returns the positions of all replicas, by node.
    fn log_ends(&self) -> Result<Vec<Vec<LogEnd>>, BenchError>;
}

/// The state of a `Cluster` that is starting.
#[derive(Serialize, Deserialize)]
pub(super) enum Readiness {
    /// This many partitions have been measured by their leaders.
    Measured(u32),
    /// All partitions are in place and have been measured.
    Settled(Vec<Route>),
}

/// The last index and the applied index of a replica.
#[derive(Serialize, Deserialize)]
pub(super) struct LogEnd {
    group: u64,
    last: u64,
    applied: u64,
}

impl LogEnd {
    pub(super) fn of(status: &GroupStatus) -> LogEnd {
        LogEnd { group: status.group.0, last: status.last_index.0, applied: status.applied_index.0 }
    }
}

/// Waits until all groups exist and can serve.
pub(super) fn prepare(
    nodes: &dyn Nodes,
    args: &BenchArgs,
    progress: &mut Progress,
    interrupt: &Interrupt,
) -> Result<Routes, BenchError> {
    let routes = if args.path.has_partitions() {
        wait_for_partitions(nodes, args.groups, progress, interrupt)?
    } else {
        create_groups(nodes, args.groups, progress, interrupt)?;
        wait_for_leaders(nodes, args.groups, progress, interrupt)?
    };

    Ok(Routes::new(args, routes))
}

/// Creates every group on every node. The preferred leaders are spread evenly and are created last, because they
/// campaign immediately and the other voters must exist by then. The groups are created in small batches, so that the
/// other replicas do not time out and campaign first.
fn create_groups(
    nodes: &dyn Nodes,
    groups: u32,
    progress: &mut Progress,
    interrupt: &Interrupt,
) -> Result<(), BenchError> {
    progress.phase("creating groups", groups.into());

    for first in (0..groups).step_by(IN_FLIGHT_MAX) {
        BenchError::check(interrupt)?;
        let end = groups.min(first + IN_FLIGHT_MAX as u32);
        nodes.create_replicas(first..end, false)?;
        nodes.create_replicas(first..end, true)?;

        let now = Instant::now();
        if progress.is_due(now) {
            progress.draw(now, end.into(), format!("{end}"));
        }
    }

    Ok(())
}

fn wait_for_leaders(
    nodes: &dyn Nodes,
    groups: u32,
    progress: &mut Progress,
    interrupt: &Interrupt,
) -> Result<Vec<Route>, BenchError> {
    progress.phase("waiting for leaders", groups.into());
    let started_at = Instant::now();
    let mut leaders = FxHashMap::default();
    let mut leaderless = (0..groups).collect::<Vec<_>>();

    loop {
        leaders.extend(nodes.leaders(&leaderless)?);
        leaderless.retain(|group| !leaders.contains_key(group));
        progress.draw(Instant::now(), leaders.len() as u64, leaders.len().to_string());
        if leaderless.is_empty() {
            return Ok((0..groups)
                .map(|group| Route { group: u64::from(group) + 1, leader: leaders[&group] })
                .collect());
        }

        BenchError::check(interrupt)?;
        if started_at.elapsed() > ELECTION_WAIT_MAX {
            return Err(ClusterError::NoLeader { leaderless: leaderless.len(), groups }.into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn wait_for_partitions(
    nodes: &dyn Nodes,
    groups: u32,
    progress: &mut Progress,
    interrupt: &Interrupt,
) -> Result<Vec<Route>, BenchError> {
    progress.phase("waiting for partitions", groups.into());
    let mut measured_max = 0;
    let mut progressed_at = Instant::now();

    while progressed_at.elapsed() < ELECTION_WAIT_MAX {
        BenchError::check(interrupt)?;
        match nodes.readiness()? {
            Readiness::Settled(routes) => return Ok(routes),
            Readiness::Measured(measured) if measured > measured_max => {
                measured_max = measured;
                progressed_at = Instant::now();
                progress.draw(progressed_at, measured.into(), measured.to_string());
            }
            Readiness::Measured(_) => {}
        }
        std::thread::sleep(STATUS_INTERVAL);
    }

    Err(ClusterError::Unsettled.into())
}

/// Waits until every replica has applied its whole log, and all logs of a group have the same length. Only then is the
/// state final, because a command may be applied long after its caller got an unknown outcome. Stops waiting if no
/// replica has applied anything for `patience`. The verification then checks whatever was applied.
pub(super) fn wait_for_replicas(
    nodes: &dyn Nodes,
    args: &BenchArgs,
    patience: Duration,
    interrupt: &Interrupt,
) -> Result<(), BenchError> {
    let catalogs = usize::from(args.path.has_partitions());
    let mut applied = None;
    let mut progressed_at = Instant::now();

    while progressed_at.elapsed() < patience && !interrupt.is_set() {
        let ends = nodes.log_ends()?;
        if have_applied_all(&ends, args.groups as usize + catalogs) {
            break;
        }

        let sum = ends.iter().flatten().map(|end| end.applied).sum::<u64>();
        if applied.replace(sum) != Some(sum) {
            progressed_at = Instant::now();
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    Ok(())
}

/// Whether every node has all groups, and no replica has entries left to apply or receive. The positions may be from
/// different moments. That is safe because proposals have stopped, so any entry that could still be applied is already
/// in one of these logs.
fn have_applied_all(nodes: &[Vec<LogEnd>], groups: usize) -> bool {
    let mut ends = FxHashMap::default();

    nodes.iter().all(|replicas| replicas.len() == groups)
        && nodes.iter().flatten().all(|replica| {
            let end = *ends.entry(replica.group).or_insert(replica.last);
            replica.last == end && replica.applied == end
        })
}
