//! A core's connections and its knowledge of other nodes. The core sends messages over the connections that it dialled, and
//! receives messages over the connections that it accepted. This folder decides which peers are admitted, buffers outgoing data,
//! and schedules reconnects. It must never depend on the meaning of messages, and it never changes a replica.

pub(super) mod accepted;
pub(super) mod bulk;
mod calls;
mod closing;
pub(super) mod confirmation;
mod dialling;
pub(super) mod error;
pub(super) mod handshake;
mod hosting;
mod incarnations;
pub(super) mod outbox;
pub(super) mod peers;
mod provisional;
pub(super) mod retired;
mod routing;
mod sending;
mod silence;
mod starved;
#[cfg(test)]
mod tests;
mod topology;
mod unresolved;
mod usage;
mod window;

use crate::affiliation::Affiliation;
use crate::core::config::CoreConfig;
use crate::core::fair_queue::FairQueue;
use crate::core::ids::{CoreId, LinkId};
use crate::core::placement::CoreLayout;
use crate::core::port::Output;
use crate::wire::{
    BatchReader, BatchWriter, Decoder, FrameKind, Hello, Introduction, LARGE_APPEND_BYTES, Purpose, SharedEntries,
    format_descriptor,
};
use accepted::Received;
use bulk::Paused;
use confirmation::Held;
use hosting::Routes;
use peers::Peer;
use raftyard_raft::{GroupId, Instant, NodeId, Sender};
use raftyard_storage::checksum::ChecksumCache;
use raftyard_storage::incarnations::Incarnation;
use raftyard_storage::wal::{BatchSeq, StoreId};
use retired::Retired;
use rustc_hash::{FxHashMap, FxHashSet};
use sending::put_frame;
use silence::Silence;
use starved::StarvedReplicas;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use unresolved::UnresolvedNodes;
use usage::Usage;
use window::Window;

/// Maximum number of accepted connections that have not sent a handshake. Further connections are closed immediately. Identified
/// connections are limited per node ([`Links::has_capacity_for`]).
const UNIDENTIFIED_MAX: usize = 256;
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Back-off after a refusal, which only an operator can resolve.
const BACKOFF_REFUSED: Duration = Duration::from_secs(5);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a dialled connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DialState {
    /// Down, until it is dialled again.
    BackingOff { until: Instant },
    /// Connecting, or waiting for the handshake response.
    Handshaking { until: Instant },
    /// Messages can be sent.
    Up { since: Instant },
}

/// What a dialled connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Traffic {
    Messages,
    /// The appends and calls that would delay other messages.
    Bulk,
    Snapshots,
    Heartbeats,
    /// Only a handshake, which shows the process at the peer's address and its number of cores.
    Probe,
}

impl Traffic {
    /// The purpose that the handshake announces.
    const fn purpose(self) -> Purpose {
        match self {
            Traffic::Messages => Purpose::Messages,
            Traffic::Bulk | Traffic::Snapshots => Purpose::Snapshots,
            // A peer does not dial back for this purpose, and a first core accepts it even after its log has failed.
            Traffic::Heartbeats | Traffic::Probe => Purpose::Heartbeats,
        }
    }
}

/// The connection to one core of another node. This state persists across reconnects.
#[derive(Debug)]
struct OutLink {
    node: NodeId,
    core: CoreId,
    traffic: Traffic,
    link: LinkId,
    state: DialState,
    backoff: Duration,
    decoder: Decoder,
    writer: BatchWriter,
    dialled_at: Instant,
    /// When the next clock sample is due, or never if the connection carries none.
    next_clock_sample: Instant,
    /// The boot id in the peer's last welcome.
    boot: u64,
    silence: Silence,
    /// Bytes that wait to be sent.
    buffer: Vec<u8>,
    /// Whether the connection is in [`Links::unflushed`].
    is_unflushed: bool,
    /// The second buffer; `None` while the driver is sending it.
    spare: Option<Vec<u8>>,
    /// Bytes handed to the driver since the connection was dialled.
    sent_bytes: u64,
    /// The size of the last buffer that was handed to the driver.
    sending_bytes: u64,
    /// The part of `buffer` that consists of large calls and replies.
    call_bytes: usize,
    /// The small calls and replies of this turn, which are not in `buffer` yet.
    call_batch: Vec<u8>,
    /// Only a message connection uses its window, its usage and its queue of paused leaders.
    window: Window,
    usage: Usage,
    /// A leader is queued at most once for each peer and term.
    paused: FairQueue<Paused>,
}

