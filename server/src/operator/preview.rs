//! The output of `raftyard cluster --dry-run`.

use crate::membership::capacity::NodeMemory;
use crate::membership::protocol::{NodePreview, Preview};
use crate::membership::topology::NodeState;
use raftyard_terminal::table::Table;
use raftyard_terminal::value::size;

/// The last line of every dry run.
pub(super) const NOTHING_CHANGED: &str = "dry run: nothing was changed\n";

pub(super) fn text(preview: &Preview) -> String {
    let mut table = Table::new(["node", "address", "state", "groups", "leads", "memory", "peak", "maxmemory"]);
    for node in &preview.nodes {
        let address = node.address.as_ref().map_or("-".to_owned(), |ports| ports.clients.to_string());
        let predicted = preview.memory.nodes.get(&node.id);
        let [usage, peak, limit] = predicted.map_or(["-"; 3].map(str::to_owned), memory);
        table.row([
            node.id.to_string(),
            address,
            state(node).to_owned(),
            change(node.groups),
            change(node.leads),
            usage,
            peak,
            limit,
        ]);
    }
    let Preview { replicas, groups, created, deleted, .. } = *preview;
    let groups = if groups[0] == groups[1] { String::new() } else { format!("groups {}, ", change(groups)) };
    format!(
        "{table}\n{groups}replicas per group {}, replicas to create {created}, replicas to delete {deleted}\n{NOTHING_CHANGED}",
        change(replicas)
    )
}

fn state(node: &NodePreview) -> &'static str {
    match node.state {
        NodeState::Active if node.is_new => "added",
        NodeState::Active => "active",
        NodeState::Drained => "drained",
        NodeState::Leaving => "removed",
    }
}

fn memory(node: &NodeMemory) -> [String; 3] {
    let share = node.peak_percent().map(|percent| format!(" ({percent}%)")).unwrap_or_default();
    [change([node.before, node.after].map(size)), size(node.peak) + &share, node.limit.map_or("none".to_owned(), size)]
}

fn change<T: PartialEq + std::fmt::Display>([before, after]: [T; 2]) -> String {
    if before == after { after.to_string() } else { format!("{before} -> {after}") }
}
