//! Tracks engines that have made no progress on a snapshot for `snapshot_timeout`.
//!
//! Such an engine loses every slot that it holds and gets no further snapshot work. Otherwise each retry would occupy a
//! slot for another timeout and queue more jobs and chunks behind the call that hangs. A probe job in the engine's lane
//! shows when the engine responds again.

use crate::core::host::Host;
use crate::core::ids::Slot;
use raftyard_raft::{GroupId, Instant};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Stalls {
    /// The engines that are taking a snapshot, and since when. A subset of `Groups::snapshots`.
    taking: Vec<(Slot, Instant)>,
    /// At most one probe per group. The probe job holds the other reference until it has run.
    probes: BTreeMap<GroupId, Arc<()>>,
}

impl Stalls {
    /// Whether the engine of a replica must not be given snapshot work.
    pub(super) fn contains(&self, host: &Host, slot: Slot) -> bool {
        self.probes.contains_key(&host.groups[slot].raft.group())
    }

    /// Withholds snapshot work from an engine until it has finished the jobs that it has now. Does nothing for a state
    /// machine that runs on the core.
    pub(in crate::core) fn insert(&mut self, host: &Host, slot: Slot) {
        let replica = &host.groups[slot];
        if replica.engine.is_some() && !self.contains(host, slot) {
            let (group, probe) = (replica.raft.group(), Arc::new(()));
            host.cx.jobs.discard(group, Arc::clone(&probe));
            self.probes.insert(group, probe);
        }
    }

    /// Readmits the engines that have responded, and frees the slots of those that take too long to return a snapshot.
    pub(super) fn update(&mut self, host: &mut Host) {
        if self.probes.is_empty() && self.taking.is_empty() && host.groups.snapshots.is_empty() {
            return;
        }
        let (now, timeout) = (host.cx.now, host.cx.config.snapshot_timeout);
        for (group, _) in self.probes.extract_if(.., |_, probe| Arc::strong_count(probe) == 1) {
            let Some(&slot) = host.groups.index.get(&group) else { continue };
            // A late snapshot is tracked again, so that it is dropped if no caller claims it.
            let pending = host.groups[slot].engine.as_ref().is_some_and(|engine| engine.keeps_snapshot(now, timeout));
            if pending && !host.groups.snapshots.contains(&slot) {
                host.groups.snapshots.push(slot);
            }
        }
        let before = std::mem::take(&mut self.taking);
        for slot in host.groups.snapshots.clone() {
            // With a zero timeout, a snapshot that is ready does not count.
            if !host.groups[slot].engine.as_ref().is_some_and(|engine| engine.keeps_snapshot(now, Duration::ZERO)) {
                continue;
            }
            let since = before.iter().find(|(of, _)| *of == slot).map_or(now, |(_, since)| *since);
            if now < since.after(timeout) {
                self.taking.push((slot, since));
                continue;
            }
            let group = host.groups[slot].raft.group();
            tracing::warn!(%group, "the engine has not returned a snapshot within snapshot_timeout");
            host.groups.snapshots.retain(|of| *of != slot);
            self.insert(host, slot);
        }
    }
}
