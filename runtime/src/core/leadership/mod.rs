//! Decides which replicas of a core campaign, and which leaders it transfers to other nodes.

mod balancing;
pub(super) mod campaigns;
mod draining;
pub(super) mod witness;

use crate::core::apply::ApplyTracker;
use crate::core::context::Context;
use crate::core::group::replica::Replica;
use crate::core::liveness::replicas::Replicas;
use crate::core::transport::Links;
use crate::core::transport::outbox::Outbox;
use balancing::Balancing;
use campaigns::Campaigns;
use draining::Draining;
use raftyard_raft::Instant;
use raftyard_storage::wal::Wal;

pub(super) struct Leadership {
    campaigns: Campaigns,
    balancing: Balancing,
    pub(super) draining: Draining,
}

/// The state that leadership transfers borrow.
pub(super) struct HandoverView<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a mut Replicas,
    pub(super) links: &'a Links,
    pub(super) watch: &'a ApplyTracker,
}

impl Leadership {
    pub(super) fn new(now: Instant) -> Leadership {
        Leadership { campaigns: Campaigns::default(), balancing: Balancing::new(now), draining: Draining::default() }
    }

    /// Re-evaluates whether this core should transfer its leaders away.
    pub(super) fn update_draining(&mut self, cx: &Context, wal: &Wal, replicas: &Replicas, links: &mut Outbox<'_>) {
        self.draining.update(cx, wal, self.balancing.led > 0);
        self.draining.notify_peers(cx, replicas, links);
    }

    /// How many groups this core leads, and how many of these are not on their preferred leader.
    pub(super) const fn counts(&self) -> (usize, usize) {
        (self.balancing.led, self.balancing.misplaced)
    }

    /// Stops counting a replica that has left its row.
    pub(super) fn forget(&mut self, replica: &mut Replica) {
        self.balancing.uncount(replica.leading());
        replica.forget_leadership();
    }
}
