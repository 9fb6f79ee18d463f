//! Dispatches the frames from other nodes, and passes protocol messages to their replicas.

use super::Core;
use crate::core::ids::{LinkId, Row};
use crate::core::operations::reads::{reject_reads_before_snapshot, reject_unservable_read};
use crate::core::operations::removal::{is_from_former_member, note_removal};
use crate::core::transport::accepted::RemoteCore;
use crate::core::transport::confirmation::HELD_BYTES_MAX;
use crate::core::transport::error::LinkError;
use crate::core::transport::handshake::{HANDSHAKE_BYTES_MAX, RECEIVED_BYTES_MAX};
use crate::core::transport::{Accepted, DialState};
use crate::identity::GroupIdentity;
use crate::wire::read_check::RoundId;
use crate::wire::{
    Batch, BatchReader, Frame, FrameBuffer, FrameKind, Hello, PartialFrame, Purpose, RECEIPT_KIND, Receipt, Redirect,
    Refusal, ReplacementAnswer, ReplacementRequest, SnapshotAnswer, SnapshotBegin, SnapshotChunk, SnapshotEnd,
    TransferId, Welcome,
};
use bytes::Bytes;
use raftyard_raft::{Body, Entry, Instant, Member, Message, NodeId, Raft, Sender};

impl Core {
    /// Handles the bytes that the driver has appended to a frame, if it had borrowed one, and then `bytes`.
    pub(super) fn handle_bytes(&mut self, now: Instant, link: LinkId, lent: Option<PartialFrame>, bytes: &[u8]) {
        // The driver may still deliver bytes of a connection that this core has closed.
        let Some(mut decoder) = self.host.links.take_decoder(link) else { return };
        self.host.links.note_received(now, link, lent.as_ref().map_or(0, PartialFrame::added) + bytes.len());
        // A peer that has not completed the handshake must not make this node buffer more than a handshake frame.
        let frame_bytes_max = match self.host.links.accepted_state(link) {
            Some(Accepted::Up { .. }) => RECEIVED_BYTES_MAX,
            Some(Accepted::Held { .. }) => HELD_BYTES_MAX,
            _ => HANDSHAKE_BYTES_MAX,
        };
        let mut reader = std::mem::take(&mut self.host.links.reader);
        let mut each = |frame: Frame<'_>, buffer: Option<&FrameBuffer>| {
            self.handle_frame(now, link, &frame, buffer.map(|buffer| &buffer.bytes), &mut reader)?;
            if let Some(FrameBuffer { bytes, payload_checksum }) = buffer.filter(|buffer| !buffer.bytes.is_unique()) {
                // An entry has kept the buffer, and the log needs its checksum next.
                self.host.links.checksums.insert(bytes.slice_ref(frame.payload), *payload_checksum);
            }
            Ok(())
        };
        let fed = lent.map_or(Ok(()), |frame| decoder.take_back(frame, frame_bytes_max, &mut each));
        let fed = fed.and_then(|()| decoder.feed_shared(bytes, frame_bytes_max, each));
        self.host.links.reader = reader;
        match fed {
            Ok(()) => self.host.links.put_decoder(link, decoder),
            Err(error) => self.close(now, link, error),
        }
    }

    pub(super) fn handle_frame(
        &mut self,
        now: Instant,
        link: LinkId,
        frame: &Frame<'_>,
        buffer: Option<&Bytes>,
        reader: &mut BatchReader,
    ) -> Result<(), LinkError> {
        if link.is_accepted() {
            match (self.host.links.accepted_state(link), frame.kind) {
                (Some(Accepted::Silent { .. }), FrameKind::Hello) => {
                    self.handle_hello(now, link, &Hello::read(frame.body)?, frame.payload)
                }
                (Some(Accepted::Held { .. } | Accepted::Up { .. }), FrameKind::Keepalive) => Ok(()),
                (Some(Accepted::Up { from }), FrameKind::Refusal) => {
                    Err(LinkError::RefusedBy { node: from.node, refusal: Refusal::read(frame.body)? })
                }
                (Some(Accepted::Up { from }), kind) => match self.host.links.purpose(link) {
                    // A bulk connection has the same purpose as a connection for snapshots.
                    Some(Purpose::Messages | Purpose::Snapshots)
                        if matches!(kind, FrameKind::Call | FrameKind::CallReply) =>
                    {
                        let remote = self.host.links.remote(link, from);
                        Ok(self.calls.handle_frame(&mut self.host.call_view(), link, remote, frame)?)
                    }
                    Some(Purpose::Snapshots) if !matches!(kind, FrameKind::Messages | FrameKind::ChecksumRequest) => {
                        self.handle_snapshot(now, link, from, frame)
                    }
                    Some(Purpose::Messages | Purpose::Snapshots) => {
                        self.handle_messages(now, self.host.links.remote(link, from), frame, buffer, reader)
                    }
                    Some(Purpose::Heartbeats) => self.host.liveness().dispatch_heartbeats(now, link, from, frame),
                    None => Err(LinkError::OutOfPlace(kind)),
                },
                (Some(Accepted::Held { from }), _) => self.handle_held_frame(link, from, frame),
                (_, kind) => Err(LinkError::OutOfPlace(kind)),
            }
        } else {
            match (self.host.links.dialled_peer(link), frame.kind) {
                (Some((node, _, DialState::Handshaking { .. })), FrameKind::Welcome) => {
                    self.handle_welcome(now, link, node, &Welcome::read(frame.body)?, frame.payload)
                }
                (Some((node, _, DialState::Handshaking { .. })), FrameKind::Refusal) => {
                    let refusal = Refusal::read(frame.body)?;
                    match refusal {
                        Refusal::Store => self.handle_other_directory(node),
                        Refusal::Outdated(seen) => self.handle_outdated_directory(now, seen),
                        _ => {}
                    }
                    Err(LinkError::RefusedBy { node, refusal })
                }
                // The welcome ends a probe, but a keepalive may have arrived together with it.
                (Some((_, _, DialState::Up { .. })) | None, FrameKind::Keepalive) => Ok(()),
                (Some((node, _, DialState::Up { .. })), FrameKind::Refusal) => {
                    Err(LinkError::RefusedBy { node, refusal: Refusal::read(frame.body)? })
                }
                (_, kind) => Err(LinkError::OutOfPlace(kind)),
            }
        }
    }

    fn handle_messages(
        &mut self,
        now: Instant,
        remote: RemoteCore,
        frame: &Frame<'_>,
        buffer: Option<&Bytes>,
        reader: &mut BatchReader,
    ) -> Result<(), LinkError> {
        let from = remote.from;
        match frame.kind {
            FrameKind::Messages => self.handle_batch(now, remote, reader.open(frame)?.sharing(buffer)),
            RECEIPT_KIND => {
                self.host.links.handle_receipt(from.node, remote.core, Receipt::read(frame.body)?);
                Ok(())
            }
            FrameKind::SnapshotAnswer => {
                self.snapshots.handle_snapshot_answer(
                    &mut self.host.snapshot_view(),
                    now,
                    from.node,
                    &SnapshotAnswer::read(frame.body)?,
                    frame.payload,
                );
                Ok(())
            }
            FrameKind::ReplacementRequest => {
                let request = ReplacementRequest::read(frame.body)?;
                // Learn which core of the sender the group is on, because the reply is routed there.
                match self.host.replicas.index.contains_key(&request.group) {
                    true => self.host.note_hosting_core(remote, request.group),
                    false => self.host.links.redirect(&self.host.cx, &self.host.log.wal, remote, request.group),
                }
                let own = self.host.replicas.index.get(&request.group).map(|&row| self.host.replicas[row].identity());
                if !own.is_some_and(|own| own.conflicts_with(GroupIdentity::read(frame.payload))) {
                    self.lifecycle.handle_replacement_request(
                        &mut self.host.cx,
                        &mut self.host.replicas,
                        &self.host.log.wal,
                        &mut self.host.links.outbox(),
                        from.node,
                        &request,
                    );
                }
                Ok(())
            }
            FrameKind::ApplyReports => {
                let (watch, mut view) = self.host.watch_and_view();
                watch.handle_apply_reports(&mut view, remote, frame.body)
            }
            FrameKind::Redirect => {
                let redirect = Redirect::read(frame.body)?;
                let asks = self.lifecycle.has_request_for(redirect.group);
                self.host.handle_redirect(from.node, redirect, asks);
                Ok(())
            }
            FrameKind::ReplacementAnswer => {
                self.handle_replacement_answer(&ReplacementAnswer::read(frame.body)?);
                Ok(())
            }
            FrameKind::ChecksumRequest | FrameKind::ChecksumReply => {
                Ok(self.checks.handle_frame(&mut self.host.check_view(), remote, frame)?)
            }
            FrameKind::CoalesceRequest | FrameKind::CoalesceAnswer => match RoundId::read(frame) {
                Some(id) => Ok(self.read_checks.handle_frame(&mut self.host.read_check_view(), remote, id, frame)?),
                None => self.host.liveness().handle_coalescing(now, remote, frame),
            },
            kind => Err(LinkError::OutOfPlace(kind)),
        }
    }

    #[inline(never)]
    fn handle_batch(&mut self, now: Instant, remote: RemoteCore, mut batch: Batch<'_>) -> Result<(), LinkError> {
        // Only the general code filters the messages of a provisional peer.
        let is_recorded = !self.host.links.is_provisional(remote.from.node);
        let mut allows_shortcuts = is_recorded && self.allows_shortcuts();
        let mut rows = [0; Self::PREFETCH_MAX];
        loop {
            let count = self.host.replicas.find_and_prefetch(batch.receivers(), &mut rows);
            for &row in &rows[..count] {
                let is_handled = batch.offer_compact::<false>(
                    #[inline(always)]
                    |message| self.handle_steady_message(now, remote, row, message, allows_shortcuts),
                );
                if !is_handled && !self.handle_wide_message(now, remote, row, &mut batch, allows_shortcuts) {
                    self.handle_next_message(now, remote, &mut batch)?;
                    allows_shortcuts = is_recorded && self.allows_shortcuts();
                }
            }
            if count < rows.len() {
                // This checks that the frame has no data left.
                return self.handle_next_message(now, remote, &mut batch);
            }
        }
    }

    /// Tries the shortcut for a message with a wide head. A separate function keeps the loop short for the other heads.
    #[inline(never)]
    fn handle_wide_message(
        &mut self,
        now: Instant,
        remote: RemoteCore,
        row: Row,
        batch: &mut Batch<'_>,
        allows_shortcuts: bool,
    ) -> bool {
        batch.offer_compact::<true>(|message| self.handle_steady_message(now, remote, row, message, allows_shortcuts))
    }

    #[inline(never)]
    fn handle_next_message(
        &mut self,
        now: Instant,
        remote: RemoteCore,
        batch: &mut Batch<'_>,
    ) -> Result<(), LinkError> {
        let identity = batch.identity();
        if let Some(message) = batch.read_without_entries()? {
            self.handle_message(now, remote, identity, &message, batch.entries());
        }
        Ok(())
    }

    fn handle_snapshot(
        &mut self,
        now: Instant,
        link: LinkId,
        from: Sender,
        frame: &Frame<'_>,
    ) -> Result<(), LinkError> {
        match frame.kind {
            FrameKind::SnapshotBegin => {
                let begin = SnapshotBegin::read(frame.body)?;
                if let Some(&row) = self.host.replicas.index.get(&begin.group) {
                    if !self.admits(row, from.node, GroupIdentity::read(frame.payload), &begin.message())
                        || is_from_former_member(
                            &self.host.replicas,
                            &mut self.host.links.outbox(),
                            row,
                            from.node,
                            &begin.message(),
                        )
                    {
                        return Ok(());
                    }
                    self.host.note_hosting_core(self.host.links.remote(link, from), begin.group);
                    reject_reads_before_snapshot(&mut self.host.cx, &mut self.host.replicas, row, &begin.message());
                }
                self.snapshots.handle_snapshot_begin(&mut self.host.snapshot_view(), now, link, from, begin);
            }
            FrameKind::SnapshotChunk => {
                self.snapshots.handle_snapshot_chunk(
                    &mut self.host.snapshot_view(),
                    now,
                    link,
                    SnapshotChunk::read(frame.body)?,
                    frame.payload,
                );
            }
            FrameKind::SnapshotEnd => self.snapshots.handle_snapshot_end(
                &mut self.host.snapshot_view(),
                now,
                link,
                &SnapshotEnd::read(frame.body)?,
            ),
            FrameKind::SnapshotAbort => self.snapshots.handle_snapshot_abort(
                &self.host.cx,
                &self.host.replicas,
                &mut self.host.log.wal,
                link,
                TransferId::read(frame.body)?,
            ),
            kind => return Err(LinkError::OutOfPlace(kind)),
        }
        Ok(())
    }

    /// Whether a replica may act on a message from a replica with this identity.
    #[inline]
    fn admits(&mut self, row: Row, node: NodeId, identity: GroupIdentity, message: &Message<'_>) -> bool {
        let own = self.host.replicas[row].identity();
        if identity == own {
            return true;
        }
        if self.lifecycle.may_take_id(&self.host.cx, &self.host.replicas, &self.host.log.wal, row, message.to) {
            self.take_id(message.group, row, message.to, identity);
            return false;
        }
        let admitted = self.conflicts.admit(&mut self.host.identity_view(), row, (node, identity), message);
        if own.is_known() && own != self.host.replicas[row].identity() {
            // A snapshot that is being received belongs to the previous identity.
            self.snapshots.drop_snapshots(&mut self.host.snapshot_view(), row);
        }
        admitted
    }

    /// Handles a message for a group from a node that has completed the handshake. The entries of an append are passed
    /// separately, so that the replica can take their data.
    fn handle_message(
        &mut self,
        now: Instant,
        remote: RemoteCore,
        identity: GroupIdentity,
        message: &Message<'_>,
        entries: &mut [Entry],
    ) {
        if self.host.links.must_ignore(remote.from.node, &message.body, !entries.is_empty()) {
            return;
        }
        let Some(&row) = self.host.replicas.index.get(&message.group) else {
            // The group may not be created here yet. No message creates a replica: only a creation record does.
            self.host.cx.counters.messages_without_group += 1;
            self.lifecycle.handle_missing_replica(
                &mut self.host.cx,
                &self.host.replicas,
                &self.host.log.wal,
                message.group,
                message.to,
            );
            self.host.links.redirect(&self.host.cx, &self.host.log.wal, remote, message.group);
            return;
        };
        if !self.admits(row, remote.from.node, identity, message) {
            return;
        }
        if !self.host.replicas[row].runs() {
            return self.lifecycle.handle_message_for_stopped(
                &mut self.host.cx,
                &mut self.host.replicas,
                &mut self.host.log,
                row,
                message,
            );
        }
        if is_from_former_member(&self.host.replicas, &mut self.host.links.outbox(), row, remote.from.node, message) {
            return;
        }
        if let Body::NotMember { index } = message.body {
            note_removal(&mut self.host.cx, &mut self.host.replicas, row, message, index);
        }
        if let Body::ReadRequest { id } = message.body
            && reject_unservable_read(
                &self.host.replicas,
                &mut self.host.links.outbox(),
                row,
                Member { replica: message.from, node: remote.from.node },
                id,
            )
        {
            return;
        }
        let raft = &self.host.replicas[row].raft;
        if leads_to_vote(&message.body, raft) && self.host.log.is_out_of_space_for(raft.next_to_persist()) {
            // The vote could not become durable, so the election would only raise the term and depose a later leader.
            return;
        }
        if let Body::TimeoutNow { .. } = message.body {
            // A candidate can't win while its disk is stalled, and would only depose the leader.
            let is_stalled = self.host.log.is_stalled(&self.host.cx);
            let (watch, mut view) = self.host.watch_and_view();
            if is_stalled || watch.delay_takeover(&mut view, remote.from, row, message) {
                return;
            }
        }
        self.leadership.draining.note_candidate(&self.host.replicas, row, message);
        let favoured = self.leadership.draining.favour_candidate(
            &self.host.cx,
            &self.host.replicas,
            &mut self.host.watch,
            row,
            message,
        );
        let message = favoured.as_ref().unwrap_or(message);
        self.host.deliver_message(now, remote, row, message, entries);
    }
}

/// Whether a message can start an election that needs the receiver's vote, either for itself or for the sender.
fn leads_to_vote(body: &Body<'_>, receiver: &Raft) -> bool {
    match body {
        // A pre-vote request with an empty log may be a query about the sender's membership. Only a receiver with an empty
        // log can grant it, and such a receiver knows of no removal to report.
        Body::PreVote { last, .. } => last.index.0 > 0 || receiver.last().index.0 == 0,
        Body::PreVoteAnswer { granted } => *granted,
        Body::TimeoutNow { .. } => true,
        _ => false,
    }
}
