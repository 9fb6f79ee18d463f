//! Lets the job that applies a proposal respond to the caller, which then does not wait for the core to wake up.

use crate::relay::on_reply;
use crate::request::{Applied, ProposeError, Reply};
use crate::sync::lock;
use std::sync::{Arc, Mutex};

pub(in crate::core) type ProposalReply = Reply<Result<Applied, ProposeError>>;

/// The reply channel of a caller. The job or the core takes it to respond, whichever is first.
pub(in crate::core) struct SharedReply(Arc<Mutex<Option<ProposalReply>>>);

impl SharedReply {
    /// Replaces `reply` with a relay, which the core uses like the channel of any other proposal. The proposal can
    /// therefore still time out or fail while its job hangs.
    pub(in crate::core) fn new(reply: &mut ProposalReply) -> SharedReply {
        let shared = SharedReply(Arc::default());
        let for_core = SharedReply(Arc::clone(&shared.0));

        let relay = on_reply(move |result| {
            if let Some((reply, result)) = for_core.take().zip(result) {
                drop(reply.send(result));
            }
        });
        *lock(&shared.0) = Some(std::mem::replace(reply, relay));
        shared
    }

    pub(in crate::core) fn take(&self) -> Option<ProposalReply> {
        lock(&self.0).take()
    }
}
