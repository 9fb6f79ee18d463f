//! Reads with bounded staleness. A response must reflect every write that was acknowledged longer ago than the bound.

use super::{Caller, Polled, any_replica, poll};
use crate::machine::{fingerprint, has_timed_out, index_seen, query};
use crate::shape::DRIFT_MAX_PPM;
use crate::world::World;
use asyncband::oneshot;
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::request::{ReadAnswer, ReadError, Request};
use raftyard_testkit::Rng;
use std::time::Duration;

/// Reads that may be pending at a time.
const PENDING_MAX: usize = 4;

/// Reads from one replica for a while, so that the replica serves reads based on its own staleness estimate.
#[derive(Default)]
pub(super) struct StaleReader {
    target: Option<(GroupId, usize)>,
    pending: Vec<Read>,
}

struct Read {
    group: GroupId,
    node: usize,
    asked_at: Instant,
    staleness_max: Duration,
    receiver: oneshot::Receiver<Result<ReadAnswer, ReadError>>,
}

impl Caller for StaleReader {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        if self.target.is_none() || rng.chance(5) {
            self.target = any_replica(world, rng);
        }
        if let Some((group, node)) = self.target.filter(|_| self.pending.len() < PENDING_MAX) {
            let staleness_max = Duration::from_millis([0, 20, 100, 400][rng.index(4)]);
            let (reply, receiver) = oneshot::channel();
            world.request(node, Request::ReadStale { group, staleness_max, query: query(0), reply });
            self.pending.push(Read { group, node, asked_at: world.now, staleness_max, receiver });
        }
        rng.micros(1_000, 60_000)
    }

    fn collect(&mut self, world: &mut World) -> Result<(), String> {
        let mut checked = Ok(());
        self.pending.retain(|read| match poll(&read.receiver) {
            Polled::Pending => true,
            Polled::Ready(Ok(response)) if checked.is_ok() && !has_timed_out(&response) => {
                checked = read.check(world, &response);
                false
            }
            Polled::Ready(_) | Polled::Dropped => false,
        });
        checked
    }

    fn waiting(&self) -> Option<String> {
        self.pending.first().map(|read| format!("a stale read of group {} at node {}", read.group, read.node + 1))
    }
}

impl Read {
    fn check(&self, world: &mut World, response: &ReadAnswer) -> Result<(), String> {
        let Read { group, node, asked_at, staleness_max, .. } = *self;
        let ledger = world.shape.ledger.lock();
        ledger.check_state(group, index_seen(response), fingerprint(&response.response))?;
        // The bound is a time on the node's clock, which may run slow.
        let bound = staleness_max.as_nanos() as u64 * 1_000_000 / u64::from(1_000_000 - DRIFT_MAX_PPM);
        let required = ledger.acknowledged_before(group, Instant(asked_at.0.saturating_sub(bound)));
        if response.index < required {
            return Err(format!(
                "node {} group {group}: a read that may be {staleness_max:?} old returned index {}, but {required} was \
                 acknowledged before that",
                node + 1,
                response.index
            ));
        }
        let is_old = response.index < ledger.acknowledged_before(group, asked_at);
        world.coverage.record(if is_old { "stale read of an old state" } else { "stale read" });
        Ok(())
    }
}
