//! Limits the partitions that a job copies at once, in total and on each node.

use crate::controller::STREAMS_PER_NODE;
use crate::lock::lock;
use crate::router::GroupClient;
use raftyard_node::NodeId;
use std::sync::Mutex;

/// Maximum number of partitions that a job copies at once.
const SLOTS_MAX: usize = 4;
/// The number of partitions that have a slot or wait for one. A partition on idle nodes can overtake the others.
pub(super) const CANDIDATES_MAX: usize = 2 * SLOTS_MAX;

#[derive(Default)]
pub(super) struct Slots(Mutex<State>);

#[derive(Default)]
struct State {
    /// The nodes of each slot that is in use.
    used: [Option<Vec<NodeId>>; SLOTS_MAX],
    /// Dropping a sender wakes its waiter.
    waiting: Vec<flume::Sender<()>>,
}

/// The permission to copy a partition, until this value is dropped.
pub(super) struct Slot<'a> {
    slots: &'a Slots,
    pub(super) number: u8,
}

impl Slots {
    /// Waits until the nodes that have `key` can take part in another copy, and returns the lowest free slot.
    pub(super) async fn acquire(&self, groups: &GroupClient, key: &[u8]) -> Slot<'_> {
        self.acquire_on(|| groups.routes().locate_key(key).map(|to| to.nodes.to_vec()).unwrap_or_default()).await
    }

    /// Returns a slot that counts on all of `nodes`. Transfers could otherwise wait for each other's sinks. The slot
    /// that the caller `holds` is kept if it does so.
    pub(super) async fn acquire_covering<'a>(&'a self, nodes: Vec<NodeId>, holds: Option<Slot<'a>>) -> Slot<'a> {
        let covers = |slot: &Slot<'_>| {
            let counted = lock(&self.0).used[usize::from(slot.number)].clone().unwrap_or_default();
            nodes.iter().all(|node| counted.contains(node))
        };

        match holds.filter(covers) {
            Some(slot) => slot,
            None => self.acquire_on(|| nodes.clone()).await,
        }
    }

    async fn acquire_on(&self, find_nodes: impl Fn() -> Vec<NodeId>) -> Slot<'_> {
        loop {
            let nodes = find_nodes();
            let result = lock(&self.0).try_acquire(&nodes);

            match result {
                Ok(number) => return Slot { slots: self, number },
                Err(released) => released.recv_async().await.unwrap_or_default(),
            }
        }
    }
}

impl State {
    fn try_acquire(&mut self, nodes: &[NodeId]) -> Result<u8, flume::Receiver<()>> {
        let streams_on = |node| self.used.iter().flatten().filter(|used| used.contains(node)).count();
        let has_capacity = nodes.iter().all(|node| streams_on(node) < STREAMS_PER_NODE);

        if let Some(number) = self.used.iter().position(Option::is_none).filter(|_| has_capacity) {
            self.used[number] = Some(nodes.to_vec());
            return Ok(number as u8);
        }

        let (sender, released) = flume::bounded(0);
        self.waiting.push(sender);
        Err(released)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.slots.0);
        state.used[usize::from(self.number)] = None;
        state.waiting.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_transfer_waits_for_the_sink_of_a_member_that_its_route_lacks() {
        let slots = Slots::default();
        let acquire = |node| slots.acquire_on(move || vec![NodeId(node)]).now_or_never().unwrap();
        let others = [9; STREAMS_PER_NODE].map(acquire);

        let mut waiting = Box::pin(slots.acquire_covering(vec![NodeId(1), NodeId(9)], Some(acquire(1))));
        assert!(waiting.as_mut().now_or_never().is_none());

        drop(others);
        assert!(waiting.now_or_never().is_some());
    }
}
