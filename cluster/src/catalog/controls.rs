//! The operator's decisions that steer the scheduler. They are part of the catalog's manifest.

use crate::erased::{OrderBy, OrderedMap};
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

/// Maximum number of runs of consecutive group ids whose boundaries are kept. Every node receives them with each change of the catalog.
pub(crate) const RUNS_MAX: usize = 2048;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Controls {
    pub(crate) is_balancing_paused: bool,
    pub(crate) maintenance: BTreeSet<NodeId>,
    pub(crate) kept: Boundaries,
    /// The `host:port` of each node whose address is a DNS name.
    pub(crate) names: OrderedMap<NodeId, String>,
}

/// A set of boundaries between partitions. A partition's first key never changes, so its group id names the boundary at its start.
///
/// The set is a sorted list of separate runs, because the initial partitions have consecutive ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Boundaries(Vec<Range<u64>>);

impl Boundaries {
    pub(crate) fn new(groups: impl IntoIterator<Item = GroupId>) -> Boundaries {
        Boundaries::from_runs(groups.into_iter().map(|group| group.0..group.0.saturating_add(1)).collect())
    }

    pub(crate) fn contains(&self, group: GroupId) -> bool {
        self.0.get(self.0.partition_point(|run| run.end <= group.0)).is_some_and(|run| run.contains(&group.0))
    }

    pub(crate) const fn runs(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn with(&self, other: &Boundaries) -> Boundaries {
        Boundaries::from_runs([&self.0[..], &other.0].concat())
    }

    pub(crate) fn without(&self, other: &Boundaries) -> Boundaries {
        let mut runs = Vec::new();
        for Range { mut start, end } in self.0.iter().cloned() {
            let first = other.0.partition_point(|hole| hole.end <= start);
            for hole in other.0[first..].iter().take_while(|hole| hole.start < end) {
                runs.push(start..hole.start);
                start = hole.end;
            }
            runs.push(start..end);
        }
        Boundaries::from_runs(runs)
    }

    fn from_runs(mut runs: Vec<Range<u64>>) -> Boundaries {
        runs.retain(|run| !run.is_empty());
        runs.order_by_key(|run| run.start);
        runs.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            kept.end = if touches { kept.end.max(next.end) } else { kept.end };
            touches
        });
        Boundaries(runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_testkit::Rng;

    #[test]
    fn boundaries_behave_like_a_set_and_have_the_fewest_runs() {
        for seed in 0..100 {
            let (mut rng, mut set, mut expected) = (Rng::new(seed), Boundaries::default(), BTreeSet::new());
            for _ in 0..10 {
                let groups: Vec<GroupId> = (0..30).filter(|_| rng.chance(40)).map(GroupId).collect();
                if rng.chance(50) {
                    set = set.with(&Boundaries::new(groups.clone()));
                    expected.extend(groups);
                } else {
                    set = set.without(&Boundaries::new(groups.clone()));
                    expected.retain(|group| !groups.contains(group));
                }
                assert!((0..31).map(GroupId).filter(|group| set.contains(*group)).eq(expected.clone()), "seed {seed}");
                assert_eq!(
                    set.runs(),
                    expected.iter().filter(|group| !expected.contains(&GroupId(group.0 + 1))).count()
                );
            }
        }
    }
}
