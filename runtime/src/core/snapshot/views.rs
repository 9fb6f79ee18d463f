//! The shared state that the parts of `snapshot/` borrow.

use crate::core::context::Context;
use crate::core::liveness::replicas::Replicas;
use crate::core::log::durable::DurableQueue;
use crate::core::log::meter::Meter;
use crate::core::transport::outbox::Outbox;
use raftyard_storage::wal::Wal;

/// Any call into a state machine can fail. The failure stops the replica and cancels all of its transfers, saves and exports,
/// which needs all of this state.
pub(in crate::core) struct SnapshotView<'a> {
    pub(in crate::core) cx: &'a mut Context,
    pub(in crate::core) replicas: &'a mut Replicas,
    pub(in crate::core) wal: &'a mut Wal,
    pub(in crate::core) links: Outbox<'a>,
}

/// Like [`SnapshotView`], but can also wait until a record is durable.
pub(in crate::core) struct CompactionView<'a> {
    pub(in crate::core) cx: &'a mut Context,
    pub(in crate::core) replicas: &'a mut Replicas,
    pub(in crate::core) wal: &'a mut Wal,
    pub(in crate::core) durable: &'a mut DurableQueue,
    pub(in crate::core) meter: &'a Meter,
    pub(in crate::core) links: Outbox<'a>,
}

impl CompactionView<'_> {
    #[inline]
    pub(super) fn narrow(&mut self) -> SnapshotView<'_> {
        SnapshotView { cx: self.cx, replicas: self.replicas, wal: self.wal, links: self.links.reborrow() }
    }
}
