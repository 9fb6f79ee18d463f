//! `raftyard cluster finalise`, and the texts that show whether a downgrade is possible.

use super::target::Target;
use super::{OperatorError, preview};
use crate::membership::protocol::{Change, ClusterStatus, Failure, Preview, Request};
use crate::membership::topology::INCREMENTAL_LEVEL;
use crate::membership::upgrade::Upgrade;
use crate::text::list;
use raftyard_terminal::stdout::print;
use std::time::{Duration, Instant};

const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Returns when all responding nodes know the new level. Other changes, such as a resharding, may still be in progress.
pub(super) fn finalise(
    target: &mut Target,
    before: &ClusterStatus,
    dry_run: bool,
    timeout: Duration,
) -> Result<(), OperatorError> {
    // An older coordinator could only reply that it does not know the request.
    let upgrade = before.upgrade.as_ref().ok_or_else(|| {
        OperatorError::Refused("the target runs an older version: upgrade all nodes before you finalise".to_owned())
    })?;
    if !upgrade.older_nodes.is_empty() {
        return Err(OperatorError::Refused(Failure::not_upgraded(&upgrade.older_nodes).to_string()));
    }
    if dry_run {
        let _: Preview = target.ask(&Request::Preview(Change::Finalise))?;
        return Ok(print(&(describe(before) + preview::NOTHING_CHANGED))?);
    }
    let (epoch, started_at): (u64, _) = (target.ask(&Request::Change(Change::Finalise))?, Instant::now());
    loop {
        let status = target.status()?;
        if status.epoch >= epoch && status.has_spread() {
            return Ok(print(&describe(&status))?);
        }
        if started_at.elapsed() >= timeout {
            return Err(OperatorError::Unsettled(
                "the upgrade is finalised, but not all nodes know that yet: repeat the command to wait".to_owned(),
            ));
        }
        std::thread::sleep(WATCH_INTERVAL);
    }
}

pub(super) fn resharding_warning(status: &ClusterStatus) -> &'static str {
    if status.upgrade.as_ref().is_none_or(|upgrade| upgrade.feature_level >= INCREMENTAL_LEVEL) {
        return "";
    }
    "warning: a resharding waits at any slot of more than 32 MiB until you run `raftyard cluster finalise`\n"
}

/// One line of the status.
pub(super) fn describe(status: &ClusterStatus) -> String {
    let Some(Upgrade { feature_level, supported_level, can_downgrade, older_nodes }) = &status.upgrade else {
        return "the target runs an older version, which does not report whether a downgrade is possible\n".to_owned();
    };
    if !can_downgrade {
        return format!("feature level {feature_level}, finalised: a downgrade is not possible\n");
    }
    let first =
        if older_nodes.is_empty() { String::new() } else { format!("upgrade nodes {} and ", list(older_nodes)) };
    format!(
        "feature level {feature_level} of {supported_level}: a downgrade is possible, and new features are off until \
         you {first}run `raftyard cluster finalise`\n"
    )
}
