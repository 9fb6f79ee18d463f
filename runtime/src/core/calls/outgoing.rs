//! The calls that a core sends. A call first waits for a connection with space in its send buffer, and then for its reply.
//!
//! A call that is still waiting to be sent fails with [`NotHandled`]. Once its frame is in a send buffer, the call is never
//! sent again, and only the receiver's reply can show that it had no effect.

use super::assembly::Assembly;
use super::quotas::Quotas;
use super::replies::Replies;
use super::{CallView, OwnCall};
use crate::call::{
    CallError, CallId, Caller, CompletedCall, NoReply, NotHandled, Operation, OutgoingCall, Response, Share, Target,
};
use crate::core::context::Context;
use crate::core::ids::{CoreId, LinkId};
use crate::core::transport::Links;
use crate::deadline::{Cancellation, Deadline};
use crate::request::{Answer, Limit};
use crate::wire::FrameKind;
use crate::wire::call::{CallTimes, ReplyPart, encode_call};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, NodeId};
use rustc_hash::FxHashMap;
use std::collections::hash_map::Entry;

/// The application's calls are routed like a group with this id. No group has it, and it maps to the first core.
pub(super) const APPLICATION_ROUTE: GroupId = GroupId(0);

#[derive(Debug, Default)]
pub(super) struct Outgoing {
    /// The number of the last call that was sent.
    number: u64,
    /// Counts the calls in `unsent` and `sent`.
    quotas: Quotas,
    /// The calls that wait for a connection or for space, oldest first.
    unsent: Vec<Unsent>,
    /// The calls that wait for a reply, by number.
    sent: FxHashMap<u64, Sent>,
}

/// The state of a call that lasts until the call has a result.
#[derive(Debug)]
struct Waiter {
    caller: Caller,
    share: Share,
    expires: Instant,
}

#[derive(Debug)]
struct Unsent {
    waiter: Waiter,
    operation: Operation,
    data: Bytes,
    deadline: Deadline,
    /// The call fails if there is no connection by this time.
    connect_by: Instant,
    /// The call fails if the connection has no space by this time. A reply would then be unlikely to arrive in time.
    send_by: Instant,
}

#[derive(Debug)]
struct Sent {
    waiter: Waiter,
    /// The receiver's core.
    core: CoreId,
    /// Whether the connection that carried the call has closed.
    is_disconnected: bool,
    on_drop: OnDrop,
    /// The caller's own deadline.
    deadline: Instant,
    assembly: Option<Box<Assembly>>,
}

/// What happens to a sent call if its caller drops the future.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnDrop {
    Continue,
    Forget,
    /// The receiver is asked not to append the proposal to this group.
    Cancel(GroupId),
}

/// A sent proposal whose caller has given up, and the core that has received it.
pub(super) struct Cancelled {
    pub(super) id: CallId,
    pub(super) group: GroupId,
    pub(super) node: NodeId,
    pub(super) core: CoreId,
}

impl Sent {
    const fn new(waiter: Waiter, core: CoreId, operation: Operation, deadline: Deadline) -> Sent {
        let on_drop = match (operation, deadline.cancellation) {
            (Operation::Propose(group), Cancellation::OnDrop) => OnDrop::Cancel(group),
            // An application's call may have no timeout.
            (Operation::Application | Operation::Presence(_), _) | (_, Cancellation::OnDrop) => OnDrop::Forget,
            _ => OnDrop::Continue,
        };

        Sent { waiter, core, is_disconnected: false, on_drop, deadline: deadline.at, assembly: None }
    }
}

impl Outgoing {
    /// Starts a call. If its target is this node, returns the call so that this core receives it.
    pub(super) fn start(&mut self, view: &mut CallView<'_>, replies: &Replies, call: OutgoingCall) -> Option<OwnCall> {
        let share = match self.reserve(view, &call) {
            Ok(share) => share,
            Err(reason) => {
                answer(view.cx, call.caller, Err(reason.into()));
                return None;
            }
        };
        let OutgoingCall { operation, data, timeout, deadline, caller } = call;
        let mut timeout = timeout.unwrap_or(view.cx.config.proposal_timeout);
        if matches!(operation, Operation::Read(..)) && view.cx.jobs.concurrent_reads().is_some() {
            // Wait beyond the peer's own deadline, because its response then shows whether the query was too slow to be repeated.
            timeout += timeout / 4;
        }
        // A forwarded request may also have to wait at the leader.
        let wait_max = if operation.group().is_some() { timeout / 5 } else { timeout / 2 };
        let (expires, send_by) = (view.cx.now.after(timeout), view.cx.now.after(wait_max));
        let waiter = Waiter { caller, share, expires };
        if share.node == view.cx.config.node {
            let id = self.next_id(view.cx);
            self.sent.insert(id.number, Sent::new(waiter, view.cx.config.core, operation, deadline));
            return Some(OwnCall { id, operation, data, deadline: deadline.at.min(expires) });
        }

        // Failing well before the deadline lets the caller learn that the call has had no effect, and try another node.
        let fail_by = Instant(view.cx.now.0 + deadline.at.0.saturating_sub(view.cx.now.0) / 4);
        let send_by = send_by.min(fail_by);
        let connect_by = expires.min(fail_by).min(view.cx.now.after(view.cx.settings.election_timeout_max));
        let is_next = !self.has_unsent_for(share.node) && !replies.has_waiting_for(share.node);
        self.send(view, Unsent { waiter, operation, data, deadline, connect_by, send_by }, is_next);
        None
    }

