//! Serves the calls that a core has received, and returns each result to that core.
//!
//! A forwarded request enters the mailbox of its group's core like a request from a local thread. It is therefore subject to
//! the same limits, and it follows a group that moves between cores.

use super::{IncomingCall, Operation, Response, ServedCall, Ticket};
use crate::core::port::CoreId;
use crate::cores::Cores;
use crate::mailbox::Mailbox;
use crate::request::{ProposeError, Reply, Request, Unavailable, Unknown};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// Starts to serve a call that `core` has received. This never blocks.
pub(crate) fn serve(cores: &Cores, core: CoreId, IncomingCall { ticket, operation, data }: IncomingCall) {
    let responder = Responder { ticket, mailbox: Some(cores.shared_mailbox(core)) };
    let (group, request) = match operation {
        Operation::Application => return cores.inbox().deliver(data, responder),
        Operation::Propose(group) => {
            let respond =
                |result: Option<_>| Response::Proposed(result.unwrap_or(Err(ProposeError::Unknown(Unknown::Stopped))));
            (group, Request::Propose { group, data, reply: Relay::start(responder, respond) })
        }
        Operation::Read(group, mode) => {
            let respond = |result: Option<_>| Response::Read(result.unwrap_or(Err(Unavailable::Stopped.into())));
            (group, Request::Read { group, mode, query: data, reply: Relay::start(responder, respond) })
        }
    };
    if let Err((request, why)) = cores.deliver(cores.core_of(group), request)
        && let Some(answer) = request.refuse(why)
    {
        answer.deliver();
    }
}

/// Returns exactly one response to the core that received a call. If it is dropped, it reports that.
#[derive(Debug)]
pub(super) struct Responder {
    pub(super) ticket: Ticket,
    /// `None` once the response was sent.
    mailbox: Option<Arc<Mailbox>>,
}

impl Responder {
    pub(super) fn respond(mut self, response: Response) {
        self.post(response);
    }

    fn post(&mut self, response: Response) {
        if let Some(mailbox) = self.mailbox.take() {
            // The core limits the calls that it serves, and thereby these posts. If it has stopped, so have its connections.
            drop(mailbox.post(Request::Served(Box::new(ServedCall { ticket: self.ticket, response }))));
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.post(Response::Dropped);
    }
}

/// Passes the result of a local request to a [`Responder`]. It is the waker of the request's reply channel, so it runs on the
/// thread that sends or drops the reply, and needs no task.
struct Relay<T> {
    waiting: Mutex<Option<(oneshot::AsyncReceiver<T>, Responder)>>,
    /// Receives `None` if the reply channel was dropped.
    respond: fn(Option<T>) -> Response,
}

impl<T: Send + 'static> Relay<T> {
    /// Returns the reply channel for the local request.
    fn start(responder: Responder, respond: fn(Option<T>) -> Response) -> Reply<T> {
        let (reply, receiver) = oneshot::async_channel();
        // The first poll registers the waker, which keeps the relay alive until the reply is sent or dropped.
        Arc::new(Relay { waiting: Mutex::new(Some((receiver, responder))), respond }).wake();
        reply
    }
}

impl<T: Send + 'static> Wake for Relay<T> {
    fn wake(self: Arc<Self>) {
        let waker = Waker::from(Arc::clone(&self));
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((receiver, _)) = waiting.as_mut() else { return };
        let Poll::Ready(result) = Pin::new(receiver).poll(&mut Context::from_waker(&waker)) else { return };
        if let Some((_, responder)) = waiting.take() {
            responder.respond((self.respond)(result.ok()));
        }
    }
}
