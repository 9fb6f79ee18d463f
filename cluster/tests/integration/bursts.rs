//! Bursts of commands for a store that takes time.

use crate::config;
use crate::simulated::{BatchCost, Driver, Simulation, WaitOn};
use raftyard_cluster::Cluster;
use raftyard_node::GroupId;
use raftyard_node::errors::ProposeError;
use std::time::Duration;

const BURST: usize = 6000;
/// A partition skips this command. It goes directly to the group, because the router's retries would hide rejections.
const COMMAND: &[u8] = &[0; 100];

fn start(splits: &str) -> (Simulation, Cluster) {
    let simulation = Simulation::default();
    let node = simulation.open_all(1, &config(1, splits)).0.remove(0);
    simulation.settled(&node, "the cluster has started", |_| true);
    (simulation, node)
}

fn errors_of_burst(simulation: &Simulation, node: &Cluster, cost: BatchCost) -> Vec<ProposeError> {
    simulation.run_for(Duration::from_secs(5));
    simulation.set_batch_cost(1, cost);

    let groups = (2..).map(GroupId).take(node.local_partitions().len()).cycle();
    let proposals: Vec<_> = groups.take(BURST).map(|group| node.node().group(group).propose(COMMAND)).collect();
    proposals.into_iter().filter_map(|proposal| proposal.wait_on(simulation).err()).collect()
}

fn find_unknown(errors: &[ProposeError]) -> Option<&ProposeError> {
    errors.iter().find(|error| matches!(error, ProposeError::Unknown(_)))
}

fn cost(fixed_millis: u64, nanos_per_byte: u64) -> BatchCost {
    let fixed = Duration::from_millis(fixed_millis);
    BatchCost { fixed, per_byte: Duration::from_nanos(nanos_per_byte), ..BatchCost::default() }
}

#[test]
fn an_idle_store_accepts_a_burst_that_fits_into_one_batch() {
    let cases = [
        ("", cost(300, 200)),
        ("", cost(500, 0)),
        ("bcdefgh", cost(500, 0)),
        ("", cost(800, 0)),
        ("bcdefghij", cost(300, 0)),
    ];

    for (splits, cost) in cases {
        let (simulation, node) = start(splits);

        for state in ["fresh", "after a pause"] {
            assert_eq!(errors_of_burst(&simulation, &node, cost).len(), 0, "{state}, {splits:?}: {cost:?}");
        }
    }
}

#[test]
fn an_idle_store_accepts_a_burst_although_the_durations_of_its_batches_vary() {
    for (splits, fixed_millis, jitter_millis) in [("", 200, 200), ("bcdefgh", 100, 200), ("bcdefgh", 300, 100)] {
        for seed in 0..3 {
            let (simulation, node) = start(splits);
            let cost = BatchCost { jitter: Duration::from_millis(jitter_millis), seed, ..cost(fixed_millis, 0) };

            assert_eq!(errors_of_burst(&simulation, &node, cost).len(), 0, "{splits:?}: {cost:?}");
        }
    }
}

#[test]
fn no_proposal_of_a_burst_times_out_although_each_partition_gets_only_every_second_batch() {
    for fixed_millis in [700, 800, 900, 1000] {
        let (simulation, node) = start("bcdefgh");
        let errors = errors_of_burst(&simulation, &node, cost(fixed_millis, 0));

        assert!(errors.len() < BURST);
        assert_eq!(find_unknown(&errors), None, "{fixed_millis} ms");
    }
}

#[test]
fn a_store_that_has_become_too_slow_for_a_burst_rejects_the_excess() {
    for slow in [cost(300, 10_000), cost(0, 20_000), cost(800, 3_000), cost(1100, 0)] {
        let (simulation, node) = start("");
        errors_of_burst(&simulation, &node, cost(300, 0));

        let errors = errors_of_burst(&simulation, &node, slow);
        assert!(!errors.is_empty());
        assert_eq!(find_unknown(&errors), None, "{slow:?}");
    }
}
