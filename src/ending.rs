//! The end of a node. One that is dropped on a thread that must not block ends on a thread of its own, and the next node of this
//! process waits for that: it may want the same directory, ports and engines.

use crate::preflight::DataDirLock;
use raftyard_runtime::cores::Cores;
use raftyard_runtime::driver::{CoreLost, CoreRunning};
use std::cell::Cell;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

/// A node whose cores were asked to end. Dropping it waits for them.
pub(crate) struct Ending {
    pub(crate) cores: Vec<CoreRunning>,
    pub(crate) all: Arc<Cores>,
    /// Held until every core has ended.
    pub(crate) _lock: Option<DataDirLock>,
}

impl Ending {
    /// Blocks until the node has ended, and its directory is free.
    pub(crate) fn wait(mut self) -> Result<(), CoreLost> {
        self.join()
    }

    /// Waits on a new thread. If the system has none left, this one waits, and `then` is dropped.
    pub(crate) fn in_background(
        self,
        then: impl FnOnce(Result<(), CoreLost>) + Send + 'static,
    ) -> Option<JoinHandle<()>> {
        thread::Builder::new().name("raftyard-end".to_owned()).spawn(move || then(self.wait())).ok()
    }

    fn join(&mut self) -> Result<(), CoreLost> {
        let ended: Vec<_> = self.cores.drain(..).map(CoreRunning::join).collect();
        ended.into_iter().collect()
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        drop(self.join());
        self.all.events().end();
    }
}

thread_local! {
    /// Whether the last answer that this thread waited for was awaited as a future.
    static AWAITS: Cell<bool> = const { Cell::new(false) };
}

static ENDING: Mutex<Vec<JoinHandle<()>>> = Mutex::new(Vec::new());

/// Notes how this thread waits for an answer.
#[inline]
pub(crate) fn note_awaits(awaits: bool) {
    AWAITS.set(awaits);
}

/// Whether this thread seems to be an executor's. Rust has no way to ask that, so it goes by what the thread did and by its name.
/// A node's own threads count, because they would wait for themselves.
pub(crate) fn must_not_block() -> bool {
    AWAITS.get()
        || thread::current().name().is_some_and(|name| name.starts_with("tokio-") || name.starts_with("raftyard-"))
}

/// Notes the thread on which a dropped node ends.
pub(crate) fn add_dropped(ending: JoinHandle<()>) {
    let mut all = ENDING.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|thread| !thread.is_finished());
    all.push(ending);
}

/// Blocks until the nodes that were dropped before have ended.
pub(crate) fn wait_for_dropped() {
    // Who finds the list empty must not go on while another one waits for what was on it.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let all = std::mem::take(&mut *ENDING.lock().unwrap_or_else(PoisonError::into_inner));
    all.into_iter().for_each(|thread| drop(thread.join()));
}
