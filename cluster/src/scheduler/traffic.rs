//! Limits the copies that one node sends or receives at a time.

use super::facts::{Facts, Host, Policy};
use super::overview::OperationReason;
use crate::catalog::{CATALOG, Entry};

/// A node receives this many empty replicas at a time. For repairs, that is about an eighth as many of full size.
const COPIES_MAX: u64 = 32;
/// A voluntary copy starts only if the copies in flight have fewer bytes than this many empty replicas weigh. That is
/// the size of one full partition.
const VOLUNTARY_WEIGHTS_MAX: u64 = 8;
/// A group with fewer voters tolerates no failure.
const TOLERANT_VOTERS_MIN: usize = 3;

/// Which budget a copy uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// The group has lost a voter, or needs more voters to tolerate a failure. The copy waits only for other repairs.
    Repair,
    /// A voluntary copy of which one may always run, because a disk could fill up during a long repair or drain.
    Relief,
    Voluntary,
}

/// The copies of one node in one direction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    repair_weight: u64,
    voluntary_copies: u64,
    voluntary_bytes: u64,
    has_relief: bool,
}

impl Pace {
    pub(super) fn of(entry: &Entry, reason: OperationReason, facts: &Facts) -> Pace {
        let group = entry.descriptor.group;
        let mut voters = entry.members.configuration.voters();

        match reason {
            OperationReason::Repair if !is_growth(entry, facts) => Pace::Repair,
            _ if voters.any(|voter| facts.is_gone(voter.node, group)) => Pace::Repair,
            OperationReason::Space => Pace::Relief,
            _ => Pace::Voluntary,
        }
    }
}

/// Whether a repair only serves a higher replica count, in a partition that already tolerates a failure.
pub(super) fn is_growth(entry: &Entry, facts: &Facts) -> bool {
    let group = entry.descriptor.group;
    let voters = || entry.members.configuration.voters();

    group != CATALOG
        && voters().count() >= TOLERANT_VOTERS_MIN
        && !voters().any(|voter| facts.is_lost(voter.node, group))
}

impl Traffic {
    pub(super) fn add(&mut self, pace: Pace, bytes: u64, policy: &Policy) {
        if pace == Pace::Repair {
            self.repair_weight += bytes + policy.base_weight();
        } else {
            self.voluntary_copies += 1;
            self.voluntary_bytes += bytes;
            self.has_relief |= pace == Pace::Relief;
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.repair_weight == 0 && self.voluntary_copies == 0
    }

    /// Whether another copy may start. `factor` multiplies the number of copies, but not the voluntary bytes.
    pub(super) fn admits(&self, pace: Pace, host: &Host, factor: u64, policy: &Policy) -> bool {
        match pace {
            Pace::Repair => self.repair_weight < factor * COPIES_MAX * policy.base_weight(),
            Pace::Relief if !self.has_relief => true,
            _ if host.is_busy || host.is_slow => self.is_idle(),
            _ => {
                self.repair_weight == 0
                    && self.voluntary_copies < factor * COPIES_MAX
                    && self.voluntary_bytes < VOLUNTARY_WEIGHTS_MAX * policy.base_weight()
            }
        }
    }
}
