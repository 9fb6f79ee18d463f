//! The consistency check: the leader's side is here, and each replica's side is in `local`.
//!
//! The check writes nothing to the log. The leader picks its last index and asks every member for the checksum at that
//! index. No member can have applied a later entry when the request arrives, because the request is sent in order with the
//! appends. Each replica stops applying at exactly that index until its state machine has provided a view of its state.

mod local;

use crate::consistency::{ChecksumOutcome, ConsistencyReport, ReplicaChecksum};
use crate::core::context::{Context, Phase};
use crate::core::liveness::replicas::Replicas;
use crate::core::machine::checksum::Progress;
use crate::core::operations::identity::identity_payload;
use crate::core::transport::accepted::RemoteCore;
use crate::core::transport::outbox::Outbox;
use crate::identity::GroupIdentity;
use crate::request::{Answer, ControlError, Limit, Reply, Unavailable};
use crate::wire::{ChecksumReply, ChecksumRequest, Frame, FrameError, FrameKind};
use local::{CheckRequester, LocalChecks};
use raftyard_raft::{GroupId, Instant, Member, NodeId, Role};
use std::time::Duration;

/// Maximum number of checks that a core leads at a time.
const CHECKS_MAX: usize = 256;
/// Longer timeouts are reduced to this.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);

type VerifyReply = Reply<Result<ConsistencyReport, ControlError>>;

/// The consistency checks in progress on a core.
#[derive(Default)]
pub(super) struct Checks {
    led: Vec<Check>,
    local: LocalChecks,
    started: u64,
}

/// A check that this core leads. Replicas that have not replied yet are listed as timed out.
struct Check {
    token: u64,
    report: ConsistencyReport,
    expires: Instant,
    reply: VerifyReply,
}

/// The state that consistency checks borrow. They never touch the log.
pub(super) struct CheckView<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a mut Replicas,
    pub(super) links: Outbox<'a>,
}

impl Checks {
    pub(super) fn handle_verify(
        &mut self,
        view: &mut CheckView<'_>,
        group: GroupId,
        timeout: Duration,
        reply: VerifyReply,
    ) {
        match self.start(view, group, timeout.min(TIMEOUT_MAX)) {
            Ok((token, report, expires)) => self.led.push(Check { token, report, expires, reply }),
            Err(error) => view.cx.answer(Answer::Verify(reply, Err(error))),
        }
    }

    fn start(
        &mut self,
        view: &mut CheckView<'_>,
        group: GroupId,
        timeout: Duration,
    ) -> Result<(u64, ConsistencyReport, Instant), ControlError> {
        let raft = &view.replicas[view.replicas.available(view.cx, group)?].raft;
        let Some(leader) = raft.leader().filter(|_| raft.role() == Role::Leader) else {
            return Err(ControlError::NotLeader { leader: raft.leader().map(|leader| leader.node) });
        };
        if self.led.len() >= CHECKS_MAX {
            return Err(Unavailable::Overloaded(view.cx.overload(Limit::Surveys)).into());
        }
        self.started += 1;
        // A reply to a check of an earlier process must not be mistaken for a reply to this one.
        let (token, index) = (view.cx.config.boot.rotate_left(32).wrapping_add(self.started), raft.last().index);
        let members: Vec<Member> = std::iter::once(leader).chain(raft.peers().map(|peer| peer.member)).collect();
        let identity = identity_payload(view.replicas, group);
        let replicas = members.into_iter().map(|Member { replica, node }| {
            let request = ChecksumRequest { token, group, replica, index, timeout };
            let failure = if replica == leader.replica {
                self.local.start(view, request, CheckRequester::ThisCore).err()
            } else {
                send_request(&mut view.links, node, &request, &identity).err()
            };
            ReplicaChecksum { replica, node, outcome: failure.unwrap_or(ChecksumOutcome::TimedOut) }
        });
        let report = ConsistencyReport { index, replicas: replicas.collect() };
        Ok((token, report, view.cx.now.after(timeout)))
    }

