//! Limits the calls in flight in one direction. Each peer has separate limits, so a slow or unreachable peer cannot block the
//! calls of other peers.

use crate::call::Share;
use crate::core::config::CoreConfig;
use raftyard_raft::NodeId;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The calls in flight, by peer and by whether they are forwarded requests. Entries without calls are removed.
#[derive(Debug, Default)]
pub(super) struct Quotas(BTreeMap<(NodeId, bool), Usage>);

#[derive(Debug, Default)]
struct Usage {
    calls: usize,
    bytes: usize,
}

impl Quotas {
    /// Counts a call, or returns false if that would exceed a limit. The first call is always allowed.
    pub(super) fn reserve(&mut self, config: &CoreConfig, share: Share) -> bool {
        let usage = self.0.entry((share.node, share.is_forwarded)).or_default();
        // The two kinds of calls together may use half of a send buffer.
        let fits = usage.calls < config.proposals_max && usage.bytes + share.bytes <= config.send_buffer_bytes_max / 4;
        if usage.calls > 0 && !fits {
            return false;
        }
        usage.calls += 1;
        usage.bytes += share.bytes;
        true
    }

    pub(super) fn give_back(&mut self, share: Share) {
        let Entry::Occupied(mut usage) = self.0.entry((share.node, share.is_forwarded)) else {
            unreachable!("a call's share is given back only once")
        };
        usage.get_mut().calls -= 1;
        usage.get_mut().bytes -= share.bytes;
        if usage.get().calls == 0 {
            usage.remove();
        }
    }

    pub(super) fn has_forwarded(&self) -> bool {
        self.0.keys().any(|&(_, is_forwarded)| is_forwarded)
    }
}
