//! Tasks on the cores' own threads.

use crate::{Node, Pending};
use asyncband::oneshot;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::request::{ControlError, Request, Task};
use std::future::Future;

impl Node {
    /// Runs an async task on a core's thread, alongside the core's groups. This is intended for applications that are
    /// thread-per-core themselves.
    ///
    /// The task runs on [glommio](crate::glommio). It can use glommio's files, sockets and timers, and can spawn
    /// further tasks. A [`GroupHandle`](crate::GroupHandle) works inside the task as it does on any other thread. The
    /// task's requests to groups on the same core use a thread-local queue instead of the core's mailbox, which is the
    /// queue for requests from other threads. Both queues have the same limits. You can await the task's result on any
    /// executor. Dropping the returned future does not cancel the task.
    ///
    /// The core's groups make no progress while the task runs, so the task must never block, and must not compute for
    /// long without yielding.
    ///
    /// glommio needs io_uring. On a node that has fallen back to epoll, every task fails with [`ControlError::TaskLost`]. Set
    /// [`io_driver`](crate::NodeBuilder::io_driver) to `IoUring` to get an error at startup instead.
    ///
    /// # Shutdown and panics in tasks
    /// When the node shuts down, its groups reject new requests. Tasks then have one second to finish before they are
    /// dropped. A panic in a task stops only that task.
    ///
    /// A task that you spawn directly with glommio does not get that one-second grace period, and a panic in such a
    /// task stops the core. If such a task is detached and outlives the node, it is leaked.
    ///
    /// # Cost
    /// The first task creates the core's executor, which uses about 15 MiB. From then on, the core's thread uses the
    /// executor to wait for events, which adds about 10 µs each time the thread sleeps. Cores without tasks do not pay
    /// these costs.
    ///
    /// # Panics
    /// Panics if the node has no such core.
    pub fn spawn_on<F>(
        &self,
        core: CoreId,
        task: impl FnOnce() -> F + Send + 'static,
    ) -> Pending<Result<F::Output, ControlError>>
    where
        F: Future<Output: Send> + 'static,
    {
        let (reply, receiver) = oneshot::channel();
        let begin = move || {
            let task = task();
            Box::pin(async move { drop(reply.send(Ok(task.await))) }) as std::pin::Pin<Box<dyn Future<Output = ()>>>
        };
        // If the core has stopped, this drops the reply.
        drop(self.router().mailbox(core).post(Request::Spawn(Task(Box::new(begin)))));
        Pending::sent(receiver, || Err(ControlError::TaskLost))
    }
}
