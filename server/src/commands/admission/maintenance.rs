//! The background work of admission: tracking the limits of other replicas, releasing abandoned reservations, and
//! keeping the memory that a restart needs within the limit.

use crate::commands::store::{Group, Store};
use crate::machine::clock::Role;
use crate::memory::{Replicas, Report, UNLIMITED};
use raftyard_node::NodeId;
use raftyard_node::errors::Unavailable;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(100);
/// The time between attempts to compact a log after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The replay counts as finished if no entry is applied for this long. A group without a majority cannot replay its log,
/// and must not block the writes of the other groups.
const REPLAY_STALL_MAX: Duration = Duration::from_secs(10);
/// Replaying the logs may exceed the limit by the limit divided by this number.
const REPLAY_EXCESS_DIVISOR: u64 = 8;

/// Runs on tokio and never returns.
pub(in crate::commands) async fn maintain(store: &Store) {
    let track = async {
        let mut reports = BTreeMap::new();
        loop {
            track_replicas(store, &mut reports);
            sleep(INTERVAL).await;
        }
    };
    let release = async {
        loop {
            sleep(INTERVAL).await;
            let groups = store.groups.iter().filter(|group| !group.account.abandoned().is_empty());
            groups.cloned().map(release_abandoned).collect::<tokio::task::JoinSet<_>>().join_all().await;
        }
    };
    tokio::join!(track, release, bound_replay(store), await_replay(store));
}

/// Lifts the restriction on writes once the node has applied the logs that it started with.
async fn await_replay(store: &Store) {
    let (mut left, mut changed) = (store.membership.entries_to_replay(), Instant::now());
    while left > 0 && changed.elapsed() < REPLAY_STALL_MAX {
        sleep(INTERVAL).await;
        if std::mem::replace(&mut left, store.membership.entries_to_replay()) != left {
            changed = Instant::now();
        }
    }
    store.admission.startup.finish();
}

/// Updates the ceiling of each group and the figures that this node reports. `reports` keeps the last report of a peer
/// that is down, because the peer has to apply all writes when it returns.
fn track_replicas(store: &Store, reports: &mut BTreeMap<NodeId, Arc<Report>>) {
    let (view, own) = (store.membership.view(), store.membership.own());
    reports.retain(|node, _| view.nodes.contains_key(node));
    let peers = || view.nodes.iter().filter(|(node, _)| **node != own);
    reports.extend(peers().filter_map(|(node, peer)| Some((*node, peer.memory.clone()?))));

    let (mut replicas, mut total_bytes, mut shared_bytes) = (Replicas::default(), 0, BTreeMap::<_, u64>::new());
    let mut leaders = BTreeSet::from([own]);
    let placed_groups = || store.groups.iter().filter_map(|group| Some((group, view.group(group.handle.id())?)));
    for (group, placed) in placed_groups() {
        let clock = group.clock.lock();
        replicas.keys += clock.count.0 as u64;
        replicas.expiring_keys += clock.count.1 as u64;
        replicas.replay_bytes += clock.memory.peak_bytes;
        total_bytes += clock.memory.bytes();
        for (node, _) in &placed.members {
            *shared_bytes.entry(*node).or_default() += clock.memory.bytes();
            replicas.group_bytes.extend((*node == own).then(|| (group.handle.id().0, clock.memory.bytes())));
            leaders.extend(placed.last_leader.filter(|_| *node == own));
        }
    }
    let unshared = |node: &NodeId| total_bytes - shared_bytes.get(node).unwrap_or(&0);
    for (group, placed) in placed_groups() {
        let ceilings =
            placed.members.iter().filter_map(|(node, _)| Some(reports.get(node)?.ceiling(own, unshared(node))));
        group.account.ceiling.store(ceilings.min().unwrap_or(UNLIMITED), Relaxed);
    }
    replicas.unshared_bytes =
        peers().map(|(node, _)| (node.0, unshared(node))).filter(|(_, bytes)| *bytes > 0).collect();
    replicas.peer_limits = reports.iter().map(|(node, report)| (node.0, report.limit())).collect();
    store.admission.leaders.store(leaders.len() as u64, Relaxed);
    store.admission.memory.set_replicas(replicas);
}

/// Proposes an empty command. When that command has been applied, no earlier command is in flight. A node that has lost
/// the leadership needs no reservations, because a new leader applies all earlier entries before it admits a command.
async fn release_abandoned(group: Group) {
    let permits = std::mem::take(&mut *group.account.abandoned());
    if group.tick(1).await.is_none() && group.role() == Role::Leader {
        group.account.abandoned().extend(permits);
    }
}

/// Compacts the logs of groups that have shrunk.
///
/// After a restart, the groups replay their logs independently. Groups that were large at different times can then be
/// large at the same time. The entries that made them large may be so short that their logs are not due for compaction.
async fn bound_replay(store: &Store) {
    loop {
        let limit = store.admission.memory.limit();
        let shrinkage = |group: &Group| {
            let gauge = &group.clock.lock().memory;
            gauge.peak_bytes - gauge.bytes()
        };
        let free = limit.saturating_sub(store.admission.memory.usage.bytes());
        let is_due =
            store.groups.iter().map(shrinkage).sum::<u64>() > free.saturating_add(limit / REPLAY_EXCESS_DIVISOR);
        match store.groups.iter().filter(|_| is_due).max_by_key(|group| shrinkage(group)) {
            None => sleep(INTERVAL).await,
            Some(group) if compact(group).await => {}
            Some(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Replaces a group's log with a snapshot. Returns whether that succeeded.
async fn compact(group: &Group) -> bool {
    let peak_bytes = {
        let gauge = &mut group.clock.lock().memory;
        let bytes = gauge.bytes();
        std::mem::replace(&mut gauge.peak_bytes, bytes)
    };
    let compacted = match group.handle.status().await {
        Ok(status) => group.handle.compact(status.applied_index).await.is_ok(),
        // The node no longer has a replica of the group.
        Err(Unavailable::NoSuchGroup) => true,
        Err(_) => false,
    };
    if !compacted {
        let gauge = &mut group.clock.lock().memory;
        gauge.peak_bytes = gauge.peak_bytes.max(peak_bytes);
    }
    compacted
}
