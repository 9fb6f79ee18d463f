//! Requests from tasks to the core that they run on. These requests bypass the mailbox, so they need no atomic
//! operation and no system call. They are also accepted while other threads keep the mailbox full. Their queue has the
//! same limits as the mailbox, but is counted separately.

use super::tasks::wake_here;
use crate::mailbox::{Mailbox, SendError, may_be_held};
use crate::request::Request;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ptr;

thread_local! {
    /// The mailbox of this thread's core, while the core runs tasks. The pointer is only compared, never dereferenced.
    static OWNER: Cell<*const Mailbox> = const { Cell::new(ptr::null()) };
    static QUEUE: RefCell<Queue> = const { RefCell::new(Queue { requests: VecDeque::new(), bytes: 0, others: 0 }) };
}

#[derive(Default)]
struct Queue {
    requests: VecDeque<Request>,
    /// The total size of the requests, in bytes.
    bytes: usize,
    /// The number of requests that are not proposals.
    others: usize,
}

impl Queue {
    fn has_input(&self, mailbox: &Mailbox, holds: bool) -> bool {
        if holds {
            self.others > 0 || mailbox.exceeds_hold(self.requests.len(), self.bytes)
        } else {
            !self.requests.is_empty()
        }
    }
}

/// Redirects this thread's future requests for `mailbox` to the local queue.
pub(super) fn open(mailbox: &Mailbox) {
    OWNER.set(mailbox);
}

/// Drops the queued requests, which notifies their callers that the core has stopped.
pub(super) fn close() {
    OWNER.set(ptr::null());
    drop(QUEUE.take());
}

/// Whether this is the mailbox of the core that the caller runs on.
#[inline]
pub(crate) fn is_own(mailbox: &Mailbox) -> bool {
    ptr::eq(OWNER.get(), mailbox)
}

pub(crate) fn send(mailbox: &Mailbox, request: Request) -> Result<(), SendError> {
    let wakes = QUEUE.with_borrow_mut(|queue| {
        if let Some(limit) = mailbox.exceeded_limit(&request, queue.requests.len(), queue.bytes) {
            return Err(SendError::Full(request, mailbox.overload(limit)));
        }
        queue.bytes += request.bytes();
        queue.others += usize::from(!may_be_held(&request));
        queue.requests.push_back(request);
        Ok(queue.has_input(mailbox, mailbox.is_holding()))
    })?;
    if wakes {
        wake_here();
    }
    Ok(())
}

/// Moves up to `count_max` requests to `requests`.
pub(super) fn receive(requests: &mut VecDeque<Request>, count_max: usize) {
    QUEUE.with_borrow_mut(|queue| {
        if queue.requests.is_empty() {
            return;
        }
        for request in queue.requests.drain(..count_max.min(queue.requests.len())) {
            queue.bytes -= request.bytes();
            queue.others -= usize::from(!may_be_held(&request));
            requests.push_back(request);
        }
    });
}

/// Whether a request is waiting. If the core `holds` proposals, they count only if there are too many to hold.
pub(super) fn has_input(mailbox: &Mailbox, holds: bool) -> bool {
    QUEUE.with_borrow(|queue| queue.has_input(mailbox, holds))
}

#[cfg(test)]
mod tests {
    use super::*;
    use asyncband::oneshot;
    use raftyard_raft::GroupId;

    #[test]
    fn proposals_of_tasks_are_held_until_another_request_arrives() {
        let (mailbox, group, mut requests) = (Mailbox::new(64, usize::MAX, || {}), GroupId(1), VecDeque::new());
        let propose = || send(&mailbox, Request::Propose { group, data: "x".into(), reply: oneshot::channel().0 });
        propose().expect("there is free space");
        assert!(!has_input(&mailbox, true) && has_input(&mailbox, false));

        send(&mailbox, Request::Status { group, reply: oneshot::channel().0 }).expect("there is free space");
        assert!(has_input(&mailbox, true));
        receive(&mut requests, 8);
        assert!(matches!(requests.make_contiguous(), [Request::Propose { .. }, Request::Status { .. }]));
        propose().expect("there is free space");
        assert!(!has_input(&mailbox, true));
    }
}
