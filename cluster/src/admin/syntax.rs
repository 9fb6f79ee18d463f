//! Parses the operator's commands, and describes them.

use super::reply::Reply;
use super::report::Table;
use super::{keys, settings};
use crate::config::NodeSpec;
use crate::settings::SettingsChange;
use raftyard_node::settings::HostPort;
use raftyard_node::{GroupId, NodeId};
use serde_json::json;

/// Each command with its arguments, and what it does.
const USAGE: &[(&str, &str)] = &[
    ("status", "Show the nodes, the problems and the operations. Fails if there is a problem"),
    ("list", "List all partitions"),
    ("settled", "Check that all copies are in place, and that every drain and removal is complete"),
    ("may-stop NODE", "Check that every group has a majority without this node"),
    ("maintenance NODE on|off", "Move only the leaders away from a node, or let them return"),
    ("create NODE HOST:PORT [ZONE] ...", "Create a cluster from these empty nodes. Send it to one of them"),
    ("add [NODE] HOST:PORT [ZONE]", "Add a node. Without NODE, it must be running, and the cluster chooses its id"),
    ("drain NODE", "Move the leaders and the replicas away from a node"),
    ("remove NODE", "Drain a node, and then remove it permanently"),
    ("replace OLD NEW", "Add the node NEW at the address of the stopped node OLD, and remove OLD"),
    ("activate NODE", "Undo drain, or a removal that has not completed"),
    ("address NODE HOST:PORT", "Change a node's address. HOST may be a DNS name"),
    ("replicas COUNT", "Change the number of replicas of each partition"),
    ("settings", "Show the settings that all nodes share"),
    ("set NAME VALUE ...", "Change shared settings, as in: set split_bytes 1GiB down_after 10m"),
    ("balancing pause|resume", "Pause or resume the moves for balance, and automatic merges"),
    ("keep PARTITION on|off", "Keep the boundary at the start of a partition, or let it be merged"),
    ("split KEY", r"Split a partition, so that a new one starts at the key. Write a space as \x20"),
    ("merge PARTITION", "Merge a partition with its right neighbour"),
    ("verify [PARTITION]", "Compare the replicas of one or all partitions, and quarantine those that differ"),
    ("replace-replica PARTITION NODE", "Discard a replica, and copy it again"),
    ("trust PARTITION NODE", "Choose the replica to keep if a partition has no sound copy"),
    ("recover NODE ...", "Ban nodes that are permanently lost, and recover the partitions that have no majority"),
    ("backup FILE [--resume]", "Write a backup to a new file on your host, or continue an interrupted backup"),
    ("check FILE", "Check a backup on your host. This needs no cluster"),
    ("restore FILE", "Load a backup from your host into a new cluster, or continue an interrupted restore"),
    ("jobs", "Show the backups and restores that run on this node"),
    ("cancel-backup JOB", "Stop a backup that runs on this node"),
    ("cancel-restore", "Stop an unfinished restore, and delete all data of the cluster"),
    ("help [COMMAND]", "List the commands"),
];

const FLAGS: &str = "Add --json for JSON, --dry-run to see what a change would risk, and --yes to confirm that risk.";

/// The flags, which may appear anywhere in a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Flags {
    pub(super) wants_json: bool,
    pub(super) is_confirmed: bool,
    pub(super) is_dry_run: bool,
    /// Whether the sender polls tasks.
    pub(super) is_client: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Help(Option<String>),
    Status,
    List,
    Settled,
    MayStop(NodeId),
    Maintenance(NodeId, bool),
    Create(Vec<NodeSpec>),
    Add(NodeSpec),
    AddAt(HostPort, String),
    Drain(NodeId),
    Remove(NodeId),
    Replace { old: NodeId, new: NodeId },
    Activate(NodeId),
    Address(NodeId, String),
    Replicas(usize),
    Settings,
    Set(SettingsChange),
    PauseBalancing(bool),
    Keep(GroupId, bool),
    Split(Vec<u8>),
    Merge(GroupId),
    Verify(Option<GroupId>),
    ReplaceReplica(GroupId, NodeId),
    Trust(GroupId, NodeId),
    Recover(Vec<NodeId>),
    Backup,
    Restore,
    Jobs,
    CancelBackup(u64),
    CancelRestore,
}

