//! Completes the handshakes of connections, and closes connections.

use super::Core;
use crate::affiliation::PLACEHOLDER_IDS;
use crate::core::context::Phase;
use crate::core::ids::{CoreId, LinkId};
use crate::core::port::{Notice, Output};
use crate::core::transport::Accepted;
use crate::core::transport::confirmation::{Claim, Process};
use crate::core::transport::error::LinkError;
use crate::core::transport::handshake::{PeerCheck, check_version};
use crate::core::transport::peers::announce_peer;
use crate::core::transport::retired::RetireReply;
use crate::event::Event;
use crate::request::Answer;
use crate::wire::{FrameError, FrameKind, Hello, Introduction, Purpose, Refusal, Welcome};
use raftyard_raft::{Instant, NodeId, Sender};
use std::time::Duration;

impl Core {
    pub(super) fn handle_welcome(
        &mut self,
        now: Instant,
        link: LinkId,
        node: NodeId,
        welcome: &Welcome,
        payload: &[u8],
    ) -> Result<(), LinkError> {
        if welcome.node != node {
            return Err(LinkError::Refused { node, refusal: Refusal::Node(welcome.node) });
        }
        check_version(node, payload)?;
        let introduction = Introduction::read(payload)?;
        self.host.links.check_credentials(node, payload).map_err(|refusal| LinkError::Refused { node, refusal })?;

        // A welcome is not recorded, because this core relies on a peer only through the connections that it accepts.
        let process = Process { store: welcome.store, boot: welcome.boot };
        self.host.links.note_reached(node, process);
        match self.host.links.compare_with_record(node, process, introduction) {
            Ok(()) => {}
            Err(Refusal::Outdated(_)) => return Err(LinkError::Outdated { node }),
            Err(refusal) => {
                self.host.links.refuse_welcome(&mut self.host.cx, link);
                return Err(LinkError::Refused { node, refusal });
            }
        }

        self.host.links.last_welcomed = Some(link);
        self.host.links.affiliation.iter().for_each(|affiliation| affiliation.note_connected(node));
        self.host.links.note_boot(link, welcome.boot);
        self.host.links.note_version(node, introduction.speaks);
        self.host.links.watch_silence(link, introduction.speaks);

        let layout = self.host.links.read_layout(welcome.cores, payload);
        let has_new_routes = self.host.learn_layout(node, layout);
        self.host.links.connect_counterpart(node);
        self.host.links.finish_probe(link, &mut self.host.cx.outputs);
        if has_new_routes {
            self.host.links.drop_unneeded(&self.host.replicas, &mut self.host.cx.outputs);
        }

        if self.host.links.dialled_peer(link).is_none() {
            // Groups on the node's other cores must not depend on the counterpart, whose log may have failed.
            if has_new_routes {
                self.leadership.retry_campaigns();
                self.resume_replication(node, None);
            }
        } else {
            self.handle_dial_established(now, link, node);
        }

        self.judge_held(now, link, node, process);
        Ok(())
    }

    /// Handles an established connection to a node's core. If the connection carries messages, leaders immediately send missing
    /// entries to the replicas on that core.
    fn handle_dial_established(&mut self, now: Instant, link: LinkId, node: NodeId) {
        self.host.links.handle_dial_established(now, link);
        self.host.links.start_clock_samples(now, link);
        self.leadership.retry_campaigns();
        if self.host.links.purpose(link) != Some(Purpose::Messages) {
            // Large calls may have waited for this connection.
            return self.calls.note_sent();
        }
        self.host.cx.report(Event::PeerConnected { node, core: self.host.cx.config.core });
        self.calls.resume(&mut self.host.call_view());
        let core = self.host.links.dialled_peer(link).map(|(_, core, _)| core);
        self.snapshots.resend_responses(
            &mut self.host.cx,
            &mut self.host.replicas,
            &mut self.host.links.outbox(),
            now,
            node,
            core,
        );
        self.resume_replication(node, core);
    }

