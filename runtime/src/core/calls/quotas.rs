//! Limits the calls in flight in one direction. Each peer has separate limits, so a slow or unreachable peer cannot block the
//! calls of other peers. No group may use up the limits of a peer, so an unavailable group cannot block other groups.

use crate::call::Share;
use crate::core::config::CoreConfig;
use raftyard_raft::NodeId;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// A group may use this many times the capacity that its peer has left, as it may on its leader's core.
const GROUP_SHARE: usize = 8;
/// Groups are counted by [`Share::group_bits`], which is cheaper than a map.
const GROUP_SLOTS: usize = 1 << u8::BITS;

#[derive(Debug)]
pub(super) struct Quotas {
    /// The calls in flight, by peer and by whether they are forwarded requests. Entries without calls are removed.
    peers: BTreeMap<(NodeId, bool), Usage>,
    /// The forwarded requests in flight, by group.
    groups: Box<[Usage; GROUP_SLOTS]>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    calls: usize,
    bytes: usize,
}

impl Default for Quotas {
    fn default() -> Quotas {
        Quotas { peers: BTreeMap::new(), groups: Box::new([Usage::default(); GROUP_SLOTS]) }
    }
}

impl Quotas {
    /// Counts a call, or returns false if that would exceed a limit. The first call is always allowed.
    pub(super) fn reserve(&mut self, config: &CoreConfig, share: Share) -> bool {
        let usage = self.peers.entry((share.node, share.is_forwarded)).or_default();
        // The two kinds of calls together may use half of a send buffer.
        let free_bytes = (config.send_buffer_bytes_max / 4).saturating_sub(usage.bytes);
        let free_calls = config.proposals_max.saturating_sub(usage.calls);
        if usage.calls > 0 && (free_calls == 0 || share.bytes > free_bytes) {
            return false;
        }

        if share.is_forwarded {
            let group = &mut self.groups[usize::from(share.group_bits)];
            let is_greedy = group.calls.min(usage.calls) / GROUP_SHARE >= free_calls
                || group.bytes.min(usage.bytes) / GROUP_SHARE > free_bytes.saturating_sub(share.bytes);
            if usage.calls > 0 && is_greedy {
                return false;
            }
            group.calls += 1;
            group.bytes += share.bytes;
        }

        usage.calls += 1;
        usage.bytes += share.bytes;
        true
    }

    pub(super) fn give_back(&mut self, share: Share) {
        if share.is_forwarded {
            let group = &mut self.groups[usize::from(share.group_bits)];
            group.calls -= 1;
            group.bytes -= share.bytes;
        }

        let Entry::Occupied(mut usage) = self.peers.entry((share.node, share.is_forwarded)) else {
            unreachable!("a call's share is given back only once")
        };
        usage.get_mut().calls -= 1;
        usage.get_mut().bytes -= share.bytes;
        if usage.get().calls == 0 {
            usage.remove();
        }
    }

    pub(super) fn has_forwarded(&self) -> bool {
        self.peers.keys().any(|&(_, is_forwarded)| is_forwarded)
    }
}
