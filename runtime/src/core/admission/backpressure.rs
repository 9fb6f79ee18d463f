//! Limits how many proposals a core accepts, and rejects the rest.
//!
//! A core responds to every proposal that it accepts. Accepting more than it can process only adds delay: heartbeats queue behind
//! appends, and proposals wait until they expire. A group may have at most `SHARE` times as many proposals in flight as the core
//! has free capacity (out of `proposals_max`). One greedy group therefore leaves some capacity free, and a thousand greedy groups
//! share it evenly. This is the dynamic threshold scheme for shared switch memory (Choudhury and Hahne, 1998).

use super::Admission;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Slot;

/// A group may use this many times the remaining capacity. A larger factor leaves less capacity for other groups when one group
/// is greedy. A smaller factor makes an overloaded core reject more proposals that it has already taken from its mailbox.
const SHARE: usize = 8;

impl Admission {
    pub(in crate::core) fn free_capacity(&self, cx: &Context, replicas: &ReplicaTable) -> usize {
        cx.config.proposals_max.saturating_sub(replicas.proposals + self.backlog.len())
    }

    /// Whether a group may have another proposal in flight.
    #[inline(always)]
    pub(super) fn has_capacity_for(&self, cx: &Context, replicas: &ReplicaTable, slot: Slot) -> bool {
        let replica = &replicas[slot];
        replica.proposals() + self.backlog.of(replica.raft.group())
            < self.free_capacity(cx, replicas).saturating_mul(SHARE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use crate::request::Limit;
    use bytes::Bytes;
    use raftyard_raft::Instant;

    #[test]
    fn greedy_group_leaves_capacity_for_other_groups() {
        let mut host = TestHost::with(|config| config.proposals_max = 90);
        let (admission, slots) = (Admission::default(), [1, 2].map(|group| host.lead_group(group, &[1, 2], &[])));
        let mut taken = [0; 2];
        for (slot, taken) in slots.into_iter().zip(&mut taken) {
            while admission.has_capacity_for(&host.parts.cx, &host.parts.replicas, slot) {
                host.append_proposal(Instant(u64::MAX), slot, Bytes::new(), oneshot::channel().0);
                *taken += 1;
            }
        }
        assert_eq!(taken, [80, 9]);
        assert_eq!(admission.free_capacity(&host.parts.cx, &host.parts.replicas), 1);
    }

    #[test]
    fn retry_after_follows_the_current_proposal_latency() {
        let mut host = TestHost::new();
        let timeout = host.cx.config.proposal_timeout;
        let brief = host.cx.overload(Limit::Proposals).retry_after;
        for _ in 0..100 {
            let taken = host.cx.now;
            host.pass(std::time::Duration::from_millis(300));
            host.cx.note_response_time(taken.after(timeout));
        }
        assert!(host.cx.overload(Limit::Proposals).retry_after > brief.max(std::time::Duration::from_millis(100)));
    }
}
