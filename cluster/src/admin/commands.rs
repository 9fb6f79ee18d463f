//! Parses and runs the operator's commands.

use super::report::Table;
use super::{HttpResponse, inspection};
use crate::catalog::Amendment;
use crate::cluster::Cluster;
use crate::config::NodeSpec;
use crate::controls::Boundaries;
use crate::environment::Operation;
use crate::error::OperationError;
use crate::range::Descriptor;
use crate::status::ClusterStatus;
use raftyard_node::{GroupId, NodeId};

/// Each command with its arguments, and what it does.
const USAGE: [(&str, &str); 14] = [
    ("status", "Show the nodes, the problems and the operations. Fails if there is a problem"),
    ("list", "List all partitions"),
    ("may-stop NODE", "Check that every group has a majority without this node"),
    ("maintenance NODE on|off", "Move only the leaders away from a node, or let them return"),
    ("add NODE HOST:PORT [ZONE]", "Add a node"),
    ("drain NODE", "Move the leaders and the replicas away from a node"),
    ("remove NODE", "Drain a node, and then remove it permanently"),
    ("activate NODE", "Undo drain, or a removal that has not completed"),
    ("address NODE HOST:PORT", "Change a node's address. HOST may be a DNS name"),
    ("replicas COUNT", "Change the number of replicas of each partition"),
    ("balancing pause|resume", "Pause or resume the moves for balance, and automatic merges"),
    ("keep PARTITION on|off", "Keep the boundary at the start of a partition, or let it be merged"),
    ("trust PARTITION NODE", "Choose the replica to keep if a partition has no sound copy"),
    ("help", "List the commands"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Help,
    Status,
    List,
    MayStop(NodeId),
    Maintenance(NodeId, bool),
    Add(NodeSpec),
    Drain(NodeId),
    Remove(NodeId),
    Activate(NodeId),
    Address(NodeId, String),
    Replicas(usize),
    PauseBalancing(bool),
    Keep(GroupId, bool),
    Trust(GroupId, NodeId),
}

impl Command {
    /// Returns one line with the cause and the remedy if the text is not a command.
    pub(super) fn parse(line: &str) -> Result<Command, String> {
        let words: Vec<&str> = line.trim_start_matches('\u{feff}').split_whitespace().collect();
        let name = words.first().map_or("help".to_owned(), |name| name.to_lowercase().replace('_', "-"));
        let Some((usage, _)) = USAGE.iter().find(|(usage, _)| usage.split(' ').next() == Some(&name)) else {
            return Err(format!("{name:?} is not a command; the command help lists them"));
        };
        Command::from_words(&name, words.get(1..).unwrap_or_default())
            .ok_or_else(|| format!("write the command as: {usage}"))
    }

    fn from_words(name: &str, arguments: &[&str]) -> Option<Command> {
        let node = |word: &str| word.parse().ok().map(NodeId);
        let choice = |word: &str, yes: &str, no: &str| {
            [no, yes].iter().position(|own| word.eq_ignore_ascii_case(own)).map(|index| index == 1)
        };
        Some(match (name, arguments) {
            ("help", _) => Command::Help,
            ("status", []) => Command::Status,
            ("list", []) => Command::List,
            ("may-stop", [id]) => Command::MayStop(node(id)?),
            ("maintenance", [id, switch]) => Command::Maintenance(node(id)?, choice(switch, "on", "off")?),
            ("add", [id, address, zone @ ..]) => {
                Command::Add(NodeSpec::at(node(id)?, address.parse().ok()?).in_zone(zone.join(" ")))
            }
            ("drain", [id]) => Command::Drain(node(id)?),
            ("remove", [id]) => Command::Remove(node(id)?),
            ("activate", [id]) => Command::Activate(node(id)?),
            ("address", [id, address]) => Command::Address(node(id)?, (*address).to_owned()),
            ("replicas", [count]) => Command::Replicas(count.parse().ok()?),
            ("balancing", [switch]) => Command::PauseBalancing(choice(switch, "pause", "resume")?),
            ("keep", [group, switch]) => Command::Keep(GroupId(group.parse().ok()?), choice(switch, "on", "off")?),
            ("trust", [group, id]) => Command::Trust(GroupId(group.parse().ok()?), node(id)?),
            _ => return None,
        })
    }

    pub(super) const fn changes_cluster(&self) -> bool {
        !matches!(self, Command::Help | Command::Status | Command::List | Command::MayStop(_))
    }

    pub(super) fn run(self, cluster: &Cluster) -> Operation<HttpResponse> {
        let change = match self {
            Command::Help => {
                let table = Table::new(
                    ["Command", "Purpose"],
                    USAGE.map(|(usage, purpose)| [usage, purpose].map(str::to_owned)),
                );
                return Operation::new(async move { HttpResponse::text(200, table) });
            }
            Command::Status => return inspection::status(cluster, false),
            Command::List => return inspection::list(cluster, false),
            Command::MayStop(node) => {
                let status = cluster.last_known_status();
                return Operation::new(async move { check_stop(&status.await, node) });
            }
            Command::Maintenance(node, is_on) => cluster.set_maintenance(node, is_on),
            Command::Add(spec) => cluster.add_node(spec),
            Command::Drain(node) => cluster.drain_node(node),
            Command::Remove(node) => cluster.remove_node(node),
            Command::Activate(node) => cluster.activate_node(node),
            Command::Address(node, address) => cluster.set_node_address(node, address),
            Command::Replicas(count) => cluster.set_replicas(count),
            Command::PauseBalancing(is_paused) => cluster.pause_balancing(is_paused),
            Command::Trust(group, node) => match find_partition(cluster, group) {
                Some(partition) => cluster.trust_replica(&partition, node),
                None => return no_partition(group),
            },
            Command::Keep(group, _) if find_partition(cluster, group).is_none() => return no_partition(group),
            Command::Keep(group, keeps) => cluster.amend(Amendment::Keep(Boundaries::new([group]), keeps)),
        };
        Operation::new(async move {
            match change.await {
                Ok(()) => HttpResponse::text(200, "done; the command status shows what follows"),
                Err(OperationError::Rejected(rejection)) => HttpResponse::text(409, rejection),
                Err(error) => HttpResponse::text(503, error),
            }
        })
    }
}

fn find_partition(cluster: &Cluster, group: GroupId) -> Option<Descriptor> {
    cluster.router.local().routes().descriptor(group).cloned()
}

fn no_partition(group: GroupId) -> Operation<HttpResponse> {
    let text = format!("{group} is not a partition; the command list shows their ids");
    Operation::new(async move { HttpResponse::text(409, text) })
}

fn check_stop(status: &ClusterStatus, node: NodeId) -> HttpResponse {
    let is_handing_over = status.nodes.iter().any(|own| own.spec.id == node && own.is_in_maintenance)
        && status.partitions.iter().any(|partition| partition.leader == Some(node));
    match status.may_stop(node) {
        Err(rejection) => HttpResponse::text(if status.catalog.is_reachable { 409 } else { 503 }, rejection),
        Ok(()) if is_handing_over => {
            HttpResponse::text(409, format_args!("node {node} is still handing over its leaders; repeat the command"))
        }
        Ok(()) => HttpResponse::text(200, format_args!("node {node} may be stopped now")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_accepted_as_people_type_them() {
        assert_eq!(Command::parse("\u{feff} May_Stop  3\r\n"), Ok(Command::MayStop(NodeId(3))));
        assert_eq!(Command::parse("maintenance 2 ON"), Ok(Command::Maintenance(NodeId(2), true)));
        assert_eq!(Command::parse("balancing resume"), Ok(Command::PauseBalancing(false)));
        assert_eq!(Command::parse(""), Ok(Command::Help));
        assert_eq!(Command::parse("drain two"), Err("write the command as: drain NODE".to_owned()));
        assert_eq!(Command::parse("remove 1 2"), Err("write the command as: remove NODE".to_owned()));
        assert!(Command::parse("stop").is_err_and(|text| text.contains("help")));
    }
}
