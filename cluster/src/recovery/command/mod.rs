//! The command with which an operator rebuilds a cluster. It runs in the application's program, which has the store.

mod arguments;
mod files;
mod old_log;

use super::{Condition, RecoveredRange, RecoveryError, RecoveryPlan, Survivor};
use crate::catalog::Head;
use crate::config::{ClusterConfig, NodeSpec, check_zone};
use crate::local::{Loaded, load_records};
use crate::store::PartitionStore;
use arguments::{Apply, Arguments, Inspect, Plan, Step};
use clap::Parser;
use files::{Inspection, OldCatalog, PlanFile, SurvivingNode};
use raftyard_node::NodeId;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;

const FAILURE: u8 = 1;
const USAGE: u8 = 2;

/// The result of [`run_command`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the operator must see the output"]
pub struct CommandOutput {
    /// The code with which the program should exit. It is 0 after a success, 1 after a failure or without a
    /// confirmation, and 2 for invalid arguments.
    pub exit_code: u8,
    /// The text for standard output.
    pub stdout: String,
    /// The text for standard error.
    pub stderr: String,
}

/// The result of a step, for people and for scripts.
struct Report {
    text: String,
    json: Value,
    /// Why the step was not taken.
    error: Option<String>,
}

type StepResult<T = Report> = Result<T, Box<dyn std::error::Error>>;

/// Runs one step of `docs/runbooks/recovery.md` for a stopped node. The steps are `inspect`, `plan` and `apply`, and
/// `help` describes them. This function needs the cargo feature `metrics`.
///
/// `open_store` is called only if the step needs the store. `log_dir` is the data directory that the node's builder
/// has. `arguments` has the operator's words, without the program's name. The call blocks, and prints nothing.
///
/// # Examples
///
/// ```
/// use raftyard_cluster::{recovery, testing::MemoryStore};
///
/// let output = recovery::run_command(|| Ok(MemoryStore::default()), "data/log", ["help"]);
/// assert_eq!(output.print(), 0);
/// ```
pub fn run_command<S: PartitionStore>(
    open_store: impl FnOnce() -> io::Result<S>,
    log_dir: impl AsRef<Path>,
    arguments: impl IntoIterator<Item = impl Into<OsString>>,
) -> CommandOutput {
    let words = std::iter::once(OsString::from("recover")).chain(arguments.into_iter().map(Into::into));
    let arguments = match Arguments::try_parse_from(words) {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => {
            return CommandOutput { exit_code: USAGE, stdout: String::new(), stderr: error.to_string() };
        }
        Err(help) => return CommandOutput { stdout: help.to_string(), ..CommandOutput::default() },
    };

    let log_dir = log_dir.as_ref();
    let open_store = || -> StepResult<S> {
        old_log::check_stopped(log_dir)?;
        Ok(open_store().map_err(RecoveryError::Store)?)
    };
    let result = match &arguments.step {
        Step::Inspect(step) => open_store().and_then(|store| inspect(step, &store, log_dir)),
        Step::Plan(step) => plan(step),
        Step::Apply(step) => open_store().and_then(|store| apply(step, store, log_dir)),
    };

    let failure = |error: String| Report { text: String::new(), json: json!({}), error: Some(error) };
    result.unwrap_or_else(|error| failure(error.to_string())).into_output(arguments.json)
}

impl CommandOutput {
    /// Writes the texts to standard output and standard error, and returns the exit code.
    #[must_use]
    pub fn print(&self) -> u8 {
        // A closed pipe does not undo the step.
        let _ = io::stdout().write_all(self.stdout.as_bytes());
        let _ = io::stderr().write_all(self.stderr.as_bytes());
        self.exit_code
    }
}

impl Report {
    fn into_output(mut self, is_json: bool) -> CommandOutput {
        self.json["ok"] = self.error.is_none().into();
        self.json["message"] = self.error.as_deref().unwrap_or(self.text.trim_end()).into();

        let mut output = CommandOutput::default();
        if let Some(error) = self.error {
            output.exit_code = FAILURE;
            output.stderr = format!("error: {error}\n");
        }

        output.stdout = if is_json { format!("{}\n", self.json) } else { self.text };
        output
    }
}

