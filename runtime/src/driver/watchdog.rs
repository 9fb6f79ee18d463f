//! Wakes an executor that has gone to sleep although tasks are ready.
//!
//! glommio 0.9 does that when preemption is due before the first task of a round has run, as it is when the system takes the
//! CPU away at that moment. It then sleeps until further I/O completes. If the task that is ready is the one that watches
//! the core's ring, none ever does. A timer on the same thread would be no cure: the task that renews it can be stranded too.

use std::future::poll_fn;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::task::Poll;
use std::time::Duration;

/// The longest that ready tasks are stranded.
const INTERVAL: Duration = Duration::from_millis(50);

/// Runs a future while a thread wakes the executor now and then.
pub(super) async fn watched<T>(future: impl Future<Output = T>) -> T {
    // The waker of a task that has ended still wakes its executor, and has nothing polled.
    let waker = glommio::spawn_local(poll_fn(|context| Poll::Ready(context.waker().clone()))).await;
    let (stop, stopped) = channel::<()>();
    let thread = std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
        while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            waker.wake_by_ref();
        }
        // Only the executor's own thread can free the task.
        waker
    });
    let thread = thread.inspect_err(|error| tracing::warn!("cannot start the executor's watchdog thread: {error}"));
    let output = future.await;
    drop(stop);
    drop(thread.map(std::thread::JoinHandle::join));
    output
}
