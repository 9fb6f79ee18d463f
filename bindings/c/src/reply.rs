//! Delivers the result of a request to a queue or to a thread that waits.

use crate::codes::Code;
use crate::error::{Error, Result, catch_panic, guard, required};
use crate::limits::Limits;
use crate::node::Node;
use crate::outcome::{Fields, Outcome};
use crate::queue::{Queue, Results};
use crate::sender::Sender;
use futures_lite::future::or;
use futures_util::{FutureExt, Stream, StreamExt};
use raftyard_node::service::block_on;
use std::future::poll_fn;
use std::ptr;

/// A reply cannot grow. With this token, and with neither `queue` nor `blocks`, its `result` points to its limits. Such a
/// reply is invalid in ABI version 1.
const LIMITS_TOKEN: u64 = u64::from_le_bytes(*b"ry-limit");

/// The last argument of every request, which selects how its result is delivered. Create it with `raftyard_wait`,
/// `raftyard_notify` or `raftyard_within`.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Reply {
    queue: *const Queue,
    token: u64,
    result: *mut *mut Fields,
    blocks: bool,
}

impl Reply {
    pub(crate) const fn within(limits: *const Limits) -> Reply {
        Reply { queue: ptr::null(), token: LIMITS_TOKEN, result: limits.cast_mut().cast(), blocks: false }
    }

    /// Runs the body of a request's entry point. `start` checks and copies the arguments.
    pub(crate) fn deliver<T: Into<Outcome>, E: Into<Error>, F>(
        self,
        node: Option<&Node>,
        start: impl FnOnce(&Sender<'_>) -> Result<F>,
    ) -> Code
    where
        F: Future<Output = std::result::Result<T, E>> + Send + 'static,
    {
        let convert = |result: std::result::Result<T, E>| result.map(T::into).map_err(E::into);
        self.deliver_results(node, |node| Ok(Results::of(start(node)?.map(convert).into_stream())))
    }

    /// Like `deliver`, for a request that has its own variant of `Results`.
    pub(crate) fn deliver_results(
        self,
        node: Option<&Node>,
        start: impl FnOnce(&Sender<'_>) -> Result<Results>,
    ) -> Code {
        if !self.has_receiver() {
            return self.deliver_within_limits(node, start);
        }

        let started = catch_panic(|| start(&Sender::new(required("node", node)?, None)));
        guard(|| self.send(node, started.unwrap_or_else(|error| Results::only(Err(error)))))
    }

    /// Like `deliver`, for a result that is known at once.
    pub(crate) fn deliver_now<T: Into<Outcome>>(
        self,
        node: Option<&Node>,
        get: impl FnOnce(&Node) -> Result<T>,
    ) -> Code {
        self.deliver(node, |node| Ok(std::future::ready(get(node).map(T::into))))
    }

    /// Whether the request's function waits for the result.
    pub(crate) fn is_blocking(&self) -> bool {
        let receiver = if self.has_receiver() { Ok(self) } else { self.limits().map(|limits| &limits.reply) };
        receiver.is_ok_and(|reply| reply.blocks)
    }

    const fn has_receiver(&self) -> bool {
        self.blocks || !self.queue.is_null()
    }

    /// Returns the limits of a reply that has no receiver.
    fn limits(&self) -> Result<&Limits> {
        if self.token != LIMITS_TOKEN {
            return required("the queue of reply", None);
        }

        // SAFETY: the caller has passed null or live limits to `raftyard_within`.
        required("limits", unsafe { self.result.cast::<Limits>().as_ref() })
    }

    #[inline(never)]
    fn deliver_within_limits(self, node: Option<&Node>, start: impl FnOnce(&Sender<'_>) -> Result<Results>) -> Code {
        guard(|| {
            let limits = self.limits()?;
            if !limits.reply.has_receiver() {
                return Err(Error::argument("limits->reply must be raftyard_wait, or raftyard_notify with a queue"));
            }

            let started = catch_panic(|| limits.send(required("node", node)?, start));
            limits.reply.send(node, started.unwrap_or_else(|error| Results::only(Err(error))))
        })
    }

    fn send(self, node: Option<&Node>, mut results: Results) -> Result<()> {
        // SAFETY: the caller of the entry point passes null or a live queue.
        if let Some(queue) = unsafe { self.queue.as_ref() } {
            queue.start(node.map_or(0, |node| ptr::from_ref(node).addr()), self.token, results);
            return Ok(());
        }
        let result = poll_fn(|context| results.poll_next(context));
        let wait = || match node.filter(|node| node.is_cluster) {
            // A cluster's request keeps the store open, and may retry for a long time after the shutdown.
            Some(node) => block_on(or(result, node.stopped().map(Err))),
            None => block_on(result),
        };
        let (outcome, returned) = match catch_panic(wait) {
            Ok(outcome) => (outcome, Ok(())),
            Err(error) => (Outcome::from(&error), Err(error)),
        };
        if !self.result.is_null() {
            // SAFETY: the caller of the entry point passes null or the address of a variable.
            unsafe { self.result.write(Box::into_raw(Box::new(outcome)).cast()) };
        }
        returned
    }
}

/// Runs the body of a subscription's entry point.
pub(crate) fn subscribe<S>(queue: Option<&Queue>, token: u64, start: impl FnOnce() -> Result<S>) -> Code
where
    S: Stream<Item = Outcome> + Send + 'static,
{
    guard(|| {
        let queue = required("queue", queue)?;
        queue.start(0, token, Results::of(start()?.map(|item| Ok(item.with(|fields, _| fields.has_more = true)))));
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::RAFTYARD_PANICKED;

    #[test]
    fn a_panic_in_a_blocking_request_returns_a_code_and_a_message() {
        let reply = Reply { queue: ptr::null(), token: 0, result: ptr::null_mut(), blocks: true };
        let results = Results::of(async { panic!("an invariant is broken") }.into_stream());
        assert_eq!(guard(|| reply.send(None, results)), RAFTYARD_PANICKED);
        // SAFETY: the text is valid until the next failure on this thread.
        let message = unsafe { std::ffi::CStr::from_ptr(crate::error::raftyard_last_error()) };
        assert_eq!(message, c"Raftyard has panicked, which is a bug: an invariant is broken");
    }
}