    /// Delivers a reply from `node` to its caller, unless the call has already failed.
    pub(super) fn complete(&mut self, cx: &mut Context, node: NodeId, id: CallId, response: Response) {
        // A reply to an earlier process of this node may have the number of a current call.
        let is_expected = |sent: &Sent| id.boot == cx.config.boot && sent.waiter.share.node == node;
        if let Entry::Occupied(sent) = self.sent.entry(id.number)
            && is_expected(sent.get())
        {
            finish(cx, &mut self.quotas, sent.remove().waiter, Ok((node, response)));
        }
    }

    /// Handles a part of a large reply. While parts arrive, a call with a deadline may last until that deadline.
    /// Returns false if no caller waits for the reply.
    #[cold]
    pub(super) fn handle_part(&mut self, cx: &mut Context, node: NodeId, part: ReplyPart, payload: &[u8]) -> bool {
        let is_expected = |sent: &&mut Sent| part.id.boot == cx.config.boot && sent.waiter.share.node == node;
        let Some(sent) = self.sent.get_mut(&part.id.number).filter(is_expected) else { return false };

        if sent.deadline != Instant::NEVER && !sent.is_disconnected {
            let renewed = cx.now.after(cx.config.proposal_timeout).min(sent.deadline);
            sent.waiter.expires = sent.waiter.expires.max(renewed);
        }

        let assembly = sent.assembly.get_or_insert_with(|| Box::new(Assembly::new(part.bytes)));
        if let Some(response) = assembly.add(part, payload) {
            self.complete(cx, node, part.id, response);
        }
        true
    }

    /// Sends the calls that have a connection now, and fails those that have waited in vain. Returns whether a call was sent.
    pub(super) fn resume(&mut self, view: &mut CallView<'_>) -> bool {
        let sent_before = self.sent.len();
        for call in std::mem::take(&mut self.unsent) {
            let Waiter { caller, share, .. } = &call.waiter;
            let is_over = call.waiter.expires <= view.cx.now || call.deadline.is_over(view.cx.now, caller.has_left());
            // If the leader has changed, failing now lets the caller try the new leader.
            if is_over || resolve(view, caller.target, call.operation) != Ok(share.node) {
                let error = NotHandled::Unreachable(share.node).into();
                finish(view.cx, &mut self.quotas, call.waiter, Err(error));
            } else {
                self.send(view, call, true);
            }
        }
        self.sent.len() > sent_before
    }

    pub(super) fn has_unsent_for(&self, node: NodeId) -> bool {
        self.unsent.iter().any(|call| call.waiter.share.node == node)
    }

    #[inline]
    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Fails the calls whose replies have not arrived in time, or whose callers have left. Returns the proposals to cancel.
    pub(super) fn expire(&mut self, cx: &mut Context) -> Vec<Cancelled> {
        let now = cx.now;
        let is_over = |_: &u64, sent: &mut Sent| {
            sent.waiter.expires <= now || sent.on_drop != OnDrop::Continue && sent.waiter.caller.has_left()
        };

        let mut cancelled = Vec::new();
        for (number, Sent { waiter, core, is_disconnected, on_drop, .. }) in self.sent.extract_if(is_over) {
            let node = waiter.share.node;
            if let OnDrop::Cancel(group) = on_drop {
                cancelled.push(Cancelled { id: CallId { boot: cx.config.boot, number }, group, node, core });
            }

            let error = if is_disconnected { connection_lost(node) } else { NoReply::TimedOut(node).into() };
            finish(cx, &mut self.quotas, waiter, Err(error));
        }

        cancelled
    }

