//! Confirms that the process which has connected is the peer that it claims to be.
//!
//! A hello proves nothing. Its sender may run on a copy of the peer's disk, or belong to another deployment with the
//! same ids. A core therefore records a store id or a start only if two facts agree: the process has dialled this core,
//! and this core has reached the same process at the address that it has for the peer.
//!
//! Two nodes would wait for each other if each delayed its welcome until then. A core therefore welcomes an unconfirmed
//! process at once, probes the peer's address, and *holds* the frames of the connection. It handles them, in order,
//! when the process is confirmed and its identity is durable. To the protocols, holding is a delay in the network.
//!
//! A node of a `Cluster` learns some addresses from the peer itself, for example after a move. If no process of the
//! peer responds at the known address, the greetings among the held frames are therefore served early. Nothing else is.

use super::{Accepted, Links, Traffic};
use crate::core::ids::{LinkId, MULTIPLEXER};
use crate::wire::{Frame, FrameKind, Hello, Introduction, Refusal};
use raftyard_raft::{Instant, NodeId, Sender};
use raftyard_storage::wal::StoreId;
use std::time::Duration;

/// Maximum size of the frames that one connection holds. A connection that sends more is closed.
pub(in crate::core) const HELD_BYTES_MAX: usize = 16 << 20;

/// Maximum time for which a connection stays unconfirmed. It exceeds the time after which a dial fails.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// One run of a node on one data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) struct Process {
    pub(in crate::core) store: StoreId,
    pub(in crate::core) boot: u64,
}

impl Process {
    const fn of(hello: &Hello) -> Process {
        Process { store: hello.store, boot: hello.boot }
    }
}

/// What a core concludes from the identity in a hello.
pub(in crate::core) enum Claim {
    Confirmed,
    /// The peer's address must be probed first.
    Unconfirmed,
    Refused(Refusal),
}

/// An accepted connection that was welcomed before its process was confirmed.
#[derive(Debug)]
pub(super) struct Held {
    hello: Hello,
    introduction: Introduction,
    stage: Stage,
    /// The last connection that was dialled before the hello arrived. Only later ones show who is at the address now.
    last_dial: LinkId,
    expires: Instant,
    frames: Vec<HeldFrame>,
    bytes: usize,
    /// The number of frames that have been searched for greetings.
    searched: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Probing,
    /// No process of the peer responds at its address.
    Unreachable,
    /// The connection waits only until the identity is durable.
    Confirmed,
}

/// A copy of a frame that has not been handled yet.
#[derive(Clone, Debug)]
pub(in crate::core) struct HeldFrame {
    kind: FrameKind,
    payload: Vec<u8>,
    body: Vec<u8>,
}

impl HeldFrame {
    pub(in crate::core) fn frame(&self) -> Frame<'_> {
        Frame { kind: self.kind, payload: &self.payload, body: &self.body }
    }
}

impl Links {
    /// Judges the identity in a peer's hello, and probes the peer's address if that can settle a doubt. It records
    /// nothing.
    pub(in crate::core) fn check_claim(&mut self, hello: &Hello, introduction: Introduction) -> Claim {
        let (node, process) = (hello.node, Process::of(hello));
        let Some(&peer) = self.peers.get(&node) else { return Claim::Refused(Refusal::Stranger) };
        let is_at_address = peer.reached.is_some_and(|reached| reached.store == process.store);

        match self.compare_with_record(node, process, introduction) {
            // This reason makes its receiver distrust its replicas, so a node of another deployment must not get it.
            Err(Refusal::Store) if !is_at_address => {
                self.link_to(node, MULTIPLEXER, Traffic::Probe);
                return Claim::Refused(Refusal::Unconfirmed);
            }
            Err(refusal) => return Claim::Refused(refusal),
            Ok(()) => {}
        }

        let is_recorded = peer.start.is_some_and(|(start, _)| start.boot == process.boot);
        if is_recorded || peer.reached == Some(process) {
            Claim::Confirmed
        } else if peer.duplicate == Some(process) && self.reaches_other_process(node, process) {
            Claim::Refused(Refusal::Duplicate)
        } else {
            Claim::Unconfirmed
        }
    }

    /// Starts to hold the frames of a connection whose welcome is being sent. Returns false if its node has too many
    /// such connections.
    pub(in crate::core) fn hold(
        &mut self,
        now: Instant,
        link: LinkId,
        from: Sender,
        hello: Hello,
        introduction: Introduction,
    ) -> bool {
        // These connections have their own limit, so that a copy cannot use up the capacity of its original.
        if self.held_links(hello.node).count() >= super::accepted::connections_max(hello.cores) {
            return false;
        }

        let held = Held {
            hello,
            introduction,
            stage: Stage::Probing,
            last_dial: LinkId::dialled(self.dialled),
            expires: now.after(CONFIRMATION_TIMEOUT),
            frames: Vec::new(),
            bytes: 0,
            searched: 0,
        };
        self.held.insert(link, held);
        self.set_accepted_state(link, Accepted::Held { from });

        self.link_to(hello.node, MULTIPLEXER, Traffic::Probe);
        self.reset_backoff(now, hello.node);
        true
    }

