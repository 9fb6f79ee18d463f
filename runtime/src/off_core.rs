//! Keeps the code of engines off a core's thread where the core cannot use a job.
//!
//! If a node has apply threads, each core has an *opening thread*. That thread opens the core's engines at startup. It also
//! drops any engine, snapshot or checksum that the core still owns when it stops. The core waits meanwhile, so a core that is
//! serving must use jobs instead.

use std::cell::RefCell;
use std::sync::mpsc;

type Work = Box<dyn FnOnce() + Send>;

thread_local! {
    /// Set only on a core's thread.
    static OPENING_THREAD: RefCell<Option<mpsc::Sender<Work>>> = const { RefCell::new(None) };
}

/// Runs `work`, which must not panic, on this thread's opening thread. Without an opening thread, it runs directly.
pub(crate) fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let Ok(Some(thread)) = OPENING_THREAD.try_with(|thread| thread.borrow().clone()) else { return work() };
    let (reply, result) = mpsc::sync_channel(1);
    drop(thread.send(Box::new(move || drop(reply.send(work())))));
    result.recv().expect("the opening thread outlives its core")
}

/// The opening thread of a core, if the core needs one.
#[cfg(feature = "driver")]
pub(crate) struct OpeningThread(Option<(mpsc::Sender<Work>, std::thread::JoinHandle<()>)>);

#[cfg(feature = "driver")]
impl OpeningThread {
    /// Starts the thread. It inherits the caller's CPUs, and so do the threads that engines start while they open.
    pub(crate) fn start(
        machines: &std::sync::Arc<dyn crate::group::StateMachineFactory>,
        core: u16,
    ) -> std::io::Result<OpeningThread> {
        let Some(thread) = machines.apply_threads().map_or(Ok(None), |threads| threads.opening_thread(core))? else {
            return Ok(OpeningThread(None));
        };
        let ((sender, queue), machines) = (mpsc::channel::<Work>(), std::sync::Arc::clone(machines));
        let thread = thread.spawn(move || {
            queue.into_iter().for_each(|work| work());
            // This reference outlives those of the core, so the core never drops the factory or the store.
            drop(machines);
        })?;
        Ok(OpeningThread(Some((sender, thread))))
    }

    /// Runs the main function of a core on the current thread, and then stops the opening thread.
    pub(crate) fn serve<T>(self, core: impl FnOnce() -> T) -> T {
        OPENING_THREAD.set(self.0.as_ref().map(|(sender, _)| sender.clone()));
        core()
    }
}

#[cfg(feature = "driver")]
impl Drop for OpeningThread {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop((sender, OPENING_THREAD.take()));
            drop(thread.join());
        }
    }
}
