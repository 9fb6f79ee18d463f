//! Cancels requests by dropping their futures on the thread that cancels, whether or not their queue is being polled.

use crate::codes::{Code, RAFTYARD_INTERRUPTED};
use crate::error::{Error, Result, guard, required};
use crate::lock;
use crate::outcome::Outcome;
use crate::queue::Results;
use crate::values::{free, give};
use futures_util::Stream;
use futures_util::task::AtomicWaker;
use slab::Slab;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

/// Cancels the requests that were sent with it in their `raftyard_limits`. It can serve any number of requests and
/// nodes, and any thread can use it.
#[derive(Default)]
pub struct Canceller(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    is_cancelled: bool,
    requests: Slab<Arc<InFlight>>,
}

#[derive(Default)]
struct InFlight {
    /// Locked while the request is sent or polled, and `None` after the cancellation.
    results: Mutex<Option<Results>>,
    waker: AtomicWaker,
}

/// A request's entry in the registry. It yields the request's result.
struct Registration {
    registry: Arc<Mutex<Registry>>,
    key: usize,
    request: Arc<InFlight>,
}

/// Creates a canceller.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_canceller_new(canceller: Option<&mut MaybeUninit<*mut Canceller>>) -> Code {
    guard(|| give("canceller", canceller, || Ok(Canceller::default())))
}

/// Cancels the canceller's requests. When this call returns, their node no longer sends, retries or appends them. A
/// command that is already in a log, or was forwarded to another node, may still be applied.
///
/// Each request still gets exactly one result. Unless it was delivered, that is `RAFTYARD_INTERRUPTED` with
/// `is_outcome_unknown`. Later requests with this canceller fail with the same code, and have no effect.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_canceller_cancel(canceller: Option<&Canceller>) -> Code {
    guard(|| required("canceller", canceller).map(Canceller::cancel))
}

/// Frees the handle. Its requests in flight continue.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_canceller_free(canceller: Option<Box<Canceller>>) {
    free(canceller);
}

impl Canceller {
    /// Sends a request, unless the canceller has been used. A concurrent cancellation waits for `send`.
    pub(crate) fn send(&self, send: impl FnOnce() -> Result<Results>) -> Result<Results> {
        let request = Arc::new(InFlight::default());
        let mut results = lock(&request.results);

        let registration = self.register(&request)?;
        *results = Some(send()?);

        Ok(Results::of(registration))
    }

    fn register(&self, request: &Arc<InFlight>) -> Result<Registration> {
        let mut registry = lock(&self.0);
        if registry.is_cancelled {
            return Err(Error::new(RAFTYARD_INTERRUPTED, "the request was cancelled before it was sent"));
        }

        let key = registry.requests.insert(Arc::clone(request));
        Ok(Registration { registry: Arc::clone(&self.0), key, request: Arc::clone(request) })
    }

    fn cancel(&self) {
        // The requests stay registered, so that a concurrent cancellation also waits for them.
        let requests = {
            let mut registry = lock(&self.0);
            registry.is_cancelled = true;
            registry.requests.clone()
        };

        for (_, request) in requests {
            *lock(&request.results) = None;
            request.waker.wake();
        }
    }
}

impl Stream for Registration {
    type Item = Result<Outcome>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.request.waker.register(context.waker());

        let result = match &mut *lock(&self.request.results) {
            Some(results) => results.poll_next(context),
            None => Poll::Ready(Err(Error::new(RAFTYARD_INTERRUPTED, "the request was cancelled").unknown_if(true))),
        };
        result.map(Some)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.registry).requests.remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancellation_drops_a_request_that_is_not_being_polled() {
        let canceller = Canceller::default();
        let (sender, receiver) = flume::unbounded();
        let _results = canceller.send(|| Ok(Results::of(receiver.into_stream()))).unwrap();

        canceller.cancel();

        assert!(sender.is_disconnected());
        assert!(canceller.send(|| unreachable!("a later request is not sent")).is_err());
    }

    #[test]
    fn a_canceller_keeps_no_finished_request() {
        let canceller = Canceller::default();

        drop(canceller.send(|| Ok(Results::only(Ok(Outcome::default())))));
        drop(canceller.send(|| Err(Error::stopped())));

        assert!(lock(&canceller.0).requests.is_empty());
    }
}
