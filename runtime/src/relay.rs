//! Passes the reply to a request to a function. The function is the waker of the reply channel, so it runs on the thread that sends
//! or drops the reply, and needs no task. It must not block.

use crate::request::Reply;
use crate::sync::lock;
use asyncband::oneshot;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

/// Returns a reply channel. `receive` gets the reply, or `None` if the channel is dropped.
pub(crate) fn on_reply<T: Send + 'static>(receive: impl FnOnce(Option<T>) + Send + 'static) -> Reply<T> {
    let (reply, receiver) = oneshot::channel();
    // The first poll registers the waker, which keeps the relay alive until the reply is sent or dropped.
    Arc::new(Relay(Mutex::new(Some((receiver.into_future(), receive))))).wake();
    reply
}

struct Relay<T, F>(Mutex<Option<(oneshot::Recv<T>, F)>>);

impl<T: Send + 'static, F: FnOnce(Option<T>) + Send + 'static> Wake for Relay<T, F> {
    fn wake(self: Arc<Self>) {
        let waker = Waker::from(Arc::clone(&self));
        let mut waiting = lock(&self.0);
        let Some((receiver, _)) = waiting.as_mut() else { return };
        let Poll::Ready(result) = Pin::new(receiver).poll(&mut Context::from_waker(&waker)) else { return };
        if let Some((_, receive)) = waiting.take() {
            receive(result.ok());
        }
    }
}
