//! Decides which changes reduce safety, and describes what they will do.

use super::reply::Reply;
use super::syntax::{Command, Flags};
use super::{partitions, recovery};
use crate::catalog::Head;
use crate::cluster::Cluster;
use crate::error::Rejection;
use crate::router::Membership;
use crate::settings::SharedSettings;
use crate::status::{ClusterStatus, PartitionProblem};
use raftyard_node::NodeId;
use std::collections::BTreeSet;

/// Returns the response for a change that must not run, because it is a dry run or lacks its confirmation.
/// Otherwise, logs the command and its risk.
pub(super) async fn admit(cluster: &Cluster, command: &Command, flags: Flags, line: &str) -> Result<(), Reply> {
    let risk = consequence(cluster, command).await?.map(|risk| risk.with("needs_confirmation", true));

    if flags.is_dry_run {
        let harmless = || {
            Reply::ok("This command needs no confirmation, but the cluster may still reject it.")
                .with("needs_confirmation", false)
        };
        return Err(risk.unwrap_or_else(harmless).conclude(200, "Nothing was changed, because this is a dry run."));
    }

    match risk {
        Some(risk) if flags.is_confirmed => {
            tracing::warn!(risk = ?risk.text, "an operator runs the command {line:?}");
        }
        Some(risk) => return Err(risk.conclude(428, "Nothing was changed. To confirm, repeat the command with --yes.")),
        None => tracing::info!("an operator runs the command {line:?}"),
    }
    Ok(())
}

/// Describes how a command reduces safety, if it does.
async fn consequence(cluster: &Cluster, command: &Command) -> Result<Option<Reply>, Reply> {
    let catalog = &cluster.parts.catalog;

    let text = match *command {
        Command::Replicas(count) => catalog.with_current_view(|_, head| fewer_replicas(head.replicas, count)).await?,
        Command::Remove(node) => catalog.with_current_view(|_, head| fewer_zones(head, node)).await?,
        Command::Replace { old, new } if old == new => return Err(Rejection::NodeExists(new).into()),
        Command::Replace { old, .. } => needed_node(&cluster.status().await?, old),
        Command::Set(change) => {
            let old = catalog.current_manifest().await?.settings;
            weaker_settings(old, old.changed(&change))
        }
        Command::ReplaceReplica(group, node) => {
            partitions::find(cluster, group)?;
            Some(format!(
                "This deletes the replica of partition {group} on node {node}. The partition has one copy fewer until \
                 the cluster has copied it again."
            ))
        }
        Command::Trust(group, node) => {
            partitions::find(cluster, group)?;
            Some(format!(
                "This keeps the data of partition {group} on node {node}, and deletes every replica that differs from \
                 it, including those on nodes that are down. Copy their stores first."
            ))
        }
        Command::Recover(ref lost) => return recovery::preview(cluster, lost).await.map(Some),
        Command::CancelRestore => Some("If a restore is unfinished, this deletes all data of the cluster.".to_owned()),
        Command::Backup | Command::Restore => return check_membership(cluster).map(|()| None),
        _ => None,
    };
    Ok(text.map(Reply::ok))
}

/// Without a cluster, a job would only wait for its timeout.
fn check_membership(cluster: &Cluster) -> Result<(), Reply> {
    // A node that has just entered a cluster counts as waiting until its first poll has ended.
    let has_cluster = cluster.router.local().manifest().is_some();

    match cluster.router.membership().state() {
        Membership::Waiting(reason) if !has_cluster => Err(Reply::new(503, reason)),
        _ => Ok(()),
    }
}

fn fewer_replicas(old: usize, new: usize) -> Option<String> {
    if new == 0 || new >= old {
        return None;
    }

    let tolerance = match new {
        1 => "The loss of one disk then loses data permanently.".to_owned(),
        2 => "A partition then stops serving if either of its nodes fails.".to_owned(),
        _ => format!("A partition then stops serving if {} of its nodes fail.", new.div_ceil(2)),
    };
    Some(format!(
        "This reduces every partition from {old} replicas to {new}, and deletes the other copies. {tolerance}"
    ))
}

fn fewer_zones(head: &Head, node: NodeId) -> Option<String> {
    let zone = &head.nodes.get(&node).filter(|_| head.is_staying(node))?.spec.zone;
    let others =
        head.nodes.values().map(|other| &other.spec).filter(|spec| spec.id != node && head.is_staying(spec.id));

    // A node without a zone counts as a zone of its own.
    let zones: BTreeSet<_> = others.clone().map(|spec| (&spec.zone, spec.zone.is_empty().then_some(spec.id))).collect();
    let loses_spread = !zones.contains(&(zone, None)) && zones.len() < head.replicas;

    (loses_spread && others.count() >= head.replicas).then(|| {
        format!(
            "Node {node} is the last node of the zone {zone:?}. Without it, replicas of the same partition share a \
             zone, so the failure of one zone can stop that partition."
        )
    })
}

fn needed_node(status: &ClusterStatus, node: NodeId) -> Option<String> {
    let stopped = status.partitions.iter().filter(|own| own.problem == Some(PartitionProblem::NoMajority));
    let count = stopped.filter(|own| own.members.member_on(node).is_some()).count();

    (count > 0).then(|| {
        format!(
            "This gives up node {node}, although {count} of its partitions have no majority. The new node cannot copy \
             those partitions until you bring other nodes back, or recover the partitions."
        )
    })
}

fn weaker_settings(old: SharedSettings, new: SharedSettings) -> Option<String> {
    let mut risks = Vec::new();
    new.validate().ok()?;

    if new.verify_interval.is_zero() && !old.verify_interval.is_zero() {
        risks.push("This stops the regular comparison of replicas, so corruption can stay unnoticed.");
    }
    if new.session_timeout < old.session_timeout {
        risks.push("Partitions then forget request ids sooner, so a client's late retry can be applied twice.");
    }
    (!risks.is_empty()).then(|| risks.join(" "))
}
