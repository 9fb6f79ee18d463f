//! The commands that split, merge and verify partitions.

use super::reply::Reply;
use crate::cluster::Cluster;
use crate::controller::Verification;
use crate::error::OperationError;
use crate::partition::Record;
use crate::range::Descriptor;
use crate::tasks::{Progress, Task};
use bytes::Bytes;
use raftyard_node::{GroupId, NodeId};
use serde_json::{Value, json};

/// Maximum number of partitions that the result of `verify` lists.
const FINDINGS_MAX: usize = 1000;

#[derive(Default)]
struct Findings {
    partitions: u64,
    consistent: u64,
    lines: String,
    objects: Vec<Value>,
}

pub(super) fn find(cluster: &Cluster, group: GroupId) -> Result<Descriptor, Reply> {
    let found = cluster.router.local().routes().descriptor(group).cloned();
    found.ok_or_else(|| Reply::new(409, format_args!("{group} is not a partition; the command list shows their ids")))
}

fn find_key(cluster: &Cluster, key: &Bytes) -> Result<Descriptor, Reply> {
    let found = cluster.router.local().routes().descriptor_of(key).cloned();
    found.ok_or_else(|| Reply::new(503, "this node does not know all partitions yet; repeat the command"))
}

/// Succeeds if the boundary exists afterwards, so the command can be repeated after an unknown outcome.
pub(super) async fn split(cluster: &Cluster, key: Bytes) -> Result<Reply, Reply> {
    cluster.parts.catalog.with_current_view(|_, _| ()).await?;

    let groups = &cluster.parts.views.groups;
    let parent = groups.describe_key(&key, Record::is_serving, groups.context().request_timeout()).await?;
    let group = parent.group();
    if parent.descriptor.range.start == key {
        return Ok(Reply::ok(format_args!("partition {group} already starts at that key")).with("partition", group.0));
    }

    let (_, child) = cluster.split(&parent.descriptor, key).await?;
    let child = child.group;
    Ok(Reply::ok(format_args!("partition {group} was split, and partition {child} starts at that key"))
        .with("partition", child.0))
}

pub(super) async fn merge(cluster: &Cluster, group: GroupId) -> Result<Reply, Reply> {
    cluster.parts.catalog.with_current_view(|_, _| ()).await?;

    let left = find(cluster, group)?;
    let Some(boundary) = &left.range.end else {
        return Err(Reply::new(409, format_args!("partition {group} is the last one; name its left neighbour")));
    };
    let right = find_key(cluster, boundary)?;

    // A repeated command would absorb the next neighbour, so a merge that continues is not an error.
    let state = match cluster.merge(&left, &right).await {
        Ok(_) => "has absorbed",
        Err(OperationError::InProgress) => "has started to absorb",
        Err(error @ OperationError::Request(_)) => {
            let advice = format!("repeat the command only if list still shows partition {}", right.group);
            return Err(Reply::new(503, format_args!("{error}; {advice}")));
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Reply::ok(format_args!("partition {group} {state} partition {}", right.group)))
}

pub(super) async fn verify_one(cluster: &Cluster, group: GroupId) -> Result<Reply, Reply> {
    let mut findings = Findings::default();
    findings.add(group, cluster.verify(&find(cluster, group)?).await);
    Ok(findings.into_reply())
}

/// Compares one partition at a time, in the order of their keys.
pub(super) async fn verify_all(cluster: &Cluster, task: &Task) -> Result<Reply, Reply> {
    let total = cluster.parts.catalog.with_current_view(|view, _| view.entries.len() as u64).await?;
    let mut findings = Findings::default();
    let mut next = Some(Bytes::new());

    while let Some(key) = next.clone() {
        let done = findings.partitions;
        task.set_progress(Progress { done, total, text: format!("compared {done} of {total} partitions") });

        let partition = find_key(cluster, &key)?;
        let result = cluster.verify(&partition).await;

        // After a split or a merge, the comparison may have covered other keys.
        let has_found_fault = result.as_ref().is_ok_and(|result| !result.differing.is_empty());
        if has_found_fault || find_key(cluster, &key)? == partition {
            findings.add(partition.group, result);
            next = partition.range.end;
        }
    }
    Ok(findings.into_reply())
}

impl Findings {
    fn add(&mut self, group: GroupId, result: Result<Verification, OperationError>) {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
        self.partitions += 1;

        match result {
            Ok(result) if result.is_consistent() => self.consistent += 1,
            _ if self.objects.len() == FINDINGS_MAX => {}
            Ok(Verification { differing, unverified }) => {
                for node in &differing {
                    self.lines += &format!("- Partition {group}: the replica on node {node} is faulty.\n");
                }
                for node in &unverified {
                    self.lines += &format!("- Partition {group}: node {node} is down or slow, or has no checksums.\n");
                }

                let differing = ids(&differing);
                let unverified = ids(&unverified);
                self.objects.push(json!({ "partition": group.0, "differing": differing, "unverified": unverified }));
            }
            Err(error) => {
                self.lines += &format!("- Partition {group} was not compared: {error}\n");
                self.objects.push(json!({ "partition": group.0, "error": error.to_string() }));
            }
        }
    }

    fn into_reply(self) -> Reply {
        let Findings { partitions, consistent, lines, objects } = self;
        let status = if consistent == partitions { 200 } else { 409 };

        Reply::new(status, format_args!("All replicas agree in {consistent} of {partitions} partitions.\n{lines}"))
            .with("partitions", partitions)
            .with("consistent", consistent)
            .with("findings", objects)
    }
}
