//! Expires the sessions of the partitions that this node leads.
//!
//! A partition's time is a count of *epochs*. The leader ends an epoch when it has seen that epoch for `session_timeout` on its own
//! monotonic clock, so a new leader can only lengthen an epoch. A partition without sessions gets no commands.

use super::view::ClusterLink;
use crate::local::Local;
use crate::partition::Command;
use futures_util::stream::{self, StreamExt};
use raftyard_node::GroupId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often per `session_timeout` the node looks at its partitions.
const CHECKS_PER_TIMEOUT: u32 = 8;
/// The longest pause between two checks, so that a lower timeout takes effect.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of commands in flight.
const CONCURRENCY: usize = 64;

impl ClusterLink {
    pub(super) async fn expire_sessions(&self) {
        let (router, mut first_seen) = (&self.router, BTreeMap::<(GroupId, u64), Duration>::new());
        loop {
            router.environment.sleep(PAUSE_MAX.min(self.settings().session_timeout / CHECKS_PER_TIMEOUT)).await;
            let Some(charter) = router.local.charter() else { continue };
            let Ok(mut epochs) = router.unblock(Local::session_epochs).await else { continue };
            epochs.retain(|(group, _)| router.local.activities().get(*group).leads);
            let now = router.environment.now();
            first_seen =
                epochs.into_iter().map(|epoch| (epoch, first_seen.get(&epoch).copied().unwrap_or(now))).collect();
            let due = first_seen.iter().filter(|(_, since)| now - **since >= charter.settings.session_timeout);
            let expire = |(group, epoch)| async move {
                let _ = router.step(group, &Command::Expire { epoch }, router.config.poll_interval).await;
            };
            stream::iter(due.map(|(epoch, _)| *epoch).collect::<Vec<_>>())
                .for_each_concurrent(CONCURRENCY, expire)
                .await;
        }
    }
}
