//! The pending reply to a request that was sent to a core. It is a future for any executor, and a thread can also block
//! on it.

use crate::delivery::blocking::{block_on, block_until};
use crate::node::shutdown::{record_await, record_blocking_wait};
use asyncband::oneshot;
use futures_timer::Delay;
use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The panic message for a second attempt to take the result.
const ALREADY_TAKEN: &str = "the result was already taken";

/// The result of a request that has already been sent.
///
/// Await it on any executor, or call [`wait`](Pending::wait) on a thread that may block. Dropping it cancels the
/// request only if the request was sent through [`GroupHandle::with_timeout`](crate::GroupHandle::with_timeout).
#[must_use = "the result reports whether the request succeeded"]
pub struct Pending<T> {
    state: State<T>,
    /// Produces the result if the core stops without replying.
    lost: fn() -> T,
}

enum State<T> {
    /// The result is already known, for example because the mailbox rejected the request.
    Ready(T),
    Sent(oneshot::Recv<T>),
    Timed(Box<Timed<T>>),
    Done,
}

/// A result that resolves at a deadline at the latest.
struct Timed<T> {
    reply: Pending<T>,
    deadline: Instant,
    timed_out: T,
    /// Created when the future is first polled before the reply has arrived.
    timer: Option<Delay>,
}

impl<T> Pending<T> {
    /// Wraps the reply channel of a request that was already sent. `lost` produces the result if no reply arrives.
    ///
    /// This constructor exists for `raftyard-beacon`, and is not part of the stable API.
    #[doc(hidden)]
    pub fn sent(receiver: oneshot::Receiver<T>, lost: fn() -> T) -> Pending<T> {
        Pending { state: State::Sent(receiver.into_future()), lost }
    }

    /// Wraps a result that is already available.
    ///
    /// This constructor exists for `raftyard-beacon` and `raftyard-cluster`, and is not part of the stable API.
    #[doc(hidden)]
    pub fn ready(result: T) -> Pending<T> {
        Pending { state: State::Ready(result), lost: || unreachable!("the result is known") }
    }

    /// Resolves to `timed_out` if no reply arrives within `timeout`.
    pub(crate) fn or_after(self, timeout: Duration, timed_out: T) -> Pending<T> {
        let lost = self.lost;
        let timed = Timed { reply: self, deadline: Instant::now() + timeout, timed_out, timer: None };
        Pending { state: State::Timed(Box::new(timed)), lost }
    }

    /// Blocks this thread until the result arrives. Do not call this on an async executor or on a core's thread.
    ///
    /// # Panics
    /// Panics if this future has already returned its result from `poll`.
    pub fn wait(self) -> T {
        record_blocking_wait();
        let received = match self.state {
            State::Ready(result) => return result,
            State::Timed(timed) => return timed.wait(),
            State::Sent(receiver) => block_on(receiver),
            State::Done => panic!("{ALREADY_TAKEN}"),
        };
        received.unwrap_or_else(|_| (self.lost)())
    }

    /// Blocks this thread like [`wait`](Pending::wait), but for at most `timeout`. A timeout does not cancel the
    /// request.
    ///
    /// # Errors
    /// If the timeout expires, returns this `Pending`, so that you can wait again or drop it.
    ///
    /// # Panics
    /// Panics if this future has already returned its result from `poll`.
    pub fn wait_timeout(self, timeout: Duration) -> Result<T, Pending<T>> {
        record_blocking_wait();
        let Pending { state, lost } = self;
        let received = match state {
            State::Ready(result) => return Ok(result),
            State::Timed(timed) if timed.remaining() <= timeout => return Ok(timed.wait()),
            State::Timed(mut timed) => match timed.reply.wait_timeout(timeout) {
                Ok(result) => Some(result),
                Err(reply) => {
                    timed.reply = reply;
                    return Err(Pending { state: State::Timed(timed), lost });
                }
            },
            State::Sent(mut receiver) => match block_until(&mut receiver, Instant::now().checked_add(timeout)) {
                None => return Err(Pending { state: State::Sent(receiver), lost }),
                Some(received) => received.ok(),
            },
            State::Done => panic!("{ALREADY_TAKEN}"),
        };
        Ok(received.unwrap_or_else(lost))
    }
}

impl<T> Timed<T> {
    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn wait(self) -> T {
        let remaining = self.remaining();
        self.reply.wait_timeout(remaining).unwrap_or(self.timed_out)
    }

    /// Returns to `state` unless the result is ready.
    #[inline(never)]
    fn poll(mut self: Box<Self>, state: &mut State<T>, context: &mut Context<'_>) -> Poll<T> {
        if let Poll::Ready(result) = Pin::new(&mut self.reply).poll(context) {
            return Poll::Ready(result);
        }

        let remaining = self.remaining();
        let timer = self.timer.get_or_insert_with(|| Delay::new(remaining));
        if Pin::new(timer).poll(context).is_ready() {
            return Poll::Ready(self.timed_out);
        }

        *state = State::Timed(self);
        Poll::Pending
    }
}

// No field is ever pinned, because the channel stores the reply on the heap.
impl<T> Unpin for Pending<T> {}

impl<T> Future for Pending<T> {
    type Output = T;

    /// # Panics
    /// Panics if it is polled again after it has returned the result.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        record_await();
        let this = self.get_mut();
        let mut receiver = match std::mem::replace(&mut this.state, State::Done) {
            State::Ready(result) => return Poll::Ready(result),
            State::Sent(receiver) => receiver,
            State::Timed(timed) => return timed.poll(&mut this.state, context),
            State::Done => panic!("polled after it was ready"),
        };
        match Pin::new(&mut receiver).poll(context) {
            Poll::Ready(received) => Poll::Ready(received.unwrap_or_else(|_| (this.lost)())),
            Poll::Pending => {
                this.state = State::Sent(receiver);
                Poll::Pending
            }
        }
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            State::Ready(_) => "ready",
            State::Sent(_) | State::Timed(_) => "sent",
            State::Done => "done",
        };
        f.debug_tuple("Pending").field(&state).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Waker;

    fn polled_request() -> (oneshot::Sender<Arc<()>>, Pending<Arc<()>>) {
        let (reply, receiver) = oneshot::channel();
        let mut pending = Pending::sent(receiver, Arc::default);

        assert!(Pin::new(&mut pending).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        (reply, pending)
    }

    /// If the receiver frees the channel too early, the reply leaks or the process crashes. The race needs two CPUs.
    #[test]
    fn a_request_can_be_dropped_while_its_reply_arrives() {
        let value = Arc::new(());

        for _ in 0..100 {
            let (replies, requests): (Vec<_>, Vec<_>) = (0..10_000).map(|_| polled_request()).unzip();
            let started = AtomicUsize::new(0);

            std::thread::scope(|scope| {
                let sender = scope.spawn(|| {
                    for reply in replies {
                        started.fetch_add(1, Ordering::Relaxed);
                        drop(reply.send(Arc::clone(&value)));
                    }
                });

                for (number, request) in requests.into_iter().enumerate() {
                    while started.load(Ordering::Relaxed) <= number && !sender.is_finished() {
                        std::hint::spin_loop();
                    }
                    drop(request);
                }
            });

            assert_eq!(Arc::strong_count(&value), 1, "every reply is dropped exactly once");
        }
    }
}
