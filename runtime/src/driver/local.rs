//! Requests from tasks to the core that they run on. These requests bypass the mailbox, so they need no atomic
//! operation and no system call. They are also accepted while other threads keep the mailbox full. Their queue has the
//! same limits as the mailbox, but is counted separately.

use super::tasks::wake_here;
use crate::mail::{Limit, Mail};
use crate::mailbox::{Mailbox, SendError};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ptr;

thread_local! {
    /// The mailbox of this thread's core, while the core runs tasks. The pointer is only compared, never dereferenced.
    static OWNER: Cell<*const Mailbox> = const { Cell::new(ptr::null()) };
    /// The queued requests and their total size in bytes.
    static QUEUE: RefCell<(VecDeque<Mail>, usize)> = const { RefCell::new((VecDeque::new(), 0)) };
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

pub(crate) fn send(mailbox: &Mailbox, mail: Mail) -> Result<(), SendError> {
    QUEUE.with_borrow_mut(|(mails, bytes)| {
        if mails.len() >= mailbox.capacity() {
            return Err(SendError::Full(mail, mailbox.overload(Limit::Mailbox)));
        }
        if !mailbox.has_room(*bytes, mail.bytes()) {
            return Err(SendError::Full(mail, mailbox.overload(Limit::MailboxBytes)));
        }
        *bytes += mail.bytes();
        mails.push_back(mail);
        Ok(())
    })?;
    wake_here();
    Ok(())
}

pub(super) fn receive() -> Option<Mail> {
    QUEUE.with_borrow_mut(|(mails, bytes)| mails.pop_front().inspect(|mail| *bytes -= mail.bytes()))
}

pub(super) fn is_empty() -> bool {
    QUEUE.with_borrow(|(mails, _)| mails.is_empty())
}
