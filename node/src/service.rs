//! The hooks that a node offers to `Cluster` and to the simulator, and the background work that they attach to it.
//! Every hidden method of [`Node`] is in this module, which is not part of the supported API.

use crate::cores::CoreId;
use crate::delivery::send_request;
use crate::node::handover::{Drain, Handover, TIMEOUT_DEFAULT};
use crate::node::statuses::Statuses;
use crate::requests::CallReply;
use crate::{Bytes, Node, NodeId, Pending};
use asyncband::oneshot;
use raftyard_runtime::cores::Cores;
use raftyard_runtime::request::{Request, StatusFilter};
use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use crate::addresses::{Lookup, NameCache, is_local};
pub use crate::delivery::blocking::{block_on, block_until};
pub use crate::memory::{available_memory, resident_memory};
pub use raftyard_runtime::affiliation::{Affiliation, Conflict, Credentials, PLACEHOLDER_IDS};
pub use raftyard_runtime::cause::{io_cause, io_error};
pub use raftyard_runtime::deadline::Deadline;
pub use raftyard_runtime::driver::{address_of_core, clock};
pub use raftyard_runtime::engine::Withdrawn;
pub use raftyard_runtime::founding::Presence;
pub use raftyard_runtime::store::{ConcurrentReads, Gauge, Isolation, direct};
pub use raftyard_runtime::sync;
pub use raftyard_runtime::ticket::Ticket;
pub use raftyard_runtime::wire::Refusal;
pub use raftyard_storage::heap::release_free_memory;
pub use raftyard_storage::prefetch::prefetch;
pub use raftyard_storage::wal::store_reserve_bytes;

/// Warns if the limit of open files is too low for a running node with this many peers.
pub fn check_open_files(cores: u16, peers: usize) {
    if let Err(error) = crate::startup::preflight::raise_descriptor_limit(cores, peers) {
        tracing::warn!(peers, "{error}");
    }
}

/// Background work that lives as long as its node. Dropping it stops the work and waits for it, but saves nothing.
pub trait Service: Any + Debug + Send + Sync {
    /// Asks the work to stop, just before the cores are asked to stop. It must not block.
    fn stop(&mut self);

    /// Waits for the work and saves its state, after the cores have stopped.
    fn close(self: Box<Self>);
}

impl Node {
    /// Attaches background work that stops with this node.
    #[doc(hidden)]
    #[must_use]
    pub fn with_service(mut self, service: impl Service) -> Node {
        self.service = Some(Box::new(service));
        self
    }

    /// Returns the attached background work, if it has this type.
    #[doc(hidden)]
    #[must_use]
    pub fn service<S: Service>(&self) -> Option<&S> {
        (self.service.as_deref()? as &dyn Any).downcast_ref()
    }

    /// Returns a node that sends requests to `router` but owns no threads, so dropping it stops nothing. It has no
    /// address. The simulator and the background tasks of `raftyard-cluster` use it.
    #[doc(hidden)]
    #[must_use]
    pub fn from_mailboxes(node: NodeId, router: Arc<Cores>) -> Node {
        Node::without_cores(node, router)
    }

    /// Returns a node that sends requests to this node, as [`from_mailboxes`](Node::from_mailboxes) does.
    #[doc(hidden)]
    #[must_use]
    pub fn detached(&self) -> Node {
        let mut detached = Node::from_mailboxes(self.id(), Arc::clone(self.router()));
        detached.io_driver = self.io_driver;
        detached.drain = Arc::clone(&self.drain);
        detached.with_lost_records(self.forgetful).with_startup_rank(self.startup_rank)
    }

    /// Sets the result of [`has_lost_records`](Node::has_lost_records) for a node that owns no threads.
    #[doc(hidden)]
    #[must_use]
    pub fn with_lost_records(mut self, has_lost_records: bool) -> Node {
        self.forgetful = has_lost_records;
        self
    }

    /// Returns the [rank](raftyard_storage::incarnations::Incarnations::next_rank) of this startup, or 0 if the node
    /// has no data directory.
    #[doc(hidden)]
    #[must_use]
    pub const fn startup_rank(&self) -> u16 {
        self.startup_rank
    }

    /// Sets the result of [`startup_rank`](Node::startup_rank) for a node that owns no threads.
    #[doc(hidden)]
    #[must_use]
    pub fn with_startup_rank(mut self, rank: u16) -> Node {
        self.startup_rank = rank;
        self
    }

    /// Returns the groups with a learner, or with a replica that lacks committed entries.
    #[doc(hidden)]
    pub fn trailing_groups(&self) -> Statuses {
        self.query_statuses(StatusFilter::Trailing)
    }

    /// Returns for each core whether its log records the removal of a replica.
    #[doc(hidden)]
    pub fn has_removals(&self) -> Statuses<bool> {
        Statuses::query(self.mailboxes(), |reply| Request::HasRemovals { reply })
    }

    /// Limits the snapshot bandwidth of each core, unless the application's limit is lower.
    #[doc(hidden)]
    pub fn pace_snapshots_for_service(&self, bytes_per_second: u64) {
        self.notify_cores(|| Request::PaceSnapshots { bytes_per_second });
    }

    /// Sends a call on behalf of a request that has a deadline.
    #[doc(hidden)]
    pub fn call_until(&self, timeout: Duration, deadline: Deadline, node: NodeId, data: Bytes) -> CallReply {
        let request = |reply| Request::call(node, data, Some(timeout), reply).with_deadline(deadline);
        send_request(self.router().mailbox(CoreId(0)), request)
    }

    /// Starts the handover that a shutdown must wait for, if any.
    #[doc(hidden)]
    #[must_use]
    pub fn due_handover(&self) -> Option<Handover> {
        let timeout = match *self.lock_drain() {
            Drain::Off => return None,
            Drain::Service | Drain::Application => TIMEOUT_DEFAULT,
            Drain::Handover { deadline } => deadline.checked_duration_since(Instant::now())?.min(TIMEOUT_DEFAULT),
        };

        Some(self.hand_over(timeout))
    }

    /// Like [`set_draining`](Node::set_draining), but never changes a drain that the application has started.
    #[doc(hidden)]
    pub fn set_draining_for_service(&self, draining: bool) {
        self.update_drain(|drain| match drain {
            Drain::Application | Drain::Handover { .. } => drain,
            Drain::Off | Drain::Service if draining => Drain::Service,
            Drain::Off | Drain::Service => Drain::Off,
        });
    }

    /// One poll of [`hand_over`](Node::hand_over), for a simulated clock.
    #[doc(hidden)]
    pub async fn is_handing_over(&self) -> bool {
        for mailbox in self.mailboxes() {
            // A posted request passes a full mailbox. A core that has stopped drops it, and leads nothing.
            let (reply, receiver) = oneshot::channel();
            drop(mailbox.post(Request::IsHandingOver { reply }));

            if Pending::sent(receiver, || false).await {
                return true;
            }
        }

        false
    }

    /// Stops the attached background work without letting it save its state.
    pub(crate) fn abort_service(&mut self) {
        self.service = None;
    }
}
