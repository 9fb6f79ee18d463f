//! Transfers all leaderships before a requested shutdown, so that clients need not wait until the other nodes notice
//! that this one is gone. When the node is back, the library returns the leaderships to it.

use super::membership::View;
use super::slots::Slots;
use raftyard::Node;

/// Transfers all leaderships to other nodes before this node ends. Returns how many were transferred.
pub(super) fn leave(node: &Node, slots: Slots, view: &View) -> usize {
    let others = view.nodes.iter().filter(|(id, other)| **id != node.id() && other.up).cycle();
    let led = (0..view.groups.len()).filter(|place| view.groups[*place].leader == Some(node.id()));
    let transfers: Vec<_> =
        led.zip(others).map(|(place, (to, _))| node.group(slots.group(place)).transfer_leadership(*to)).collect();
    transfers.into_iter().filter_map(|transfer| transfer.wait().ok()).count()
}
