//! The consistency check: the leader's side is here, and each replica's side is in `local`.
//!
//! The check writes nothing to the log. The leader picks its last index and asks every member for the checksum at that
//! index. No member can have applied a later entry when the request arrives, because the request is sent in order with the
//! appends. Each replica stops applying at exactly that index until its state machine has provided a view of its state.

mod local;

use crate::consistency::{ChecksumOutcome, ConsistencyReport, ReplicaChecksum, VerifyError};
use crate::core::context::Phase;
use crate::core::host::Host;
use crate::core::machine::checksum::Progress;
use crate::core::transport::accepted::Speaker;
use crate::identity::GroupIdentity;
use crate::mail::{Answer, Limit, Reply, Unavailable};
use crate::wire::{ChecksumReply, ChecksumRequest, Frame, FrameError, FrameKind};
use local::{LocalChecks, Requester};
use raftyard_raft::{GroupId, Instant, Member, NodeId, Role};
use std::time::Duration;

/// Maximum number of checks that a core leads at a time.
const CHECKS_MAX: usize = 256;
/// Longer timeouts are reduced to this.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);

type VerifyReply = Reply<Result<ConsistencyReport, VerifyError>>;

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

impl Checks {
    pub(super) fn handle_verify(&mut self, host: &mut Host, group: GroupId, timeout: Duration, reply: VerifyReply) {
        match self.start(host, group, timeout.min(TIMEOUT_MAX)) {
            Ok((token, report, expires)) => self.led.push(Check { token, report, expires, reply }),
            Err(error) => host.cx.answer(Answer::Verify(reply, Err(error))),
        }
    }

    fn start(
        &mut self,
        host: &mut Host,
        group: GroupId,
        timeout: Duration,
    ) -> Result<(u64, ConsistencyReport, Instant), VerifyError> {
        let raft = &host.groups[host.available(group)?].raft;
        let Some(leader) = raft.leader().filter(|_| raft.role() == Role::Leader) else {
            return Err(VerifyError::NotLeader { leader: raft.leader().map(|leader| leader.node) });
        };
        if self.led.len() >= CHECKS_MAX {
            return Err(Unavailable::Overloaded(host.overload(Limit::Surveys)).into());
        }
        self.started += 1;
        // A reply to a check of an earlier process must not be mistaken for a reply to this one.
        let (token, index) = (host.cx.config.boot.rotate_left(32).wrapping_add(self.started), raft.last().index);
        let members: Vec<Member> = std::iter::once(leader).chain(raft.peers().map(|peer| peer.member)).collect();
        let identity = host.identity_payload(group);
        let replicas = members.into_iter().map(|Member { replica, node }| {
            let request = ChecksumRequest { token, group, replica, index, timeout };
            let failure = if replica == leader.replica {
                self.local.start(host, request, Requester::ThisCore).err()
            } else {
                send_request(host, node, &request, &identity).err()
            };
            ReplicaChecksum { replica, node, outcome: failure.unwrap_or(ChecksumOutcome::TimedOut) }
        });
        let report = ConsistencyReport { index, replicas: replicas.collect() };
        Ok((token, report, host.cx.now.after(timeout)))
    }

    /// Handles a checksum request or a checksum reply.
    pub(super) fn handle_frame(&mut self, host: &mut Host, from: Speaker, frame: &Frame<'_>) -> Result<(), FrameError> {
        if frame.kind == FrameKind::ChecksumReply {
            self.take_reply(from.from.node, ChecksumReply::read(frame.body)?);
            return Ok(());
        }
        let (request, requester) = (ChecksumRequest::read(frame.body)?, Requester::Peer(from.from.node, from.core));
        let request = ChecksumRequest { timeout: request.timeout.min(TIMEOUT_MAX), ..request };
        let own = host.groups.index.get(&request.group).map(|&slot| host.groups[slot].identity).unwrap_or_default();
        let started = match own.conflicts_with(GroupIdentity::read(frame.payload)) {
            true => Err(ChecksumOutcome::Unavailable),
            false => self.local.start(host, request, requester),
        };
        if let Err(outcome) = started {
            self.reply(host, requester, &request, outcome);
        }
        Ok(())
    }

    /// Takes the result of an engine's job.
    pub(super) fn take_progress(&mut self, host: &mut Host, progress: Progress) {
        self.local.take_progress(host, progress);
    }

    /// Whether a checksum is being computed on this core, so that the next turn should follow at once.
    pub(super) fn has_work(&self) -> bool {
        self.local.has_work()
    }

    /// Continues all checks, at the end of a turn.
    #[inline]
    pub(super) fn advance(&mut self, host: &mut Host) {
        if !self.led.is_empty() || !self.local.is_empty() {
            self.advance_all(host);
        }
    }

    #[cold]
    fn advance_all(&mut self, host: &mut Host) {
        for (requester, request, outcome) in self.local.advance(host) {
            self.reply(host, requester, &request, outcome);
        }
        let (now, is_over) = (host.cx.now, host.cx.phase != Phase::Running);
        let waits = |check: &Check| check.report.replicas.iter().any(|of| of.outcome == ChecksumOutcome::TimedOut);
        for check in self.led.extract_if(.., |check| is_over || check.expires <= now || !waits(check)) {
            let result = host.cx.check_running().map(|()| check.report).map_err(VerifyError::from);
            host.cx.answer(Answer::Verify(check.reply, result));
        }
    }

    fn reply(&mut self, host: &mut Host, to: Requester, request: &ChecksumRequest, outcome: ChecksumOutcome) {
        let reply = ChecksumReply { token: request.token, replica: request.replica, outcome };
        match to {
            Requester::ThisCore => self.take_reply(host.cx.config.node, reply),
            Requester::Peer(node, core) => {
                host.links.send_to_core(node, core, FrameKind::ChecksumReply, &[], &reply.encode());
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
    host: &mut Host,
    to: NodeId,
    request: &ChecksumRequest,
    identity: &[u8],
) -> Result<(), ChecksumOutcome> {
    if !host.links.reaches(to, request.group) {
        return Err(ChecksumOutcome::Unavailable);
    }
    if !host.links.supports(to, 7) {
        return Err(ChecksumOutcome::OlderRelease);
    }
    let sent = host.links.send_with_payload(to, request.group, FrameKind::ChecksumRequest, identity, &request.encode());
    if sent { Ok(()) } else { Err(ChecksumOutcome::Unavailable) }
}