    /// Handles a checksum request or a checksum reply.
    pub(super) fn handle_frame(
        &mut self,
        view: &mut CheckView<'_>,
        from: RemoteCore,
        frame: &Frame<'_>,
    ) -> Result<(), FrameError> {
        if frame.kind == FrameKind::ChecksumReply {
            self.take_reply(from.from.node, ChecksumReply::read(frame.body)?);
            return Ok(());
        }
        let (request, requester) =
            (ChecksumRequest::read(frame.body)?, CheckRequester::Peer(from.from.node, from.core));
        let request = ChecksumRequest { timeout: request.timeout.min(TIMEOUT_MAX), ..request };
        let own = view.replicas.index.get(&request.group).map(|&row| view.replicas[row].identity()).unwrap_or_default();
        let started = match own.conflicts_with(GroupIdentity::read(frame.payload)) {
            true => Err(ChecksumOutcome::Unavailable),
            false => self.local.start(view, request, requester),
        };
        if let Err(outcome) = started {
            self.reply(view.cx, &mut view.links, requester, &request, outcome);
        }
        Ok(())
    }

    /// Takes the result of an engine's job.
    pub(super) fn take_progress(&mut self, view: &mut CheckView<'_>, progress: Progress) {
        self.local.take_progress(view, progress);
    }

    /// Whether a checksum is being computed on this core, so that the next turn should follow at once.
    pub(super) fn has_work(&self) -> bool {
        self.local.has_work()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.led.is_empty() && self.local.is_empty()
    }

    /// Continues all checks, at the end of a turn.
    #[cold]
    pub(super) fn advance(&mut self, view: &mut CheckView<'_>) {
        for (requester, request, outcome) in self.local.advance(view) {
            self.reply(view.cx, &mut view.links, requester, &request, outcome);
        }
        let (now, has_stopped) = (view.cx.now, view.cx.phase != Phase::Running);
        let waits = |check: &Check| check.report.replicas.iter().any(|of| of.outcome == ChecksumOutcome::TimedOut);
        for check in self.led.extract_if(.., |check| has_stopped || check.expires <= now || !waits(check)) {
            let result = view.cx.check_running().map(|()| check.report).map_err(ControlError::from);
            view.cx.answer(Answer::Verify(check.reply, result));
        }
    }

    fn reply(
        &mut self,
        cx: &Context,
        links: &mut Outbox<'_>,
        to: CheckRequester,
        request: &ChecksumRequest,
        outcome: ChecksumOutcome,
    ) {
        let reply = ChecksumReply { token: request.token, replica: request.replica, outcome };
        match to {
            CheckRequester::ThisCore => self.take_reply(cx.config.node, reply),
            CheckRequester::Peer(node, core) => {
                links.send_to_core(node, core, FrameKind::ChecksumReply, &[], &reply.encode());
            }
        }
    }

    fn take_reply(&mut self, node: NodeId, reply: ChecksumReply) {
        let check = self.led.iter_mut().filter(|check| check.token == reply.token);
        let mut replicas = check.flat_map(|check| &mut check.report.replicas);
        if let Some(of) = replicas.find(|of| (of.node, of.replica) == (node, reply.replica) && of.checksum().is_none())
        {
            of.outcome = reply.outcome;
        }
    }
}

fn send_request(
    links: &mut Outbox<'_>,
    to: NodeId,
    request: &ChecksumRequest,
    identity: &[u8],
) -> Result<(), ChecksumOutcome> {
    if !links.reaches(to, request.group) {
        return Err(ChecksumOutcome::Unavailable);
    }
    let sent = links.send_before_appends(to, request.group, FrameKind::ChecksumRequest, identity, &request.encode());
    if sent { Ok(()) } else { Err(ChecksumOutcome::Unavailable) }
}