/// Separates the flags from the other words.
pub(super) fn split(line: &str) -> (Flags, Vec<&str>) {
    let mut flags = Flags::default();
    let mut words = Vec::new();

    for word in line.trim_start_matches('\u{feff}').split_whitespace() {
        match normalize(word).as_str() {
            "--json" => flags.wants_json = true,
            "--yes" => flags.is_confirmed = true,
            "--dry-run" => flags.is_dry_run = true,
            "--client" => flags.is_client = true,
            _ => words.push(word),
        }
    }
    (flags, words)
}

/// Describes one command, or all commands if there is no such command.
pub(super) fn help(topic: Option<&str>) -> Reply {
    let rows = topic.and_then(|name| find(&normalize(name))).map_or(USAGE, std::slice::from_ref);
    let cells = rows.iter().map(|&(usage, purpose)| [usage, purpose].map(str::to_owned));
    let table = Table::new(["Command", "Purpose"], cells);

    let commands: Vec<_> = rows.iter().map(|(usage, purpose)| json!({ "usage": usage, "purpose": purpose })).collect();
    Reply::ok(format_args!("{table}\n{FLAGS}")).with("commands", commands)
}

impl Command {
    /// Returns one line with the cause and the remedy if the words are not a command.
    pub(super) fn parse(words: &[&str], flags: Flags) -> Result<Command, String> {
        let (name, arguments) = words.split_first().unwrap_or((&"help", &[]));
        let name = normalize(name);
        let (usage, _) =
            find(&name).ok_or_else(|| format!("{name:?} is not a command; the command help lists them"))?;

        match (name.as_str(), arguments) {
            ("backup", []) if flags.is_client => Ok(Command::Backup),
            ("restore", []) if flags.is_client => Ok(Command::Restore),
            ("backup" | "restore" | "check", _) => {
                Err(format!("the file is on your host, so run this with raftyard partitions: {usage}"))
            }
            // A mistyped flag would otherwise become a zone.
            _ if name != "help" && arguments.iter().any(|word| word.starts_with("--")) => {
                Err(format!("the node's only flags are --json, --dry-run and --yes; write the command as: {usage}"))
            }
            ("split", [key]) => keys::parse(key).map(Command::Split),
            ("split", [_, _, ..]) => Err(format!(r"write a space in a key as \x20, and the command as: {usage}")),
            ("set", [_, ..]) => settings::parse(&arguments.join(" ")).map(Command::Set),
            _ => Command::from_words(&name, arguments).ok_or_else(|| format!("write the command as: {usage}")),
        }
    }

    fn from_words(name: &str, arguments: &[&str]) -> Option<Command> {
        let node = |word: &str| word.parse().ok().map(NodeId);
        let group = |word: &str| word.parse().ok().map(GroupId);
        let choice = |word: &str, yes: &str, no: &str| {
            [no, yes].iter().position(|own| word.eq_ignore_ascii_case(own)).map(|index| index == 1)
        };

        Some(match (name, arguments) {
            ("help", _) => Command::Help(arguments.first().map(|topic| (*topic).to_owned())),
            ("status", []) => Command::Status,
            ("list", []) => Command::List,
            ("settled", []) => Command::Settled,
            ("may-stop", [id]) => Command::MayStop(node(id)?),
            ("maintenance", [id, switch]) => Command::Maintenance(node(id)?, choice(switch, "on", "off")?),
            ("create", [_, ..]) => Command::Create(node_specs(arguments)?),
            ("add", [address, zone @ ..]) if node(address).is_none() => {
                // A mistyped id must not turn the address after it into a zone.
                let is_zone = zone.iter().all(|word| word.parse::<HostPort>().is_err());
                Command::AddAt(address.parse().ok().filter(|_| is_zone)?, zone.join(" "))
            }
            ("add", _) => Command::Add(node_spec(arguments)?),
            ("drain", [id]) => Command::Drain(node(id)?),
            ("remove", [id]) => Command::Remove(node(id)?),
            ("replace", [old, new]) => Command::Replace { old: node(old)?, new: node(new)? },
            ("activate", [id]) => Command::Activate(node(id)?),
            ("address", [id, address]) => Command::Address(node(id)?, (*address).to_owned()),
            ("replicas", [count]) => Command::Replicas(count.parse().ok()?),
            ("settings", []) => Command::Settings,
            ("balancing", [switch]) => Command::PauseBalancing(choice(switch, "pause", "resume")?),
            ("keep", [partition, switch]) => Command::Keep(group(partition)?, choice(switch, "on", "off")?),
            ("merge", [partition]) => Command::Merge(group(partition)?),
            ("verify", [] | ["all"]) => Command::Verify(None),
            ("verify", [partition]) => Command::Verify(Some(group(partition)?)),
            ("replace-replica", [partition, id]) => Command::ReplaceReplica(group(partition)?, node(id)?),
            ("trust", [partition, id]) => Command::Trust(group(partition)?, node(id)?),
            ("recover", [_, ..]) => {
                let ids = arguments.iter().flat_map(|word| word.split(',')).filter(|id| !id.is_empty());
                Command::Recover(ids.map(node).collect::<Option<_>>()?)
            }
            ("jobs", []) => Command::Jobs,
            ("cancel-backup", [job]) => Command::CancelBackup(job.parse().ok()?),
            ("cancel-restore", []) => Command::CancelRestore,
            _ => return None,
        })
    }

