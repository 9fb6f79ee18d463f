//! Decides which partition moves to another core of its node. This module performs no I/O.
//!
//! The ids of the groups already spread many similar partitions evenly. A move copies a log and needs new connections,
//! so it is worthwhile only if a few busy partitions keep sharing a core.

use crate::erased::OrderedMap;
use raftyard_node::GroupId;
use raftyard_node::cores::CoreId;

/// A core must be overloaded for this many windows in a row.
const WINDOWS_MIN: u32 = 3;
/// A partition stays on its core for this many windows after an attempt to move it.
const RESTING_WINDOWS: u32 = 24;
/// A move must reduce the load of the busier core by at least this fraction.
const GAIN_DIVISOR: u64 = 10;

/// The requests per second of a local replica in the last window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaLoad {
    pub(crate) group: GroupId,
    pub(crate) core: CoreId,
    pub(crate) load: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CoreMove {
    pub(crate) group: GroupId,
    pub(crate) to: CoreId,
}

#[derive(Debug)]
pub(crate) struct CoreBalance {
    /// For each core, the number of consecutive windows in which a move would have relieved it.
    overloaded_for: Vec<u32>,
    /// The number of windows for which each partition still stays on its core.
    resting: OrderedMap<GroupId, u32>,
}

impl CoreBalance {
    pub(crate) fn new(cores: u16) -> CoreBalance {
        CoreBalance { overloaded_for: vec![0; cores.into()], resting: OrderedMap::new() }
    }

    /// Returns the move to make after a window. A core with at most `busy_load` requests per second keeps its replicas.
    pub(crate) fn handle_window(&mut self, replicas: &[ReplicaLoad], busy_load: u64) -> Option<CoreMove> {
        self.resting.values_mut().for_each(|windows| *windows -= 1);
        self.resting.retain(|_, windows| *windows > 0);

        let mut loads = vec![0; self.overloaded_for.len()];
        for replica in replicas {
            loads[usize::from(replica.core.0)] += replica.load;
        }
        let (idlest, idlest_load) = (0..).map(CoreId).zip(&loads).min_by_key(|(_, load)| **load)?;

        let mut best_moves = vec![None; loads.len()];
        for replica in replicas.iter().filter(|replica| !self.resting.contains_key(&replica.group)) {
            let core = usize::from(replica.core.0);
            let load_after = (loads[core] - replica.load).max(idlest_load + replica.load);
            let gain = loads[core].saturating_sub(load_after);

            if loads[core] > busy_load && gain > loads[core] / GAIN_DIVISOR {
                best_moves[core] = best_moves[core].max(Some((gain, replica.group)));
            }
        }

        for (windows, best) in self.overloaded_for.iter_mut().zip(&best_moves) {
            *windows = if best.is_some() { windows.saturating_add(1) } else { 0 };
        }

        let overloaded = (0..loads.len()).filter(|core| self.overloaded_for[*core] >= WINDOWS_MIN);
        let busiest = overloaded.max_by_key(|core| loads[*core])?;
        let (_, group) = best_moves[busiest]?;

        self.resting.insert(group, RESTING_WINDOWS);
        Some(CoreMove { group, to: idlest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY_LOAD: u64 = 100;

    /// Creates replicas from the loads on each core.
    fn replicas(cores: &[&[u64]]) -> Vec<ReplicaLoad> {
        let placed = (0..).zip(cores).flat_map(|(core, loads)| loads.iter().map(move |load| (CoreId(core), *load)));
        (2..).zip(placed).map(|(id, (core, load))| ReplicaLoad { group: GroupId(id), core, load }).collect()
    }

    /// Makes the moves of many windows. Returns their number, and the load of each core afterwards.
    fn settle(cores: &[&[u64]]) -> (usize, Vec<u64>) {
        let mut balance = CoreBalance::new(cores.len() as u16);
        let mut replicas = replicas(cores);
        let mut moves = 0;

        for _ in 0..10 * RESTING_WINDOWS {
            if let Some(CoreMove { group, to }) = balance.handle_window(&replicas, BUSY_LOAD) {
                replicas.iter_mut().find(|replica| replica.group == group).unwrap().core = to;
                moves += 1;
            }
        }

        let load_on = |core| replicas.iter().filter(|replica| replica.core.0 == core).map(|replica| replica.load).sum();
        (moves, (0..cores.len() as u16).map(load_on).collect())
    }

    #[test]
    fn busy_partitions_spread_over_the_cores_and_then_stay() {
        assert_eq!(settle(&[&[200; 4], &[], &[], &[]]), (3, vec![200; 4]));
        assert_eq!(settle(&[&[200; 3], &[]]), (1, vec![400, 200]));
    }

    #[test]
    fn a_core_that_cannot_be_relieved_does_not_block_other_moves() {
        assert_eq!(settle(&[&[9000], &[200, 200], &[]]), (1, vec![9000, 200, 200]));
    }

    #[test]
    fn neither_a_light_load_nor_a_small_gain_causes_a_move() {
        assert_eq!(settle(&[&[50, 50], &[]]).0, 0);
        assert_eq!(settle(&[&[1000, 50], &[]]).0, 0);
        assert_eq!(settle(&[&[200; 5], &[750]]).0, 0);
    }

    #[test]
    fn short_bursts_cause_no_move() {
        let mut balance = CoreBalance::new(2);
        let burst = replicas(&[&[200, 200]]);

        for window in 0..100 {
            let loads = if window % WINDOWS_MIN == 0 { &[][..] } else { &burst };
            assert_eq!(balance.handle_window(loads, BUSY_LOAD), None);
        }
    }

    #[test]
    fn a_failed_move_is_not_repeated_at_once() {
        let mut balance = CoreBalance::new(2);
        let unmoved = replicas(&[&[200, 200]]);

        let attempts = (0..RESTING_WINDOWS).filter_map(|_| balance.handle_window(&unmoved, BUSY_LOAD));
        assert!(attempts.map(|attempt| attempt.group).eq([GroupId(3), GroupId(2)]));
    }
}
