//! Runs the operator's commands.

use super::privacy::Access;
use super::reply::Reply;
use super::syntax::{self, Command, Flags};
use super::{HttpResponse, backups, inspection, partitions, polls, proof, recovery, risks, settings};
use crate::backup::JobKind;
use crate::catalog::NodeState;
use crate::cluster::Cluster;
use crate::config::NodeSpec;
use crate::environment::Operation;
use crate::error::{OperationError, Rejection};
use crate::status::{ClusterStatus, ProblemKind};
use crate::tasks::Task;
use futures_lite::FutureExt;
use raftyard_node::NodeId;
use raftyard_node::settings::HostPort;
use std::convert::identity;
use std::sync::Arc;

const DONE: &str = "done; the command status shows what follows";

/// Runs a command that is authorised. `line` is its text, for the log.
pub(super) fn respond(
    cluster: &Cluster,
    command: Command,
    flags: Flags,
    access: Access,
    line: String,
) -> Operation<HttpResponse> {
    match command {
        Command::Status => return inspection::status(cluster, flags.wants_json, access),
        Command::List => return inspection::list(cluster, flags.wants_json, access),
        _ => {}
    }

    let cluster = cluster.detached();
    Operation::new(async move {
        if command.needs_token()
            && let Err(reply) = risks::admit(&cluster, &command, flags, &line).await
        {
            return reply.render(flags.wants_json);
        }

        if flags.is_client && command.is_long() {
            return spawn(&cluster, command, flags);
        }
        run(&cluster, command, &Task::new()).await.unwrap_or_else(identity).render(flags.wants_json)
    })
}

/// Handles a client's poll of its task.
pub(super) fn respond_to_poll(cluster: &Cluster, body: &[u8]) -> Result<Operation<HttpResponse>, Reply> {
    let altered = "the request was truncated or altered; the HTTP server must pass its body unchanged";
    let (id, poll) = polls::decode_poll(body).ok_or_else(|| Reply::new(400, altered))?;

    let unknown = "the node has restarted or has given up the command, or a load balancer has chosen another node";
    let task = cluster.tasks.get(id).ok_or_else(|| Reply::new(410, unknown))?;
    let router = Arc::clone(&cluster.router);

    Ok(Operation::new(async move {
        let update = task.handle_poll(&router, poll).await;
        HttpResponse::text(200, polls::encode_update(&update))
    }))
}

fn spawn(cluster: &Cluster, command: Command, flags: Flags) -> HttpResponse {
    let task = Task::new();

    let work = {
        let cluster = cluster.detached();
        let task = Arc::clone(&task);

        async move {
            let interrupted = async { Err(Reply::new(503, task.interruption(&cluster.router).await)) };
            let result = run(&cluster, command, &task).or(interrupted).await;

            let response = result.unwrap_or_else(identity).render(flags.wants_json);
            (response.status, response.body)
        }
    };

    match cluster.tasks.spawn(&cluster.router, task, work) {
        Ok(id) => HttpResponse::text(202, id),
        Err(error) => Reply::new(503, error).render(flags.wants_json),
    }
}

async fn run(cluster: &Cluster, command: Command, task: &Arc<Task>) -> Result<Reply, Reply> {
    let partition = |group| partitions::find(cluster, group);

    match command {
        Command::Help(topic) => Ok(syntax::help(topic.as_deref()).with("audience", proof::audience(cluster))),
        Command::Status | Command::List => unreachable!("these reports have their own formats"),
        Command::Settled => check_settled(cluster).await,
        Command::MayStop(node) => check_stop(&current_status(cluster).await?, node),
        Command::Settings => Ok(settings::show(current_status(cluster).await?.settings)),

        Command::Create(nodes) => create(cluster, nodes).await,
        Command::Add(spec) => add(cluster, spec).await,
        Command::AddAt(address, zone) => add_at(cluster, address, zone).await,
        Command::Maintenance(node, is_on) => done(cluster.set_maintenance(node, is_on).await),
        Command::Drain(node) => done(cluster.drain_node(node).await),
        Command::Remove(node) => done(cluster.remove_node(node).await),
        Command::Replace { old, new } => done(cluster.replace_node(old, new).await),
        Command::Activate(node) => done(cluster.activate_node(node).await),
        Command::Address(node, address) => done(cluster.set_node_address(node, address).await),

        Command::Replicas(count) => done(cluster.set_replicas(count).await),
        Command::Set(change) => done(cluster.change_settings(move |shared| *shared = shared.changed(&change)).await),
        Command::PauseBalancing(is_paused) => done(cluster.pause_balancing(is_paused).await),

        Command::Keep(group, keeps) => done(cluster.keep_boundaries([&partition(group)?], keeps).await),
        Command::Split(key) => partitions::split(cluster, key.into()).await,
        Command::Merge(group) => partitions::merge(cluster, group).await,
        Command::Verify(Some(group)) => partitions::verify_one(cluster, group).await,
        Command::Verify(None) => partitions::verify_all(cluster, task).await,
        Command::ReplaceReplica(group, node) => done(cluster.replace_replica(&partition(group)?, node).await),
        Command::Trust(group, node) => done(cluster.trust_replica(&partition(group)?, node).await),
        Command::Recover(lost) => recovery::recover(cluster, lost, task).await,

        Command::Backup => backups::transfer(cluster, task, JobKind::Backup).await,
        Command::Restore => backups::transfer(cluster, task, JobKind::Restore).await,
        Command::Jobs => Ok(backups::list(&cluster.jobs())),
        Command::CancelBackup(job) => Ok(backups::cancel(cluster, job)),
        Command::CancelRestore => done(cluster.cancel_restore().await),
    }
}

