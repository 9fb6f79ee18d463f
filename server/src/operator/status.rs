//! `raftyard cluster status`.

use super::OperatorError;
use super::health::Health;
use crate::membership::protocol::{ClusterStatus, NodeStatus};
use crate::membership::topology::NodeState;
use raftyard_terminal::stdout::print;
use raftyard_terminal::table::Table;

pub(super) fn show(health: &Health, json: bool) -> Result<(), OperatorError> {
    print(&if json { serde_json::to_string_pretty(health).expect("plain data") + "\n" } else { report(health) })?;
    health.summary().map_or(Ok(()), |summary| Err(OperatorError::Unsettled(summary)))
}

fn report(health: &Health) -> String {
    let mut text = table(&health.status);
    text.extend(health.problems.iter().map(|found| format!("! {found}\n")));
    text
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
