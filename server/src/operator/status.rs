//! `raftyard cluster status`.

use super::OperatorError;
use crate::membership::protocol::{ClusterStatus, NodeStatus, Resharding};
use crate::membership::topology::NodeState;
use crate::slots::SLOTS;
use crate::text::list;
use raftyard_terminal::stdout::print;
use raftyard_terminal::table::Table;

pub(super) fn show(status: &ClusterStatus, json: bool) -> Result<(), OperatorError> {
    print(&if json { serde_json::to_string_pretty(status).expect("plain data") + "\n" } else { table(status) })?;
    let problems = problems(status);
    if problems.is_empty() { Ok(()) } else { Err(OperatorError::Unsettled(problems.join("; "))) }
}

pub(super) fn table(status: &ClusterStatus) -> String {
    let mut table = Table::new(["node", "address", "zone", "state", "version", "groups", "leads"]);
    for node in &status.nodes {
        let text = |text: &str| if text.is_empty() { "-".to_owned() } else { text.escape_debug().to_string() };
        let address = node.address.as_ref().map(|ports| ports.clients.to_string()).unwrap_or_default();
        let [groups, leads] = [node.groups, node.leads].map(|count| count.to_string());
        table.row([
            node.id.to_string(),
            text(&address),
            text(&node.zone),
            state(node),
            text(&node.version),
            groups,
            leads,
        ]);
    }
    let ClusterStatus { groups, replicas, epoch, next_id, .. } = status;
    let mut text = format!("{table}\ngroups {groups}, replicas {replicas}, epoch {epoch}, next id {next_id}\n");
    if status.nodes.len() < *replicas {
        text += &format!(
            "each group has only {} of its {replicas} replicas until more nodes are added\n",
            status.nodes.len()
        );
    }
    if !status.not_upgraded.is_empty() {
        let older = list(&status.not_upgraded);
        text += &format!(
            "membership changes, backups and the Redis commands that newer versions added are unavailable until these \
             nodes are upgraded: {older}\n"
        );
    } else if !status.without_script_meter.is_empty() {
        let older = list(&status.without_script_meter);
        text += &format!(
            "this version's stricter script limits are not enforced until these nodes are upgraded: {older}\n"
        );
    }
    // These warnings do not change the exit code. Scripts use the code to decide whether another node may be stopped.
    for node in &status.nodes {
        if let Some(trouble) = &node.beacon_trouble {
            text += &format!("warning: the beacon member on node {}: {}\n", node.id, trouble.escape_debug());
        }
    }
    text
}

fn state(node: &NodeStatus) -> String {
    let health = match node {
        NodeStatus { starting: true, .. } => "starting",
        NodeStatus { up: true, .. } => "up",
        _ => "down",
    };
    match node.state {
        NodeState::Active => health.to_owned(),
        NodeState::Drained => format!("{health}, drained"),
        NodeState::Leaving => format!("{health}, leaving"),
    }
}

/// Empty if the cluster is healthy and no change is in progress.
pub(super) fn problems(status: &ClusterStatus) -> Vec<String> {
    let groups = [(status.without_leader, "without a leader"), (status.moving, "to move")];
    let groups =
        groups.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("groups {what}: {count}"));
    let nodes = status.nodes.iter().filter_map(|node| Some(format!("node {}: {}", node.id, node.trouble.as_ref()?)));
    let copies = status.lacks_nodes().then(|| {
        let (nodes, replicas) = (status.nodes.len(), status.replicas);
        format!(
            "each group has only {nodes} of its {replicas} replicas: add nodes, or lower the number of replicas with \
             `raftyard cluster rebalance --replicas {nodes}`"
        )
    });
    resharding(status).into_iter().chain(groups).chain(nodes).chain(copies).collect()
}

fn resharding(status: &ClusterStatus) -> Option<String> {
    let Resharding { groups, moved_slots } = status.resharding?;
    Some(format!("resharding to {groups} groups: {moved_slots} of {SLOTS} slots have moved"))
}
