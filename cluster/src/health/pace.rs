//! Finds the nodes that cannot keep up although a majority can. This module performs no I/O.
//!
//! A node is compared with the other voters of the groups that wait for it, because those voters apply the same
//! entries. A load that troubles all of them therefore makes none of them slow, however idle the remaining nodes are.

use super::progress::Advances;
use super::{COMPLAINTS_COUNT_AFTER, Fresh};
use crate::erased::OrderedMap;
use crate::vitals::Pace;
use raftyard_node::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// A node stays slow for this many poll intervals after it has caught up, so that its leaders do not return too early.
const SLOW_FOR: u32 = 40;
/// A store is clearly faster if another store needs this many times as long per command.
const STORE_FACTOR: f64 = 1.25;
/// The same for the batches of two logs. Their sizes differ, so their times say less.
const LOG_FACTOR: f64 = 4.0;

#[derive(Debug, Default)]
pub(super) struct Stragglers {
    /// The nodes with a voter that is behind and advances.
    behind: BTreeSet<NodeId>,
    /// For how long each node has been outpaced, without the periods in which it had an excuse.
    outpaced_for: OrderedMap<NodeId, Duration>,
    updated_at: Duration,
    slow_until: OrderedMap<NodeId, Duration>,
}

/// How much trouble a node has with its load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Strain {
    None,
    /// The store or the log is saturated, or the node works off a backlog.
    High,
    LosesGround,
}

type Strains<'a> = OrderedMap<NodeId, (Strain, &'a Pace)>;

impl Stragglers {
    /// `is_new` is whether the verdicts of the previous leader still count.
    pub(super) fn update(
        &mut self,
        fresh: &Fresh<'_>,
        advances: &Advances,
        is_new: bool,
        poll_interval: Duration,
        now: Duration,
    ) {
        let paces = || fresh.values().filter_map(|vitals| vitals.pace.as_ref());
        self.behind = paces().flat_map(|pace| &pace.behind).copied().collect();

        // A leader sees what a node's log lacks, and the node sees what its store lacks. Only the sum shows a trend.
        let mut growth = OrderedMap::<NodeId, i64>::new();
        for (node, entries) in paces().flat_map(|pace| &pace.lag_growth) {
            let total = growth.entry(*node).or_default();
            *total = total.saturating_add(*entries);
        }

        let mut strains = Strains::new();
        for (node, vitals) in fresh.iter().filter(|(_, vitals)| vitals.storage.is_working()) {
            let Some(pace) = &vitals.pace else { continue };
            let strain = match growth.get(node) {
                Some(1..) => Strain::LosesGround,
                _ if pace.is_store_saturated || pace.is_log_saturated || self.is_behind(*node) => Strain::High,
                _ => Strain::None,
            };
            strains.insert(*node, (strain, pace));
        }

        let earlier = std::mem::take(&mut self.outpaced_for);
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.updated_at, now));
        self.slow_until.retain(|_, until| now < *until);

        for (&node, &(strain, pace)) in &strains {
            // A node that gains ground does more than the load asks for, and a copy would hold up any node.
            let is_recovering = strain == Strain::High && self.is_behind(node);
            let is_excused = is_recovering || pace.was_blocked || receives_copy(node, fresh);
            let is_outpaced = strain > Strain::None && !is_excused && is_outpaced(node, &strains);

            // A slow store also takes long for its periodic calls, so an excuse only pauses the count.
            let time = match earlier.get(&node) {
                time if is_outpaced => Some(time.map_or(Duration::ZERO, |time| *time + elapsed)),
                time => time.copied().filter(|_| is_excused),
            };
            self.outpaced_for.extend(time.map(|time| (node, time)));

            let has_lasted = is_outpaced && time >= Some(poll_interval * COMPLAINTS_COUNT_AFTER);
            let stays_slow = self.is_slow(node) && (is_outpaced || advances.is_catching_up(node));
            if has_lasted || stays_slow || is_new && pace.was_judged_slow {
                self.slow_until.insert(node, now + poll_interval * SLOW_FOR);
            }
        }
    }

    pub(super) fn is_slow(&self, node: NodeId) -> bool {
        self.slow_until.contains_key(&node)
    }

    pub(super) fn is_behind(&self, node: NodeId) -> bool {
        self.behind.contains(&node)
    }
}

fn receives_copy(node: NodeId, fresh: &Fresh<'_>) -> bool {
    fresh.values().flat_map(|vitals| &vitals.progress.filling).any(|(receiver, _)| *receiver == node)
}

/// Whether most of the entries that wait for a node belong to groups in which a majority does better.
fn is_outpaced(node: NodeId, strains: &Strains<'_>) -> bool {
    let (strain, pace) = strains[&node];

    // A leader slows its writers down to its own speed, so it never loses ground. Only its speed shows the difference.
    let does_better = |other: &&NodeId| {
        strains.get(other).is_some_and(|(other_strain, other_pace)| {
            let is_faster = pace.is_store_saturated
                && exceeds(pace.command_time, other_pace.command_time, STORE_FACTOR)
                || pace.is_log_saturated && exceeds(pace.log_time, other_pace.log_time, LOG_FACTOR);
            *other_strain < strain && is_faster || (strain, *other_strain) == (Strain::LosesGround, Strain::None)
        })
    };
    let has_better_majority = |voters: &[NodeId]| voters.iter().filter(does_better).count() * 2 > voters.len();

    // Nothing waits for the store if the node's link or log is the bottleneck.
    if pace.waiting.is_empty() {
        return has_better_majority(&Vec::from_iter(strains.keys().copied()));
    }

    let entries_if = |is_outpaced: bool| -> u128 {
        let groups = pace.waiting.iter().filter(|(voters, _)| has_better_majority(voters) == is_outpaced);
        groups.map(|(_, entries)| u128::from(*entries)).sum()
    };
    entries_if(true) > entries_if(false)
}

fn exceeds(time: Option<Duration>, other: Option<Duration>, factor: f64) -> bool {
    time.zip(other).is_some_and(|(time, other)| time.div_duration_f64(other) >= factor)
}