    pub(super) fn handle_link_down(&mut self, cx: &mut Context, links: &Links, link: LinkId) {
        let sender = links.message_sender(link);
        if let Some(peer) = sender.filter(|&(node, core)| !links.receives_bulk_from(node, core)) {
            // Replies arrive over this connection, so any of them may be lost.
            for (_, sent) in self.sent.extract_if(|_, sent| (sent.waiter.share.node, sent.core) == peer) {
                finish(cx, &mut self.quotas, sent.waiter, Err(connection_lost(peer.0)));
            }
        } else if let Some(peer) = sender.or(links.message_receiver(link)) {
            // A peer that shuts down sends its replies first, but they may travel over another connection and may arrive later.
            let soon = cx.now.after(cx.config.heartbeat_interval);
            for sent in self.sent.values_mut().filter(|sent| (sent.waiter.share.node, sent.core) == peer) {
                (sent.is_disconnected, sent.waiter.expires) = (true, sent.waiter.expires.min(soon));
            }
        }
    }

    pub(super) fn is_forwarding(&self) -> bool {
        self.quotas.has_forwarded()
    }

    pub(super) fn fail_all(&mut self, cx: &mut Context, if_unsent: NotHandled) {
        for call in std::mem::take(&mut self.unsent) {
            finish(cx, &mut self.quotas, call.waiter, Err(if_unsent.into()));
        }
        for call in std::mem::take(&mut self.sent).into_values() {
            finish(cx, &mut self.quotas, call.waiter, Err(NoReply::Stopped.into()));
        }
    }

    /// Finds a call's target, and counts the call against the limits for that node.
    fn reserve(&mut self, view: &CallView<'_>, call: &OutgoingCall) -> Result<Share, NotHandled> {
        view.cx.check_running()?;
        let (bytes, bytes_max) = (call.data.len(), view.cx.config.entry_bytes_max);
        if bytes > bytes_max {
            return Err(NotHandled::TooLarge { bytes, bytes_max });
        }
        let node = resolve(view, call.caller.target, call.operation)?;
        if node != view.cx.config.node && !view.links.can_reach(view.cx, node) {
            return Err(NotHandled::UnknownNode(node));
        }
        if call.deadline.is_over(view.cx.now, call.caller.has_left()) {
            return Err(queue_full(view.cx, node));
        }
        let share = Share::new(node, call.operation, &call.data);
        if self.quotas.reserve(&view.cx.config, share) { Ok(share) } else { Err(queue_full(view.cx, node)) }
    }

    /// Puts a call into the send buffer, or keeps it until there is a connection with space.
    fn send(&mut self, view: &mut CallView<'_>, call: Unsent, is_next: bool) {
        let node = call.waiter.share.node;
        let route = call.operation.group().unwrap_or(APPLICATION_ROUTE);
        let error = match view.links.connected_core(node, route) {
            None if view.cx.now < call.connect_by => return self.unsent.push(call),
            None => NotHandled::Unreachable(node),
            Some(core) => {
                // The number is assigned only now, so that the numbers on each connection increase.
                let id = self.next_id(view.cx);
                let remaining_nanos = call.deadline.at.min(call.waiter.expires).0.saturating_sub(view.cx.now.0);
                let body = encode_call(id, call.operation, CallTimes { remaining_nanos, sent: view.cx.now });
                if view.links.send_call((node, core), FrameKind::Call, &call.data, body.as_flattened(), is_next) {
                    self.sent.insert(id.number, Sent::new(call.waiter, core, call.operation, call.deadline));
                    return;
                }
                if view.cx.now < call.send_by {
                    return self.unsent.push(call);
                }
                queue_full(view.cx, node)
            }
        };
        finish(view.cx, &mut self.quotas, call.waiter, Err(error.into()));
    }

    fn next_id(&mut self, cx: &Context) -> CallId {
        self.number += 1;
        CallId { boot: cx.config.boot, number: self.number }
    }
}

/// The node that a call is for.
fn resolve(view: &CallView<'_>, target: Target, operation: Operation) -> Result<NodeId, NotHandled> {
    match (target, operation.group()) {
        (Target::Node(node), _) => Ok(node),
        (Target::Leader, group) => {
            let row = view.replicas.available(view.cx, group.expect("only a group has a leader"))?;
            let replica = &view.replicas[row];
            if replica.is_former_member() {
                // No leader contacts this replica again.
                return Err(NotHandled::Removed);
            }
            replica.raft.leader().map(|leader| leader.node).ok_or(NotHandled::NoLeader)
        }
    }
}

fn queue_full(cx: &Context, node: NodeId) -> NotHandled {
    NotHandled::QueueFull { node, retry_after: cx.overload(Limit::Proposals).retry_after }
}

fn connection_lost(node: NodeId) -> CallError {
    NoReply::ConnectionLost(node).into()
}

fn finish(cx: &mut Context, quotas: &mut Quotas, waiter: Waiter, result: Result<(NodeId, Response), CallError>) {
    quotas.give_back(waiter.share);
    answer(cx, waiter.caller, result);
}

fn answer(cx: &mut Context, caller: Caller, result: Result<(NodeId, Response), CallError>) {
    cx.answer(Answer::Call(Box::new(CompletedCall { caller, result })));
}
