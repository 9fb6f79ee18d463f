//! Expires the sessions of the partitions that this node leads, and abandoned captures.
//!
//! A partition's time is a count of *epochs*. The leader ends an epoch when it has seen that epoch for its length on
//! its own monotonic clock, so a new leader can only lengthen an epoch. A partition without sessions gets no commands.

use super::client::CatalogClient;
use crate::erased::OrderedMap;
use crate::erased::concurrent;
use crate::local::{BlockingStore, LocalGroups, Storage};
use crate::partition::{Command, epoch_length};
use crate::router::GroupClient;
use futures_util::stream;
use raftyard_node::GroupId;
use std::time::Duration;

/// How often per `session_timeout` the node looks at its partitions.
const CHECKS_PER_TIMEOUT: u32 = 16;
/// The longest pause between two checks, so that a lower timeout takes effect.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of commands in flight.
const CONCURRENCY: usize = 64;

pub(super) async fn expire_sessions(
    catalog: &CatalogClient,
    groups: &GroupClient,
    local: &LocalGroups,
    storage: &Storage,
) {
    let context = catalog.context();
    let mut first_seen = OrderedMap::<(GroupId, u64), Duration>::new();

    loop {
        context.sleep(PAUSE_MAX.min(catalog.settings().session_timeout / CHECKS_PER_TIMEOUT)).await;

        if !catalog.is_established() {
            continue;
        }

        let survey = |store: &BlockingStore| {
            // The monitor reports a failed write, and the next check tries again.
            let _ = store.trim_journal();
            Ok(store.session_epochs())
        };
        let Ok(mut epochs) = storage.unblock(survey).await else { continue };
        epochs.retain(|(group, _)| local.activities().get(*group).leads);

        let now = context.now();
        let length = epoch_length(catalog.settings().session_timeout);
        first_seen = epochs.into_iter().map(|epoch| (epoch, first_seen.get(&epoch).copied().unwrap_or(now))).collect();
        let due: Vec<_> = first_seen.iter().filter(|(_, since)| now - **since >= length).map(|(key, _)| *key).collect();

        let expire = |(group, epoch)| async move {
            let _ = groups.step(group, &Command::EndEpoch { epoch }, context.poll_interval()).await;
        };
        concurrent::for_each(stream::iter(due), CONCURRENCY, expire).await;
    }
}

/// A snapshot keeps the store from freeing old data, so it must not outlive a backup that has failed.
pub(super) async fn close_abandoned_captures(storage: &Storage) {
    loop {
        storage.context().sleep(storage.context().request_timeout()).await;

        if !storage.captures().is_empty() {
            let close = |store: &BlockingStore| {
                store.captures().close_abandoned();
                Ok(())
            };
            let _ = storage.unblock(close).await;
        }
    }
}
