//! One node process with default settings. It reads one request per line from stdin, and writes one response per line.

use crate::Failure;
use crate::load::{Generator, Load};
use raftyard::settings::NodeConfig;
use raftyard::status::RoleName;
use raftyard::{GroupId, Node, NodeId};
use raftyard_benches::clock::Clock;
use raftyard_benches::cluster::{NodeArgs, group_configs, serve};
use raftyard_testkit::poll_within;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum time for which a query is retried. An overloaded node may reject queries.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The arguments of a node process.
#[derive(Debug, clap::Args)]
pub(crate) struct Start {
    #[command(flatten)]
    node: NodeArgs,
    /// The directory of a cgroup that the process joins.
    #[arg(long)]
    cgroup: Option<PathBuf>,
}

/// A request to a node process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Creates groups whose voters are the nodes from 1 to `voters`. Node 1 is their preferred leader.
    Create { groups: RangeInclusive<u64>, voters: u64 },
    /// Tries to transfer the leadership of these groups to node 1.
    HandOver(RangeInclusive<u64>),
    /// Starts a load in addition to the running loads.
    StartLoad(Load),
    /// Returns the `Outcomes` of each running load since the previous such request.
    TakeOutcomes,
    /// Stops all loads.
    StopLoads,
    /// Returns a `Replica` for each of these groups that the node hosts.
    Replicas(RangeInclusive<u64>),
    /// Returns the node's `Disk`.
    Disk,
    /// Stops the node's replica of a group.
    Close(u64),
    /// Opens a stopped replica again.
    Restart(u64),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(crate) group: u64,
    pub(crate) term: u64,
    pub(crate) leads: bool,
    /// Whether the replica has applied any entry.
    pub(crate) has_applied: bool,
}

/// The counters of the node's log, from `DiskHealth`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Disk {
    pub(crate) file_bytes: u64,
    pub(crate) live_bytes: u64,
    pub(crate) batch_bytes: u64,
    pub(crate) appended_bytes: u64,
}

/// Serves until stdin is closed.
pub(crate) fn run(start: &Start) -> Result<(), Failure> {
    if let Some(cgroup) = &start.cgroup {
        std::fs::write(cgroup.join("cgroup.procs"), std::process::id().to_string())?;
    }

    let node = start.node.builder(NodeConfig::default()).open(|_| Clock)?;
    let mut generators = Vec::new();
    serve(|request| respond(&node, &mut generators, request))
}

fn respond(node: &Node, generators: &mut Vec<Generator>, request: Request) -> Result<Value, Failure> {
    match request {
        Request::Create { groups, voters } => create(node, groups, voters)?,
        Request::HandOver(groups) => hand_over(node, &groups)?,
        Request::StartLoad(load) => generators.push(Generator::start(node, load)),
        Request::TakeOutcomes => return Ok(json!(generators.iter().map(Generator::take_outcomes).collect::<Vec<_>>())),
        Request::StopLoads => generators.drain(..).for_each(Generator::stop),
        Request::Replicas(groups) => return Ok(json!(replicas(node, &groups)?)),
        Request::Disk => return Ok(json!(disk(node)?)),
        Request::Close(group) => node.close_group(GroupId(group)).wait()?,
        Request::Restart(group) => node.group(GroupId(group)).restart().wait()?,
    }
    Ok(Value::Null)
}

fn create(node: &Node, groups: RangeInclusive<u64>, voters: u64) -> Result<(), Failure> {
    if node.id().0 > voters {
        return Ok(());
    }

    let configs = group_configs(groups, 1..=voters, |_| Some(NodeId(1)))?;
    Ok(node.create_groups(configs).wait()?)
}

fn hand_over(node: &Node, groups: &RangeInclusive<u64>) -> Result<(), Failure> {
    let led = replicas(node, groups)?.into_iter().filter(|replica| replica.leads);
    let transfers: Vec<_> =
        led.map(|replica| node.group(GroupId(replica.group)).transfer_leadership(NodeId(1))).collect();
    // The caller checks the leaders, and repeats the request after a failed transfer.
    for transfer in transfers {
        let _ = transfer.wait();
    }
    Ok(())
}

fn replicas(node: &Node, groups: &RangeInclusive<u64>) -> Result<Vec<Replica>, Failure> {
    let statuses =
        poll_within(QUERY_TIMEOUT, || node.statuses().wait().ok()).ok_or("the node rejects status queries")?;
    let replicas = statuses.iter().filter(|status| groups.contains(&status.group.0)).map(|status| Replica {
        group: status.group.0,
        term: status.term.0,
        leads: status.role == RoleName::Leader,
        has_applied: status.applied_index.0 > 0,
    });
    Ok(replicas.collect())
}

fn disk(node: &Node) -> Result<Disk, Failure> {
    let health = poll_within(QUERY_TIMEOUT, || node.health().wait().ok()).ok_or("the node rejects health queries")?;
    let disk = &health.cores[0].disk;
    Ok(Disk {
        file_bytes: disk.file_bytes,
        live_bytes: disk.live_bytes,
        batch_bytes: disk.batch_bytes,
        appended_bytes: disk.appended_bytes,
    })
}