    /// Makes leaders send to the replicas on `core` of a node, and to the replicas on cores that were never dialled.
    fn resume_replication(&mut self, node: NodeId, core: Option<CoreId>) {
        for row in self.host.replicas.rows() {
            let group = self.host.replicas[row].raft.group();
            let hosting = self.host.links.core_hosting(node, group);
            if hosting != core && hosting.is_some_and(|hosting| self.host.links.knows(node, hosting)) {
                // The group is on another core of that node, which has a separate connection. Groups on a core without a
                // connection are not skipped, because that core is dialled only when their leaders first send something.
                continue;
            }
            self.host.replicas.update_reachable(&mut self.host.cx, &self.host.links, row, node);
        }
    }

    /// Continues the handshake on `link`: the peer's identity is durable now.
    pub(super) fn peer_recorded(&mut self, now: Instant, link: LinkId) {
        match self.host.links.accepted_state(link) {
            Some(Accepted::Recording { from }) => self.accept(now, link, from),
            Some(Accepted::Held { .. }) => self.releases.push(link),
            _ => {}
        }
    }

    /// Handles a peer's report that it has seen a later incarnation of this node, which means that the data directory is an older
    /// copy. Nothing in the directory can be trusted, so the node must stop sending.
    pub(super) fn handle_outdated_directory(&mut self, now: Instant, met: u64) {
        if self.host.cx.config.start > 0 && self.host.cx.config.start <= met && self.host.cx.phase != Phase::Failed {
            self.fail_log(now, Notice::Outdated { core: self.host.cx.config.core, met });
        }
    }

    pub(super) fn handle_hello(
        &mut self,
        now: Instant,
        link: LinkId,
        hello: &Hello,
        payload: &[u8],
    ) -> Result<(), LinkError> {
        if let Err(error) = check_version(hello.node, payload) {
            // Every release understands this reason.
            self.host.links.reply(&mut self.host.cx, link, FrameKind::Refusal, |body| Refusal::Format.write(body));
            return Err(error);
        }

        let (introduction, links) = (Introduction::read(payload)?, &self.host.links);
        let checked =
            links.check_credentials(hello.node, payload).and_then(|()| links.check_hello(&self.host.cx, hello));
        if let Err(refusal) = checked {
            // A core that is stopping or has failed adds no peers, so it does not know whether the node is a stranger.
            if refusal == Refusal::Stranger && self.host.cx.phase != Phase::Running {
                return Err(LinkError::NotRunning { node: hello.node });
            }
            self.host.links.reply(&mut self.host.cx, link, FrameKind::Refusal, |body| refusal.write(body));
            if matches!(refusal, Refusal::Node(_)) && PLACEHOLDER_IDS.contains(&hello.to_node.0) {
                self.host.links.note_offer(&self.host.cx, hello);
                return Err(LinkError::AskedForId { node: hello.node });
            }
            return Err(LinkError::Refused { node: hello.node, refusal });
        }
        if self.host.links.add_peer_if_known(&mut self.host.cx, hello.node) {
            announce_peer(&mut self.host.cx, hello.node);
        }
        if self.host.cx.phase == Phase::Failed && hello.purpose != Purpose::Heartbeats {
            return Err(LinkError::LogFailed { node: hello.node });
        }
        if !self.host.links.has_capacity_for(hello.node, hello.cores) {
            return Err(LinkError::Crowded { node: hello.node });
        }
        // A lease must not rely on a promise that is shorter than this node's own election timeout.
        let promise = Duration::from_nanos(hello.promise_nanos);
        let keeps_promises = promise >= self.host.cx.settings.election_timeout_min;
        let from = Sender { node: hello.node, keeps_promises };
        self.host.links.introduce(link, hello.core, hello.purpose);
        self.host.links.watch_silence(link, introduction.speaks);

        match self.host.links.check_claim(hello, introduction) {
            Claim::Confirmed => match self.record_peer(now, link, hello, introduction)? {
                true => self.accept(now, link, from),
                false => self.host.links.set_accepted_state(link, Accepted::Recording { from }),
            },
            Claim::Unconfirmed => match self.host.links.hold(now, link, from, *hello, introduction) {
                true => self.send_welcome(link),
                false => return Err(LinkError::Crowded { node: hello.node }),
            },
            Claim::Refused(refusal) => {
                self.host.links.reply(&mut self.host.cx, link, FrameKind::Refusal, |body| refusal.write(body));
                return Err(LinkError::of_hello(hello.node, refusal));
            }
        }
        Ok(())
    }