fn inspect(step: &Inspect, store: &dyn PartitionStore, log_dir: &Path) -> StepResult {
    let new_id = NodeId(step.new_id);
    let survivor = match Survivor::read(new_id, store, (!step.without_log).then_some(log_dir)) {
        Err(error @ RecoveryError::Log(_)) => return Err(format!("{error} (--without-log)").into()),
        result => result?.0,
    };
    if survivor.0.used_ids.contains(&new_id) {
        return Err(RecoveryError::NodeIdUsed(new_id).into());
    }

    let loaded = load(store)?;
    let inspection = Inspection {
        node: describe_node(step, survivor.0.old_id, &loaded)?,
        catalog: newest_head(&loaded).map(describe_catalog),
        survivor: survivor.to_bytes(),
    };
    files::write(&step.out, &inspection)?;

    let partitions = survivor.0.replicas.len();
    let text = format!(
        "{}\nPartitions in its store: {partitions}\nCopy {} to the host on which you run plan.\n",
        inspection.node,
        step.out.display()
    );
    Ok(Report { text, json: json!({ "node": inspection.node.to_json(), "partitions": partitions }), error: None })
}

fn load(store: &dyn PartitionStore) -> Result<Loaded, RecoveryError> {
    Ok(load_records(store.records()?)?)
}

fn newest_head(loaded: &Loaded) -> Option<&Head> {
    let replicated = loaded.catalog.as_ref().map(|catalog| &catalog.head);
    loaded.seen_head.iter().chain(replicated).max_by_key(|head| head.version)
}

fn describe_catalog(head: &Head) -> OldCatalog {
    OldCatalog { version: head.version, replicas: head.replicas, nodes: head.nodes.keys().copied().collect() }
}

/// A node keeps its address and its zone, unless the operator names other values.
fn describe_node(step: &Inspect, old_id: NodeId, loaded: &Loaded) -> StepResult<SurvivingNode> {
    let listed = newest_head(loaded).and_then(|head| head.nodes.get(&old_id)).map(|node| &node.spec);
    let names = loaded.metadata.manifest.as_ref().map_or(&loaded.seen_names, |manifest| &manifest.controls.names);

    let old_address = names.get(&old_id).cloned().or(listed.map(|spec| spec.address.to_string()));
    let address = step.address.as_ref().map(ToString::to_string).or(old_address);
    let address = address.ok_or("the store does not have its node's address; pass --address HOST:PORT")?;

    let zone = step.zone.clone().or(listed.map(|spec| spec.zone.clone())).unwrap_or_default();
    check_zone(&zone)?;

    Ok(SurvivingNode { old_id, new_id: NodeId(step.new_id), address, zone, has_log: !step.without_log })
}

fn plan(step: &Plan) -> StepResult {
    let mut nodes = Vec::new();
    let mut survivors = Vec::new();
    let mut catalogs = Vec::new();
    let mut config = ClusterConfig::new([]);

    for path in &step.files {
        let Inspection { node, catalog, survivor } = files::read(path)?;
        check_distinct(&nodes, &node)?;

        config.initial_nodes.push(NodeSpec::at(node.new_id, node.address.parse()?).in_zone(&node.zone));
        survivors.push(Survivor::from_bytes(&survivor)?);
        catalogs.extend(catalog);
        nodes.push(node);
    }
    nodes.sort_by_key(|node| node.new_id);

    let catalog = catalogs.into_iter().max_by_key(|catalog| catalog.version);
    let old_replicas = catalog.as_ref().map(|catalog| catalog.replicas);
    config.replicas = step.replicas.or(old_replicas).unwrap_or(config.replicas);

    let mut lost_nodes = catalog.map(|catalog| catalog.nodes).unwrap_or_default();
    lost_nodes.retain(|id| nodes.iter().all(|node| node.old_id != *id));

    let plan = RecoveryPlan::new(&config, survivors)?;
    let file = PlanFile { nodes, lost_nodes, replicas: config.replicas, plan: plan.to_bytes() };
    let mut report = describe_plan(&file, &plan);

    match &step.out {
        Some(path) => {
            files::write(path, &file)?;
            report.text += &format!("Copy {} to every survivor, and run apply there.\n", path.display());
        }
        None => report.text += "This was a dry run. To save the plan, add --out FILE.\n",
    }
    Ok(report)
}

