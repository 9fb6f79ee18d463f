//! Callers that use the less common parts of the API during the storm, concurrently with the clients and the operator.
//!
//! Each caller owns its pending requests and checks their results. The callers share a random stream that is separate from the
//! world's.

mod compactions;
pub(crate) mod conditional_changes;
mod engine_stalls;
mod exports;
mod late_syncs;
mod messages;
mod sessions;
pub(crate) mod shutdowns;
mod stale_reads;
mod verifications;

use crate::shape::Shape;
use crate::world::{Event, World};
use asyncband::oneshot;
use raftyard_raft::GroupId;
use raftyard_testkit::Rng;
use std::time::Duration;

/// The percentage of seeds that have a given caller.
const PRESENCE_PERCENT: u64 = 20;

trait Caller {
    /// Makes the next request, if it can. Returns the time until the next call.
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration;

    /// Checks the results that have arrived.
    fn collect(&mut self, world: &mut World) -> Result<(), String>;

    /// Describes a request that has no result yet.
    fn waiting(&self) -> Option<String>;

    /// Undoes anything that would keep the cluster from recovering.
    fn end_storm(&mut self, _: &mut World) {}
}

/// The callers of one world.
pub(crate) struct Callers {
    pub(crate) rng: Rng,
    all: Vec<Box<dyn Caller>>,
    /// Whether the operator makes some of its changes of members conditional.
    pub(crate) conditional_changes: bool,
}

impl Callers {
    pub(crate) fn none() -> Callers {
        Callers { rng: Rng::new(0), all: Vec::new(), conditional_changes: false }
    }

    /// A random selection of callers.
    pub(crate) fn choose(shape: &Shape, mut rng: Rng) -> Callers {
        let mut all: Vec<Box<dyn Caller>> = vec![
            Box::<compactions::Compactor>::default(),
            Box::<conditional_changes::OutdatedChanger>::default(),
            Box::<exports::Exporter>::default(),
            Box::<sessions::SessionClient>::default(),
            Box::<shutdowns::Stopper>::default(),
            Box::<stale_reads::StaleReader>::default(),
            Box::<verifications::Verifier>::default(),
        ];
        all.retain(|_| rng.chance(PRESENCE_PERCENT));
        if shape.machines.syncs_late {
            all.push(Box::new(late_syncs::Syncer));
        }
        if shape.machines.engines && rng.chance(PRESENCE_PERCENT) {
            all.push(Box::<engine_stalls::Staller>::default());
        }
        Callers { conditional_changes: rng.chance(30), rng, all }
    }

    /// A random selection of the callers that only disturb the nodes, and do not depend on the groups' commands.
    pub(crate) fn choose_faults(mut rng: Rng) -> Callers {
        let mut all: Vec<Box<dyn Caller>> = vec![
            Box::<compactions::Compactor>::default(),
            Box::<engine_stalls::Staller>::default(),
            Box::<shutdowns::Stopper>::default(),
        ];
        all.retain(|_| rng.chance(PRESENCE_PERCENT));
        Callers { rng, all, conditional_changes: false }
    }

    /// Adds applications that call each other.
    pub(crate) fn add_messenger(&mut self) {
        self.all.push(Box::<messages::Messenger>::default());
    }

    /// Describes a request that has no result yet.
    pub(crate) fn waiting(&self) -> Option<String> {
        self.all.iter().find_map(|caller| caller.waiting())
    }
}

impl World {
    pub(crate) fn start_callers(&mut self) {
        for caller in 0..self.callers.all.len() {
            let pause = self.callers.rng.micros(100_000, 1_500_000);
            self.after(pause, Event::Caller { caller });
        }
    }

    pub(crate) fn run_caller(&mut self, caller: usize) {
        if self.in_storm {
            let pause = self.with_callers(|world, Callers { rng, all, .. }| all[caller].act(world, rng));
            self.after(pause, Event::Caller { caller });
        }
    }

    pub(crate) fn collect_callers(&mut self) -> Result<(), String> {
        self.with_callers(|world, callers| callers.all.iter_mut().try_for_each(|caller| caller.collect(world)))
    }

    pub(crate) fn stop_callers(&mut self) {
        self.with_callers(|world, callers| callers.all.iter_mut().for_each(|caller| caller.end_storm(world)));
    }

    fn with_callers<T>(&mut self, work: impl FnOnce(&mut World, &mut Callers) -> T) -> T {
        let mut callers = std::mem::replace(&mut self.callers, Callers::none());
        let result = work(self, &mut callers);
        self.callers = callers;
        result
    }
}

/// The state of a request.
enum Polled<T> {
    Pending,
    /// The node was down or its mailbox was full, or the node crashed before it replied.
    Dropped,
    Ready(T),
}

fn poll<T>(receiver: &oneshot::Receiver<T>) -> Polled<T> {
    match receiver.try_recv() {
        Ok(result) => Polled::Ready(result),
        Err(oneshot::TryRecvError::Empty) => Polled::Pending,
        Err(oneshot::TryRecvError::Disconnected) => Polled::Dropped,
    }
}

/// A random group, and a random node on which a replica of it runs.
fn any_replica(world: &World, rng: &mut Rng) -> Option<(GroupId, usize)> {
    let group = rng.pick(&world.groups())?;
    let nodes: Vec<usize> = world.replicas(group).map(|(node, _)| node).collect();
    Some((group, rng.pick(&nodes)?))
}
