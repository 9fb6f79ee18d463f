//! Commands that the stores reject, on all replicas or only on the victim of [corruption](super::corruption).
//!
//! A bad command is a write followed by one byte. It may be reported as having had no effect only if no sound replica
//! has applied it, and the other commands of its batch must not notice it.

use super::flaws::Flaw;
use super::history::WRITE_BYTES;
use super::store::StoreDisk;
use super::workload::Task;
use bytes::Bytes;
use raftyard_cluster::{Request, RequestError, StoreErrorKind, WriteBatch};
use raftyard_node::errors::Cause;
use std::io;

const FAILS_EVERYWHERE: u8 = 1;
const FAILS_ON_VICTIM: u8 = 2;

/// Applies any command to a batch of `disk`. An unchecked command would stop its partition, so it never fails.
pub(super) fn apply(disk: &StoreDisk, batch: &mut dyn WriteBatch, command: Request<'_>) -> io::Result<Bytes> {
    let Some(&[kind @ (FAILS_EVERYWHERE | FAILS_ON_VICTIM)]) = command.data.get(WRITE_BYTES..) else {
        return batch.apply(command);
    };

    let rejection = || StoreErrorKind::BadCommand.error("injected bad command");
    if command.is_checked && kind == FAILS_EVERYWHERE {
        return Err(rejection());
    }

    let data = command.data.slice(..WRITE_BYTES);
    let mut write = command;
    write.data = &data;
    let response = batch.apply(write)?;

    // As for every flaw, the key keeps its true value, and a hidden pair shows that the victim's data differs.
    if command.is_checked && disk.with_flaws(|flaws| flaws.rejects_commands) {
        Flaw::Silent.add_to_batch(disk, batch, command)?;
        return Err(rejection());
    }
    Ok(response)
}

impl Task {
    pub(super) async fn send_bad_command(&mut self, key: u8) {
        let has_victim = self.shared.borrow().victim.is_some();
        let kind = if has_victim && self.rng.chance(40) { FAILS_ON_VICTIM } else { FAILS_EVERYWHERE };

        let started = self.shared.borrow_mut().history.start(key, true);
        let command = [&started.write.clone().expect("the request is a write")[..], &[kind]].concat();

        // The victim would have no session for its command, and would append a repetition to the true value.
        let result = if kind == FAILS_EVERYWHERE && self.rng.chance(60) {
            self.cluster.propose_exactly_once(vec![key], command).await
        } else {
            self.cluster.propose(vec![key], command).await
        };

        if let Some(error) = result.as_ref().err().filter(|error| error.root_cause() == Cause::CommandFailed) {
            let class = match error {
                RequestError::Failed(_) => "command failed alone",
                _ if kind == FAILS_ON_VICTIM => "command failed only on its leader",
                _ => "failure of a command unconfirmed",
            };
            self.record(class, format!("{started:?}: {error}"));
        }
        self.finish(started, result);
    }
}