    /// Records the identity of a confirmed peer. Returns false if `link` must wait for
    /// [`peer_recorded`](Core::peer_recorded).
    pub(super) fn record_peer(
        &mut self,
        now: Instant,
        link: LinkId,
        hello: &Hello,
        introduction: Introduction,
    ) -> Result<bool, LinkError> {
        let (node, lineage) = (hello.node, introduction.of(hello.boot));
        let check = self.host.links.identify(&mut self.host.cx, &mut self.host.log, node, hello.store, lineage, link);
        let is_known = match check {
            PeerCheck::Known => true,
            PeerCheck::Recording => false,
            PeerCheck::Busy => return Err(LinkError::Busy { node }),
            PeerCheck::Refused(refusal) => return Err(LinkError::of_hello(node, refusal)),
        };

        self.host.links.peers.entry(node).and_modify(|peer| peer.boot = hello.boot);
        self.host.links.note_version(node, introduction.speaks);

        // Replies to the calls of the new run would be lost on these connections. Closing them also ends the pairings
        // with that run.
        for stale in self.host.links.to_other_runs(hello.node, hello.boot) {
            self.disconnect(now, stale, false);
        }
        Ok(is_known)
    }

    fn accept(&mut self, now: Instant, link: LinkId, from: Sender) {
        self.host.links.reset_backoff(now, from.node);
        self.send_welcome(link);
        self.host.links.set_accepted_state(link, Accepted::Up { from });
        self.host.links.connect_back(link);
        self.leadership.retry_campaigns();
    }

    fn send_welcome(&mut self, link: LinkId) {
        let config = &self.host.cx.config;
        let welcome = Welcome {
            node: config.node,
            core: config.core,
            cores: config.cores,
            store: config.store,
            boot: config.boot,
        };
        self.host.links.reply(&mut self.host.cx, link, FrameKind::Welcome, |body| welcome.write(body));
    }

    pub(in crate::core) fn close(&mut self, now: Instant, link: LinkId, error: LinkError) {
        self.host.links.note_refusal(error);
        let refused = error.refusal().is_some();
        let is_stranger = matches!(self.host.links.accepted_state(link), Some(Accepted::Silent { .. }));
        if is_stranger && matches!(error, LinkError::Frame(FrameError::Version { .. } | FrameError::Tls)) {
            // The peer may not understand the reason, but the frame's first bytes show which protocol this node uses.
            self.host.links.reply(&mut self.host.cx, link, FrameKind::Refusal, |body| Refusal::Format.write(body));
        }

        let dialled = self.host.links.dialled_peer(link).map(|(node, ..)| node);
        let is_placeholder = dialled.is_some_and(|node| PLACEHOLDER_IDS.contains(&node.0));
        let description = match (dialled, error.refusal()) {
            (_, Some(refusal)) if is_placeholder => format!("an address in the settings refuses this node: {refusal}"),
            (_, Some(_)) => error.to_string(),
            (Some(node), None) if !is_placeholder => format!("the connection to node {node} is closed: {error}"),
            (_, None) => format!("a connection is closed: {error}"),
        };

        // A placeholder id is dialled in order to get this refusal.
        let is_intended = matches!(error, LinkError::AskedForId { .. })
            || is_placeholder && matches!(error.refusal(), Some(Refusal::Node(_)));

        // A retirement is part of every orderly removal, and a restart or a partition can cause the other reasons.
        let may_be_harmless = matches!(
            error.refusal(),
            Some(Refusal::Retired | Refusal::Unconfirmed | Refusal::Duplicate | Refusal::Core(_))
        );
        let logged = if refused { &mut self.host.cx.refusals } else { &mut self.host.cx.close_reasons };
        if is_intended || !logged.is_new(now, &description) {
            tracing::debug!(%link, "{description}");
        } else if refused && !may_be_harmless {
            self.host.cx.outputs.push_back(Output::Notice(Notice::Refused(description)));
        } else {
            tracing::warn!("{description}");
        }

        // One of the two nodes has an outdated address or number of cores, and may know better at the next attempt.
        let is_misdirected = matches!(
            error,
            LinkError::RefusedBy { refusal: Refusal::Node(_) | Refusal::Core(_) | Refusal::Unconfirmed, .. }
        );
        self.disconnect(now, link, refused && !is_misdirected);
    }

