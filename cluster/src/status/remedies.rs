//! The advice for each problem. It only summarises a section of the runbook, and a test checks that the section exists
//! and has every command that the advice names.

use super::{NodeStatus, PartitionProblem};
use crate::problem::cause_of;
use crate::scheduler::OperationState;
use crate::vitals::NodeCondition;
use raftyard_node::errors::Cause;

#[derive(Clone, Copy)]
pub(super) struct Remedy {
    pub(super) advice: &'static str,
    pub(super) runbook: &'static str,
}

const BACKUPS: &str = "docs/runbooks/partitions.md#back-up-and-restore";
const BOUNDARIES: &str = "docs/runbooks/partitions.md#a-partition-is-too-large-or-divides-a-unit";
const CATALOG: &str = "docs/runbooks/partitions.md#the-catalog-is-unavailable";
const JOINING: &str = "docs/runbooks/partitions.md#a-node-does-not-start-or-does-not-join";
const NODES: &str = "docs/runbooks/partitions.md#a-node-is-unhealthy";
const OPERATIONS: &str = "docs/runbooks/partitions.md#an-operation-is-stuck";
const QUARANTINE: &str = "docs/runbooks/partitions.md#compare-replicas";
const RECOVERY: &str = "docs/runbooks/partitions.md#recover-from-the-loss-of-a-majority";
const REQUESTS: &str = "docs/runbooks/partitions.md#requests-fail";
const RESTARTS: &str = "docs/runbooks/partitions.md#restart-a-node";
const SOUND_COPY: &str = "docs/runbooks/partitions.md#a-partition-has-no-sound-copy";
const STORES_FULL: &str = "docs/runbooks/partitions.md#the-stores-fill-up";
const STOPPED: &str = "docs/runbooks/recovery.md#replicas-stop-on-an-entry";
const UNCHECKED: &str = "docs/runbooks/recovery.md#a-partition-is-unchecked";

pub(super) const NOT_MEMBER: Remedy = remedy(JOINING, "Only a member can report the state of a cluster.");
pub(super) const NO_CATALOG: Remedy = remedy(
    CATALOG,
    "Compare with the `status` of another node. Start the unavailable voters, or repair the network. Rebuild the \
     cluster only if most voters are lost permanently.",
);
pub(super) const CUT_OFF: Remedy =
    remedy(CATALOG, "Check the logs of the voters and the network between them, and run `status` on another node.");
pub(super) const CATALOG_FIRST: Remedy = remedy(
    CATALOG,
    "This is the view of one node. Bring the catalog back first, because nothing is repaired without it.",
);
pub(super) const RESTORING: Remedy = remedy(
    BACKUPS,
    "If it was interrupted, run `restore FILE` again with the same backup, or delete all data with `cancel-restore`.",
);
pub(super) const OUTAGE: Remedy = remedy(OPERATIONS, "Bring the nodes back, or `remove` the lost nodes.");
pub(super) const ZONE: Remedy = remedy(
    OPERATIONS,
    "A drain keeps the spread over zones. Repair or `add` a node in that zone, or give the zone up with `remove`.",
);
pub(super) const SPACE: Remedy = remedy(STORES_FULL, "Delete data, enlarge the volumes, or `add` nodes.");
pub(super) const LACKS_COPY: Remedy =
    remedy(NODES, "Bring the unhealthy nodes back, or wait until the cluster has replaced their replicas.");

const NO_MAJORITY: Remedy = remedy(
    RECOVERY,
    "Bring the unavailable nodes back. Only if they are lost permanently, or to complete an interrupted recovery, \
     run `recover`.",
);
const IN_MAINTENANCE: Remedy = remedy(RESTARTS, "It is in maintenance. Start it, and run `maintenance NODE off`.");
const REJECTED: Remedy = remedy(JOINING, "The node cannot take part until that is corrected.");
const UNREACHED: Remedy = remedy(CATALOG, "Start the node, or repair the network.");
pub(super) const LEAVING: Remedy = remedy(OPERATIONS, "Wait until its replicas have been copied from the other nodes.");

const fn remedy(runbook: &'static str, advice: &'static str) -> Remedy {
    Remedy { advice, runbook }
}

pub(super) const fn for_node(node: &NodeStatus, has_catalog: bool) -> Remedy {
    match node.is_alive {
        false if node.problem.is_some() => REJECTED,
        false if !has_catalog => UNREACHED,
        false if node.is_in_maintenance => IN_MAINTENANCE,
        _ => for_condition(node.condition),
    }
}

