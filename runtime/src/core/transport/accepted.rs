//! The connections that this core has accepted: which cores they come from, and how many bytes they have delivered.

use super::{Accepted, Links, Traffic};
use crate::core::ids::{CoreId, LinkId};
use crate::wire::Purpose;
use raftyard_raft::{Instant, NodeId, Sender};

/// The core of another node that sent a frame.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct RemoteCore {
    pub(in crate::core) from: Sender,
    pub(in crate::core) core: CoreId,
    /// How many cores its node has; 0 if not known.
    pub(in crate::core) cores: u16,
}

/// Bytes received over a connection.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Received {
    pub(in crate::core) bytes: u64,
    /// When the last of them were received.
    pub(in crate::core) at: Instant,
}

impl Links {
    /// Whether this core has an accepted connection for messages from that core.
    pub(in crate::core) fn receives_from(&self, node: NodeId, core: CoreId) -> bool {
        self.senders.contains_key(&(node, core))
    }

    /// Whether that core has a connection to this core that may carry bulk data.
    pub(in crate::core) fn receives_bulk_from(&self, node: NodeId, core: CoreId) -> bool {
        self.accepted.values().any(|accepted| {
            let is_up = matches!(accepted.state, Accepted::Up { from } if from.node == node);
            is_up && accepted.core == core && accepted.purpose == Purpose::Snapshots
        })
    }

    /// The bytes received over the newest message connection from that core.
    pub(in crate::core) fn received_from(&self, node: NodeId, core: CoreId) -> Option<Received> {
        let newest = self.senders.get(&(node, core))?.last()?;
        self.accepted.get(newest).map(|accepted| accepted.received)
    }

    /// Counts bytes received over a connection.
    pub(in crate::core) fn note_received(&mut self, now: Instant, link: LinkId, bytes: usize) {
        if let Some(accepted) = self.accepted.get_mut(&link) {
            accepted.received = Received { bytes: accepted.received.bytes + bytes as u64, at: now };
            accepted.silence.note_received();
        } else if let Some(&index) = self.out_by_link.get(&link) {
            self.out[index].silence.note_received();
            self.last_welcomed = None;
        }
    }

    /// Notes that the driver has sent a welcome or a keepalive over an accepted connection.
    pub(super) fn note_reply_sent(&mut self, link: LinkId) {
        self.accepted.entry(link).and_modify(|accepted| accepted.is_sending = false);
    }

    /// Bytes handed to the driver so far on the connection for messages to that core.
    pub(in crate::core) fn sent_to(&self, node: NodeId, core: CoreId) -> u64 {
        self.out_by_place.get(&(node, core, Traffic::Messages)).map_or(0, |&index| self.out[index].sent_bytes)
    }

    /// The core that dialled an accepted connection.
    pub(in crate::core) fn remote(&self, link: LinkId, from: Sender) -> RemoteCore {
        let core = self.accepted.get(&link).map_or(CoreId(0), |accepted| accepted.core);
        let cores = self.layout_of(from.node).map(|layout| layout.cores());
        RemoteCore { from, core, cores: cores.unwrap_or(0) }
    }

    /// The core that sends messages over an accepted connection; `None` if the connection is for something else, or is
    /// not up.
    pub(in crate::core) fn message_sender(&self, link: LinkId) -> Option<(NodeId, CoreId)> {
        let accepted = self.accepted.get(&link).filter(|accepted| accepted.purpose == Purpose::Messages)?;
        match accepted.state {
            Accepted::Up { from } => Some((from.node, accepted.core)),
            _ => None,
        }
    }

    /// Notes which core dialled an accepted connection, and for what purpose.
    pub(in crate::core) fn introduce(&mut self, link: LinkId, core: CoreId, purpose: Purpose) {
        if let Some(accepted) = self.accepted.get_mut(&link) {
            (accepted.core, accepted.purpose) = (core, purpose);
        }
    }

    /// Whether a node with `cores` cores may open another connection.
    pub(in crate::core) fn has_capacity_for(&self, node: NodeId, cores: u16) -> bool {
        let known = self.accepted.values().filter(|accepted| match accepted.state {
            Accepted::Silent { .. } | Accepted::Held { .. } => false,
            Accepted::Recording { from } | Accepted::Up { from } => from.node == node,
        });
        known.count() < connections_max(cores)
    }

    pub(in crate::core) fn accepted_at(&self, link: LinkId) -> Option<Instant> {
        self.accepted.get(&link).map(|accepted| accepted.accepted_at)
    }

    pub(in crate::core) fn accepted_state(&self, link: LinkId) -> Option<Accepted> {
        self.accepted.get(&link).map(|accepted| accepted.state)
    }

    pub(in crate::core) fn set_accepted_state(&mut self, link: LinkId, state: Accepted) {
        if let Some(accepted) = self.accepted.get_mut(&link) {
            accepted.state = state;
        }

        if let Some(sender) = self.message_sender(link) {
            let links = self.senders.entry(sender).or_default();
            if let Err(position) = links.binary_search(&link) {
                links.insert(position, link);
            }
        }
    }

    pub(super) fn remove_accepted(&mut self, link: LinkId) {
        if let Some(sender) = self.message_sender(link)
            && let Some(links) = self.senders.get_mut(&sender)
        {
            links.retain(|other| *other != link);
            if links.is_empty() {
                self.senders.remove(&sender);
                self.disconnected.insert(sender);
            }
        }

        self.accepted.remove(&link);
        self.held.remove(&link);
    }
}

/// Each core of a node needs three connections, and one core needs a fourth. Twice that number is allowed, because
/// replaced connections may not have closed yet.
pub(super) fn connections_max(cores: u16) -> usize {
    6 * usize::from(cores) + 4
}
