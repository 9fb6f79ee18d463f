//! Limits how many groups of a core campaign at a time. Tens of thousands can start, or lose their leaders, at once: if
//! all asked for votes together, the answers would come after the election time-outs, and nobody would win.
//!
//! It must never keep a replica from campaigning for good: one that finds no room waits for its turn. Those that were
//! written to last come first, because callers may be waiting. If the turn does not come, the next election time-out
//! does.

use crate::core::group::deadlines::Slot;
use crate::core::host::Host;
use crate::core::leadership::Leadership;
use raftyard_raft::{GroupId, Instant, Role};
use raftyard_storage::wal::BatchSeq;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

/// Campaigns under way at a time.
const CAMPAIGNS_MAX: usize = 1024;
/// A campaign without an outcome is not waited for after so long: its peers may be down, or not have the group yet. If
/// this core is behind with its input the answers may be there, and it waits for an election time-out.
const OUTCOME_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Campaigns {
    /// New replicas that are the preferred leader, and those that led when their node stopped. Each once.
    first: VecDeque<(Slot, GroupId)>,
    /// Those of `first` that can't reach a majority yet.
    unreachable: Vec<(Slot, GroupId)>,
    /// Replicas whose election time-out passed when there was no room, each once. First come those that have waited
    /// since an earlier time-out, so that each has its turn; among them those whose last record is in the newest
    /// batches.
    waiting: BinaryHeap<(Reverse<u64>, BatchSeq, Slot)>,
    /// The replicas that campaign, and since when. Bounded by `CAMPAIGNS_MAX`.
    running: VecDeque<(Slot, Instant)>,
}

impl Leadership {
    /// This replica campaigns first: it is new and the preferred leader, or it voted for itself before its node
    /// stopped. So after a restart of all nodes one replica a group campaigns at once.
    pub(in crate::core) fn campaign_first(&mut self, host: &mut Host, slot: Slot) {
        let group = host.groups[slot].raft.group();
        self.campaigns.first.push_back((slot, group));
    }

    /// Another core can be reached, or can reach this one: more may win now.
    pub(in crate::core) fn retry_campaigns(&mut self) {
        self.campaigns.first.extend(self.campaigns.unreachable.drain(..));
    }

    /// Begins the campaigns that wait, as far as there is room.
    pub(in crate::core) fn begin_campaigns(&mut self, host: &mut Host) {
        while !self.campaigns.first.is_empty() && self.has_room_to_campaign(host, host.cx.now) {
            let Some((slot, group)) = self.campaigns.first.pop_front() else { return };
            if host.groups[slot].raft.group() != group {
                // Removed meanwhile.
            } else if host.could_win(slot) {
                self.begin_campaign(host, slot);
            } else {
                self.campaigns.unreachable.push((slot, group));
            }
        }
        while !self.campaigns.waiting.is_empty() && self.has_room_to_campaign(host, host.cx.now) {
            let Some((.., slot)) = self.campaigns.waiting.pop() else { return };
            host.groups[slot].waits_to_campaign = false;
            self.begin_campaign(host, slot);
        }
    }

    fn begin_campaign(&mut self, host: &mut Host, slot: Slot) {
        if self.abstains(host, slot) {
            return;
        }
        // A learner can't campaign, and the replica may have heard from a leader by now.
        if host.update(slot, |held, cx| held.runs() && held.raft.campaign(cx.now).is_ok()) {
            self.campaigns.running.push_back((slot, host.cx.now));
        }
    }

    /// A replica's deadline passed. If it was the election time-out, the replica campaigns when there is room.
    pub(in crate::core) fn handle_replica_deadline(&mut self, host: &mut Host, now: Instant, slot: Slot) {
        if !host.groups[slot].runs() {
            return;
        }
        let raft = &host.groups[slot].raft;
        let campaigns = raft.role() != Role::Leader && raft.deadline().is_some_and(|deadline| deadline <= now);
        if campaigns && self.abstains(host, slot) {
            return host.groups[slot].raft.put_off(now);
        }
        // Those in `first` come first; this replica may be among them.
        let room = self.campaigns.first.is_empty() && self.has_room_to_campaign(host, now);
        if campaigns && !room {
            let held = &mut host.groups[slot];
            held.raft.put_off(now);
            if !std::mem::replace(&mut held.waits_to_campaign, true) {
                let timeouts =
                    now.0 / u64::try_from(host.cx.settings.election_timeout_min.as_nanos()).unwrap_or(u64::MAX).max(1);
                self.campaigns.waiting.push((Reverse(timeouts), held.last_batch, slot));
            }
            return;
        }
        let raft = &mut host.groups[slot].raft;
        raft.handle_deadline(now);
        if campaigns && matches!(raft.role(), Role::PreCandidate | Role::Candidate) {
            self.campaigns.running.push_back((slot, now));
        }
    }

