//! Blocks a thread on a future.
//!
//! Programs send requests from exit handlers and destructors, which can run after the thread's local variables are
//! destroyed. This module must therefore use neither such a variable nor `std::thread::current`.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

/// Blocks this thread until the future resolves.
pub fn block_on<F: Future>(future: F) -> F::Output {
    block_until(&mut pin!(future), None).expect("there is no deadline")
}

/// Like [`block_on`], but returns `None` if the deadline passes first.
pub fn block_until<F: Future + Unpin>(future: &mut F, deadline: Option<Instant>) -> Option<F::Output> {
    let (parker, unparker) = parking::pair();
    let waker = Waker::from(unparker);
    let mut context = Context::from_waker(&waker);

    loop {
        if let Poll::Ready(output) = Pin::new(&mut *future).poll(&mut context) {
            return Some(output);
        }

        match deadline {
            Some(deadline) if deadline <= Instant::now() => return None,
            Some(deadline) => _ = parker.park_deadline(deadline),
            None => parker.park(),
        }
    }
}
