//! Defines the problems that a node reports, and the messages for their start and their resolution.

use super::memo::{CRASH_WINDOW_SECONDS, CRASHES_MAX};
use super::sample::SLOW_WRITE;
use super::status::{Phase, Resharding, Stage, Status};
use super::tables::{count, duration};
use crate::problem::Problem;
use std::time::Duration;

/// How long the cores may take to report their health.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(5);
/// How long a resharding may take for one step. An election or a large slot needs several seconds.
const STEP_SECONDS_MAX: u64 = 30;
/// The share of a filesystem that should be free, and the share of `maxmemory` that may be in use.
const DISK_FREE_MIN: f64 = 0.15;
const MEMORY_USED_MAX: f64 = 0.85;

/// A kind of problem.
pub(super) struct ProblemKind {
    pub(super) name: &'static str,
    /// How many seconds the problem may last before it is logged, so that routine elections and restarts stay out of
    /// the log.
    pub(super) grace_seconds: u64,
    /// Builds the message for the problem's resolution, given the affected node or core.
    pub(super) ended: fn(u64, &Status) -> String,
}

const fn kind(name: &'static str, grace_seconds: u64, ended: fn(u64, &Status) -> String) -> ProblemKind {
    ProblemKind { name, grace_seconds, ended }
}

const WAITING: ProblemKind = kind("waiting", 0, |_, _| "the node is no longer waiting".to_owned());
const LOG_FAILED: ProblemKind = kind("log_failed", 0, |core, _| format!("the log of core {core} has recovered"));
const CORE_STUCK: ProblemKind = kind("core_stuck", 0, |_, _| "all cores are responding again".to_owned());
const NO_MAJORITY: ProblemKind = kind("no_majority", 2, |_, _| "every group has a majority again".to_owned());
const DISK_FULL: ProblemKind = kind("disk_full", 0, |core, _| format!("the disk of core {core} has free space again"));
const MEMORY_FULL: ProblemKind = kind("memory_full", 0, |_, _| "memory is no longer full".to_owned());
const GROUPS_FAILED: ProblemKind =
    kind("groups_failed", 2, |_, _| "all replicas on this node are running again".to_owned());
const NO_LEADER: ProblemKind = kind("no_leader", 5, |_, _| "every group has a leader again".to_owned());
const RESHARDING_STALLED: ProblemKind =
    kind("resharding_stalled", 0, |_, _| "the resharding is no longer stalled".to_owned());
const APPLY_STALLED: ProblemKind =
    kind("apply_stalled", 2, |core, _| format!("the state machines of core {core} have caught up"));
const PEER_DOWN: ProblemKind = kind("peer_down", 2, |node, status| {
    let is_member = status.nodes.iter().any(|row| row.node == node);
    format!("node {node} {}", if is_member { "is back" } else { "has left the cluster" })
});
const UNDER_REPLICATED: ProblemKind =
    kind("under_replicated", 10, |_, _| "every group has all its replicas again".to_owned());
const DISK_SLOW: ProblemKind = kind("disk_slow", 0, |_, _| "the disk is no longer slow".to_owned());
const REPLICAS_LAGGING: ProblemKind = kind("replicas_behind", 10, |node, status| {
    let is_up = status.nodes.iter().any(|row| row.node == node && row.up);
    format!("node {node} {}", if is_up { "has caught up" } else { "went down before it caught up" })
});
const CERTIFICATE_EXPIRING: ProblemKind =
    kind("certificate_expiring", 0, |_, _| "the certificates were renewed".to_owned());
const NOT_READY: ProblemKind = kind("not_ready", 60, |_, _| "the node has become ready".to_owned());
const RESTARTING: ProblemKind = kind("restarting", 0, |_, _| "the node has stopped crashing".to_owned());
const DISK_FILLING: ProblemKind = kind("disk_filling", 60, |_, _| "the disk is no longer nearly full".to_owned());
const MEMORY_FILLING: ProblemKind = kind("memory_filling", 60, |_, _| "memory is no longer nearly full".to_owned());
const BEACON_UNHEALTHY: ProblemKind = kind("beacon_unhealthy", 10, |_, _| "the beacon is healthy again".to_owned());

/// The kinds that a node reports, including those of the [trends](super::trends).
pub(super) static KINDS: [ProblemKind; 23] = [
    WAITING,
    LOG_FAILED,
    CORE_STUCK,
    NO_MAJORITY,
    DISK_FULL,
    MEMORY_FULL,
    GROUPS_FAILED,
    NO_LEADER,
    RESHARDING_STALLED,
    APPLY_STALLED,
    PEER_DOWN,
    UNDER_REPLICATED,
    DISK_SLOW,
    REPLICAS_LAGGING,
    CERTIFICATE_EXPIRING,
    NOT_READY,
    RESTARTING,
    DISK_FILLING,
    MEMORY_FILLING,
    BEACON_UNHEALTHY,
    kind("requests_failing", 0, |_, _| "requests are no longer failing".to_owned()),
    kind("frequent_elections", 0, |_, _| "the leaders are stable again".to_owned()),
    kind("connections_rejected", 0, |_, _| "connections are no longer rejected".to_owned()),
];

