//! The id, the settings, the clock and the threads of a node.

use crate::config::{FRESH_FOR, PartitionConfig};
use crate::environment::{Backoff, BoxFuture, Environment};
use raftyard_node::NodeId;
use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

type AnyOutput = Box<dyn Any + Send>;

/// Gives no access to the node's state, so any code may use it.
#[derive(Clone)]
pub(crate) struct NodeContext {
    own: NodeId,
    environment: Arc<dyn Environment>,
    config: PartitionConfig,
}

impl NodeContext {
    pub(crate) fn new(own: NodeId, environment: Arc<dyn Environment>, config: PartitionConfig) -> NodeContext {
        NodeContext { own, environment, config }
    }

    pub(crate) const fn node_id(&self) -> NodeId {
        self.own
    }

    pub(crate) const fn environment(&self) -> &Arc<dyn Environment> {
        &self.environment
    }

    pub(crate) const fn config(&self) -> &PartitionConfig {
        &self.config
    }

    pub(crate) const fn poll_interval(&self) -> Duration {
        self.config.poll_interval
    }

    pub(crate) const fn request_timeout(&self) -> Duration {
        self.config.request_timeout
    }

    /// The timeout of a call that the receiver serves without waiting for its store.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.config.poll_interval * FRESH_FOR / 2
    }

    pub(crate) fn now(&self) -> Duration {
        self.environment.now()
    }

    pub(crate) fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.environment.sleep(duration)
    }

    pub(crate) fn backoff(&self, timeout: Duration) -> Backoff<'_> {
        Backoff::new(&*self.environment, timeout)
    }

    /// Runs `work` on a thread that may block, and turns a panic into an error.
    pub(crate) async fn unblock<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let output = self.unblock_any(Box::new(move || Ok(Box::new(work()?)))).await?;
        Ok(*output.downcast().expect("the output is that of this work"))
    }

    /// All types of output share this function, and so its channel is compiled once.
    fn unblock_any(&self, work: Box<dyn FnOnce() -> io::Result<AnyOutput> + Send>) -> BoxFuture<io::Result<AnyOutput>> {
        let (sender, receiver) = flume::bounded(1);
        let finished = self.environment.unblock(Box::new(move || drop(sender.send(catch_panic(work)))));

        Box::pin(async move {
            finished.await;
            receiver.try_recv().map_err(io::Error::other)?
        })
    }
}

/// Turns a panic of the application's store into an error.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(io::Error::other("the store panicked")))
}
