//! The shared state that the parts of `snapshot/` borrow.
//!
//! Any call into a state machine can fail. The failure stops the replica and cancels all of its transfers, saves and exports,
//! which needs a [`SnapshotView`]. Each other view adds one ability to that view, and its `narrow` method removes the ability.

use crate::core::context::Context;
use crate::core::liveness::replicas::Replicas;
use crate::core::log::durable::DurableQueue;
use crate::core::log::handles::SnapshotDiscarder;
use crate::core::log::meter::Meter;
use crate::core::transport::handles::{SnapshotControl, SnapshotSender};
use raftyard_storage::wal::Wal;

/// Can stop a replica, report on transfers and cancel them. Cannot append to the WAL or send a snapshot's data.
pub(in crate::core) struct SnapshotView<'a> {
    pub(in crate::core) cx: &'a mut Context,
    pub(in crate::core) replicas: &'a mut Replicas,
    pub(in crate::core) wal: SnapshotDiscarder<'a>,
    pub(in crate::core) links: SnapshotControl<'a>,
}

/// Can also send snapshots. Cannot append to the WAL.
pub(in crate::core) struct SendingView<'a> {
    pub(in crate::core) cx: &'a mut Context,
    pub(in crate::core) replicas: &'a mut Replicas,
    pub(in crate::core) wal: SnapshotDiscarder<'a>,
    pub(in crate::core) links: SnapshotSender<'a>,
}

impl SendingView<'_> {
    #[inline]
    pub(super) fn narrow(&mut self) -> SnapshotView<'_> {
        SnapshotView {
            cx: self.cx,
            replicas: self.replicas,
            wal: self.wal.reborrow(),
            links: self.links.snapshot_control(),
        }
    }
}

/// Can also append received snapshots to the WAL. Cannot send a snapshot's data.
pub(in crate::core) struct ReceivingView<'a> {
    pub(in crate::core) cx: &'a mut Context,
    pub(in crate::core) replicas: &'a mut Replicas,
    pub(in crate::core) wal: &'a mut Wal,
    pub(in crate::core) links: SnapshotControl<'a>,
}

impl ReceivingView<'_> {
    #[inline]
    pub(super) fn narrow(&mut self) -> SnapshotView<'_> {
        SnapshotView {
            cx: self.cx,
            replicas: self.replicas,
            wal: SnapshotDiscarder::new(self.wal),
            links: self.links.reborrow(),
        }
    }
}

/// Can also append saved snapshots and new log bases to the WAL, and wait until they are durable. Cannot send a snapshot's
/// data. Expiry receives this view by shared reference, so it only reads.
pub(in crate::core) struct CompactionView<'a> {
    pub(in crate::core) cx: &'a mut Context,
    pub(in crate::core) replicas: &'a mut Replicas,
    pub(in crate::core) wal: &'a mut Wal,
    pub(in crate::core) durable: &'a mut DurableQueue,
    pub(in crate::core) meter: &'a Meter,
    pub(in crate::core) links: SnapshotControl<'a>,
}

impl CompactionView<'_> {
    #[inline]
    pub(super) fn narrow(&mut self) -> SnapshotView<'_> {
        SnapshotView {
            cx: self.cx,
            replicas: self.replicas,
            wal: SnapshotDiscarder::new(self.wal),
            links: self.links.reborrow(),
        }
    }
}
