//! `raftyard cluster finalise`. Only a cluster in which all nodes still run release 0.1.5 can need it.

use super::target::Target;
use super::{OperatorError, preview};
use crate::membership::protocol::{Change, Preview, Request};
use raftyard_terminal::stdout::print;

pub(super) fn finalise(target: &mut Target, dry_run: bool) -> Result<(), OperatorError> {
    if dry_run {
        let _: Preview = target.ask(&Request::Preview(Change::Finalise))?;
        return Ok(print(&preview::NOTHING_CHANGED)?);
    }

    let _epoch: u64 = target.ask(&Request::Change(Change::Finalise))?;
    Ok(print(&"all features are enabled\n")?)
}