    pub(super) fn handle_retire(&mut self, now: Instant, node: NodeId, reply: RetireReply) {
        self.retire(now, node);

        match self.host.cx.check_running() {
            Ok(()) => self.host.links.retired.reply_when_durable(&mut self.host.cx, reply),
            Err(reason) => self.host.cx.answer(Answer::CloseGroup(reply, Err(reason))),
        }
    }

    fn retire(&mut self, now: Instant, node: NodeId) {
        if node == self.host.cx.config.node || !self.host.links.retired.insert(node) {
            return;
        }
        for link in self.host.links.with(node) {
            self.disconnect(now, link, false);
        }
        // The pairings end while it is still known which groups each core of the node has.
        self.host.liveness().end_pairings_with(node);
        self.host.links.forget(node, &mut self.host.cx.outputs);
    }

    /// Handles a connection that the peer has closed, or that could not be established.
    pub(super) fn handle_link_down(&mut self, now: Instant, link: LinkId) {
        self.forget_link(now, link);
        if let Some(node) = self.host.links.handle_down(now, link) {
            self.handle_unreachable(node);
        }
    }

    /// Closes the connections on which the peer has not replied for too long, if a round of keepalives is due.
    pub(super) fn close_silent_connections(&mut self, now: Instant) {
        for link in self.host.links.find_silent(&mut self.host.cx) {
            // A bulk connection may have taken this connection with it.
            if self.host.links.purpose(link).is_some() {
                self.close(now, link, LinkError::Silent);
            }
        }
    }

    fn disconnect(&mut self, now: Instant, link: LinkId, refused: bool) {
        self.forget_link(now, link);
        if let Some(node) = self.host.links.close(now, link, refused, &mut self.host.cx.outputs) {
            self.handle_unreachable(node);
        }
    }

    /// Ends everything that depends on a connection that is about to be removed.
    fn forget_link(&mut self, now: Instant, link: LinkId) {
        self.host.links.note_starved(&self.host.cx, &self.host.replicas, link);
        if let Some(companion) = self.host.links.companion_of(link) {
            self.disconnect(now, companion, false);
        }
        self.calls.handle_link_down(&mut self.host.cx, &self.host.links, link);
        self.snapshots.handle_transfers_down(link);
        self.host.liveness().handle_link_down(link);
    }

    /// A node is unreachable: messages that were sent to its replicas may be lost.
    pub(in crate::core) fn handle_unreachable(&mut self, node: NodeId) {
        self.host.cx.report(Event::PeerUnreachable { node, core: self.host.cx.config.core });
        self.snapshots.retry_soon(self.host.cx.now, node);
        self.host.liveness().end_pairings_with(node);
        self.host.replicas.update_unreachable(node);
    }
}
