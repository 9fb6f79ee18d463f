//! Ties the controller's thread to the lifetime of its node.

use crate::environment::{BoxFuture, Environment, Host};
use crate::local::Local;
use crate::router::{Membership, Router};
use futures_lite::FutureExt;
use raftyard_node::Node;
use raftyard_node::service::Service;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::{fmt, io};

/// The partitions of a node. Dropping this stops the controller, and waits for its calls to the store.
pub(crate) struct PartitionService {
    pub(crate) router: Arc<Router>,
    /// The controller runs until this sender is dropped.
    running: Option<flume::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl PartitionService {
    /// Runs the controller that `create` returns on a new thread, until the node stops.
    pub(crate) fn start(
        node: Node,
        stack_bytes: Option<usize>,
        create: impl FnOnce(Node, Arc<dyn Environment>) -> (Arc<Router>, BoxFuture<()>),
    ) -> io::Result<Node> {
        let ((running, stopped), (in_use, released)) = (flume::bounded::<()>(0), flume::bounded::<()>(0));
        let (router, controller) = create(node.detached(), Arc::new(Host::new(&in_use, stack_bytes)));
        let stopping = Arc::clone(&router);
        let thread = std::thread::Builder::new().name("raftyard-cluster".to_owned()).spawn(move || {
            futures_lite::future::block_on(async { stopped.recv_async().await.unwrap_or_default() }.or(controller));
            stopping.membership().end(Membership::Stopped);
            drop((stopping, in_use));
            let _ = released.recv();
        })?;
        Ok(node.with_service(PartitionService { router, running: Some(running), thread: Some(thread) }))
    }

    /// The service of a node whose controller the caller runs.
    #[cfg(feature = "simulation")]
    pub(crate) const fn without_thread(router: Arc<Router>) -> PartitionService {
        PartitionService { router, running: None, thread: None }
    }
}

impl Service for PartitionService {
    fn stop(&mut self) {
        self.running = None;
    }

    fn close(self: Box<Self>) {
        let local = Arc::clone(self.router.local());
        drop(self);
        // A restart would replay the unsynced writes from the log, but a recovery reads only the store.
        let stored = local.catch_panic(Local::store_catalog);
        if let Err(error) = local.catch_panic(Local::sync_with_marks).and(stored) {
            tracing::warn!(%error, "cannot sync the store, so it may lack the latest writes until the node restarts");
        }
    }
}

impl Drop for PartitionService {
    fn drop(&mut self) {
        self.stop();
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl fmt::Debug for PartitionService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionService").finish_non_exhaustive()
    }
}