    pub(super) const fn needs_token(&self) -> bool {
        use Command::{Help, Jobs, List, MayStop, Settings, Settled, Status};
        !matches!(self, Help(_) | Status | List | Settled | MayStop(_) | Settings | Jobs)
    }

    /// Whether the command's duration depends on the amount of data. For a client, it then runs as a task.
    pub(super) const fn is_long(&self) -> bool {
        matches!(
            self,
            Command::Split(_)
                | Command::Merge(_)
                | Command::Verify(_)
                | Command::Recover(_)
                | Command::Backup
                | Command::Restore
                | Command::CancelRestore
        )
    }
}

fn normalize(word: &str) -> String {
    word.to_lowercase().replace('_', "-")
}

/// Returns the usage and the purpose of a command.
pub(super) fn find(name: &str) -> Option<&'static (&'static str, &'static str)> {
    USAGE.iter().find(|(usage, _)| usage.split(' ').next() == Some(name))
}

fn node_spec(words: &[&str]) -> Option<NodeSpec> {
    let [id, address, zone @ ..] = words else { return None };
    Some(NodeSpec::at(NodeId(id.parse().ok()?), address.parse().ok()?).in_zone(zone.join(" ")))
}

/// A zone is one word here, and all nodes or none have a zone, so that a mistyped node cannot pass for a zone.
fn node_specs(words: &[&str]) -> Option<Vec<NodeSpec>> {
    let is_address = |word: &&str| word.parse::<HostPort>().is_ok();
    let parse = |node: &[&str]| node_spec(node).filter(|_| !node.get(2).is_some_and(is_address));

    let mut lengths = [2, 3].into_iter().filter(|length| words.len().is_multiple_of(*length));
    lengths.find_map(|length| words.chunks(length).map(parse).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Command, String> {
        let (flags, words) = split(line);
        Command::parse(&words, flags)
    }

    #[test]
    fn commands_are_accepted_as_people_type_them() {
        assert_eq!(parse("\u{feff} May_Stop  3\r\n"), Ok(Command::MayStop(NodeId(3))));
        assert_eq!(parse("maintenance 2 --JSON ON"), Ok(Command::Maintenance(NodeId(2), true)));
        assert_eq!(parse("balancing resume"), Ok(Command::PauseBalancing(false)));
        assert_eq!(parse(""), Ok(Command::Help(None)));
        assert_eq!(parse("drain two"), Err("write the command as: drain NODE".to_owned()));
        assert_eq!(parse("remove 1 2"), Err("write the command as: remove NODE".to_owned()));
        assert_eq!(parse("add h:1 east"), Ok(Command::AddAt("h:1".parse().unwrap(), "east".to_owned())));
        assert!(["add 5", "add five h:1", "add h:1 h:2"].iter().all(|line| parse(line).is_err()));
        assert!(parse("add 5 h:1 --dryrun").is_err());
        assert!(parse("stop").is_err_and(|text| text.contains("help")));
        assert!(parse("backup file").is_err_and(|text| text.contains("raftyard partitions")));
    }

    #[test]
    fn a_mistyped_node_of_a_new_cluster_is_not_taken_for_a_zone() {
        let count = |line: &str| node_specs(&split(line).1).map(|nodes| nodes.len());

        assert_eq!(count("1 a:1 2 b:1 3 c:1"), Some(3));
        assert_eq!(count("1 a:1 east 2 b:1 7"), Some(2));
        assert_eq!(["1 a:1 2 b:1 3", "1 a:1 2 b 3 c:1", "1 a:1 b:1"].map(count), [None; 3]);
    }
}
