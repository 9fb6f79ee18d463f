//! Decides whether a cluster is healthy, from its status and from the problems that its nodes report.

use super::OperatorError;
use super::target::Target;
use crate::membership::protocol::{ClusterStatus, Request, Resharding};
use crate::membership::survey::Survey;
use crate::membership::topology::Id;
use crate::problem::{Problem, RUNBOOKS};
use crate::slots::SLOTS;
use crate::text::list;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

/// The problems that a node has for a moment during an election, a restart or the end of a change.
const BRIEF: [&str; 7] =
    ["no_majority", "no_leader", "peer_down", "under_replicated", "not_ready", "replicas_behind", "moving"];
/// The problems that a node keeps reporting for some seconds after their cause has ended.
const LINGERING: [&str; 4] = ["requests_failing", "disk_slow", "connections_rejected", "beacon_unhealthy"];
/// How long the status waits for brief problems to end, if the cluster is otherwise healthy.
const STATUS_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a resharding waits for brief and lingering problems to end.
const RESHARD_WAIT_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(super) struct HealthArgs {
    /// Kinds of problems that do not make `status` fail and do not prevent a resharding, such as disk_filling.
    #[arg(long, global = true, value_name = "KIND", value_delimiter = ',', hide_possible_values = true)]
    #[arg(value_parser = PossibleValuesParser::new(RUNBOOKS.iter().map(|(kind, _)| *kind)).map(|kind| kind.to_lowercase()))]
    ignore: Vec<String>,
}

/// The document that `raftyard cluster status --json` prints.
#[derive(Serialize)]
pub(super) struct Health {
    #[serde(flatten)]
    pub(super) status: ClusterStatus,
    /// Worst first.
    pub(super) problems: Vec<Finding>,
    /// The running nodes that the survey has missed.
    pub(super) unchecked: Vec<Id>,
}

#[derive(Serialize)]
pub(super) struct Finding {
    #[serde(flatten)]
    problem: Problem,
    /// Empty if the problem follows from the cluster's status.
    reported_by: Vec<Id>,
    ignored: bool,
}

/// Checks a cluster for `raftyard cluster status`.
pub(super) fn check(target: &mut Target, status: ClusterStatus, args: &HealthArgs) -> Result<Health, OperatorError> {
    let may_end = |found: &Finding| found.is_one_of(&BRIEF) && !found.reported_by.is_empty();
    wait(target, status, args, STATUS_WAIT_MAX, may_end)
}

/// Fails if a request for this number of groups would start a resharding on an unhealthy cluster. Waiting for a
/// resharding and cancelling it are always allowed.
pub(super) fn check_reshard(
    target: &mut Target,
    status: &ClusterStatus,
    groups: u16,
    args: &HealthArgs,
) -> Result<(), OperatorError> {
    if status.resharding.is_some() || status.groups == groups {
        return Ok(());
    }
    let may_end = |found: &Finding| found.is_one_of(&BRIEF) || found.is_one_of(&LINGERING);
    let health = wait(target, status.clone(), args, RESHARD_WAIT_MAX, may_end)?;
    health.resharding_rejection().map_or(Ok(()), |why| Err(OperatorError::Refused(why)))
}

/// Repeats the check while the cluster has problems and all of them may end soon.
fn wait(
    target: &mut Target,
    mut status: ClusterStatus,
    args: &HealthArgs,
    time_max: Duration,
    may_end: impl Fn(&Finding) -> bool,
) -> Result<Health, OperatorError> {
    let started_at = Instant::now();
    loop {
        let survey = target.ask(&Request::Survey)?;
        let health = Health::new(status, survey, &args.ignore);
        if health.counted().next().is_none() || !health.counted().all(&may_end) || started_at.elapsed() >= time_max {
            return Ok(health);
        }
        std::thread::sleep(POLL_INTERVAL);
        status = target.status()?;
    }
}

impl Health {
    fn new(status: ClusterStatus, survey: Survey, ignore: &[String]) -> Health {
        let running = status.nodes.iter().filter(|node| node.trouble.is_none()).map(|node| node.id);
        let unchecked = running.filter(|id| !survey.contains_key(id)).collect();
        let finding =
            |problem: Problem, reported_by| Finding { ignored: ignore.contains(&problem.kind), problem, reported_by };
        let mut problems = Vec::from_iter(of_status(&status).into_iter().map(|problem| finding(problem, Vec::new())));
        for (id, reported) in survey {
            for problem in reported {
                match problems.iter_mut().find(|found| found.problem == problem) {
                    Some(found) => found.reported_by.push(id),
                    None => problems.push(finding(problem, vec![id])),
                }
            }
        }
        problems.sort_by_key(|found| found.problem.rank());
        Health { status, problems, unchecked }
    }

