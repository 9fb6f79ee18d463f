//! The queue through which the application receives calls from other nodes.

use super::Response;
use super::serving::Responder;
use crate::sync::lock;
use bytes::Bytes;
use raftyard_raft::{Instant, NodeId};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

/// The receiver of the calls that are sent to this node's application. Get it from `Node::calls`.
///
/// All clones share one queue, and each call goes to one of them. When the last clone is dropped, the node rejects the queued
/// calls and all later calls.
#[derive(Clone, Debug)]
pub struct Calls(Arc<Queue>);

/// A call from the application on another node, or on this node.
///
/// Reply to it from any thread, at any time. If you drop it instead, the caller gets
/// [`NoReply::Dropped`](super::NoReply::Dropped). Until then, the call counts against the limit for its sender.
#[derive(Debug)]
pub struct Call {
    data: Bytes,
    deadline: Instant,
    responder: Responder,
}

impl Calls {
    /// Returns the next call, or `None` once the node has stopped receiving and the queue is empty.
    ///
    /// The future works on any executor. It is cancel safe: dropping it does not lose a call.
    pub async fn next(&self) -> Option<Call> {
        let mut next = pin!(self.0.receiver.recv_async());
        poll_fn(|cx| {
            let polled = next.as_mut().poll(cx);
            // If another receiver took the call that woke this future, flume misses a call that arrives while it registers again.
            if polled.is_pending() && !self.0.receiver.is_empty() {
                cx.waker().wake_by_ref();
            }
            polled.map(Result::ok)
        })
        .await
    }

    /// Blocks this thread until the next call arrives. Returns `None` once the node has stopped receiving and the queue is empty.
    /// Do not call this on an async executor or on a core's thread.
    #[must_use]
    pub fn wait(&self) -> Option<Call> {
        self.0.receiver.recv().ok()
    }

    /// Like [`wait`](Calls::wait), but also returns `None` if no call arrives within `timeout`.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<Call> {
        self.0.receiver.recv_timeout(timeout).ok()
    }
}

impl Call {
    /// Returns the node that sent the call.
    #[must_use]
    pub const fn sender(&self) -> NodeId {
        self.responder.ticket.share.node
    }

    /// Returns the bytes that the caller passed.
    #[must_use]
    pub const fn data(&self) -> &Bytes {
        &self.data
    }

    /// When the caller gives up, on the clock of this node's cores. This is not part of the supported API.
    #[doc(hidden)]
    #[must_use]
    pub const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Sends the reply, which may have up to `entry_bytes_max` bytes. This never blocks. The reply is discarded if the
    /// caller has stopped waiting.
    pub fn reply(self, data: impl Into<Bytes>) {
        self.responder.respond(Response::Application(data.into()));
    }
}

/// The sending side of a node's queue of calls. It is closed while no [`Calls`] exists.
#[derive(Debug, Default)]
pub(crate) struct Inbox(Mutex<Option<(flume::Sender<Call>, Weak<Queue>)>>);

impl Inbox {
    pub(crate) fn open(&self) -> Calls {
        let mut open = self.locked();
        let queue = open.as_ref().and_then(|(_, queue)| queue.upgrade()).unwrap_or_else(|| {
            // The cores limit the calls that they serve, and thereby the length of this queue.
            let (sender, receiver) = flume::unbounded();
            let queue = Arc::new(Queue { receiver });
            *open = Some((sender, Arc::downgrade(&queue)));
            queue
        });
        Calls(queue)
    }

    /// Makes the receivers return `None` once they have taken the queued calls.
    pub(crate) fn close(&self) {
        let open = self.locked().take();
        drop(open);
    }

    pub(super) fn deliver(&self, data: Bytes, deadline: Instant, responder: Responder) {
        // The strong reference ensures that the queue's `drop` runs after the send, and so finds this call.
        let open = self.locked().as_ref().and_then(|(sender, queue)| Some((sender.clone(), queue.upgrade()?)));
        match open {
            Some((sender, _queue)) => drop(sender.send(Call { data, deadline, responder })),
            None => responder.respond(Response::NoReceiver),
        }
    }

    fn locked(&self) -> MutexGuard<'_, Option<(flume::Sender<Call>, Weak<Queue>)>> {
        lock(&self.0)
    }
}

#[derive(Debug)]
struct Queue {
    receiver: flume::Receiver<Call>,
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.receiver.drain().for_each(|call| call.responder.respond(Response::NoReceiver));
    }
}
