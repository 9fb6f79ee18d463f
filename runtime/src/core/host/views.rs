//! Lends each component the parts of the host that the component may use.

use super::Host;
use crate::core::admission::AdmissionView;
use crate::core::apply::{ApplyTracker, ApplyView};
use crate::core::calls::CallView;
use crate::core::consistency::CheckView;
use crate::core::identity::IdentityView;
use crate::core::leadership::HandoverView;
use crate::core::leadership::campaigns::CampaignView;
use crate::core::lifecycle::{CreationView, DepartureView};
use crate::core::liveness::Liveness;
use crate::core::read_checks::ReadCheckView;
use crate::core::requests::Requests;
use crate::core::snapshot::views::{CompactionView, SnapshotView};
use crate::core::status::StatusView;

impl Host {
    #[inline]
    pub(in crate::core) fn liveness(&mut self) -> Liveness<'_> {
        let Host { cx, replicas, log, links, .. } = self;
        let is_stalled = log.is_stalled(cx);
        replicas.liveness(cx, links.outbox(), log.wal.last_stable(), is_stalled)
    }

    #[inline]
    pub(in crate::core) fn requests(&mut self) -> Requests<'_> {
        let Host { cx, replicas, log, links, .. } = self;
        Requests { cx, replicas, wal: &log.wal, links }
    }

    #[inline]
    pub(in crate::core) fn handover_view(&mut self) -> HandoverView<'_> {
        let Host { cx, replicas, links, watch, .. } = self;
        HandoverView { cx, replicas, links, watch }
    }

    #[inline]
    pub(in crate::core) fn admission_view(&mut self) -> AdmissionView<'_> {
        let Host { cx, replicas, log, links, .. } = self;
        AdmissionView { cx, replicas, wal: &log.wal, links }
    }

    #[inline]
    pub(in crate::core) fn watch_and_view(&mut self) -> (&mut ApplyTracker, ApplyView<'_>) {
        let Host { cx, replicas, links, watch, .. } = self;
        (watch, ApplyView { cx, replicas, links: links.outbox() })
    }

    #[inline]
    pub(in crate::core) fn check_view(&mut self) -> CheckView<'_> {
        let Host { cx, replicas, links, .. } = self;
        CheckView { cx, replicas, links: links.outbox() }
    }

    #[inline]
    pub(in crate::core) fn read_check_view(&mut self) -> ReadCheckView<'_> {
        let Host { cx, replicas, links, .. } = self;
        ReadCheckView { cx, replicas, links: links.outbox() }
    }

    #[inline]
    pub(in crate::core) fn call_view(&mut self) -> CallView<'_> {
        let Host { cx, replicas, links, .. } = self;
        CallView { cx, replicas, links: links.outbox() }
    }

    #[inline]
    pub(in crate::core) fn identity_view(&mut self) -> IdentityView<'_> {
        let Host { cx, replicas, log, links, .. } = self;
        IdentityView { cx, replicas, wal: &mut log.wal, links: links.outbox() }
    }

    #[inline]
    pub(in crate::core) fn campaign_view(&mut self) -> CampaignView<'_> {
        let Host { cx, replicas, links, watch, log, .. } = self;
        CampaignView { is_stalled: log.is_stalled(cx), cx, replicas, links: links.outbox(), watch }
    }

    #[inline]
    pub(in crate::core) fn status_view(&mut self) -> StatusView<'_> {
        let Host { cx, replicas, links, watch, .. } = self;
        StatusView { cx, replicas, links, watch }
    }

    #[inline]
    pub(in crate::core) fn creation_view(&mut self) -> CreationView<'_> {
        let Host { cx, replicas, log, links, .. } = self;
        CreationView { cx, replicas, wal: &log.wal, links }
    }

    #[inline]
    pub(in crate::core) fn departure_view(&mut self) -> DepartureView<'_> {
        let Host { cx, replicas, log, links, .. } = self;
        DepartureView { cx, replicas, log, links }
    }

    #[inline]
    pub(in crate::core) fn snapshot_view(&mut self) -> SnapshotView<'_> {
        let Host { cx, replicas, log, links, .. } = self;
        SnapshotView { cx, replicas, wal: &mut log.wal, links: links.outbox() }
    }

    #[inline]
    pub(in crate::core) fn compaction_view(&mut self) -> CompactionView<'_> {
        let Host { cx, replicas, log, links, .. } = self;
        CompactionView {
            cx,
            replicas,
            wal: &mut log.wal,
            durable: &mut log.durable,
            meter: &log.meter,
            links: links.outbox(),
        }
    }
}
