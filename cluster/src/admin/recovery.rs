//! The command that recovers the partitions of lost nodes.

use super::reply::Reply;
use crate::cluster::Cluster;
use crate::recovery::{PartialRecovery, range_to_json};
use crate::tasks::{Progress, Task};
use raftyard_node::NodeId;
use serde_json::Value;

pub(super) async fn preview(cluster: &Cluster, lost: &[NodeId]) -> Result<Reply, Reply> {
    let plan = cluster.plan_recovery(lost.iter().copied()).await?;
    let nodes = list_nodes(&plan);

    Ok(describe(&plan).conclude(200, &format!("This bans {nodes} permanently. All other ranges keep serving.")))
}

pub(super) async fn recover(cluster: &Cluster, lost: Vec<NodeId>, task: &Task) -> Result<Reply, Reply> {
    task.set_progress(Progress { done: 0, total: 0, text: "recovering the partitions of the lost nodes".to_owned() });
    let outcome = cluster.recover_partitions(lost).await?;

    let nodes = list_nodes(&outcome);
    let next = format!("The recovery is complete, and has banned {nodes}. Now add new nodes, and run: settled --wait");
    Ok(describe(&outcome).conclude(200, &next))
}

fn describe(recovery: &PartialRecovery) -> Reply {
    Reply::ok(recovery)
        .with("lost_nodes", Value::from_iter(recovery.lost_nodes().iter().map(|node| node.0)))
        .with("ranges", Value::from_iter(recovery.ranges().map(range_to_json)))
}

fn list_nodes(recovery: &PartialRecovery) -> String {
    let ids: Vec<String> = recovery.lost_nodes().iter().map(NodeId::to_string).collect();
    let noun = if ids.len() == 1 { "node" } else { "the nodes" };

    format!("{noun} {}", ids.join(", "))
}