impl OutLink {
    #[inline(always)]
    const fn is_up(&self) -> bool {
        matches!(self.state, DialState::Up { .. })
    }
}

/// The state of an accepted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accepted {
    /// The peer has not introduced itself yet.
    Silent { until: Instant },
    /// The peer is known, but its identity is not durable yet.
    Recording { from: Sender },
    /// The peer was welcomed, but its frames wait until it is [confirmed](confirmation) and its identity is durable.
    Held { from: Sender },
    /// Messages can be received.
    Up { from: Sender },
}

#[derive(Debug)]
struct InLink {
    state: Accepted,
    /// The peer's core that dialled.
    core: CoreId,
    purpose: Purpose,
    decoder: Decoder,
    received: Received,
    accepted_at: Instant,
    silence: Silence,
    /// Whether the welcome or a keepalive is not sent yet. A connection has at most one send in flight.
    is_sending: bool,
}

/// All connections of a core.
#[derive(Debug)]
pub(super) struct Links {
    pub(super) peers: BTreeMap<NodeId, Peer>,
    /// The recorded identities of nodes that are not currently peers.
    remembered: BTreeMap<NodeId, Peer>,
    /// The peers that were accepted although their identity is not durable yet. Each appears once.
    provisional: Vec<NodeId>,
    pub(super) unresolved: UnresolvedNodes,
    pub(super) retired: Retired,
    /// When the core last swept for nodes to forget, and which nodes were absent then.
    pub(super) swept: (Instant, BTreeSet<NodeId>),
    out: Vec<OutLink>,
    out_by_place: FxHashMap<(NodeId, CoreId, Traffic), usize>,
    out_by_link: FxHashMap<LinkId, usize>,
    /// Caches `out_by_place` for messages: by node, and then by that node's core. It is cleared whenever `out` loses a
    /// connection or a peer's number of cores changes.
    routes: Routes,
    accepted: BTreeMap<LinkId, InLink>,
    /// The connections in `accepted` whose state is [`Accepted::Held`].
    held: BTreeMap<LinkId, Held>,
    /// The dialled connection whose welcome was accepted last, until any dialled connection receives more bytes.
    pub(super) last_welcomed: Option<LinkId>,
    /// The established message connections in `accepted`, by the core that dialled them, oldest first. No list is
    /// empty.
    senders: FxHashMap<(NodeId, CoreId), Vec<LinkId>>,
    /// The cores that may no longer need to be dialled. The next deadline decides.
    disconnected: FxHashSet<(NodeId, CoreId)>,
    dialled: u64,
    /// The connections in `out` that may have data for the driver, each at most once.
    unflushed: Vec<usize>,
    /// No back-off ends and no handshake times out before this time.
    deadline: Instant,
    /// When the silence of the connections is checked next.
    next_round: Instant,
    starved: StarvedReplicas,
    /// Contains every connection in `out` that has paused leaders.
    saturated: BTreeSet<usize>,
    /// The message connection whose next bulk append does not wait, because its leader has just left the queue.
    resumed: Option<usize>,
    /// Groups of this core whose replica on another node was moved away from the core that the group's id determines.
    moved: FxHashMap<(NodeId, GroupId), CoreId>,
    /// Replicas for which a redirect was followed since the last heartbeat. At most `FOLLOWED_UP_MAX`.
    followed_up: FxHashSet<(NodeId, GroupId)>,
    hello: Hello,
    pub(super) core_layout: CoreLayout,
    /// The start of the payload of every handshake frame.
    introduction: Vec<u8>,
    pub(super) affiliation: Option<Arc<Affiliation>>,
    send_buffer_bytes_max: usize,
    /// Entries of at least this size are not copied into the send buffers.
    shared_bytes_min: usize,
    /// The entries that belong to the buffers in the output queue, of which each link has at most one. They stay here if
    /// their link closes first, so that the driver never sends an incomplete frame.
    shared: FxHashMap<LinkId, SharedEntries>,
    frame_bytes_max: usize,
    /// The message layout that a peer must have.
    pub(super) format: u32,
    /// Taken out while a frame is read.
    pub(super) reader: BatchReader,
    /// The checksums of the large entries that were sent or recorded in this turn, or that were received and not recorded yet.
    pub(super) checksums: ChecksumCache,
}

