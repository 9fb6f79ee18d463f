//! `raftyard cluster finalise`, and the texts that show whether a downgrade is possible.

use super::target::Target;
use super::{OperatorError, preview};
use crate::membership::protocol::{Change, ClusterStatus, Failure, Preview, Request};
use crate::membership::topology::INCREMENTAL_LEVEL;
use crate::membership::upgrade::{Upgrade, check_slot};
use crate::memory::Sizes;
use crate::problem::Problem;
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
        return Ok(print(&(describe(before) + &effect(upgrade) + preview::NOTHING_CHANGED))?);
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

fn effect(upgrade: &Upgrade) -> String {
    let Upgrade { feature_level, supported_level, can_downgrade: true, .. } = upgrade else {
        return "finalising again would have no effect\n".to_owned();
    };
    format!(
        "finalising would raise the feature level from {feature_level} to {supported_level} and enable the new features, \
         after which no node can be downgraded\n"
    )
}

/// Returns a problem if a resharding has reached a slot that cannot move before the upgrade is finalised.
pub(super) fn blocked_resharding(target: &mut Target, status: &ClusterStatus) -> Option<Problem> {
    let (next_slot, level) = (status.resharding?.moved_slots, status.upgrade.as_ref()?.feature_level);
    if level >= INCREMENTAL_LEVEL {
        return None;
    }
    let leaders = status.nodes.iter().filter(|node| node.trouble.is_none() && node.leads > 0);
    let replies =
        leaders.filter_map(|node| target.ask_node::<Sizes>(&node.address.as_ref()?.clients, &Request::Sizes).ok());
    let slots = replies.flat_map(|sizes| sizes.slot_bytes.into_values().flatten());
    let cause =
        slots.filter(|(slot, _)| *slot == next_slot).find_map(|(slot, bytes)| check_slot(level, slot, bytes).err())?;
    Some(Problem::new("resharding_stalled", None, format!("{cause}; do not downgrade while the resharding waits")))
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
        return "a node of an older version replied: ask an upgraded node whether a downgrade is possible\n".to_owned();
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
