//! Runs the fsyncs of the store one at a time, and lets the callers that wait for the same fsync share it.

use crate::lock::lock;
use std::io;
use std::sync::{Condvar, Mutex, PoisonError};

#[derive(Default)]
pub(super) struct Syncs {
    /// It is not locked during an fsync, or a caller whose fsync has ended could wait for any number of later ones.
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Default)]
struct State {
    started: u64,
    succeeded: u64,
    /// The error of an fsync that has failed. No later fsync could be trusted.
    failure: Option<String>,
}

/// Ends an fsync, even if the store panics.
struct Running<'a> {
    syncs: &'a Syncs,
    failure: Option<String>,
}

impl Syncs {
    /// Returns when an fsync that started after this call has ended. Calls `fsync` unless another caller runs that fsync.
    pub(super) fn run(&self, fsync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let needed = self.next_number();
        self.complete(needed, fsync)
    }

    pub(super) fn failure(&self) -> Option<String> {
        lock(&self.state).failure.clone()
    }

    fn next_number(&self) -> u64 {
        lock(&self.state).started + 1
    }

    fn complete(&self, needed: u64, fsync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let must_wait = |state: &mut State| state.failure.is_none() && state.succeeded < needed.min(state.started);
        let mut state = self.ended.wait_while(lock(&self.state), must_wait).unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = &state.failure {
            return Err(io::Error::other(format!("an fsync of the store has failed, so restart the node: {error}")));
        } else if state.succeeded >= needed {
            return Ok(());
        }
        state.started += 1;
        drop(state);
        let mut running = Running { syncs: self, failure: Some("the store panicked".to_owned()) };
        let result = fsync();
        running.failure = result.as_ref().err().map(io::Error::to_string);
        drop(running);
        result
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.syncs.state);
        state.succeeded += u64::from(self.failure.is_none());
        state.failure = self.failure.take();
        drop(state);
        self.syncs.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    #[test]
    fn a_caller_whose_fsync_has_ended_does_not_wait_for_a_later_fsync() {
        let (syncs, (sender, returned)) = (Syncs::default(), flume::bounded(1));
        let needed = syncs.next_number();
        syncs.run(|| Ok(())).unwrap();
        std::thread::scope(|scope| {
            let later = || {
                scope.spawn(|| sender.send(syncs.complete(needed, || panic!("the fsync is shared"))));
                returned.recv_timeout(Duration::from_secs(30)).map_err(io::Error::other)?
            };
            syncs.run(later).unwrap();
        });
    }

    #[test]
    fn an_fsync_in_progress_does_not_serve_a_new_caller() {
        let (syncs, has_synced) = (&Syncs::default(), AtomicBool::new(false));
        let second = || {
            has_synced.store(true, Ordering::Relaxed);
            Ok(())
        };
        std::thread::scope(|scope| {
            let first = || {
                let needed = syncs.next_number();
                scope.spawn(move || syncs.complete(needed, second).unwrap());
                Ok(())
            };
            syncs.run(first).unwrap();
        });
        assert!(has_synced.into_inner());
    }

    #[test]
    fn no_fsync_follows_a_failure_or_a_panic() {
        let (failed, panicked) = (Syncs::default(), Syncs::default());
        failed.run(|| Err(io::Error::other("no disk"))).unwrap_err();
        std::panic::catch_unwind(|| panicked.run(|| panic!("in the store"))).unwrap_err();
        for (syncs, cause) in [(failed, "no disk"), (panicked, "the store panicked")] {
            assert!(syncs.run(|| Ok(())).unwrap_err().to_string().ends_with(cause));
        }
    }
}