    /// Keeps a frame of a held connection. Returns false if the connection has sent too much.
    pub(in crate::core) fn hold_frame(&mut self, link: LinkId, frame: &Frame<'_>) -> bool {
        let Some(held) = self.held.get_mut(&link) else { return false };

        held.bytes += size_of::<HeldFrame>() + frame.payload.len() + frame.body.len();
        held.frames.push(HeldFrame { kind: frame.kind, payload: frame.payload.to_vec(), body: frame.body.to_vec() });
        held.bytes <= HELD_BYTES_MAX
    }

    /// Notes which process has sent a welcome from a peer's address.
    pub(in crate::core) fn note_reached(&mut self, node: NodeId, process: Process) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.reached = Some(process);
        }
    }

    /// Confirms the held connections of the process that was reached. The caller must record its identity.
    pub(in crate::core) fn confirm_held(
        &mut self,
        node: NodeId,
        reached: Process,
    ) -> Vec<(LinkId, Hello, Introduction)> {
        let mut confirmed = Vec::new();
        for (link, held) in &mut self.held {
            if held.hello.node == node && Process::of(&held.hello) == reached && held.stage != Stage::Confirmed {
                held.stage = Stage::Confirmed;
                confirmed.push((*link, held.hello, held.introduction));
            }
        }
        confirmed
    }

    /// Returns the unconfirmed connections that are duplicates, because the connection `dialled` has reached another
    /// process of their node. The caller must close them. For those that have arrived after that dial, it probes again.
    pub(in crate::core) fn find_duplicates(&mut self, node: NodeId, dialled: LinkId) -> Vec<LinkId> {
        let unconfirmed = self.held_links(node).filter(|(_, held)| held.stage != Stage::Confirmed);
        let (duplicates, undecided): (Vec<_>, Vec<_>) = unconfirmed.partition(|(_, held)| held.last_dial < dialled);

        let needs_probe = !undecided.is_empty();
        let duplicate = duplicates.last().map(|(_, held)| Process::of(&held.hello));
        let links = duplicates.into_iter().map(|(link, _)| link).collect();

        if let Some(peer) = self.peers.get_mut(&node) {
            peer.duplicate = duplicate.or(peer.duplicate);
        }
        if needs_probe {
            self.link_to(node, MULTIPLEXER, Traffic::Probe);
        }
        links
    }

    /// Notes that the connection `dialled` has ended without an acceptable welcome.
    pub(super) fn note_unreachable(&mut self, node: NodeId, dialled: LinkId) {
        // A process that has run beside its original does not take over when the original stops.
        let duplicate = self.peers.get(&node).and_then(|peer| peer.duplicate);
        let is_alone = |process| Some(process) != duplicate && !self.reaches_other_process(node, process);

        let unreachable = self.held_links(node).filter(|(_, held)| {
            held.stage == Stage::Probing && held.last_dial < dialled && is_alone(Process::of(&held.hello))
        });
        for link in unreachable.map(|(link, _)| link).collect::<Vec<_>>() {
            self.held.entry(link).and_modify(|held| held.stage = Stage::Unreachable);
        }
    }

    /// Returns the new frames with calls from the processes that are unreachable. These frames also stay held.
    pub(in crate::core) fn poll_early_calls(&mut self) -> Vec<(LinkId, HeldFrame)> {
        let mut calls = Vec::new();
        for (link, held) in self.held.iter_mut().filter(|(_, held)| held.stage == Stage::Unreachable) {
            let searched = std::mem::replace(&mut held.searched, held.frames.len());
            let new = held.frames[searched..].iter().filter(|frame| frame.kind == FrameKind::Call);
            calls.extend(new.map(|frame| (*link, frame.clone())));
        }
        calls
    }

    /// Stops holding a connection whose identity is durable, and returns its frames.
    pub(in crate::core) fn release(&mut self, link: LinkId, from: Sender) -> Vec<HeldFrame> {
        self.set_accepted_state(link, Accepted::Up { from });
        self.held.remove(&link).map(|held| held.frames).unwrap_or_default()
    }

    /// The connections that have stayed unconfirmed for too long, with the nodes that they claim to be.
    pub(in crate::core) fn expired_held(&self, now: Instant) -> Vec<(LinkId, NodeId)> {
        let expired = self.held.iter().filter(|(_, held)| held.stage != Stage::Confirmed && held.expires <= now);
        expired.map(|(link, held)| (*link, held.hello.node)).collect()
    }

    #[inline]
    pub(in crate::core) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether a refusal can follow the welcome of a held connection now.
    pub(in crate::core) fn can_refuse_held(&self, link: LinkId) -> bool {
        self.held.contains_key(&link) && self.accepted.get(&link).is_some_and(|accepted| !accepted.is_sending)
    }

    /// Whether this core is connected to another process of the node that a held connection claims to be.
    pub(in crate::core) fn is_held_beside_original(&self, link: LinkId) -> bool {
        self.held.get(&link).is_some_and(|held| self.reaches_other_process(held.hello.node, Process::of(&held.hello)))
    }

    fn reaches_other_process(&self, node: NodeId, process: Process) -> bool {
        !self.to_other_runs(node, process.boot).is_empty()
    }

    fn held_links(&self, node: NodeId) -> impl Iterator<Item = (LinkId, &Held)> {
        self.held.iter().filter(move |(_, held)| held.hello.node == node).map(|(link, held)| (*link, held))
    }
}
