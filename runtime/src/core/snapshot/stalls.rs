//! Tracks engines that have made no progress on a snapshot for `snapshot_timeout`.
//!
//! Such an engine loses every berth that it holds and gets no further snapshot work. Otherwise each retry would occupy a
//! berth for another timeout and queue more jobs and chunks behind the call that hangs. A probe job in each of the
//! engine's lanes shows when the engine responds again.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::jobs::Lane;
use raftyard_raft::{GroupId, Instant};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Stalls {
    /// The engines that are taking a snapshot, and since when. A subset of `ReplicaTable::snapshots`.
    taking: Vec<(Row, Instant)>,
    /// At most one probe per group. Each of its jobs holds another reference until it has run.
    probes: BTreeMap<GroupId, Arc<()>>,
}

impl Stalls {
    /// Whether the engine of a replica must not be given snapshot work.
    pub(super) fn contains(&self, replicas: &ReplicaTable, row: Row) -> bool {
        self.probes.contains_key(&replicas[row].raft.group())
    }

    /// Withholds snapshot work from an engine until it has finished the jobs that it has now. Does nothing for a state
    /// machine that runs on the core.
    pub(super) fn insert(&mut self, cx: &Context, replicas: &ReplicaTable, row: Row) {
        let replica = &replicas[row];
        if replica.has_engine() && !self.contains(replicas, row) {
            let (group, probe) = (replica.raft.group(), Arc::new(()));
            cx.jobs.discard(group, Arc::clone(&probe));

            let sources = cx.jobs.lane_of_sources(group);
            if sources != Lane::of(group) {
                cx.jobs.discard_in(sources, Arc::clone(&probe));
            }

            self.probes.insert(group, probe);
        }
    }

    /// Readmits the engines that have responded, and frees the berths of those that take too long to return a snapshot.
    pub(super) fn update(&mut self, cx: &Context, replicas: &mut ReplicaTable) {
        if self.probes.is_empty() && self.taking.is_empty() && replicas.snapshots.is_empty() {
            return;
        }
        let (now, timeout) = (cx.now, cx.config.snapshot_timeout);
        for (group, _) in self.probes.extract_if(.., |_, probe| Arc::strong_count(probe) == 1) {
            let Some(&row) = replicas.index.get(&group) else { continue };
            // A late snapshot is tracked again, so that it is dropped if no caller claims it.
            let pending = replicas[row].engine().is_some_and(|engine| engine.keeps_snapshot(now, timeout));
            if pending && !replicas.snapshots.contains(&row) {
                replicas.snapshots.push(row);
            }
        }
        let before = std::mem::take(&mut self.taking);
        for row in replicas.snapshots.clone() {
            // With a zero timeout, a snapshot that is ready does not count.
            if !replicas[row].engine().is_some_and(|engine| engine.keeps_snapshot(now, Duration::ZERO)) {
                continue;
            }
            let since = before.iter().find(|(of, _)| *of == row).map_or(now, |(_, since)| *since);
            if now < since.after(timeout) {
                self.taking.push((row, since));
                continue;
            }
            let group = replicas[row].raft.group();
            tracing::warn!(%group, "the engine has not returned a snapshot within snapshot_timeout");
            replicas.snapshots.retain(|of| *of != row);
            self.insert(cx, replicas, row);
        }
    }
}
