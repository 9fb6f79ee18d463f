//! Wakes an executor that has gone to sleep although tasks are ready.
//!
//! glommio does that if preemption is due before the first task of a round has run, which happens when the kernel
//! deschedules the thread at that moment. The executor then sleeps until more I/O completes. If the ready task is the
//! task that watches the core's ring, no I/O ever completes. A timer on the same thread would not help, because the
//! task that renews the timer can be stranded too.

use glommio::LocalExecutor;
use std::future::poll_fn;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::task::Poll;
use std::time::Duration;

/// Maximum time for which ready tasks are stranded.
const INTERVAL: Duration = Duration::from_millis(50);

/// Runs `future` on `executor`, while another thread wakes the executor periodically.
pub(super) fn run_watched<T>(executor: &LocalExecutor, future: impl Future<Output = T>) -> T {
    // The watchdog must start before the executor does, because the first task can be stranded too. `spawn` polls its task
    // immediately. The waker of that completed task still wakes the executor, and polls nothing.
    let (sender, wakers) = channel();
    let task = executor.spawn(poll_fn(move |context| Poll::Ready(sender.send(context.waker().clone()))));
    let waker = wakers.try_recv().expect("glommio polls a new task immediately");
    let (stop, stopped) = channel::<()>();
    let thread = std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
        while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            waker.wake_by_ref();
        }
        // Only the running executor can free the task.
        waker
    });
    let thread = thread.inspect_err(|error| tracing::warn!("cannot start the executor's watchdog thread: {error}"));
    executor.run(async {
        drop(task.await);
        let output = future.await;
        drop(stop);
        drop(thread.map(std::thread::JoinHandle::join));
        output
    })
}