/// The problems that a status shows. `silence` is how long the cores' health query has been pending.
pub(super) fn find(status: &Status, silence: Duration) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut add = |kind: ProblemKind, subject, message| found.push(Problem::new(kind.name, subject, message));
    if let Some(reason) = &status.waiting_for {
        add(WAITING, None, reason.clone());
    }
    if silence > ANSWER_MAX {
        add(CORE_STUCK, None, format!("a core has not responded for {} s", silence.as_secs()));
    }
    if status.memory.as_ref().is_some_and(|memory| memory.full) {
        add(
            MEMORY_FULL,
            None,
            "this node or a peer has reached maxmemory: writes that add data are rejected".to_owned(),
        );
    }
    if let Some(row) = status.certificates.iter().filter(|row| row.expiring).min_by_key(|row| row.expires_at) {
        let when = match row.remaining_seconds {
            0 => "has expired".to_owned(),
            seconds => format!("expires in {}", duration(seconds)),
        };
        add(
            CERTIFICATE_EXPIRING,
            None,
            format!("the {} certificate {when}: renew it and send SIGHUP", row.certificate),
        );
    }
    if status.recent_crashes >= CRASHES_MAX {
        let minutes = CRASH_WINDOW_SECONDS / 60;
        add(RESTARTING, None, format!("the node has crashed at least {CRASHES_MAX} times in {minutes} minutes"));
    }
    find_in_capacity(status, &mut add);
    find_on_disks(status, &mut add);
    if status.phase == Phase::Serving {
        find_in_cluster(status, &mut add);
    }
    found
}

fn find_in_capacity(status: &Status, add: &mut impl FnMut(ProblemKind, Option<u64>, String)) {
    let share = |part: u64, whole: u64| (whole > 0).then(|| part as f64 / whole as f64);
    let space = status.filesystem.clone().unwrap_or_default();
    let free = share(space.available_bytes, space.available_bytes.saturating_add(space.used_bytes));
    if let Some(free) = free.filter(|free| *free < DISK_FREE_MIN) {
        add(DISK_FILLING, None, format!("only {:.0}% of the disk is free", free * 100.0));
    }
    let used = status.memory.as_ref().and_then(|memory| share(memory.used_bytes, memory.limit_bytes));
    if let Some(used) = used.filter(|used| *used > MEMORY_USED_MAX) {
        add(MEMORY_FILLING, None, format!("the keys use {:.0}% of maxmemory", used * 100.0));
    }
}

fn find_on_disks(status: &Status, add: &mut impl FnMut(ProblemKind, Option<u64>, String)) {
    for row in &status.cores {
        let core = u64::from(row.core);
        if let Some(reason) = &row.log_failure {
            add(LOG_FAILED, Some(core), format!("the log of core {core} failed: {reason}"));
        }
        if row.disk_full {
            add(
                DISK_FULL,
                Some(core),
                format!("the disk of core {core} is full: writes are rejected until space is freed"),
            );
        }
        if row.disk_slow {
            add(
                DISK_SLOW,
                Some(core),
                format!("the disk of core {core} is slow: a write took more than {SLOW_WRITE:?}"),
            );
        }
    }
}

fn find_in_cluster(status: &Status, add: &mut impl FnMut(ProblemKind, Option<u64>, String)) {
    for (kind, groups, what) in [
        (NO_MAJORITY, status.groups_without_majority, "no majority of voters is up in"),
        (NO_LEADER, status.groups.leaderless, "no leader is known for"),
        (UNDER_REPLICATED, status.groups_under_replicated, "replicas are missing in"),
        (GROUPS_FAILED, status.groups.failed, "this node's replica failed or was lost in"),
    ] {
        if groups > 0 {
            add(kind, None, format!("{what} {}", count(groups, "group")));
        }
    }
    if !status.ready {
        add(NOT_READY, None, "the node has not caught up, or cannot serve clients".to_owned());
    }
    if let Some(trouble) = &status.beacon_trouble {
        add(BEACON_UNHEALTHY, None, format!("the beacon member is unhealthy: {trouble}"));
    }
    if let Some(Resharding { moved_slots, stage, stalled_seconds: STEP_SECONDS_MAX.., .. }) = status.resharding {
        let position = match stage {
            Some(Stage::Creating) => "at its start, where it needs all replicas to be up and current".to_owned(),
            Some(Stage::Finishing) => "at its end, where it needs a leader in every group".to_owned(),
            Some(Stage::Moving) | None => format!("at slot {moved_slots}"),
        };
        add(RESHARDING_STALLED, None, format!("the resharding is stalled {position}"));
    }
    for row in status.cores.iter().filter(|row| row.apply_stalled > 0) {
        let (core, groups) = (u64::from(row.core), count(row.apply_stalled, "group"));
        add(
            APPLY_STALLED,
            Some(core),
            format!("core {core} is far behind in applying the committed entries of {groups}"),
        );
    }
    for row in &status.nodes {
        // A replica can lag and be stalled at the same time.
        let (node, lagging) = (row.node, row.replicas_down + row.replicas_lagging.max(row.replicas_stalled));
        if !row.up {
            let address = if row.address.is_empty() { "address unknown" } else { &row.address };
            let state = if row.starting { "starting" } else { "down or unreachable" };
            add(PEER_DOWN, Some(node), format!("node {node} is {state} ({address})"));
        } else if lagging > 0 {
            add(REPLICAS_LAGGING, Some(node), format!("node {node} is lagging in {}", count(lagging, "group")));
        }
    }
}

#[cfg(test)]
mod tests;
