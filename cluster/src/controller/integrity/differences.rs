//! Follows up on an entry that has had different effects on two replicas. Only a comparison of the data can rule.
//!
//! The node that has noticed the difference keeps it until a comparison has cleared both replicas, or until their
//! quarantine has ended. Without a difference, this module does nothing.

use super::Auditor;
use super::verification::Verification;
use crate::codec::{decode, encode};
use crate::controller::client::CatalogClient;
use crate::controller::messages::Message;
use crate::controller::work::Work;
use crate::erased::concurrent;
use crate::error::Rejection;
use crate::quarantine::{Divergence, Observation};
use raftyard_node::status::GroupStatus;
use raftyard_node::{GroupId, NodeId};
use std::time::Duration;

/// Maximum number of differences that a node follows up on at a time.
const INQUIRIES_MAX: usize = 8;
/// The pause between two comparisons without a ruling doubles at most this many times. A value that is overwritten
/// later makes the effects differ although the data is equal.
const BACKOFF_MAX: u32 = 10;

/// What has followed the differences of a partition. It outlasts a difference, so that the backoff continues.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Inquiry {
    stage: Stage,
    is_running: bool,
    attempts: u32,
    retry_at: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// No comparison has had a result yet.
    #[default]
    Open,
    /// One of the two replicas has reported no checksum.
    Unconfirmed,
    /// One of the two replicas is quarantined.
    Ruled,
}

impl Auditor {
    /// Takes the next step for a difference that this node has noticed, whether or not it still leads the partition.
    pub(super) fn follow_difference(&self, status: &GroupStatus) -> Work {
        let group = status.group;
        let Some(difference) = self.integrity.trails().difference(group) else { return Work::Done };

        let is_own_quarantined =
            self.local.hosted(group).is_some_and(|hosted| self.integrity.is_quarantined(&hosted.record));
        let is_member = status.configuration.member_on(difference.node).is_some();
        let mut state = self.state();
        let is_other_quarantined =
            state.cases.get(&group).is_some_and(|case| case.rank(difference.node).is_quarantined);
        let inquiry = state.inquiries.entry(group).or_default();

        if inquiry.is_running {
            return Work::Pending;
        }
        if is_own_quarantined || is_other_quarantined {
            inquiry.stage = Stage::Ruled;
        } else if inquiry.stage == Stage::Ruled || !is_member {
            state.inquiries.remove(&group);
            self.integrity.trails().clear_difference(group);
            return Work::Done;
        } else if self.context.now() >= inquiry.retry_at {
            if self.context.now() >= inquiry.retry_at + self.pause_after(BACKOFF_MAX) {
                inquiry.attempts = 0;
            }

            inquiry.is_running = true;
            self.integrity.trails().note_data_comparison(group);
            self.inquiries.0.send((group, difference.node)).expect("the auditor owns the receiver");
        }
        Work::Pending
    }

    /// Drops the difference of a replica that no longer exists.
    pub(super) fn forget_difference(&self, group: GroupId) {
        if self.local.hosted(group).is_none() {
            self.integrity.trails().clear_difference(group);
            self.state().inquiries.remove(&group);
        }
    }

    pub(super) fn observed_differences(&self) -> Vec<(GroupId, Observation)> {
        let differences = self.integrity.trails().differences();
        let state = self.state();

        let observations = differences.into_iter().map(|(group, difference)| {
            let is_unconfirmed = state.inquiries.get(&group).is_some_and(|own| own.stage == Stage::Unconfirmed);
            let divergence = Divergence { index: difference.index, other: difference.node, is_unconfirmed };
            (group, Observation::Diverged(divergence))
        });
        observations.collect()
    }

    pub(super) async fn run_inquiries(&self, catalog: Option<&CatalogClient>) {
        let run = |(group, other)| async move {
            let verification = self.request_verification(catalog, group).await;
            self.note_verification(group, other, verification.as_ref());
        };

        concurrent::for_each(self.inquiries.1.stream(), INQUIRIES_MAX, run).await;
    }

    async fn request_verification(&self, catalog: Option<&CatalogClient>, group: GroupId) -> Option<Verification> {
        let leader = self.status_of(group).await?.leader?;
        let attempts = self.state().inquiries.get(&group)?.attempts;
        if leader == self.context.node_id() {
            return self.verify_in_background(catalog, group, attempts).await;
        }

        let timeout = self.context.request_timeout();
        let call = encode(&Message::Verify(group, timeout));
        let reply = self.network.call(timeout.saturating_mul(2 << attempts), leader, call).await.ok()?;
        decode::<Option<Result<Verification, Rejection>>>(&reply).ok()??.ok()
    }

    fn note_verification(&self, group: GroupId, other: NodeId, verification: Option<&Verification>) {
        let has_either = |nodes: &[NodeId]| nodes.contains(&other) || nodes.contains(&self.local.node_id());

        let mut state = self.state();
        let Some(inquiry) = state.inquiries.get_mut(&group) else { return };
        inquiry.is_running = false;
        inquiry.retry_at = self.context.now() + self.pause_after(inquiry.attempts);
        inquiry.attempts = BACKOFF_MAX.min(inquiry.attempts + 1);

        match verification {
            Some(result) if has_either(&result.differing) => inquiry.stage = Stage::Ruled,
            Some(result) if has_either(&result.unverified) => inquiry.stage = Stage::Unconfirmed,
            Some(_) => {
                inquiry.stage = Stage::Open;
                self.integrity.trails().note_equal_data(group);
            }
            None => {}
        }
    }

    fn pause_after(&self, attempts: u32) -> Duration {
        self.context.poll_interval() * (1 << attempts)
    }
}
