//! Recovers the partitions of a running cluster that have lost their majority.

use crate::cluster::deliver;
use crate::codes::Code;
use crate::error::Result;
use crate::node::Node;
use crate::outcome::Outcome;
use crate::reply::Reply;
use crate::values::{Arena, Range, array};
use raftyard_cluster::recovery::{self, Condition, PartialRecovery};
use raftyard_node::NodeId;

/// A range that may lose acknowledged writes in a recovery. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct RecoveredRange {
    range: Range,
    /// The nodes whose copy is kept.
    nodes: *const u64,
    node_count: usize,
    /// The number of later commands that have survived, but cannot be replayed.
    commands_skipped: u64,
    /// Whether no copy has survived, so that the range starts empty.
    is_lost: bool,
    /// Whether every surviving copy is quarantined, so that the data may be wrong.
    differs: bool,
    /// Whether an older, sound copy was preferred to a quarantined copy.
    has_newer_quarantined_copy: bool,
}

/// The dry run of `raftyard_cluster_recover_partitions`, which changes nothing. Sets `recovered` and `count` to the
/// ranges, and `data` to a text for the operator. Fails if a `lost` node responds or another node does not.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_cluster_plan_recovery(
    node: Option<&Node>,
    lost: *const u64,
    count: usize,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    deliver(node, reply, |cluster| Ok(cluster.plan_recovery(unsafe { lost_nodes(lost, count) }?)))
}

/// PERMANENTLY BANS THE `lost` NODES, and recovers the partitions that have no majority without them, WHICH CAN LOSE
/// ACKNOWLEDGED WRITES. The other partitions keep serving. Sets the same fields as the dry run. Repeat the call if it
/// is interrupted. If the catalog has lost its majority, use `raftyard_recover` instead.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_cluster_recover_partitions(
    node: Option<&Node>,
    lost: *const u64,
    count: usize,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    deliver(node, reply, |cluster| Ok(cluster.recover_partitions(unsafe { lost_nodes(lost, count) }?)))
}

/// # Safety
/// See [`array()`].
unsafe fn lost_nodes(lost: *const u64, count: usize) -> Result<Vec<NodeId>> {
    // SAFETY: the caller guarantees this.
    let ids = unsafe { array("lost", lost, count) }?;
    Ok(ids.iter().copied().map(NodeId).collect())
}

impl From<PartialRecovery> for Outcome {
    fn from(recovery: PartialRecovery) -> Outcome {
        Outcome::from(recovery.to_string())
            .with(|fields, arena| (fields.recovered, fields.count) = arena.list(recovery.ranges(), RecoveredRange::new))
    }
}

impl RecoveredRange {
    fn new(recovered: recovery::RecoveredRange<'_>, arena: &mut Arena) -> RecoveredRange {
        let (nodes, node_count) = arena.nodes(recovered.nodes);

        RecoveredRange {
            range: arena.range(recovered.range),
            nodes,
            node_count,
            commands_skipped: recovered.commands_skipped,
            is_lost: recovered.condition == Condition::Lost,
            differs: recovered.differs,
            has_newer_quarantined_copy: recovered.has_newer_quarantined_copy,
        }
    }
}
