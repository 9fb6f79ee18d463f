//! Limits how many proposals a core accepts, and rejects the rest.
//!
//! A core responds to every proposal that it accepts. Accepting more than it can process only adds delay: heartbeats queue behind
//! appends, and proposals wait until they expire. A group may have at most `SHARE` times as many proposals in flight as the core
//! has free capacity (out of `proposals_max`). One greedy group therefore leaves some capacity free, and a thousand greedy groups
//! share it evenly. This is the dynamic threshold scheme for shared switch memory (Choudhury and Hahne, 1998).
//!
//! Hundreds of greedy groups leave only a few proposals free, and often none. After a core has run out of capacity with that many
//! groups, it therefore reserves some capacity for the groups that have much less in flight than the others.

use super::Admission;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use raftyard_raft::Instant;

/// A group may use this many times the remaining capacity. A larger factor leaves less capacity for other groups when one group
/// is greedy. A smaller factor makes an overloaded core reject more proposals that it has already taken from its mailbox.
const SHARE: usize = 8;
/// The reserve is one in this many of `proposals_max`.
const RESERVE_SHARE: usize = 8;
/// Fewer groups with proposals in flight leave enough capacity without a reserve.
const CROWDED_GROUPS_MIN: usize = 32;

impl Admission {
    pub(in crate::core) fn free_capacity(&self, cx: &Context, replicas: &ReplicaTable) -> usize {
        cx.config.proposals_max.saturating_sub(self.used_capacity(replicas))
    }

    /// The number of proposals that are appended or deferred.
    #[inline(always)]
    fn used_capacity(&self, replicas: &ReplicaTable) -> usize {
        replicas.proposals + self.backlog.len()
    }

    /// Whether a group may have another proposal in flight.
    #[inline(always)]
    pub(super) fn has_capacity_for(&mut self, cx: &Context, replicas: &ReplicaTable, row: Row) -> bool {
        let replica = &replicas[row];
        let (own, max) = (replica.proposals() + self.backlog.of(replica.raft.group()), cx.config.proposals_max);
        self.used_capacity(replicas) + own / SHARE + max / RESERVE_SHARE < max
            || self.may_use_reserve(cx, replicas, own)
    }

    /// Whether a group with `own` proposals in flight may use the last part of the capacity.
    #[inline(never)]
    fn may_use_reserve(&mut self, cx: &Context, replicas: &ReplicaTable, own: usize) -> bool {
        let (groups, free) = (replicas.first_proposals.count, self.free_capacity(cx, replicas));
        let is_light = own * 2 * groups <= self.used_capacity(replicas);
        let is_allowed = own < free.saturating_mul(SHARE) && (is_light || cx.now >= self.crowded_until);
        if !is_allowed {
            let is_crowded = groups >= CROWDED_GROUPS_MIN;
            self.crowded_until = if is_crowded { cx.now.after(cx.config.heartbeat_interval) } else { Instant(0) };
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use crate::request::Limit;
    use asyncband::oneshot;
    use bytes::Bytes;

    #[test]
    fn greedy_group_leaves_capacity_for_other_groups() {
        let mut host = TestHost::with(|config| config.proposals_max = 90);
        let (mut admission, rows) = (Admission::default(), [1, 2].map(|group| host.lead_group(group, &[1, 2], &[])));
        let mut taken = [0; 2];
        for (row, taken) in rows.into_iter().zip(&mut taken) {
            while admission.has_capacity_for(&host.parts.cx, &host.parts.replicas, row) {
                host.append_proposal(Instant(u64::MAX), row, Bytes::new(), oneshot::channel().0);
                *taken += 1;
            }
        }
        assert_eq!(taken, [80, 9]);
        assert_eq!(admission.free_capacity(&host.parts.cx, &host.parts.replicas), 1);
    }

    #[test]
    fn many_greedy_groups_leave_capacity_for_a_light_group() {
        let mut host = TestHost::with(|config| config.proposals_max = 1000);
        let mut admission = Admission::default();
        let rows: Vec<_> = (1..=101).map(|group| host.lead_group(group, &[1, 2], &[])).collect();
        let (&light, greedy) = rows.split_first().unwrap();
        let mut offer = |host: &mut TestHost, row| {
            let is_taken = admission.has_capacity_for(&host.parts.cx, &host.parts.replicas, row);
            if is_taken {
                host.append_proposal(Instant(u64::MAX), row, Bytes::new(), oneshot::channel().0);
            }
            is_taken
        };
        for &completes in greedy {
            // One group at a time completes all of its proposals, and the groups then take whatever they can get.
            let last = host.replicas[completes].raft.last().index;
            host.receive_message(completes, 2, 1, raftyard_raft::Body::AppendAccepted { matched: last });
            host.settle(completes);
            while greedy.iter().filter(|&&row| offer(&mut host, row)).count() > 0 {}
        }
        assert!(host.replicas.proposals > 850, "{}", host.replicas.proposals);
        assert_eq!([(); 4].map(|()| offer(&mut host, light)), [true; 4]);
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