    /// Whether a replica leaves the election to the others for now. Both reasons are evaluated, so that their time limits
    /// run concurrently.
    fn abstains(&mut self, host: &mut Host, slot: Slot) -> bool {
        self.draining.abstains(host, slot) | host.abstains_for_lag(slot)
    }

    fn has_room_to_campaign(&mut self, host: &mut Host, now: Instant) -> bool {
        if host.is_stalled(now) {
            // Its own votes would wait for the disk, and the new term would depose another leader later.
            return false;
        }
        let timeout = if host.cx.behind { host.cx.settings.election_timeout_min } else { OUTCOME_TIMEOUT };
        let running = &mut self.campaigns.running;
        while let Some(&(slot, since)) = running.front() {
            let role = host.groups[slot].raft.role();
            if matches!(role, Role::PreCandidate | Role::Candidate) && now < since.after(timeout) {
                break;
            }
            running.pop_front();
        }
        running.len() < CAMPAIGNS_MAX
    }
}

impl Host {
    /// Whether a majority can be reached, and can reach this core.
    fn could_win(&mut self, slot: Slot) -> bool {
        let raft = &self.groups[slot].raft;
        raft.configuration().members().iter().for_each(|member| self.links.connect(member.node, raft.group()));
        let reachable = raft.configuration().members().iter().enumerate().filter(|(_, member)| {
            let core = self.links.core_hosting(member.node, raft.group());
            let hears = core.is_some_and(|core| self.links.receives_from(member.node, core));
            member.replica == raft.replica() || (hears && self.links.reaches(member.node, raft.group()))
        });
        raft.configuration().is_quorum(reachable.map(|(seat, _)| 1 << seat).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;

    fn campaigning(host: &TestHost) -> usize {
        host.groups.iter().filter(|held| held.raft.role() == Role::PreCandidate).count()
    }

    #[test]
    fn a_replica_that_is_to_lead_waits_until_it_reaches_a_majority() {
        let (mut leadership, mut host) = (Leadership::new(Instant(0)), TestHost::new());
        let slot = host.add_group(1, &[1, 2, 3], &[]);
        leadership.campaign_first(&mut host, slot);
        leadership.begin_campaigns(&mut host);
        assert_eq!(campaigning(&host), 0);
        host.connect(2);
        leadership.retry_campaigns();
        leadership.begin_campaigns(&mut host);
        assert_eq!(campaigning(&host), 1);
    }

    #[test]
    fn so_many_campaign_at_a_time_and_the_others_when_those_had_no_outcome_for_long() {
        let (mut leadership, mut host) = (Leadership::new(Instant(0)), TestHost::new());
        let slots: Vec<_> = (1..=CAMPAIGNS_MAX as u64 + 3).map(|group| host.add_group(group, &[1, 2], &[])).collect();
        let timeout = host.cx.settings.election_timeout_max;
        let now = host.pass(timeout);
        slots.iter().for_each(|slot| leadership.handle_replica_deadline(&mut host, now, *slot));
        leadership.begin_campaigns(&mut host);
        assert_eq!(campaigning(&host), CAMPAIGNS_MAX);
        host.pass(OUTCOME_TIMEOUT);
        leadership.begin_campaigns(&mut host);
        assert_eq!(campaigning(&host), slots.len());
    }

    #[test]
    fn nobody_campaigns_whose_votes_would_wait_for_the_disk() {
        let (mut leadership, mut host) = (Leadership::new(Instant(0)), TestHost::new());
        let slot = host.add_group(1, &[1], &[]);
        host.cx.phase = crate::core::context::Phase::Failed;
        leadership.campaign_first(&mut host, slot);
        leadership.begin_campaigns(&mut host);
        assert_eq!(host.groups[slot].raft.role(), Role::Follower);
    }
}
