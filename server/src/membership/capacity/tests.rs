use super::*;
use crate::membership::changes;
use crate::membership::cluster_state::ClusterState;
use crate::membership::data_dir::Record;
use crate::membership::protocol::Identity;
use crate::membership::topology::Id;
use crate::memory::{Sizes, UNLIMITED};
use crate::slots::{SLOTS, Slots};
use raftyard_testkit::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

const MB: u64 = 1_000_000;
const REBALANCE: Change = Change::Rebalance { replicas: None };

struct Cluster {
    topology: Topology,
    sizes: Sizes,
    down: Option<Id>,
}

impl Cluster {
    /// The sizes are in megabytes. The slots with keys are evenly spaced.
    fn new(limits: &[u64], groups: u16, replicas: usize, slots: &[u64]) -> Cluster {
        let limits = BTreeMap::from_iter((1..).zip(limits.iter().map(|limit| limit.saturating_mul(MB))));
        let nodes = limits.keys().map(|id| (*id, Identity::of_test(*id).record())).collect();
        let topology = Topology::bootstrap(1, nodes, Slots::new(groups), Some(replicas));
        let slots = (0..SLOTS).step_by(usize::from(SLOTS) / slots.len()).zip(slots.iter().map(|size| size * MB));
        Cluster { sizes: Sizes::of_test(topology.layout(), slots, limits), topology, down: None }
    }

    /// Makes a change, even if it does not fit.
    fn change(&mut self, change: Change) -> Forecast {
        let record = Record { node: 1, topology: Some(self.topology.clone().into()), ..Record::default() };
        let cluster_state = ClusterState::new(Identity::of_test(1), &record, Instant::now());
        let up = self.topology.nodes.keys().filter(|id| Some(**id) != self.down);
        let census = Census::new(&cluster_state, &self.topology, &up.map(|id| (*id, self.sizes.clone())).collect());
        let edit = changes::edit(&cluster_state, &self.topology, change.clone(), None).expect("a valid change");
        plan(&mut self.topology, &change, edit, &census).expect("a valid change")
    }

    /// Returns each node's final usage in megabytes, or the rejection.
    fn usage(&mut self, change: Change) -> Result<Vec<u64>, String> {
        let forecast = self.change(change);
        forecast.rejection().map_or_else(|| Ok(forecast.nodes.values().map(|node| node.after / MB).collect()), Err)
    }
}

fn remove(node: Id) -> Change {
    Change::Remove { node, replicas: None }
}

#[test]
fn every_change_that_does_not_fit_is_rejected_but_its_repetition_is_not() {
    let drain = Change::Drain { node: 2, undo: false };
    for change in [remove(2), drain, Change::Reshard { groups: 1 }, Change::Rebalance { replicas: Some(2) }] {
        let mut cluster = Cluster::new(&[100, 100], 8, 1, &[17; 8]);
        assert!(cluster.usage(change.clone()).expect_err("136 MB").contains("137% of its maxmemory"), "{change:?}");
        cluster.usage(change).expect("the command only waits");
    }
    let recovery = Cluster::new(&[100, 100], 8, 1, &[17; 8]).change(Change::Abandon { nodes: vec![2] });
    assert!(recovery.shortage().is_some() && recovery.rejection().is_none());
}

#[test]
fn groups_go_to_the_nodes_that_have_memory_for_them() {
    for large in [500, UNLIMITED] {
        assert_eq!(Cluster::new(&[100, large], 8, 1, &[17; 8]).usage(Change::Reshard { groups: 1 }), Ok(vec![0, 136]));
        let usage = Cluster::new(&[50, large, 50], 12, 1, &[10; 12]).usage(remove(3)).expect("node 2 is large");
        assert!(usage[0] <= 25, "{usage:?}");
    }
    // No single move improves 90 + 60 and 70 + 40.
    let mut cluster = Cluster::new(&[135, 135, 300], 4, 1, &[90, 70, 60, 40]);
    cluster.topology.placement[..4].fill(vec![3]);
    assert_eq!(cluster.usage(remove(3)), Ok(vec![130, 130, 0]));
}

#[test]
fn a_node_above_its_limit_can_be_relieved_in_part() {
    assert_eq!(Cluster::new(&[50, 115], 16, 1, &[10; 16]).usage(REBALANCE), Ok(vec![50, 110]));
    assert_eq!(Cluster::new(&[50, 95], 16, 1, &[10; 16]).usage(REBALANCE), Ok(vec![70, 90]));
}

#[test]
fn a_large_slot_needs_memory_for_its_copy() {
    let reshard = |slots: &[u64]| Cluster::new(&[100; 3], 1, 3, slots).usage(Change::Reshard { groups: 8 });
    assert_eq!(reshard(&[2; 30]), Ok(vec![60; 3]));
    assert!(reshard(&[60]).expect_err("two copies").contains("while the data moves, which is 121%"));
}

#[test]
fn a_resharding_gives_a_node_new_slots_only_as_fast_as_its_old_slots_leave() {
    let mut cluster = Cluster::new(&[80; 4], 16, 1, &[1; 256]);
    cluster.topology.placement[..16].reverse();
    cluster.usage(Change::Reshard { groups: 50 }).expect("the nodes are 80% full");
    let sets = |groups: &[Vec<Id>]| Vec::from_iter(groups.iter().map(|nodes| BTreeSet::from_iter(nodes.clone())));
    assert_eq!(sets(&cluster.topology.creating), sets(&cluster.topology.placement[16..66]));
}

#[test]
fn missing_figures_are_estimated_and_a_node_that_is_down_gets_no_further_groups() {
    let mut cluster = Cluster { down: Some(2), ..Cluster::new(&[100, 100], 4, 1, &[40, 40, 0, 0]) };
    assert_eq!(cluster.usage(REBALANCE), Ok(vec![80, 0]));
    cluster.sizes.limits.remove(&2);
    cluster.sizes.slot_bytes.pop_last();
    cluster.sizes.group_bytes.extend(cluster.sizes.slot_bytes.pop_last().map(|(group, _)| (group, 11 * MB)));
    let Forecast { nodes, assumptions, .. } = cluster.change(REBALANCE);
    assert_eq!((nodes[&2].before / MB, nodes[&2].limit, assumptions.len()), (11 + 30, Some(100 * MB), 2));
}

#[test]
fn memory_never_overrides_zones_or_a_drain_and_repeated_rebalancing_settles() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let limits = [(); 7].map(|()| 400 + rng.below(2000));
        let mut cluster = Cluster::new(&limits, 16, 3, &[(); 32].map(|()| rng.below(10).pow(2)));
        cluster.topology.nodes.iter_mut().for_each(|(id, node)| node.zone = (id % 3).to_string());
        cluster.change(Change::Drain { node: 7, undo: false });
        let is_settled = |_| cluster.topology.clone() == (cluster.change(REBALANCE), cluster.topology.clone()).1;
        assert!((0..6).any(is_settled), "seed {seed}");
        cluster.change(Change::Reshard { groups: 1 + rng.below(24) as u16 });
        for members in &cluster.topology.placement[..cluster.topology.topology_group_index()] {
            let zones = BTreeSet::from_iter(members.iter().map(|id| id % 3));
            assert!(members.len() == 3 && zones.len() == 3 && !members.contains(&7), "seed {seed}: {members:?}");
        }
    }
}
