//! The pending reply to a request that was sent to a core. It is a future for any executor, and a thread can also block
//! on it.

use crate::shutdown::note_awaits;
use oneshot::RecvTimeoutError;
use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The panic message for a second attempt to take the result.
const TAKEN: &str = "the answer was taken already";

/// The result of a request that has already been sent.
///
/// Await it on any executor, or call [`wait`](Pending::wait) on a thread that may block. Dropping it does not cancel
/// the request.
#[must_use = "the result reports whether the request succeeded"]
pub struct Pending<T> {
    state: State<T>,
    /// Produces the result if the core stops without replying.
    lost: fn() -> T,
}

enum State<T> {
    /// The mailbox rejected the request.
    Refused(T),
    /// The request was sent and the future has not been polled yet, so `wait` can still block on the channel.
    Sent(oneshot::Receiver<T>),
    Polled(oneshot::AsyncReceiver<T>),
    Done,
}

impl<T> Pending<T> {
    /// Wraps the reply channel of a request that was already sent. `lost` produces the result if no reply arrives.
    ///
    /// This constructor exists for `raftyard-beacon`, and is not part of the stable API.
    #[doc(hidden)]
    pub fn sent(answer: oneshot::Receiver<T>, lost: fn() -> T) -> Pending<T> {
        Pending { state: State::Sent(answer), lost }
    }

    /// Wraps a result that is already available.
    ///
    /// This constructor exists for `raftyard-beacon`, and is not part of the stable API.
    #[doc(hidden)]
    pub fn ready(answer: T) -> Pending<T> {
        Pending { state: State::Refused(answer), lost: || unreachable!("the result is known") }
    }

    /// Blocks this thread until the result arrives. Do not call this on an async executor or on a core's thread.
    ///
    /// # Panics
    /// Panics if this future has already returned its result from `poll`.
    pub fn wait(self) -> T {
        note_awaits(false);
        let received = match self.state {
            State::Refused(answer) => return answer,
            State::Sent(answer) => answer.recv(),
            State::Polled(mut answer) => block_on_polled(&mut answer, None).expect("there is no deadline"),
            State::Done => panic!("{TAKEN}"),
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
        note_awaits(false);
        let Pending { state, lost } = self;
        let received = match state {
            State::Refused(answer) => return Ok(answer),
            State::Sent(answer) => match answer.recv_timeout(timeout) {
                Err(RecvTimeoutError::Timeout) => return Err(Pending { state: State::Sent(answer), lost }),
                received => received.ok(),
            },
            State::Polled(mut answer) => match block_on_polled(&mut answer, Instant::now().checked_add(timeout)) {
                None => return Err(Pending { state: State::Polled(answer), lost }),
                Some(received) => received.ok(),
            },
            State::Done => panic!("{TAKEN}"),
        };
        Ok(received.unwrap_or_else(lost))
    }
}

/// Polls a future to completion with a waker that unparks this thread. This is needed because a channel that was polled
/// has registered a waker, and no longer supports a blocking receive. Returns `None` if the deadline passes first.
pub(crate) fn block_on_polled<F: Future + Unpin>(answer: &mut F, until: Option<Instant>) -> Option<F::Output> {
    struct Unpark(std::thread::Thread);
    impl std::task::Wake for Unpark {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = std::sync::Arc::new(Unpark(std::thread::current())).into();
    let mut context = Context::from_waker(&waker);
    loop {
        if let Poll::Ready(received) = Pin::new(&mut *answer).poll(&mut context) {
            return Some(received);
        }
        match until.map(|until| until.saturating_duration_since(Instant::now())) {
            Some(Duration::ZERO) => return None,
            Some(left) => std::thread::park_timeout(left),
            None => std::thread::park(),
        }
    }
}

// No field is ever pinned, because the channel stores the reply on the heap.
impl<T> Unpin for Pending<T> {}

impl<T> Future for Pending<T> {
    type Output = T;

    /// # Panics
    /// Panics if it is polled again after it has returned the result.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        note_awaits(true);
        let this = self.get_mut();
        let mut answer = match std::mem::replace(&mut this.state, State::Done) {
            State::Refused(answer) => return Poll::Ready(answer),
            State::Sent(answer) => answer.into_future(),
            State::Polled(answer) => answer,
            State::Done => panic!("polled after it was ready"),
        };
        match Pin::new(&mut answer).poll(context) {
            Poll::Ready(received) => Poll::Ready(received.unwrap_or_else(|_| (this.lost)())),
            Poll::Pending => {
                this.state = State::Polled(answer);
                Poll::Pending
            }
        }
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            State::Refused(_) => "refused",
            State::Sent(_) | State::Polled(_) => "sent",
            State::Done => "done",
        };
        f.debug_tuple("Pending").field(&state).finish()
    }
}