impl Links {
    pub(super) fn new(config: &CoreConfig, known: &[(NodeId, StoreId)], opened_at: BatchSeq) -> Links {
        let mut remembered: BTreeMap<NodeId, Peer> = BTreeMap::new();
        for (node, store) in known {
            // The directory of a node whose id has the highest bit looks like a start, so such a record is read as both.
            remembered.entry(*node).or_default().store = Some((*store, BatchSeq(0)));
            if let Some((node, start)) = Incarnation::recorded(*node, *store) {
                remembered.entry(node).or_default().start = Some((start, BatchSeq(0)));
            }
        }
        let retired = Retired::new(known);
        remembered.retain(|node, _| !retired.contains(*node));
        let peers = config.peers.iter().filter(|node| !retired.contains(**node));
        let peers = peers.map(|node| (*node, remembered.remove(node).unwrap_or_default())).collect();
        let hello = Hello {
            format: format_descriptor(),
            cluster: config.cluster,
            node: config.node,
            core: config.core,
            cores: config.cores,
            store: config.store,
            boot: config.boot,
            to_node: NodeId(0),
            to_core: CoreId(0),
            entry_bytes_max: u32::try_from(config.entry_bytes_max).expect("entry_bytes_max is below 4 GiB"),
            frame_bytes_max: u32::try_from(config.frame_bytes_max).expect("frame_bytes_max is below 4 GiB"),
            promise_nanos: config.promise_nanos(),
            purpose: Purpose::Messages,
        };
        Links {
            peers,
            remembered,
            provisional: Vec::new(),
            unresolved: UnresolvedNodes::default(),
            retired,
            swept: Default::default(),
            out: Vec::new(),
            out_by_place: FxHashMap::default(),
            out_by_link: FxHashMap::default(),
            routes: Box::new(std::array::from_fn(|_| Default::default())),
            accepted: BTreeMap::new(),
            held: BTreeMap::new(),
            last_welcomed: None,
            senders: FxHashMap::default(),
            disconnected: FxHashSet::default(),
            dialled: 0,
            unflushed: Vec::new(),
            deadline: Instant::NEVER,
            next_round: Instant(0),
            starved: StarvedReplicas::default(),
            saturated: BTreeSet::new(),
            resumed: None,
            moved: FxHashMap::default(),
            followed_up: FxHashSet::default(),
            hello,
            core_layout: config.layout(),
            introduction: Introduction::new(config.start, config.names, opened_at).encode(),
            affiliation: None,
            send_buffer_bytes_max: config.send_buffer_bytes_max,
            shared_bytes_min: usize::MAX,
            shared: FxHashMap::default(),
            frame_bytes_max: config.frame_bytes_max,
            format: format_descriptor(),
            reader: BatchReader::default(),
            checksums: ChecksumCache::new(LARGE_APPEND_BYTES),
        }
    }

    /// The payload of a handshake frame.
    fn introduction(&self) -> Vec<u8> {
        let credentials = self.affiliation.iter().flat_map(|affiliation| affiliation.credentials().encode().concat());
        let alignment = Some(self.core_layout.slices()).filter(|slices| *slices != self.core_layout.cores());
        let slices = alignment.into_iter().flat_map(u16::to_le_bytes);

        self.introduction.iter().copied().chain(credentials).chain(slices).collect()
    }

    /// Handles a new connection. On a dialled connection, this core sends its handshake. On an accepted connection, it waits for
    /// the peer's handshake.
    pub(super) fn handle_up(&mut self, now: Instant, link: LinkId, outputs: &mut VecDeque<Output>) {
        if link.is_accepted() {
            let unidentified =
                self.accepted.values().filter(|accepted| matches!(accepted.state, Accepted::Silent { .. }));
            if unidentified.count() >= UNIDENTIFIED_MAX {
                outputs.push_back(Output::Close(link));
                return;
            }
            let until = now.after(HANDSHAKE_TIMEOUT);
            self.deadline = self.deadline.min(until);

            let accepted = InLink {
                state: Accepted::Silent { until },
                core: CoreId(0),
                purpose: Purpose::Messages,
                decoder: Decoder::default(),
                received: Received { bytes: 0, at: now },
                accepted_at: now,
                silence: Silence::default(),
                is_sending: true,
            };
            self.accepted.insert(link, accepted);
            return;
        }
        let Some(&index) = self.out_by_link.get(&link) else { return };
        let (introduction, out) = (self.introduction(), &mut self.out[index]);
        let hello = Hello { to_node: out.node, to_core: out.core, purpose: out.traffic.purpose(), ..self.hello };
        let mut body = Vec::new();
        hello.write(&mut body);
        put_frame(out, FrameKind::Hello, &introduction, &body);
        out.queue_flush(index, &mut self.unflushed);
    }

