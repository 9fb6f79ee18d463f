//! Serves the calls that a core has received, and returns each result to that core.
//!
//! A forwarded request enters the mailbox of its group's core like a request from a local thread. It is therefore subject to
//! the same limits, and it follows a group that moves between cores.

use super::{IncomingCall, Operation, Received, Response, ServedCall, Ticket};
use crate::core::port::CoreId;
use crate::cores::Cores;
use crate::deadline::{Cancellation, Deadline};
use crate::founding::Presence;
use crate::mailbox::Mailbox;
use crate::relay::on_reply;
use crate::request::{ProposeError, Reply, Request, Unavailable, Unknown};
use std::sync::Arc;

/// Starts to serve a call that `core` has received. This never blocks.
pub(crate) fn serve(cores: &Cores, core: CoreId, IncomingCall(received): IncomingCall) {
    let (ticket, operation, data, deadline) = match received {
        Received::Call { ticket, operation, data, deadline } => (ticket, operation, data, deadline),
        Received::Cancellation(group, call) => return cores.deliver_or_refuse(group, Request::Cancel { group, call }),
    };

    let responder = Responder { ticket, mailbox: Some(cores.shared_mailbox(core)) };
    let (group, request) = match operation {
        Operation::Application => return cores.inbox().deliver(data, deadline, responder),
        Operation::Propose(group) => {
            let respond =
                |result: Option<_>| Response::Proposed(result.unwrap_or(Err(ProposeError::Unknown(Unknown::Stopped))));
            let cancellation = Cancellation::ByPeer(ticket.id.tag(ticket.share.node, ticket.core));
            let deadline = Deadline { at: deadline, cancellation };
            (group, Request::ProposeUntil { group, data, deadline, reply: responder.relay(respond) })
        }
        Operation::Read(group, mode) => {
            let respond = |result: Option<_>| Response::Read(result.unwrap_or(Err(Unavailable::Stopped.into())));
            let read = Request::Read { group, mode, query: data, reply: responder.relay(respond) };
            (group, read.with_deadline(Deadline::at(deadline)))
        }
        Operation::Presence(group) => {
            let respond = |result: Option<Result<Presence, _>>| match result {
                Some(Ok(presence)) => Response::Application(presence.encode()),
                Some(Err(Unavailable::Overloaded(overload))) => {
                    Response::QueueFull { retry_after: overload.retry_after }
                }
                Some(Err(_)) | None => Response::ShuttingDown,
            };
            (group, Request::Presence { group, wanted: None, reply: responder.relay(respond) })
        }
    };
    cores.deliver_or_refuse(group, request);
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

    /// Returns the reply channel for a local request. `respond` receives `None` if that channel is dropped.
    fn relay<T: Send + 'static>(self, respond: fn(Option<T>) -> Response) -> Reply<T> {
        on_reply(move |result| self.respond(respond(result)))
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
