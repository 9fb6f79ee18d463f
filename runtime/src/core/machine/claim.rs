//! Decides whether a query that waits in a job still runs.

use crate::request::{ReadAnswer, ReadError, Reply};
use crate::sync::lock;
use raftyard_storage::prefetch::prefetch;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

pub(in crate::core) type ReadReply = Reply<Result<ReadAnswer, ReadError>>;

/// Identifies a submitted read, and holds its reply channel. The read's job takes the claim to start the read, or the
/// core takes it to cancel the read.
#[derive(Clone, Default)]
pub(in crate::core) struct Claim(Arc<State>);

#[derive(Default)]
struct State {
    is_taken: AtomicBool,
    /// The job or the core takes this to respond, whichever is first.
    reply: Mutex<Option<ReadReply>>,
}

impl Claim {
    pub(in crate::core) fn with_reply(reply: ReadReply) -> Claim {
        Claim(Arc::new(State { is_taken: AtomicBool::new(false), reply: Mutex::new(Some(reply)) }))
    }

    /// Turns this into the claim of a new read, and keeps the allocation if the earlier read has ended.
    pub(in crate::core) fn renew(&mut self, reply: ReadReply) {
        match Arc::get_mut(&mut self.0) {
            Some(state) => *state = State { is_taken: AtomicBool::new(false), reply: Mutex::new(Some(reply)) },
            None => *self = Claim::with_reply(reply),
        }
    }

    #[inline]
    pub(in crate::core) fn prefetch(&self) {
        prefetch(&*self.0);
    }

    /// Takes the claim for the job. Returns false if the job must skip the read.
    pub(in crate::core) fn start(&self) -> bool {
        let has_left = lock(&self.0.reply).as_ref().is_none_or(ReadReply::is_disconnected);
        !has_left && self.take()
    }

    /// Returns false if the claim was already taken.
    pub(in crate::core) fn take(&self) -> bool {
        !self.0.is_taken.swap(true, Ordering::Relaxed)
    }

    pub(in crate::core) fn take_reply(&self) -> Option<ReadReply> {
        lock(&self.0.reply).take()
    }

    /// For the claim of a finished job: whether the core has dropped its copy, because the read has expired or failed.
    pub(in crate::core) fn is_abandoned(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    pub(in crate::core) fn is(&self, other: &Claim) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
