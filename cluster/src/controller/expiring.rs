//! Expires the sessions of the partitions that this node leads.
//!
//! A partition's time is a count of *epochs*. The leader ends an epoch when it has seen that epoch for its length on its own
//! monotonic clock, so a new leader can only lengthen an epoch. A partition without sessions gets no commands.

use super::view::ClusterLink;
use crate::local::Local;
use crate::partition::{Command, EPOCHS_KEPT, FENCES_FORMAT, epoch_length};
use futures_util::stream::{self, StreamExt};
use raftyard_node::GroupId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often per `session_timeout` the node looks at its partitions.
const CHECKS_PER_TIMEOUT: u32 = 16;
/// The longest pause between two checks, so that a lower timeout takes effect.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of commands in flight.
const CONCURRENCY: usize = 64;

impl ClusterLink {
    pub(super) async fn expire_sessions(&self) {
        let (router, mut first_seen) = (&self.router, BTreeMap::<(GroupId, u64), Duration>::new());
        loop {
            router.sleep(PAUSE_MAX.min(self.settings().session_timeout / CHECKS_PER_TIMEOUT)).await;
            let Some(manifest) = router.local().manifest() else { continue };
            let Ok(mut epochs) = router.unblock(Local::session_epochs).await else { continue };
            epochs.retain(|(group, _)| router.local().activities().get(*group).leads);
            let now = router.now();
            first_seen =
                epochs.into_iter().map(|epoch| (epoch, first_seen.get(&epoch).copied().unwrap_or(now))).collect();

            // An `Expire` keeps only one epoch, which must then be as long as all epochs that an `EndEpoch` keeps.
            let has_fences = manifest.versions.format >= FENCES_FORMAT;
            let length =
                epoch_length(manifest.settings.session_timeout) * if has_fences { 1 } else { EPOCHS_KEPT as u32 };

            let due = first_seen.iter().filter(|(_, since)| now - **since >= length);
            let expire = |(group, epoch)| async move {
                let command = if has_fences { Command::EndEpoch { epoch } } else { Command::Expire { epoch } };
                let _ = router.step(group, &command, router.poll_interval()).await;
            };
            stream::iter(due.map(|(epoch, _)| *epoch).collect::<Vec<_>>())
                .for_each_concurrent(CONCURRENCY, expire)
                .await;
        }
    }
}
