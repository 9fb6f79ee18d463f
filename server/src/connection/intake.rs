//! Takes requests from the received bytes, as far as the connection's limits allow.

use super::dispatch::{is_http, topic_without_node};
use super::{Connection, Input, TURN_MAX};
use crate::commands::client::Work;
use crate::front::budget::ALLOWANCE_BYTES;
use crate::membership::Phase;
use crate::reply::Reply;
use crate::request::Incoming;
use std::sync::Once;
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "raftyard::serve::connection::intake";

/// How long memory stays reserved for the declared length of a request. After that, only the received bytes are
/// reserved, so that slow uploads do not block fast uploads.
const RESERVATION: Duration = Duration::from_secs(2);
/// How long a request waits for a node that is reading its logs.
const LOADING_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum size of a request before authentication.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 << 10;

impl Connection {
    /// Starts requests until one is incomplete or must wait.
    pub(super) fn take_requests(&mut self, now: Instant) {
        let mut taken = false;
        while self.input != Input::Closed {
            let work = match self.take_request(now) {
                Ok(work) => work,
                Err(input) => {
                    self.input = input;
                    break;
                }
            };
            let turn_is_over = matches!(work, Work::Done(_)) && now.elapsed() >= TURN_MAX;
            self.pipeline.push(work, self.dispatch.session.version, now);
            self.incoming.done();
            (self.announced, taken) = (None, true);
            if self.dispatch.session.leaves {
                self.input = Input::Closed;
            } else if turn_is_over {
                self.input = Input::Paused;
                break;
            }
        }
        if taken {
            self.dispatch.publish();
        }
        if self.input == Input::Closed {
            self.incoming = Incoming::new(0);
        }
        if self.input != Input::Wanted {
            self.budget.set_requests(self.request_bytes() + self.incoming.arrived());
        }
    }

    /// Sends a final reply after all pending replies.
    pub(super) fn close_with(&mut self, reply: Reply, now: Instant) -> Input {
        self.pipeline.push(Work::Done(reply), self.dispatch.session.version, now);
        Input::Closed
    }

    /// Accounts for the replies that the client has not read. Returns whether there is capacity for more.
    pub(super) fn count_replies(&mut self) -> bool {
        let bytes = self.output.bytes() + self.pipeline.reply_bytes();
        self.budget.set_replies(bytes) && (self.dispatch.session.is_authenticated() || bytes < ALLOWANCE_BYTES / 2)
    }

    fn take_request(&mut self, now: Instant) -> Result<Work, Input> {
        if !self.pipeline.has_capacity() || !self.count_replies() || !self.follow_node() {
            return Err(Input::Paused);
        }
        let in_flight = self.request_bytes();
        let request = match self.incoming.request() {
            Ok(Some(request)) => request,
            Ok(None) if self.all_read => return Err(Input::Closed),
            Ok(None) => return Err(self.reserve_buffer(now)),
            Err(malformed) => return Err(self.close_with(Reply::error(malformed.to_string()), now)),
        };
        if is_http(request) {
            static WARNING: Once = Once::new();
            let address = self.dispatch.permit.client.address;
            WARNING.call_once(|| {
                tracing::warn!(
                    target: LOG_TARGET,
                    "{address} sent an HTTP request to the client port; connections that send HTTP are closed"
                )
            });
            return Err(Input::Closed);
        }
        let groups = self.pipeline.groups.as_deref();
        if groups.is_none()
            && topic_without_node(request).is_none()
            && matches!(self.front.membership.phase(), Phase::Loading | Phase::Serving)
            && now - *self.loading_since.get_or_insert(now) < LOADING_WAIT_MAX
        {
            return Err(Input::Loading);
        }
        if self.budget.set_requests(in_flight + request.bytes()) {
            Ok(self.dispatch.plan(groups, request))
        } else if self.pipeline.is_empty() {
            Ok(self.dispatch.reject(request, self.budget.refusal()))
        } else {
            Err(Input::Paused)
        }
    }

    /// Switches to the currently attached node. Returns false while requests to the previous node are in flight.
    fn follow_node(&mut self) -> bool {
        match &self.pipeline.groups {
            Some(groups) if !groups.is_detached() => return true,
            Some(_) if !self.pipeline.is_empty() => return false,
            Some(_) => self.loading_since = None,
            None => {}
        }
        self.pipeline.groups = self.front.groups();
        true
    }

    /// Reserves memory for the rest of an incomplete request.
    fn reserve_buffer(&mut self, now: Instant) -> Input {
        let expected = self.incoming.expected();
        if !self.dispatch.session.is_authenticated() && expected > UNAUTHENTICATED_BYTES_MAX {
            return self.close_with(Reply::error("NOAUTH Authentication required."), now);
        }
        let reserves = expected > 0 && now - *self.announced.get_or_insert(now) < RESERVATION;
        let bytes = if reserves { expected } else { self.incoming.arrived() };
        if self.budget.set_requests(self.request_bytes() + bytes) {
            Input::Wanted
        } else if self.pipeline.is_empty() {
            self.close_with(self.budget.refusal(), now)
        } else {
            Input::Paused
        }
    }

    fn request_bytes(&self) -> usize {
        self.pipeline.request_bytes() + self.dispatch.commands.bytes()
    }
}
