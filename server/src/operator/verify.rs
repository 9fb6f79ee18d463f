//! `raftyard cluster verify`: compares the replicas of every group.

use super::OperatorError;
use super::target::Target;
use crate::membership::protocol::{ClusterStatus, Request, Verified};
use crate::text::list;
use raftyard_terminal::progress::Progress;
use raftyard_terminal::stdout::print;
use raftyard_terminal::table::Table;
use std::time::Instant;

/// How long a group's leader waits for the checksums of its replicas.
const REPLICA_TIMEOUT_SECONDS: u64 = 30;

/// The replicas that differ or could not be verified.
struct Findings {
    table: Table<4>,
    differing_groups: usize,
    unverified_groups: usize,
}

pub(super) fn run(target: &mut Target, status: &ClusterStatus) -> Result<(), OperatorError> {
    let down: Vec<_> = status.nodes.iter().filter(|node| !node.up).map(|node| node.id).collect();
    let findings = verify_all(target, status, &down);
    // The start and the end of a resharding change the indexes of the groups.
    match target.status() {
        Ok(after) if !after.has_groups_of(status) => run(target, &after),
        _ => findings?.report(status.layout().groups(), &down),
    }
}

fn verify_all(target: &mut Target, status: &ClusterStatus, down: &[u64]) -> Result<Findings, OperatorError> {
    if status.without_leader > 0 {
        let problem = format!(
            "{} groups have no leader and cannot be verified; see `raftyard cluster status`",
            status.without_leader
        );
        return Err(OperatorError::Unsettled(problem));
    }
    // A node that hangs keeps its connections, so each of its groups waits for the whole timeout.
    let timeout_seconds = if down.is_empty() { REPLICA_TIMEOUT_SECONDS } else { 2 };
    let (mut findings, mut progress) = (Findings::new(), Progress::new());
    let groups = status.layout().groups();
    progress.phase("verifying groups", groups as u64);
    for group_index in 0..groups {
        let verified =
            target.ask(&Request::Verify { group_index, timeout_seconds }).inspect_err(|_| progress.clear())?;
        let name = match group_index.checked_sub(status.groups.into()) {
            Some(new_index) => format!("new {new_index}"),
            None => group_index.to_string(),
        };
        findings.add(&name, &verified);
        progress.draw(Instant::now(), group_index as u64 + 1, String::new());
    }
    progress.clear();
    Ok(findings)
}

impl Findings {
    fn new() -> Findings {
        Findings { table: Table::new(["group", "index", "node", "result"]), differing_groups: 0, unverified_groups: 0 }
    }

    fn add(&mut self, group: &str, verified: &Verified) {
        self.differing_groups += usize::from(!verified.differing.is_empty());
        self.unverified_groups += usize::from(!verified.unverified.is_empty());
        let differing = verified.differing.iter().map(|node| (node, "differs from the other replicas".to_owned()));
        let unverified =
            verified.unverified.iter().map(|(node, why)| (node, format!("not verified: {}", why.escape_debug())));
        for (node, result) in differing.chain(unverified) {
            self.table.row([group.to_owned(), verified.index.to_string(), node.to_string(), result]);
        }
    }

    fn report(self, groups: usize, down: &[u64]) -> Result<(), OperatorError> {
        let Findings { table, differing_groups, unverified_groups } = self;
        if differing_groups + unverified_groups == 0 {
            return Ok(print(&format!("the replicas of all {groups} groups are equal\n"))?);
        }
        print(&table.to_string())?;
        if differing_groups > 0 {
            return Err(OperatorError::Diverged(format!(
                "the replicas of {differing_groups} of {groups} groups differ; run `raftyard cluster drain` for each \
                 node that differs so that it serves no clients, take a backup with `raftyard backup`, and then \
                 replace each of those nodes with `raftyard cluster replace`"
            )));
        }
        let down = if down.is_empty() { String::new() } else { format!(" (node {} is down)", list(down)) };
        Err(OperatorError::Unsettled(format!(
            "no difference was found, but {unverified_groups} of {groups} groups have replicas that were not verified{down}"
        )))
    }
}
