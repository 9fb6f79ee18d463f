//! The operations with which a cluster repairs, moves and merges its partitions.

use crate::values::{Arena, Text, microseconds};
use raftyard_cluster::{OperationReason, OperationState};

/// A copy is missing, or is on a node that is down.
pub const RAFTYARD_REASON_REPAIR: u32 = 1;
/// A replica is on a node that is drained or is being removed.
pub const RAFTYARD_REASON_DRAIN: u32 = 2;
/// The partition has more replicas than it should have.
pub const RAFTYARD_REASON_SURPLUS: u32 = 3;
/// The replicas can be spread over more zones.
pub const RAFTYARD_REASON_ZONES: u32 = 4;
/// A node is running out of space.
pub const RAFTYARD_REASON_SPACE: u32 = 5;
/// A node has more data than the others.
pub const RAFTYARD_REASON_BALANCE: u32 = 6;
/// Another voter should lead. No data is copied.
pub const RAFTYARD_REASON_LEADER: u32 = 7;
/// The partition absorbs its right neighbour.
pub const RAFTYARD_REASON_MERGE: u32 = 8;

/// The operation has started.
pub const RAFTYARD_OPERATION_RUNNING: u32 = 1;
/// The nodes are busy with other copies, or a node was added or removed a moment ago.
pub const RAFTYARD_OPERATION_QUEUED: u32 = 2;
/// The operation waits after a failed attempt.
pub const RAFTYARD_OPERATION_BACKING_OFF: u32 = 3;
/// A working replica stays, because another replica of the partition does not work.
pub const RAFTYARD_OPERATION_MEMBER_FAILED: u32 = 4;
/// Too few of the partition's voters work to change its members.
pub const RAFTYARD_OPERATION_NO_MAJORITY: u32 = 5;
/// No other node is healthy and has space in a suitable zone.
pub const RAFTYARD_OPERATION_NO_TARGET: u32 = 6;
/// At least half of the nodes have failed, so the cluster waits for them.
pub const RAFTYARD_OPERATION_OUTAGE: u32 = 7;

/// A repair, a move or a merge that runs or waits. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct OperationStatus {
    /// The partition's group, or 1 for the catalog.
    group: u64,
    /// A `RAFTYARD_REASON_` constant.
    reason: u32,
    /// A `RAFTYARD_OPERATION_` constant.
    state: u32,
    /// The reason and the state in words, with the remedy if the operation is stuck.
    text: Text,
    /// The nodes that receive a copy or the leadership. The list is empty until the operation runs.
    targets: *const u64,
    target_count: usize,
    /// The time in microseconds until a running operation is retried unless it makes progress, or 0.
    remaining_us: u64,
    /// The number of earlier attempts that have failed.
    failures: u32,
    /// The part of `bytes` that the targets have received.
    bytes_done: u64,
    /// The estimated size of the copies of a running operation, or 0.
    bytes: u64,
}

/// The number of all operations in one state.
#[derive(Debug)]
#[repr(C)]
pub struct OperationCount {
    /// A `RAFTYARD_OPERATION_` constant.
    state: u32,
    count: usize,
}

impl OperationStatus {
    pub(crate) fn new(operation: &raftyard_cluster::OperationStatus, arena: &mut Arena) -> OperationStatus {
        let (targets, target_count) = arena.nodes(&operation.targets);

        OperationStatus {
            group: operation.group.0,
            reason: reason_constant(operation.reason),
            state: state_constant(operation.state),
            text: arena.text(format!("{} ({})", operation.reason, operation.state)),
            targets,
            target_count,
            remaining_us: microseconds(operation.remaining),
            failures: operation.failures,
            bytes_done: operation.bytes_done,
            bytes: operation.bytes,
        }
    }
}

impl OperationCount {
    pub(crate) const fn new(&(state, count): &(OperationState, usize)) -> OperationCount {
        OperationCount { state: state_constant(state), count }
    }
}

const fn reason_constant(reason: OperationReason) -> u32 {
    match reason {
        OperationReason::Repair => RAFTYARD_REASON_REPAIR,
        OperationReason::Drain => RAFTYARD_REASON_DRAIN,
        OperationReason::Surplus => RAFTYARD_REASON_SURPLUS,
        OperationReason::Zones => RAFTYARD_REASON_ZONES,
        OperationReason::Space => RAFTYARD_REASON_SPACE,
        OperationReason::Balance => RAFTYARD_REASON_BALANCE,
        OperationReason::Leader => RAFTYARD_REASON_LEADER,
        OperationReason::Merge => RAFTYARD_REASON_MERGE,
        _ => 0,
    }
}

const fn state_constant(state: OperationState) -> u32 {
    match state {
        OperationState::Running => RAFTYARD_OPERATION_RUNNING,
        OperationState::Queued => RAFTYARD_OPERATION_QUEUED,
        OperationState::BackingOff => RAFTYARD_OPERATION_BACKING_OFF,
        OperationState::MemberFailed => RAFTYARD_OPERATION_MEMBER_FAILED,
        OperationState::NoMajority => RAFTYARD_OPERATION_NO_MAJORITY,
        OperationState::NoTarget => RAFTYARD_OPERATION_NO_TARGET,
        OperationState::Outage => RAFTYARD_OPERATION_OUTAGE,
        _ => 0,
    }
}
