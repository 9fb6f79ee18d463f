//! Commands with an id from the application.
//!
//! A call may start up to `session_timeout` after its id was applied, and the partition keeps the id for one
//! [epoch](epoch_length) longer than that. Until the call is one epoch old, the partition therefore still has the id.
//! Each attempt carries a [`Fence`] that this node knew within that time, and is applied only if the partition has
//! forgotten no id since then. It does not matter how long the attempt is delayed.

use super::once::ticket;
use super::retries::Attempts;
use super::{Membership, Payload, Router, TimeLimit, response};
use crate::catalog::Manifest;
use crate::codec::encode;
use crate::error::{Rejection, RequestError};
use crate::lock::lock;
use crate::partition::{Command, EPOCHS_KEPT, Fence, Reply, Ticket, epoch_length};
use crate::problem::Problem;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::errors::Cause;
use rustc_hash::FxHashMap;
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh3::xxh3_128;

/// Maximum number of partitions whose epochs a node caches. A missing epoch costs one rejected attempt.
const EPOCHS_MAX: usize = 1 << 16;

/// The last epoch that this node has seen of each partition.
#[derive(Default)]
pub(super) struct KnownEpochs(Mutex<FxHashMap<GroupId, u64>>);

impl KnownEpochs {
    /// Returns the newest known epoch, which is at least `seen`.
    fn learn(&self, group: GroupId, seen: u64) -> u64 {
        let mut epochs = lock(&self.0);
        if epochs.len() >= EPOCHS_MAX {
            epochs.clear();
        }

        let epoch = epochs.entry(group).or_default();
        *epoch = seen.max(*epoch);
        *epoch
    }
}

impl Router {
    pub(super) async fn send_with_id(
        &self,
        id: &[u8],
        key: Bytes,
        data: Bytes,
        limit: TimeLimit,
    ) -> Result<Bytes, RequestError> {
        let mut attempts = self.request_attempts(limit, data.len(), true);
        let manifest = self.wait_for_manifest(&mut attempts).await?;

        // An id belongs to its key, so its meaning does not depend on where the partitions are split.
        let id = xxh3_128(&encode(&(id, &key))).to_le_bytes();
        let ticket = ticket(id, None, &manifest.settings);
        let remembered_until = limit.started.after(epoch_length(manifest.settings.session_timeout));

        if !manifest.has_fences() {
            // Until all nodes are upgraded, only the deadline keeps an attempt from outliving its id.
            attempts.end_by(remembered_until);
            return response(self.send_named(&mut attempts, &key, &data, ticket, None).await?);
        }

        // The clock is read after the fence, so a pause of this thread cannot make a late fence look early.
        let mut fence = self.known_fence(&key).filter(|_| self.instant() < remembered_until).unwrap_or_default();
        loop {
            let current = match self.send_named(&mut attempts, &key, &data, ticket, Some(fence)).await? {
                Reply::Fenced(current) => current,
                reply => return response(reply),
            };
            self.epochs.learn(current.group, current.epoch);

            // `session_timeout` may have been lowered meanwhile. A gap in the epochs may also come from an outdated fence,
            // so it counts only if this node cannot learn the current setting.
            let has_gap = current.group == fence.group && current.epoch > fence.epoch + EPOCHS_KEPT;
            let is_outlived = attempts.may_be_applied && has_gap && !self.is_within_current_epoch_length(limit);
            if is_outlived || self.instant() >= remembered_until {
                let details = "the request is older than the ids that the partition remembers, so it was not applied again; \
                               read the key to learn the outcome, and raise session_timeout to outlast such outages";
                return Err(Problem::new(Cause::SessionExpired, details).into_unknown());
            }

            fence = current;
        }
    }

    fn is_within_current_epoch_length(&self, limit: TimeLimit) -> bool {
        let is_in_contact = self.membership() == Membership::Member;
        let manifest = self.local.manifest().filter(|_| is_in_contact);

        manifest.is_some_and(|manifest| {
            self.instant() < limit.started.after(epoch_length(manifest.settings.session_timeout))
        })
    }

    pub(super) async fn wait_for_manifest(&self, attempts: &mut Attempts<'_>) -> Result<Arc<Manifest>, RequestError> {
        loop {
            if let Some(manifest) = self.local.manifest() {
                return Ok(manifest);
            }
            if let Some(problem) = self.permanent_failure() {
                return Err(problem.into_failed());
            }

            let problem = match self.advice() {
                Some(_) => Problem::new(Cause::CatalogUnavailable, "this node has not learned the cluster's identity"),
                None => Problem::new(Cause::Unsupported, Rejection::UpgradeIncomplete),
            };
            attempts.pause_without_refresh(problem).await?;
        }
    }

    /// Returns a fence that may be outdated, but is never ahead of its partition.
    fn known_fence(&self, key: &[u8]) -> Option<Fence> {
        let (group, generation) =
            self.local.with_route(key, |route| (route.descriptor.group, route.descriptor.generation))?;
        let epoch = self.epochs.learn(group, self.local.session_epoch(group).unwrap_or(0));

        Some(Fence { group, generation, epoch })
    }

    /// Sends the command until the partition has space for its id.
    async fn send_named(
        &self,
        attempts: &mut Attempts<'_>,
        key: &Bytes,
        data: &Bytes,
        ticket: Ticket,
        fence: Option<Fence>,
    ) -> Result<Reply, RequestError> {
        let command = encode(&match fence {
            Some(fence) => Command::WriteFenced { key: key.clone(), data: data.clone(), ticket, fence },
            None => Command::WriteOnce { key: key.clone(), data: data.clone(), ticket },
        });

        loop {
            let reply = attempts.send_request(key, || Payload::Propose(command.clone())).await?;
            if !matches!(reply, Reply::SessionsFull) {
                return Ok(reply);
            }

            let details =
                "the partition remembers too many request ids; raise session_bytes_max, or lower session_timeout";
            let problem = Problem::new(Cause::SessionLimit, details);
            attempts.pause(problem.with_retry_after(Some(self.config.poll_interval))).await?;
        }
    }
}
