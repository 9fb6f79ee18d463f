//! The shutdown of a node. A node that is dropped on a thread that must not block shuts down on a separate thread. The next
//! node of this process waits for that thread, because it may need the same directory, ports and engines.

use crate::node::handover::Handover;
use crate::service::Service;
use crate::startup::preflight::DataDirLock;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::cores::Cores;
use raftyard_runtime::driver::{CoreLost, CoreRunning, CoreStarting};
use raftyard_runtime::sync::lock;
use std::cell::Cell;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// A node that is shutting down. Dropping it waits for the cores.
pub(crate) struct StoppingNode {
    /// While this is set, the cores have not been asked to stop.
    pub(crate) handover: Option<Handover>,
    pub(crate) cores: Vec<CoreRunning>,
    pub(crate) router: Arc<Cores>,
    pub(crate) service: Option<Box<dyn Service>>,
    /// Held until every core has stopped, so that no other node opens an engine that is still in use.
    pub(crate) _lock: Option<DataDirLock>,
    /// Maximum time to wait, if the node has engines.
    pub(crate) timeout: Option<Duration>,
}

impl StoppingNode {
    /// Asks all cores to stop before waiting for any core, so that they shut down in parallel.
    pub(crate) fn request_stop(&mut self) {
        self.service.iter_mut().for_each(|service| service.stop());
        self.cores.iter().for_each(CoreRunning::shut_down);
    }

    /// Blocks until the node has stopped and its directory is free, or until the timeout expires.
    pub(crate) fn wait(mut self) -> Result<(), CoreLost> {
        if let Some(handover) = self.handover.take() {
            handover.wait();
            self.request_stop();
        }

        let current = Arc::new(AtomicU16::new(0));
        let Some(timeout) = self.timeout else { return self.join(&current) };
        let ((sender, receiver), router, shared) = (mpsc::channel(), Arc::clone(&self.router), Arc::clone(&current));
        spawn(move || {
            let result = self.join(&shared);
            drop(self);
            drop(sender.send(result));
        });
        receiver.recv_timeout(timeout).unwrap_or_else(|error| {
            router.end();
            if error == RecvTimeoutError::Disconnected {
                return Err(CoreLost::ThreadPanicked);
            }

            let core = CoreId(current.load(Ordering::Relaxed));
            Err(CoreLost::EngineTimedOut { core, timeout })
        })
    }

    /// Waits on a new thread. If no thread can be started, the calling thread waits.
    pub(crate) fn wait_in_background(
        self,
        on_stopped: impl FnOnce(Result<(), CoreLost>) + Send + 'static,
    ) -> Option<JoinHandle<()>> {
        spawn(move || on_stopped(self.wait()))
    }

    /// Waits for the cores in order, and stores the number of the core that it is waiting for in `current`. Then closes
    /// the service.
    fn join(&mut self, current: &AtomicU16) -> Result<(), CoreLost> {
        let mut result = Ok(());
        for (number, core) in (0..).zip(self.cores.drain(..)) {
            current.store(number, Ordering::Relaxed);
            result = result.and(core.join());
        }
        self.service.take().into_iter().for_each(Service::close);
        result
    }
}

impl Drop for StoppingNode {
    fn drop(&mut self) {
        drop(self.join(&AtomicU16::new(0)));
        self.router.end();
    }
}

/// Stops the cores of a node that could not start, and then unlocks its directory. If an engine hangs, this happens in the
/// background.
pub(crate) fn abandon(cores: Vec<CoreStarting>, lock: DataDirLock) {
    let stalled = cores.iter().any(CoreStarting::is_stalled);
    let abandon = move || {
        cores.into_iter().for_each(CoreStarting::abandon);
        drop(lock);
    };
    if stalled { drop(spawn(abandon)) } else { abandon() }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Option<JoinHandle<()>> {
    spawn_or_run(thread::Builder::new().name("raftyard-end".to_owned()), work)
}

/// Runs `work` on a new thread, or on this thread if no thread can be started. Dropping `work` would block just as long, and the
/// caller would mistake the missing result for a panic.
fn spawn_or_run(thread: thread::Builder, work: impl FnOnce() + Send + 'static) -> Option<JoinHandle<()>> {
    let work = Arc::new(Mutex::new(Some(work)));
    let run = move || {
        let work = lock(&work).take();
        work.into_iter().for_each(|work| work());
    };
    thread.spawn(run.clone()).map_err(|_| run()).ok()
}

thread_local! {
    /// Whether this thread last waited for a reply by awaiting a future, rather than by blocking.
    static AWAITS: Cell<bool> = const { Cell::new(false) };
}

static BACKGROUND_SHUTDOWNS: Mutex<Vec<JoinHandle<()>>> = Mutex::new(Vec::new());

/// Records that this thread awaits a reply.
#[inline]
pub(crate) fn record_await() {
    AWAITS.set(true);
}

/// Records that this thread blocks on a reply.
#[inline]
pub(crate) fn record_blocking_wait() {
    AWAITS.set(false);
}

/// Whether this thread appears to belong to an async executor. Rust has no API for that, so this is a heuristic based
/// on how the thread last waited and on its name. A node's own threads also count, because blocking would make them
/// wait for themselves.
pub(crate) fn must_not_block() -> bool {
    AWAITS.get()
        || thread::current().name().is_some_and(|name| name.starts_with("tokio-") || name.starts_with("raftyard-"))
}

/// Registers the thread on which a dropped node shuts down.
pub(crate) fn register_background_shutdown(thread: JoinHandle<()>) {
    let mut threads = lock(&BACKGROUND_SHUTDOWNS);
    threads.retain(|earlier| !earlier.is_finished());
    threads.push(thread);
}

/// Blocks until all previously dropped nodes have stopped.
pub(crate) fn wait_for_background_shutdowns() {
    // A caller that finds the list empty must not continue while another caller still waits for the threads that it
    // took from the list.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = lock(&ONE_AT_A_TIME);
    let threads = std::mem::take(&mut *lock(&BACKGROUND_SHUTDOWNS));
    threads.into_iter().for_each(|thread| drop(thread.join()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shutdown_reports_its_result_if_no_thread_can_be_started() {
        let (sender, receiver) = mpsc::channel();
        let too_large = thread::Builder::new().stack_size(1 << 60);
        assert!(spawn_or_run(too_large, move || sender.send(()).expect("the test is listening")).is_none());
        assert_eq!(receiver.try_recv(), Ok(()));
    }
}
