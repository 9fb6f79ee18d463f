//! Finds faulty replicas, keeps them from leading, and replaces them.
//!
//! A replica enforces its own quarantine in `local/`, so a failure here can delay a repair but cannot serve bad data.
//! `docs/internals/integrity.md` describes the design.

mod calls;
mod capture;
mod case;
mod comparing;
mod comparison;
mod differences;
mod investigating;
mod observations;
mod repairing;
pub(super) mod trails;
mod unblocking;
mod verification;
mod verifier;

pub(super) use calls::list_doubts;
pub(super) use capture::catch_up;
pub(crate) use capture::{Capture, Cut};
pub(super) use investigating::Investigator;
pub(crate) use observations::explain_stop;
pub(super) use repairing::Report;
pub use verification::Verification;
pub(crate) use verifier::{Verifier, verify};

use crate::context::NodeContext;
use crate::erased::OrderedMap;
use crate::local::{BlockingStore, LocalGroups, ReplicaIntegrity, Storage};
use crate::lock::lock;
use crate::router::{GroupClient, Network, NodeViews};
use case::Case;
use differences::Inquiry;
use raftyard_node::{GroupId, Node, NodeId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

/// The number of poll intervals between two attempts to store the marks.
const SAVE_RETRY_AFTER: u32 = 4;

/// A node's part in checking and repairing replicas.
pub(crate) struct Auditor {
    context: NodeContext,
    node: Arc<Node>,
    network: Arc<Network>,
    groups: GroupClient,
    local: LocalGroups,
    integrity: ReplicaIntegrity,
    storage: Storage,
    state: Mutex<State>,
    /// The comparisons that wait to start. A partition has at most one.
    queue: (flume::Sender<Queued>, flume::Receiver<Queued>),
    /// The differences that wait for their comparison. A partition has at most one.
    inquiries: (flume::Sender<Suspects>, flume::Receiver<Suspects>),
}

/// A partition, and the number of earlier attempts to compare it.
type Queued = (GroupId, u32);
/// A partition, and the node whose replica has differed from this node's replica.
type Suspects = (GroupId, NodeId);

#[derive(Default)]
struct State {
    /// The partitions that this node leads, while they have a doubtful replica or are moving.
    cases: OrderedMap<GroupId, Case>,
    /// The partitions whose comparison is queued or running.
    comparing: BTreeSet<GroupId>,
    inquiries: OrderedMap<GroupId, Inquiry>,
    /// The `failed_copies` of this node's replicas. They outlast its leadership.
    failed_copies: OrderedMap<GroupId, u32>,
    /// The partitions whose quarantined replica on this node has handed its leadership to a draining node.
    led_by_draining: BTreeSet<GroupId>,
    is_draining: bool,
}

impl Auditor {
    pub(super) fn new(views: &NodeViews) -> Auditor {
        Auditor {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            network: Arc::clone(&views.network),
            groups: views.groups.clone(),
            local: views.local.clone(),
            integrity: views.integrity.clone(),
            storage: views.storage.clone(),
            state: Mutex::default(),
            queue: flume::unbounded(),
            inquiries: flume::unbounded(),
        }
    }

    /// Makes each change of a quarantine durable, even if the store gets no other writes.
    pub(super) async fn save_marks(&self) {
        loop {
            self.integrity.changed().await;

            while let Err(error) = self.storage.unblock(BlockingStore::sync_with_marks).await {
                tracing::debug!(%error, "cannot store a quarantine yet");
                self.context.sleep(self.context.poll_interval() * SAVE_RETRY_AFTER).await;
            }
        }
    }

    /// Quarantines the replicas in which the store's background work finds damage, although no request reads them.
    pub(super) async fn watch_known_damage(&self) {
        loop {
            self.context.sleep(self.context.poll_interval()).await;

            let result = match self.integrity.has_known_damage() {
                Ok(true) => self.storage.unblock(BlockingStore::quarantine_known_damage).await,
                other => other.map(drop),
            };
            if let Err(error) = result {
                tracing::debug!(%error, "cannot ask the store for its known damage");
            }
        }
    }

    /// Drops the state of a partition that needs no more visits.
    pub(super) fn forget(&self, group: GroupId) {
        self.integrity.forget_passed_stop(group);
        self.forget_difference(group);

        let leads = self.local.activities().get(group).leads;
        let mut state = self.state();
        state.failed_copies.remove(&group);

        // A report may have arrived during the last visit.
        if !leads || !state.cases.get(&group).is_some_and(Case::has_marks) {
            state.cases.remove(&group);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn with_case<T>(&self, group: GroupId, change: impl FnOnce(&mut Case) -> T) -> T {
        change(self.state().cases.entry(group).or_default())
    }
}