fn done(result: Result<(), impl Into<Reply>>) -> Result<Reply, Reply> {
    result.map(|()| Reply::ok(DONE)).map_err(Into::into)
}

async fn create(cluster: &Cluster, nodes: Vec<NodeSpec>) -> Result<Reply, Reply> {
    let identity = cluster.create(nodes).await?.to_string();
    Ok(Reply::ok(format_args!("created the cluster {identity}")).with("identity", identity))
}

/// A host with a new disk keeps its address, so `add` may take the address of a member that has stopped.
async fn add(cluster: &Cluster, spec: NodeSpec) -> Result<Reply, Reply> {
    let has_replicas = |node| {
        let view = cluster.parts.catalog.view();
        view.head.as_ref().is_some_and(|head| !head.is_unused(node, &view.entries))
    };

    match cluster.add_node(spec.clone()).await {
        Err(OperationError::Rejected(Rejection::AddressInUse(old))) if has_replicas(old) => {
            cluster.add_successor(old, spec).await?;
            Ok(Reply::ok(format_args!("done; the silent node {old} has the same address, so now run: remove {old}")))
        }
        result => done(result),
    }
}

async fn add_at(cluster: &Cluster, address: HostPort, zone: String) -> Result<Reply, Reply> {
    let node = cluster.add_node_at(address.clone(), zone).await?;

    let head = cluster.parts.catalog.with_current_view(|_, head| head.clone()).await?;
    let others = head.nodes.keys().filter(|other| **other != node && head.is_staying(**other));

    let mut text = format!("done; the node at {address} has the id {node}");
    for old in others.filter(|other| cluster.parts.naming.name(**other).as_ref() == Some(&address)) {
        text += &format!("; the silent node {old} has the same address, so now run: remove {old}");
    }
    Ok(Reply::ok(text).with("node", node.0))
}

/// Returns the status without stored data, because the commands that use it need no token.
async fn current_status(cluster: &Cluster) -> Result<ClusterStatus, Reply> {
    let status = Access::NeedsToken.status(cluster).await;
    if status.catalog.is_reachable {
        return Ok(status);
    }

    let problem = status.problems.first().map_or("The catalog is unavailable.", |problem| &problem.text);
    Err(Reply::new(503, problem))
}

async fn check_settled(cluster: &Cluster) -> Result<Reply, Reply> {
    // A client must not keep waiting at a node that was removed.
    if let Some(problem) = cluster.router.membership().permanent_failure() {
        return Err(Reply::new(410, problem));
    }

    let status = current_status(cluster).await?;
    let operations: usize = status.operation_counts.iter().map(|(_, count)| count).sum();
    let reply = match obstacle(&status) {
        Some(obstacle) => Reply::new(409, format_args!("not settled: {obstacle} (pending operations: {operations})")),
        None => Reply::ok("the cluster is settled"),
    };
    Ok(reply.with("operations", operations))
}

fn obstacle(status: &ClusterStatus) -> Option<String> {
    if let Some(stuck) = status.problems.iter().find(|problem| problem.kind == ProblemKind::OperationStuck) {
        return Some(format!("{} {}", stuck.text, stuck.advice));
    }

    for node in &status.nodes {
        let id = node.spec.id;
        let replicas = node.replicas;

        match node.state {
            NodeState::Leaving => return Some(format!("node {id} is leaving, and has {replicas} replicas")),
            NodeState::Drained if replicas > 0 => {
                return Some(format!("node {id} still has {replicas} replicas"));
            }
            NodeState::Active if !node.is_alive && !node.is_down => return Some(format!("node {id} is silent")),
            _ => {}
        }
    }

    if status.is_restoring {
        return Some("a restore is unfinished".to_owned());
    }
    (!status.is_settled).then(|| "replicas are moving, catching up or unavailable".to_owned())
}

fn check_stop(status: &ClusterStatus, node: NodeId) -> Result<Reply, Reply> {
    match status.may_stop(node) {
        // A client must not keep waiting for a mistyped id.
        Err(unknown @ Rejection::UnknownNode(_)) => return Err(Reply::from(unknown).with("is_unknown_node", true)),
        result => result?,
    }

    let is_in_maintenance = status.nodes.iter().any(|own| own.spec.id == node && own.is_in_maintenance);
    if is_in_maintenance && status.partitions.iter().any(|partition| partition.leader == Some(node)) {
        return Err(Reply::new(409, format_args!("node {node} is still handing over its leaders; repeat the command")));
    }
    Ok(Reply::ok(format_args!("node {node} may be stopped now")))
}
