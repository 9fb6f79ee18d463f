//! Requests of tasks to the core that they run on. They don't pass its mailbox: no atomic operation, no system call, and a
//! mailbox that other threads keep full refuses none of them. Their queue has the mailbox's limits for itself.

use super::tasks::wake_here;
use crate::mail::{Limit, Mail};
use crate::mailbox::{Mailbox, SendError};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ptr;

thread_local! {
    /// The mailbox of this thread's core, while that has tasks. Only compared.
    static OWNER: Cell<*const Mailbox> = const { Cell::new(ptr::null()) };
    /// The requests, and the sum of their bytes.
    static QUEUE: RefCell<(VecDeque<Mail>, usize)> = const { RefCell::new((VecDeque::new(), 0)) };
}

/// From now on this thread's requests to that mailbox come here.
pub(super) fn open(mailbox: &Mailbox) {
    OWNER.set(mailbox);
}

/// Drops the requests that wait, which tells their callers that the core has ended.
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
