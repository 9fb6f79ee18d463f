//! Exports. The chunks must add up to exactly the group's state at the position that the export reports.

use super::{Caller, Polled, any_replica, poll};
use crate::machine::state::State;
use crate::machine::store::HEADER_BYTES;
use crate::world::World;
use asyncband::oneshot;
use raftyard_raft::{GroupId, LogIndex, LogPosition};
use raftyard_runtime::request::{ControlError, Exported, Request};
use raftyard_testkit::Rng;
use std::time::Duration;

/// Runs one export at a time, and abandons some of them halfway.
#[derive(Default)]
pub(super) struct Exporter(Option<Export>);

struct Export {
    group: GroupId,
    node: usize,
    /// The highest index that was acknowledged when the export was requested.
    acknowledged: LogIndex,
    /// The position that the first chunk reported.
    position: Option<LogPosition>,
    bytes: Vec<u8>,
    is_restarted: bool,
    receiver: oneshot::Receiver<Result<Exported, ControlError>>,
}

impl Caller for Exporter {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        if (self.0.is_none() || rng.chance(20))
            && let Some((group, node)) = any_replica(world, rng)
        {
            world.log(|_| format!("node {}: group {group} is exported", node + 1));
            let acknowledged = world.shape.ledger.lock().acknowledged_before(group, world.now);
            let receiver = request(world, node, group, 0);
            self.0 = Some(Export {
                group,
                node,
                acknowledged,
                position: None,
                bytes: Vec::new(),
                is_restarted: false,
                receiver,
            });
        }
        rng.micros(50_000, 800_000)
    }

    fn collect(&mut self, world: &mut World) -> Result<(), String> {
        let Some(export) = &mut self.0 else { return Ok(()) };
        let Exported { number, position, piece: chunk } = match poll(&export.receiver) {
            Polled::Pending => return Ok(()),
            Polled::Ready(Ok(exported)) => exported,
            // A move to another core interrupts an export, and `GroupHandle::export` then starts it again once.
            Polled::Ready(Err(ControlError::SnapshotInterrupted)) if world.in_storm && !export.is_restarted => {
                world.coverage.record("export restarted");
                export.is_restarted = true;
                (export.position, export.bytes) = (None, Vec::new());
                export.receiver = request(world, export.node, export.group, Exported::RESTART);
                return Ok(());
            }
            Polled::Ready(Err(_)) | Polled::Dropped => {
                world.coverage.record("export failed");
                self.0 = None;
                return Ok(());
            }
        };
        let (group, node) = (export.group, export.node);
        let context =
            |what: String| format!("node {} group {group}: the export at {}: {what}", node + 1, position.index);
        if *export.position.get_or_insert(position) != position {
            return Err(context(format!("its first chunk was at {:?}", export.position)));
        }
        if let Some(chunk) = chunk {
            export.bytes.extend_from_slice(&chunk);
            export.receiver = request(world, node, group, number);
            return Ok(());
        }
        if position.index < export.acknowledged {
            return Err(context(format!("{} was acknowledged before the call", export.acknowledged)));
        }
        let header_bytes = if world.shape.machines.share_store { HEADER_BYTES } else { 0 };
        let state = export.bytes.get(header_bytes..).and_then(State::decode);
        let state = state.ok_or_else(|| context("it is incomplete".to_owned()))?;
        world.shape.ledger.lock().check_state(group, position.index, state.store.fingerprint()).map_err(context)?;
        world.coverage.record("group exported");
        self.0 = None;
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        self.0.as_ref().map(|export| format!("an export of group {} at node {}", export.group, export.node + 1))
    }
}

fn request(
    world: &mut World,
    node: usize,
    group: GroupId,
    number: u64,
) -> oneshot::Receiver<Result<Exported, ControlError>> {
    let (reply, receiver) = oneshot::channel();
    world.request(node, Request::Export { group, number, reply });
    receiver
}
