//! Tasks on the cores' own threads.

use crate::{Node, Pending};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::mail::{Mail, Task};
use std::future::Future;

/// A task did not end by itself: it panicked, or its core ended first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the task was lost: it panicked, or its core ended first")]
pub struct TaskLost;

impl Node {
    /// Runs a task on the thread of a core, beside the core's groups: for engines that have a thread for each core
    /// themselves. [glommio](crate::glommio) runs it, with its files, sockets and timers, and it may spawn others. A
    /// [`GroupHandle`](crate::GroupHandle) works there as on any thread, and reaches the groups of the task's own core
    /// without its mailbox: through a queue of that thread alone, which has the same limits.
    /// The result can be awaited anywhere; dropping it cancels nothing.
    ///
    /// While a task computes, the core's groups wait, so it must never block or compute for long. When the node ends,
    /// requests to its groups are refused, and the tasks have a second to end; then they are dropped. A panic ends this
    /// task alone. Neither holds for those that it spawns with glommio: a panic in one of them ends the core, and those that
    /// are detached and outlive the node are leaked.
    ///
    /// The first task creates the core's executor, which takes some 15 MiB. From then on the core's thread sleeps in it,
    /// which costs some 10 us more each time. A core without tasks pays nothing. glommio never closes one descriptor of each
    /// executor.
    ///
    /// # Panics
    /// If there is no such core.
    pub fn spawn_on<F>(
        &self,
        core: CoreId,
        task: impl FnOnce() -> F + Send + 'static,
    ) -> Pending<Result<F::Output, TaskLost>>
    where
        F: Future<Output: Send> + 'static,
    {
        let (reply, answer) = oneshot::channel();
        let begin = move || {
            let task = task();
            Box::pin(async move { drop(reply.send(Ok(task.await))) }) as std::pin::Pin<Box<dyn Future<Output = ()>>>
        };
        // If the core is gone, this drops the reply.
        drop(self.all().mailbox(core).post(Mail::Spawn(Task(Box::new(begin)))));
        Pending::sent(answer, || Err(TaskLost))
    }
}