const fn for_condition(condition: NodeCondition) -> Remedy {
    let advice = match condition {
        NodeCondition::Silent => "Start the node, or repair its network. If it is lost, `replace` or `remove` it.",
        NodeCondition::Failing | NodeCondition::Hung => {
            "Repair the disk or the engine. Restart the node if it stays hung."
        }
        NodeCondition::Lagging => "Check its CPU, its link and its log's disk.",
        NodeCondition::Slow => "Check its disk, its CPU and its link.",
        NodeCondition::Full => "Free space, or `add` a node.",
        // A cut link is the only problem that an otherwise healthy node can have.
        NodeCondition::Unreachable | NodeCondition::Healthy | NodeCondition::Busy | NodeCondition::CatchingUp => {
            "Check its firewall."
        }
    };
    remedy(NODES, advice)
}

pub(super) const fn for_partition(problem: PartitionProblem) -> Remedy {
    match problem {
        PartitionProblem::NoMajority => NO_MAJORITY,
        PartitionProblem::LacksCopy => LACKS_COPY,
        PartitionProblem::NoLeader => {
            remedy(REQUESTS, "If this outlasts an election, check the logs of the voters and the network between them.")
        }
        PartitionProblem::Differs => remedy(
            QUARANTINE,
            "The cluster replaces the replica. Look for a failing disk or a nondeterministic command.",
        ),
        PartitionProblem::NoSoundCopy => remedy(
            SOUND_COPY,
            "Bring back any unavailable nodes. Otherwise decide which quarantined replica has the right data, and run \
             `trust PARTITION NODE`.",
        ),
        PartitionProblem::TooLarge => {
            remedy(BOUNDARIES, "Store less data in one unit, or raise the limit with `set split_bytes SIZE`.")
        }
        PartitionProblem::DividesUnit => remedy(BOUNDARIES, "Run `merge` with the id of the left neighbour."),
        PartitionProblem::Stopped => {
            remedy(STOPPED, "Repair the store or the program. The replicas keep retrying the entry, and lose nothing.")
        }
        PartitionProblem::Unchecked => remedy(
            UNCHECKED,
            "Check the data, for example against a backup, and run `trust PARTITION NODE` with a node that has it right.",
        ),
    }
}

/// Returns `None` if an operation in this state needs no operator.
pub(super) const fn for_operation(state: OperationState) -> Option<Remedy> {
    Some(match state {
        OperationState::Running | OperationState::Queued | OperationState::BackingOff => return None,
        OperationState::MemberFailed => remedy(OPERATIONS, "Bring that replica's node back, or `add` a node."),
        OperationState::NoTarget => remedy(OPERATIONS, "Free space, end a node's maintenance, or `add` a node."),
        OperationState::NoMajority => NO_MAJORITY,
        OperationState::Outage => OUTAGE,
    })
}

pub(super) fn for_requests(label: &str) -> Remedy {
    let advice = match cause_of(label) {
        Cause::Overloaded | Cause::TimedOut => "If there is no other problem, lower the load or `add` a node.",
        Cause::SessionLimit => "Raise the limit that the client's error names with `set`.",
        Cause::DiskFull => return SPACE,
        Cause::MachineFailed => "The client's error has the message of the store.",
        _ => "Solve the other problems first. A few such failures are normal after a node has failed.",
    };
    remedy(REQUESTS, advice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::LABELS;
    use NodeCondition::{Failing, Full, Lagging, Silent, Slow, Unreachable};
    use PartitionProblem::{Differs, DividesUnit, LacksCopy, NoLeader, NoMajority, NoSoundCopy, TooLarge};

    /// Returns the text under a heading, including the subsections of a main heading.
    fn section(runbook: &str) -> String {
        let (path, anchor) = runbook.split_once('#').unwrap();
        let page = std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let heading = format!("# {}\n", anchor.replace('-', " "));

        let page = page.to_lowercase();
        let (_, rest) = page.split_once(&heading).unwrap_or_else(|| panic!("{runbook} does not exist"));
        rest.split("\n## ").next().unwrap().to_owned()
    }

    #[test]
    fn every_command_in_an_advice_is_in_its_runbook() {
        let mut remedies = vec![NOT_MEMBER, NO_CATALOG, CUT_OFF, CATALOG_FIRST, RESTORING];
        remedies.extend([IN_MAINTENANCE, LEAVING, REJECTED, UNREACHED, ZONE]);
        remedies.extend([Failing, Full, Lagging, Silent, Slow, Unreachable].map(for_condition));
        remedies
            .extend([Differs, DividesUnit, LacksCopy, NoLeader, NoMajority, NoSoundCopy, TooLarge].map(for_partition));
        remedies.extend([PartitionProblem::Stopped, PartitionProblem::Unchecked].map(for_partition));
        remedies.extend(OperationState::ALL.into_iter().filter_map(for_operation));
        remedies.extend(LABELS.iter().map(|(_, label)| for_requests(label)));

        for Remedy { advice, runbook } in remedies {
            let section = section(runbook);

            for command in advice.split('`').skip(1).step_by(2) {
                let name = command.split(' ').next().unwrap();
                let is_named = section.contains(&format!("`{name}")) || section.contains(&format!("$admin {name}"));
                assert!(is_named, "{runbook} lacks `{name}`");
            }
        }
    }
}
