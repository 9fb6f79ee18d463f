//! Limits the partitions that a job copies at once, in total and on each node.

use crate::controller::STREAMS_PER_NODE;
use crate::lock::lock;
use crate::router::Router;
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
    pub(super) async fn acquire(&self, router: &Router, key: &[u8]) -> Slot<'_> {
        loop {
            let nodes = router.local().routes().locate_key(key).map(|to| to.nodes).unwrap_or_default();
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
