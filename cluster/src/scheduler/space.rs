//! Estimates how full each node is while replicas move.
//!
//! A store's free space may show a copy while it arrives, or only some time after its installation. It shows a deleted
//! replica after the next compaction, if at all. The estimates count each byte once in all of these cases.

use super::facts::{Host, Policy};
use crate::erased::OrderedMap;
use crate::vitals::{Space, SpaceAccount};
use raftyard_node::NodeId;
use std::collections::VecDeque;
use std::time::Duration;

/// The number of policy intervals after which a node's free space is trusted to show a finished copy.
const SHOWN_AFTER: u32 = 12;
/// The number of policy intervals for which a store is expected to free the space of deleted replicas.
pub(super) const FREED_WITHIN: u32 = 360;

/// The accounts of the nodes that report their space.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    accounts: OrderedMap<NodeId, Account>,
}

#[derive(Debug, Default)]
struct Account {
    totals: SpaceAccount,
    /// When each recent copy has finished, and its size.
    arrivals: VecDeque<(Duration, u64)>,
    /// When each recent replica has left, and its size. The `unfreed` bytes belong to the latest of these replicas.
    departures: VecDeque<(Duration, u64)>,
    /// Whether the bytes in flight were counted by the previous scheduler.
    is_inherited: bool,
}

impl Ledger {
    pub(super) fn new(inherited: &[(NodeId, SpaceAccount, Duration)], now: Duration) -> Ledger {
        let resume = |&(node, totals, age): &(NodeId, SpaceAccount, Duration)| {
            let arrivals = [(now, totals.arrived)].into();
            let departures = [(now.saturating_sub(age), totals.unfreed)].into();
            (node, Account { totals, arrivals, departures, is_inherited: true })
        };
        Ledger { accounts: inherited.iter().map(resume).collect() }
    }

    pub(super) fn handover(&self, now: Duration) -> Vec<(NodeId, SpaceAccount, Duration)> {
        let age = |account: &Account| account.departures.back().map_or(Duration::ZERO, |(at, _)| now - *at);

        let open = self.accounts.iter().filter(|(_, account)| account.is_open());
        open.map(|(node, account)| (*node, account.totals, age(account))).collect()
    }

    /// Sets the sizes of the replicas that are moving to and from a node.
    pub(super) fn set_in_flight(&mut self, host: &Host, incoming: u64, outgoing: u64, now: Duration) {
        let Some(space) = host.space else { return };
        let account = self.accounts.entry(host.id).or_default();

        if std::mem::take(&mut account.is_inherited) {
            // The missing moves have probably finished during the election.
            account.note_arrival(account.totals.incoming.saturating_sub(incoming), now);
            account.note_departure(account.totals.outgoing.saturating_sub(outgoing), now);
        }

        let totals = &mut account.totals;
        totals.expected = totals.expected.max(space.used()).saturating_add(incoming).saturating_sub(totals.incoming);
        totals.incoming = incoming;
        totals.outgoing = outgoing;
    }

    pub(super) fn note_arrival(&mut self, node: NodeId, bytes: u64, now: Duration) {
        self.accounts.entry(node).and_modify(|account| account.note_arrival(bytes, now));
    }

    pub(super) fn note_departure(&mut self, node: NodeId, bytes: u64, now: Duration) {
        self.accounts.entry(node).and_modify(|account| account.note_departure(bytes, now));
    }

    /// Reads the reports of all nodes. Returns whether an expectation has expired.
    pub(super) fn observe<'a>(
        &mut self,
        host_of: impl Fn(NodeId) -> Option<&'a Host>,
        policy: &Policy,
        now: Duration,
    ) -> bool {
        let mut has_expired = false;

        self.accounts.retain(|node, account| {
            let Some(host) = host_of(*node) else { return false };
            has_expired |= account.expire(policy, now);
            if let Some(space) = host.space {
                account.observe(space.used());
            }
            true
        });
        has_expired
    }

    /// Whether a node uses at most `percent` of its capacity if it gets its current copies and `bytes`. Deleted
    /// replicas count until their space is free. A node that reports no capacity has space for anything.
    pub(super) fn fits(&self, host: &Host, bytes: u64, percent: u64) -> bool {
        let free_min = |space: Space| space.kept_from_copies();
        !exceeds(host, percent, free_min, |used| used.max(self.totals(host).expected).saturating_add(bytes))
    }

    /// Whether a node still uses more than `percent`, or some of its reserve, when it has freed the replicas that have
    /// left or are leaving. A full node thus gives up replicas until it is no longer full, whatever the settings are.
    pub(super) fn stays_above(&self, host: &Host, percent: u64) -> bool {
        exceeds(
            host,
            percent,
            |space| space.reserve(),
            |used| {
                let totals = self.totals(host);
                used.saturating_sub(totals.outgoing).saturating_sub(totals.unfreed)
            },
        )
    }

    fn totals(&self, host: &Host) -> SpaceAccount {
        self.accounts.get(&host.id).map(|account| account.totals).unwrap_or_default()
    }
}

fn exceeds(host: &Host, percent: u64, free_min: fn(Space) -> u64, estimate: impl Fn(u64) -> u64) -> bool {
    let Some(space) = host.space else { return false };
    let used = estimate(space.used());

    u128::from(used) * 100 > u128::from(space.capacity) * u128::from(percent) || used > space.capacity - free_min(space)
}

impl Account {
    fn is_open(&self) -> bool {
        let SpaceAccount { incoming, arrived, outgoing, unfreed, .. } = self.totals;
        [incoming, arrived, outgoing, unfreed] != [0; 4]
    }

    fn note_arrival(&mut self, bytes: u64, now: Duration) {
        self.totals.incoming = self.totals.incoming.saturating_sub(bytes);
        self.totals.arrived = self.totals.arrived.saturating_add(bytes);
        self.arrivals.push_back((now, bytes));
    }

    fn note_departure(&mut self, bytes: u64, now: Duration) {
        if bytes > 0 {
            self.totals.unfreed = self.totals.unfreed.saturating_add(bytes);
            self.totals.used_min = self.totals.used;
            self.departures.push_back((now, bytes));
        }
    }

    fn expire(&mut self, policy: &Policy, now: Duration) -> bool {
        let before = self.totals;

        let shown_after = policy.policy_interval * SHOWN_AFTER;
        while let Some((_, bytes)) = self.arrivals.pop_front_if(|(at, _)| *at + shown_after <= now) {
            self.totals.arrived = self.totals.arrived.saturating_sub(bytes);
        }

        let freed_within = policy.policy_interval * FREED_WITHIN;
        let overdue = self.departures.partition_point(|(at, _)| *at + freed_within <= now);
        if overdue > 0 {
            self.departures.drain(..overdue);
            let awaited = self.departures.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
            self.totals.unfreed = self.totals.unfreed.min(awaited);
        }

        self.totals != before
    }

    fn observe(&mut self, used: u64) {
        let totals = &mut self.totals;
        totals.used = used;
        totals.expected = totals.expected.min(used.saturating_add(totals.incoming).saturating_add(totals.arrived));

        // Only a new minimum counts as freed space, because the temporary files of compactions come and go.
        totals.unfreed = totals.unfreed.saturating_sub(totals.used_min.saturating_sub(used));
        totals.used_min = totals.used_min.min(used);
    }
}
