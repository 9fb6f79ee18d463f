//! The temporary ids of nodes that wait for an id from their cluster. This is not part of the supported API.
//!
//! The [placeholders](PLACEHOLDER_IDS) form blocks of equal size. The first block is for asking which node is at an
//! address. The first id of any other block is a ticket, and the rest of that block offers ids to its holder.

use crate::affiliation::PLACEHOLDER_IDS;
use raftyard_raft::NodeId;

const BLOCK: u64 = 1 << 24;
const BLOCKS: u64 = (PLACEHOLDER_IDS.end - PLACEHOLDER_IDS.start) / BLOCK;
/// The first placeholders stand for the addresses in a node's settings.
const SETTINGS_MAX: u64 = 1 << 16;

/// The random id under which one process waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(u64);

impl Ticket {
    /// The highest id that can be offered.
    pub const ID_MAX: u64 = BLOCK - 1;

    /// Derives a ticket from a random number.
    #[must_use]
    pub const fn new(nonce: u64) -> Ticket {
        Ticket(PLACEHOLDER_IDS.start + (1 + nonce % (BLOCKS - 1)) * BLOCK)
    }

    /// Returns `None` unless the id is a ticket.
    #[must_use]
    pub fn of(node: NodeId) -> Option<Ticket> {
        let is_ticket = PLACEHOLDER_IDS.contains(&node.0) && node.0 != PLACEHOLDER_IDS.start;
        (is_ticket && node.0.is_multiple_of(BLOCK)).then_some(Ticket(node.0))
    }

    /// Derives a placeholder that offers nothing from a random number.
    #[must_use]
    pub const fn question(nonce: u64) -> NodeId {
        NodeId(PLACEHOLDER_IDS.start + SETTINGS_MAX + nonce % (BLOCK - SETTINGS_MAX))
    }

    /// The id under which the holder runs.
    #[must_use]
    pub const fn node(self) -> NodeId {
        NodeId(self.0)
    }

    /// Returns the placeholder that offers `id` to the holder, unless that id is out of range.
    #[must_use]
    pub fn offer(self, id: NodeId) -> Option<NodeId> {
        (1..BLOCK).contains(&id.0).then(|| NodeId(self.0 + id.0))
    }

    /// Returns the id that a placeholder offers to the holder of this ticket.
    pub(crate) fn offered_by(self, placeholder: NodeId) -> Option<NodeId> {
        placeholder.0.checked_sub(self.0).filter(|id| (1..BLOCK).contains(id)).map(NodeId)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_holder_of_a_ticket_takes_its_offer() {
        let tickets = [0, 1, BLOCKS - 2].map(Ticket::new);

        for ticket in tickets {
            assert_eq!(Ticket::of(ticket.node()), Some(ticket));
            assert_eq!([0, BLOCK].map(|id| ticket.offer(NodeId(id))), [None; 2]);
            assert_eq!([0, u64::MAX].map(|nonce| ticket.offered_by(Ticket::question(nonce))), [None; 2]);

            for id in [1, Ticket::ID_MAX].map(NodeId) {
                let offer = ticket.offer(id).unwrap();
                assert!(PLACEHOLDER_IDS.contains(&offer.0) && Ticket::of(offer).is_none());
                assert_eq!(tickets.map(|own| own.offered_by(offer)), tickets.map(|own| (own == ticket).then_some(id)));
            }
        }
    }
}
