//! Shows the coordinator's memory check to the operator, and overrides it on request.

use super::OperatorError;
use super::target::Target;
use crate::membership::capacity::{FORCE_HINT, Forecast};
use crate::membership::protocol::{Change, ClusterStatus, Preview, Request};
use crate::membership::topology::Id;
use raftyard_terminal::print_error;

/// The versions whose nodes neither check memory nor report the sizes of their groups.
const VERSIONS_WITHOUT_CHECK: [&str; 3] = ["0.1.0", "0.1.1", "0.1.2"];

/// Requests a change, and returns its epoch.
pub(super) fn change(
    target: &mut Target,
    status: &ClusterStatus,
    change: Change,
    force: bool,
) -> Result<u64, OperatorError> {
    if let Some(node) = status.nodes.iter().find(|node| VERSIONS_WITHOUT_CHECK.contains(&node.version.as_str())) {
        warn(&format!("node {} runs an earlier release, so the change may not be checked against maxmemory", node.id));
    }
    // The first request finds the coordinator, even through a node that does not know the second request.
    match target.ask(&Request::Change(change.clone())) {
        Err(OperatorError::Refused(why)) if force && why.ends_with(FORCE_HINT) => {
            warn(why.trim_end_matches(FORCE_HINT));
            target.ask(&Request::ForcedChange(change))
        }
        result => result,
    }
}

/// Fails if the previewed change would be rejected.
pub(super) fn check_preview(preview: &Preview, force: bool) -> Result<(), OperatorError> {
    let Some(forecast) = &preview.memory else {
        warn("the coordinating node runs an earlier release, so the change is not checked against maxmemory");
        return Ok(());
    };
    forecast.assumptions.iter().for_each(|assumption| warn(assumption));
    if let Some(rejection) = forecast.rejection().filter(|_| !force) {
        return Err(OperatorError::Refused(rejection));
    }
    forecast.shortage().iter().for_each(|shortage| warn(shortage));
    Ok(())
}

/// Warns if the survivors cannot hold the groups of the lost nodes. A failed check must not prevent a recovery.
pub(super) fn check_recovery(target: &mut Target, lost: Vec<Id>) {
    match target.ask::<Forecast>(&Request::RecoveryForecast { lost }) {
        Ok(forecast) => forecast.shortage().iter().for_each(|shortage| warn(shortage)),
        Err(error) => warn(&format!("the survivors' memory was not checked: {error}")),
    }
}

fn warn(warning: &str) {
    print_error(&format!("raftyard cluster: warning: {warning}"));
}
