//! Commands with an id from the application.
//!
//! A call may start up to `session_timeout` after its id was applied, and the partition keeps the id for one
//! [epoch](epoch_length) longer than that. Until the call is one epoch old, the partition therefore still has the id.
//! Each attempt carries a [`Fence`] that this node knew within that time, and is applied only if the partition has
//! forgotten no id since then. It does not matter how long the attempt is delayed.

use super::patience::Awaited;
use super::retries::{Attempted, Attempts};
use super::{Membership, Payload, Router, TimeLimit, response};
use crate::catalog::Manifest;
use crate::codec::{ByteString, encode};
use crate::environment::Operation;
use crate::error::RequestError;
use crate::partition::{EPOCHS_KEPT, Fence, Fingerprint, Reply, SessionId, Token, Write, epoch_length};
use crate::problem::Problem;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::errors::Cause;
use raftyard_raft::Instant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use xxhash_rust::xxh3::xxh3_128;

/// Maximum number of partitions whose epochs a node caches. A missing epoch costs one rejected attempt.
const EPOCH_SLOTS: u64 = 1 << 16;
/// A partition may use this many consecutive slots.
const SLOTS_PER_PARTITION: u64 = 4;

/// The last epoch that this node has seen of each partition. A slot has a group id and an epoch of 32 bits each.
#[derive(Default)]
pub(super) struct KnownEpochs(OnceLock<Box<[AtomicU64]>>);

impl KnownEpochs {
    fn get(&self, group: GroupId) -> Option<u64> {
        let mut values = slots_of(self.0.get()?, group).iter().map(|slot| slot.load(Ordering::Relaxed));
        values.find(|value| value >> 32 == group.0).map(|value| value & u64::from(u32::MAX))
    }

    /// A race between two calls may lose either epoch.
    fn learn(&self, group: GroupId, epoch: u64) {
        if group.0.max(epoch) > u32::MAX.into() || epoch <= self.get(group).unwrap_or(0) {
            return;
        }

        let all = self.0.get_or_init(|| (0..EPOCH_SLOTS).map(|_| AtomicU64::new(0)).collect());
        let slots = slots_of(all, group);
        let usable = slots.iter().find(|slot| [0, group.0].contains(&(slot.load(Ordering::Relaxed) >> 32)));
        let evicted = &slots[epoch as usize % slots.len()];
        usable.unwrap_or(evicted).store(group.0 << 32 | epoch, Ordering::Relaxed);
    }
}

fn slots_of(all: &[AtomicU64], group: GroupId) -> &[AtomicU64] {
    let first = group.0.wrapping_mul(SLOTS_PER_PARTITION) % EPOCH_SLOTS;
    &all[first as usize..][..SLOTS_PER_PARTITION as usize]
}

/// One call of the application.
struct Call {
    id: SessionId,
    key: Bytes,
    data: Bytes,
    bytes_max: u64,
    fence: Fence,
    remembered_until: Instant,
}

impl Router {
    pub(super) fn write_with_id(
        self: Arc<Self>,
        id: &[u8],
        key: Bytes,
        data: Bytes,
        limit: Option<TimeLimit>,
    ) -> Operation<Result<Bytes, RequestError>> {
        if id.is_empty() {
            let details =
                "the request id is empty; pass an id that is unique to this request, or use propose_exactly_once";
            return Operation::new(std::future::ready(Err(Problem::new(Cause::InvalidRequest, details).into_failed())));
        }

        // An id belongs to its key, so its meaning does not depend on where the partitions are split.
        let id = xxh3_128(&encode(&(ByteString(id), &key))).to_le_bytes();

        Operation::new(async move {
            if !self.local.has_catalog() {
                return Err(Problem::new(Cause::InvalidRequest, "request ids need a Cluster").into_failed());
            }

            let limit = self.limit_or_default(limit, self.instant());
            let awaited = Awaited::new(&self, limit.started);
            let result = self.send_with_id(id, key, data, limit).await;
            awaited.complete();
            result
        })
    }

    async fn send_with_id(
        &self,
        id: SessionId,
        key: Bytes,
        data: Bytes,
        limit: TimeLimit,
    ) -> Result<Bytes, RequestError> {
        let terms = |manifest: &Manifest| {
            let settings = &manifest.settings;
            (settings.session_bytes_max, limit.started.after(epoch_length(settings.session_timeout)))
        };
        let known = self.local.with_manifest(|manifest| manifest.filter(|own| own.is_established()).map(terms));
        let (bytes_max, remembered_until) = match known {
            Some(terms) => terms,
            None => terms(&*Box::pin(self.wait_until_served(data.len(), limit)).await?),
        };

        // The clock is read after the fence, so a pause of this thread cannot make a late fence look early.
        let fence = self.known_fence(&key);
        let now = self.instant();
        let fence = fence.filter(|_| now < remembered_until).unwrap_or_default();
        let call = Call { id, key, data, bytes_max, fence, remembered_until };

        let first = match self.first_proposal(&call.key, self.encode_call(&call), limit, now).await {
            Ok(response) => return Ok(response),
            Err(attempted) => attempted,
        };
        Box::pin(self.retry_with_id(call, limit, first)).await.inspect_err(|error| self.note_failure(error))
    }