    /// Handles a closed connection. If the connection was up and carried outgoing messages, returns the node that became
    /// unreachable.
    pub(super) fn handle_down(&mut self, now: Instant, link: LinkId) -> Option<NodeId> {
        if link.is_accepted() {
            self.remove_accepted(link);
            return None;
        }
        let index = *self.out_by_link.get(&link)?;
        self.back_off(index, now, None)
    }

    /// Closes a connection. A dialled connection is dialled again later. Returns the node that has become unreachable, as
    /// [`handle_down`](Links::handle_down) does.
    pub(super) fn close(
        &mut self,
        now: Instant,
        link: LinkId,
        refused: bool,
        outputs: &mut VecDeque<Output>,
    ) -> Option<NodeId> {
        outputs.push_back(Output::Close(link));
        if link.is_accepted() {
            self.remove_accepted(link);
            return None;
        }
        let index = *self.out_by_link.get(&link)?;
        self.back_off(index, now, refused.then_some(BACKOFF_REFUSED))
    }

    /// What a connection is used for.
    pub(super) fn purpose(&self, link: LinkId) -> Option<Purpose> {
        match link.is_accepted() {
            true => self.accepted.get(&link).map(|accepted| accepted.purpose),
            false => self.out_by_link.get(&link).map(|&index| self.out[index].traffic.purpose()),
        }
    }

    /// Takes the decoder of a connection while bytes are fed to it; `None` if the connection is not in use.
    pub(super) fn take_decoder(&mut self, link: LinkId) -> Option<Decoder> {
        self.decoder(link).map(std::mem::take)
    }

    /// Returns the decoder, unless the connection was closed meanwhile.
    pub(super) fn put_decoder(&mut self, link: LinkId, decoder: Decoder) {
        if let Some(index) = self.decoder(link) {
            *index = decoder;
        }
    }

    pub(super) fn decoder(&mut self, link: LinkId) -> Option<&mut Decoder> {
        if link.is_accepted() {
            return self.accepted.get_mut(&link).map(|accepted| &mut accepted.decoder);
        }
        let index = *self.out_by_link.get(&link)?;
        Some(&mut self.out[index].decoder)
    }

    /// Dials the connections whose back-off has ended, and closes those whose handshake has timed out.
    pub(super) fn handle_deadline(&mut self, now: Instant, outputs: &mut VecDeque<Output>) {
        if now < self.deadline {
            return;
        }

        for index in 0..self.out.len() {
            match self.out[index].state {
                DialState::BackingOff { until } if until <= now => self.dial(index, now, outputs),
                DialState::Handshaking { until } if until <= now => {
                    outputs.push_back(Output::Close(self.out[index].link));
                    self.back_off(index, now, None);
                }
                _ => {}
            }
        }
        self.accepted.retain(|&link, accepted| {
            let silent = matches!(accepted.state, Accepted::Silent { until } if until <= now);
            if silent {
                outputs.push_back(Output::Close(link));
            }
            !silent
        });

        self.deadline = self.earliest_timer().unwrap_or(Instant::NEVER);
    }

    /// When [`handle_deadline`](Links::handle_deadline) is due. It may then find that a timer is no longer needed.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        Some(self.deadline).filter(|deadline| *deadline != Instant::NEVER)
    }

    fn earliest_timer(&self) -> Option<Instant> {
        let out = self.out.iter().filter_map(|out| match out.state {
            DialState::BackingOff { until } | DialState::Handshaking { until } => Some(until),
            DialState::Up { .. } => None,
        });
        let accepted = self.accepted.values().filter_map(|accepted| match accepted.state {
            Accepted::Silent { until } => Some(until),
            _ => None,
        });
        out.chain(accepted).min()
    }
}
