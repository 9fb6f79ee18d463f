//! Consistency checks. Each checksum must be that of the group's state at exactly the index of the report, so a healthy group is
//! never reported as inconsistent.

use super::{Caller, Polled, poll};
use crate::checks::ledger::Fingerprint;
use crate::world::World;
use asyncband::oneshot;
use raftyard_raft::GroupId;
use raftyard_runtime::consistency::{ChecksumOutcome, ConsistencyReport};
use raftyard_runtime::request::{ControlError, Request};
use raftyard_testkit::Rng;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Verifier(Option<(GroupId, oneshot::Receiver<Result<ConsistencyReport, ControlError>>)>);

impl Caller for Verifier {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        if self.0.is_none()
            && let Some(group) = world.operator.any_group(rng)
            && let Some((node, _)) = world.leader(group)
        {
            world.log(|_| format!("node {}: group {group} is verified", node + 1));
            let (reply, receiver) = oneshot::channel();
            world.request(node, Request::Verify { group, timeout: rng.micros(10_000, 500_000), reply });
            self.0 = Some((group, receiver));
        }
        rng.micros(20_000, 500_000)
    }

    fn collect(&mut self, world: &mut World) -> Result<(), String> {
        let Some(&(group, ref receiver)) = self.0.as_ref() else { return Ok(()) };
        match poll(receiver) {
            Polled::Pending => return Ok(()),
            Polled::Ready(Ok(report)) => check_report(world, group, &report)?,
            Polled::Ready(Err(_)) | Polled::Dropped => {}
        }
        self.0 = None;
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        self.0.as_ref().map(|(group, _)| format!("a consistency check of group {group}"))
    }
}

fn check_report(world: &mut World, group: GroupId, report: &ConsistencyReport) -> Result<(), String> {
    for replica in &report.replicas {
        let is_true = match replica.outcome {
            ChecksumOutcome::Checksum(checksum) => {
                world.shape.ledger.lock().check_state(group, report.index, Fingerprint(checksum)).is_ok()
            }
            ChecksumOutcome::Witness => world.shape.is_witness(replica.node, group),
            ChecksumOutcome::NotOffered => false,
            _ => true,
        };
        if !is_true {
            return Err(format!("group {group}: verify at index {} wrongly reported {replica:?}", report.index));
        }
    }
    world.coverage.record(if report.is_consistent() { "group verified" } else { "verification incomplete" });
    Ok(())
}
