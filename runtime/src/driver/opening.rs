//! Tracks which group a starting core is opening, so that the node does not wait forever for an engine that hangs.

use super::StartError;
use crate::sync::lock;
use raftyard_raft::GroupId;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Shared by the core's thread and the thread that starts the node.
#[derive(Debug)]
pub(super) struct Opening {
    timeout: Option<Duration>,
    /// The group that the core is opening, and the time at which it started.
    current: Mutex<Option<(GroupId, Instant)>>,
}

impl Opening {
    pub(super) const fn new(timeout: Option<Duration>) -> Opening {
        Opening { timeout, current: Mutex::new(None) }
    }

    /// Records that the core starts to open `group`, or with `None` that it has opened all groups.
    pub(super) fn note(&self, group: Option<GroupId>) {
        if self.timeout.is_some() {
            *lock(&self.current) = group.map(|group| (group, Instant::now()));
        }
    }

    /// Returns how long the node may wait before it checks again.
    ///
    /// # Errors
    /// Fails if opening the current group has exceeded the timeout.
    pub(super) fn time_left(&self) -> Result<Duration, StartError> {
        let timeout = self.timeout.unwrap_or(Duration::MAX);
        let Some((group, since)) = *lock(&self.current) else {
            return Ok(timeout);
        };
        timeout.checked_sub(since.elapsed()).ok_or(StartError::EngineTimedOut { group, timeout })
    }
}