fn check_distinct(earlier: &[SurvivingNode], node: &SurvivingNode) -> StepResult<()> {
    for other in earlier {
        if other.old_id == node.old_id {
            return Err(RecoveryError::DuplicateStore(node.old_id).into());
        }

        if other.new_id == node.new_id || other.address == node.address {
            let flag = if other.new_id == node.new_id { "--new-id" } else { "--address" };
            let pair = format!("nodes {} and {}", other.old_id, node.old_id);
            return Err(format!("{pair} have the same {flag}; inspect one of them again with another value").into());
        }
    }
    Ok(())
}

fn describe_plan(file: &PlanFile, plan: &RecoveryPlan) -> Report {
    let mut nodes: String = file.nodes.iter().map(|node| format!("{node}\n")).collect();
    for id in &file.lost_nodes {
        nodes += &format!("Node {id} counts as lost, because the plan has no file of it\n");
    }

    let text = format!("{nodes}Replicas of each partition: {}\n{plan}\n", file.replicas);

    let json = json!({
        "nodes": Value::from_iter(file.nodes.iter().map(SurvivingNode::to_json)),
        "lost_nodes": Value::from_iter(file.lost_nodes.iter().map(|node| node.0)),
        "replicas": file.replicas,
        "ranges": Value::from_iter(plan.ranges().map(range_to_json)),
    });
    Report { text, json, error: None }
}

/// Keys are escaped as in the text.
pub(crate) fn range_to_json(recovered: RecoveredRange<'_>) -> Value {
    json!({
        "start": recovered.range.start.escape_ascii().to_string(),
        "end": recovered.range.end.as_ref().map(|end| end.escape_ascii().to_string()),
        "nodes": Value::from_iter(recovered.nodes.iter().map(|node| node.0)),
        "condition": match recovered.condition {
            Condition::Majority => "majority",
            Condition::Minority => "minority",
            Condition::Lost => "lost",
        },
        "commands_skipped": recovered.commands_skipped,
        "differs": recovered.differs,
        "has_newer_quarantined_copy": recovered.has_newer_quarantined_copy,
    })
}

fn apply(step: &Apply, store: impl PartitionStore, log_dir: &Path) -> StepResult {
    let file: PlanFile = files::read(&step.plan)?;
    let plan = RecoveryPlan::from_bytes(&file.plan)?;

    // After an interrupted attempt, the store may already have its new id.
    let owner = load(&store)?.owner.ok_or(RecoveryError::EmptyStore)?;
    let node = file.nodes.iter().find(|node| owner == node.old_id || owner == node.new_id);
    let node = node.ok_or_else(|| {
        format!("the plan does not include node {owner}; check the directory, or inspect it and make a new plan")
    })?;

    let mut report = describe_plan(&file, &plan);
    report.json["node"] = node.to_json();
    if !step.yes {
        report.error = Some(format!(
            "nothing was changed. The plan permanently takes node {} out of its old cluster, and deletes its outdated \
             copies; to confirm, add --yes",
            node.old_id
        ));
        return Ok(report);
    }

    let result = match node.has_log {
        true => plan.apply_with_log(node.new_id, store, log_dir),
        false => plan.apply(node.new_id, &store),
    };
    if let Err(RecoveryError::StoreChanged(_)) = result {
        let remedy = "check the directory, or inspect all survivors again and make a new plan";
        return Err(format!("the store of node {owner} has changed since it was inspected; {remedy}").into());
    }
    result?;
    tracing::warn!("a recovery has rewritten the store of node {} for node {}", node.old_id, node.new_id);

    report.text = format!("The store now belongs to node {}.\n", node.new_id);
    if let Some(kept) = old_log::set_aside(log_dir, node)? {
        report.text += &format!("The old log is in {}. Delete it when the cluster works.\n", kept.display());
    }
    report.text += &format!("Start the node with the id {} at {}.\n", node.new_id, node.address);
    Ok(report)
}
