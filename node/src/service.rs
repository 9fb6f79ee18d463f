//! Background work that another crate of Raftyard attaches to a node. This is not part of the supported API.

use crate::Node;
use std::any::Any;
use std::fmt::Debug;

pub use crate::addresses::{Lookup, NameCache, is_local};
pub use crate::delivery::blocking::{block_on, block_until};
pub use raftyard_runtime::affiliation::{Affiliation, Conflict, Credentials};
pub use raftyard_runtime::cause::{io_cause, io_error};
pub use raftyard_runtime::deadline::Deadline;
pub use raftyard_runtime::driver::{address_of_core, clock};
pub use raftyard_runtime::store::{ConcurrentReads, Gauge, Isolation, direct};
pub use raftyard_runtime::sync;
pub use raftyard_runtime::wire::Refusal;
pub use raftyard_storage::prefetch::prefetch;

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

    /// Stops the attached background work without letting it save its state.
    pub(crate) fn abort_service(&mut self) {
        self.service = None;
    }
}