    async fn retry_with_id(
        &self,
        mut call: Call,
        limit: TimeLimit,
        first: Option<Box<Attempted>>,
    ) -> Result<Bytes, RequestError> {
        let mut attempts = self.request_attempts(limit, call.data.len(), true);
        attempts.unhandled = first;

        loop {
            let current = match self.send_named(&mut attempts, &mut call).await? {
                Reply::Fenced(current) => current,
                Reply::ResponseEvicted => {
                    let details = "the request has been applied once, but the partition has evicted its response; read \
                                   the key to learn the result, and raise session_bytes_max to keep more responses";
                    return Err(Problem::new(Cause::SessionLimit, details).into_unknown());
                }
                Reply::IdReused => {
                    let details = "a different command with this id and key has been applied, so this command was not \
                                   applied; use a new id for each command";
                    let problem = Problem::new(Cause::RequestIdReused, details);

                    // The id of an earlier attempt may have expired before the other command arrived.
                    let is_doubtful = attempts.may_be_applied && self.instant() >= call.remembered_until;
                    return Err(if is_doubtful { problem.into_unknown() } else { problem.into_failed() });
                }
                reply => return response(reply),
            };
            self.epochs.learn(current.group, current.epoch);

            // `session_timeout` may have been lowered meanwhile. A gap in the epochs may also come from an outdated fence,
            // so it counts only if this node cannot learn the current setting.
            let has_gap = current.group == call.fence.group && current.epoch > call.fence.epoch + EPOCHS_KEPT;
            let is_outlived = attempts.may_be_applied && has_gap && !self.is_within_current_epoch_length(limit);
            if is_outlived || self.instant() >= call.remembered_until {
                let details = "the request is older than the ids that the partition remembers, so it was not applied again; \
                               read the key to learn the outcome, and raise session_timeout to outlast such outages";
                return Err(Problem::new(Cause::SessionExpired, details).into_unknown());
            }

            call.fence = current;
        }
    }

    fn is_within_current_epoch_length(&self, limit: TimeLimit) -> bool {
        let is_in_contact = self.membership.state() == Membership::Member;
        let manifest = self.local.manifest().filter(|_| is_in_contact);

        manifest.is_some_and(|manifest| {
            self.instant() < limit.started.after(epoch_length(manifest.settings.session_timeout))
        })
    }

    /// Returns a fence that may be outdated, but is never ahead of its partition.
    fn known_fence(&self, key: &[u8]) -> Option<Fence> {
        let (group, generation) =
            self.local.with_route(key, |route| (route.descriptor.group, route.descriptor.generation))?;
        let epoch = self.epochs.get(group).max(self.local.session_epoch(group)).unwrap_or(0);

        Some(Fence { group, generation, epoch })
    }

    fn encode_call(&self, call: &Call) -> Bytes {
        let Call { id, fence, bytes_max, .. } = *call;
        let is_checked = self.local.has_checked_commands();
        let token = if is_checked {
            Token::Named { id, fence, bytes_max, command: Fingerprint::of(&call.data) }
        } else {
            Token::Id { id, fence, bytes_max }
        };

        Write { key: &call.key, data: &call.data, token: Some(token), is_checked }.encode(&self.buffers)
    }

    /// Sends the command until the partition has space for its id.
    async fn send_named(&self, attempts: &mut Attempts<'_>, call: &mut Call) -> Result<Reply, RequestError> {
        let command = self.encode_call(call);

        loop {
            let sent_at = self.instant();
            let reply = attempts.send_request(&call.key, &|| Payload::Propose(command.clone())).await?;
            if !matches!(reply, Reply::SessionsFull) {
                return Ok(reply);
            }

            // The fence was current and the id unknown, so the id can only be applied after `sent_at`.
            if let Some(manifest) = self.local.manifest() {
                call.remembered_until = sent_at.after(epoch_length(manifest.settings.session_timeout));
            }

            let details =
                "the partition remembers too many request ids; raise session_bytes_max, or lower session_timeout";
            let problem = Problem::new(Cause::SessionLimit, details);
            attempts.pause(problem.with_retry_after(Some(self.context.poll_interval()))).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_that_share_slots_never_get_the_epoch_of_another_partition() {
        let epochs = KnownEpochs::default();
        let group = |number| GroupId(2 + number * EPOCH_SLOTS);
        (1..10).for_each(|number| epochs.learn(group(number), number));
        epochs.learn(group(9), 1);
        epochs.learn(GroupId(group(9).0 + (1 << 32)), 100);

        assert_eq!(epochs.get(group(9)), Some(9));
        assert!((1..10).all(|number| epochs.get(group(number)).is_none_or(|epoch| epoch == number)));
    }
}
