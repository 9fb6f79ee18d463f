//! Shows the coordinator's memory check to the operator, and overrides it on request.

use super::OperatorError;
use super::target::Target;
use crate::membership::capacity::Forecast;
use crate::membership::protocol::{Change, Preview, Request};
use crate::membership::topology::Id;
use raftyard_terminal::print_error;

/// Requests a change, and returns its epoch.
pub(super) fn change(target: &mut Target, change: Change, force: bool) -> Result<u64, OperatorError> {
    if !force {
        return target.ask(&Request::Change(change));
    }

    let preview: Preview = target.ask(&Request::Preview(change.clone()))?;
    preview.memory.shortage().iter().for_each(|shortage| warn(shortage));
    target.ask(&Request::ForcedChange(change))
}

/// Fails if the previewed change would be rejected.
pub(super) fn check_preview(preview: &Preview, force: bool) -> Result<(), OperatorError> {
    let forecast = &preview.memory;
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