    /// Describes in one line why the cluster is unhealthy. Returns `None` if it is healthy.
    pub(super) fn summary(&self) -> Option<String> {
        let (derived, reported): (Vec<_>, Vec<_>) = self.counted().partition(|found| found.reported_by.is_empty());
        let mut kinds = Vec::from_iter(reported.iter().map(|found| &found.problem.kind));
        kinds.dedup();
        let mut parts = Vec::from_iter(derived.iter().map(|found| found.problem.message.clone()));
        parts.extend((!kinds.is_empty()).then(|| format!("nodes report {}", list(kinds))));
        (!parts.is_empty()).then(|| parts.join("; ").replace(char::is_control, " "))
    }

    fn resharding_rejection(&self) -> Option<String> {
        let worst = self.counted().next()?;
        let rejection = format!(
            "a resharding needs a healthy cluster: {worst}; fix the problems that `raftyard cluster status` lists"
        );
        // A resharding needs all nodes and all leaders, whatever the operator ignores.
        if self.status.without_leader > 0 || self.status.nodes.iter().any(|node| !node.up) {
            return Some(rejection);
        }
        let kinds = BTreeSet::from_iter(self.counted().map(|found| found.problem.kind.as_str()));
        Some(format!("{rejection}, or accept them with --ignore {}", Vec::from_iter(kinds).join(",").escape_debug()))
    }

    fn counted(&self) -> impl Iterator<Item = &Finding> {
        self.problems.iter().filter(|found| !found.ignored)
    }
}

impl Finding {
    fn is_one_of(&self, kinds: &[&str]) -> bool {
        kinds.contains(&self.problem.kind.as_str())
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reported_by[..] {
            [] => {}
            [id] => write!(f, "node {id} reports: ")?,
            ids => write!(f, "nodes {} report: ", list(ids))?,
        }
        let text = format!("{} {}", self.problem.message, self.problem.reference());
        write!(f, "{}{}", text.replace(char::is_control, " "), if self.ignored { " (ignored)" } else { "" })
    }
}

/// The problems and the changes in progress that the status alone shows.
pub(super) fn of_status(status: &ClusterStatus) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut add = |kind, subject, message| found.push(Problem::new(kind, subject, message));
    if let Some(Resharding { groups, moved_slots, .. }) = status.resharding {
        add("resharding", None, format!("resharding to {groups} groups: {moved_slots} of {SLOTS} slots have moved"));
    }
    if status.without_leader > 0 {
        add("no_leader", None, format!("groups without a leader: {}", status.without_leader));
    }
    if status.moving > 0 {
        add("moving", None, format!("groups to move: {}", status.moving));
    }
    for (id, trouble) in status.nodes.iter().filter_map(|node| Some((node.id, node.trouble.as_ref()?))) {
        add("peer_down", Some(id), format!("node {id}: {trouble}"));
    }
    if status.lacks_nodes() {
        let (nodes, replicas) = (status.nodes.len(), status.replicas);
        let message = format!(
            "each group has only {nodes} of its {replicas} replicas: add nodes, or lower the number of replicas with \
             `raftyard cluster rebalance --replicas {nodes}`"
        );
        add("under_replicated", None, message);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn three_healthy_nodes() -> ClusterStatus {
        let node =
            |id| json!({ "id": id, "zone": "", "state": "active", "up": true, "version": "", "groups": 1, "leads": 0 });
        let nodes = [1, 2, 3].map(node);
        let status = json!({ "epoch": 1, "groups": 1, "replicas": 3, "nodes": nodes, "removed": [], "next_id": 4,
            "without_leader": 0, "moving": 0 });
        serde_json::from_value(status).expect("a status")
    }

    #[test]
    fn ignoring_is_recommended_only_if_the_resharding_could_then_run() {
        let rejection = |status| {
            let survey = Survey::from([(1, vec![Problem::new("disk_slow", None, String::new())])]);
            Health::new(status, survey, &[]).resharding_rejection().expect("a problem")
        };
        assert!(rejection(three_healthy_nodes()).ends_with("--ignore disk_slow"));
        let mut down = three_healthy_nodes();
        (down.nodes[2].up, down.nodes[2].trouble) = (false, Some("no reply yet".to_owned()));
        for status in [down, ClusterStatus { without_leader: 1, ..three_healthy_nodes() }] {
            assert!(!rejection(status).contains("--ignore"));
        }
    }

    #[test]
    fn every_kind_of_problem_makes_the_cluster_unhealthy_unless_it_is_ignored() {
        let later = Problem { kind: "of_a_later_release".into(), runbook: "later.md".into(), ..Problem::default() };
        for problem in RUNBOOKS.iter().map(|(kind, _)| Problem::new(kind, None, String::new())).chain([later]) {
            let survey = Survey::from([(2, vec![problem.clone()]), (3, vec![problem.clone()])]);
            let health = Health::new(three_healthy_nodes(), survey.clone(), &[]);
            assert_eq!(health.summary(), Some(format!("nodes report {}", problem.kind)));
            let line = list(&health.problems);
            assert!(line.starts_with("nodes 2, 3 report") && line.contains(&problem.runbook), "{line}");
            assert_eq!(health.unchecked, [1]);
            assert_eq!(Health::new(three_healthy_nodes(), survey, &[problem.kind]).summary(), None);
        }
    }
}
