//! Decides whether a query that waits in a job still runs.

use crate::request::{ReadAnswer, ReadError, Reply};
use crate::sync::lock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

pub(in crate::core) type ReadReply = Reply<Result<ReadAnswer, ReadError>>;

/// Identifies a submitted read. Its job takes the claim to start the read, or the core takes it to cancel the read.
#[derive(Clone, Default)]
pub(in crate::core) struct Claim(Arc<State>);

#[derive(Default)]
struct State {
    is_taken: AtomicBool,
    /// Only the core sends the reply.
    reply: Option<Mutex<Option<ReadReply>>>,
}

impl Claim {
    /// Returns a claim that holds the read's reply channel, so that the job can see whether the caller has left.
    pub(in crate::core) fn with_reply(reply: ReadReply) -> Claim {
        Claim(Arc::new(State { is_taken: AtomicBool::new(false), reply: Some(Mutex::new(Some(reply))) }))
    }

    /// Turns this into the claim of a new read, and keeps the allocation if the earlier read has ended.
    pub(in crate::core) fn renew(&mut self, reply: Option<ReadReply>) {
        let new = State { is_taken: AtomicBool::new(false), reply: reply.map(|reply| Mutex::new(Some(reply))) };

        match Arc::get_mut(&mut self.0) {
            Some(state) => *state = new,
            None => self.0 = Arc::new(new),
        }
    }

    /// Takes the claim for the job. Returns false if the job must skip the read.
    pub(in crate::core) fn start(&self) -> bool {
        let has_left = self.reply().is_some_and(|reply| reply.as_ref().is_none_or(ReadReply::is_disconnected));
        !has_left && self.take()
    }

    /// Returns false if the claim was already taken.
    pub(in crate::core) fn take(&self) -> bool {
        !self.0.is_taken.swap(true, Ordering::Relaxed)
    }

    pub(in crate::core) fn take_reply(&self) -> Option<ReadReply> {
        self.reply()?.take()
    }

    /// Whether the claim has held a reply channel, and the core has taken it.
    pub(in crate::core) fn has_replied(&self) -> bool {
        self.reply().is_some_and(|reply| reply.is_none())
    }

    pub(in crate::core) fn is(&self, other: &Claim) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    fn reply(&self) -> Option<MutexGuard<'_, Option<ReadReply>>> {
        Some(lock(self.0.reply.as_ref()?))
    }
}
