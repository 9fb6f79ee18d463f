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
    send_burst(simulation, node)
}

fn send_burst(simulation: &Simulation, node: &Cluster) -> Vec<ProposeError> {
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
        ("bcdefgh", cost(600, 0)),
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
fn an_earlier_stall_does_not_reject_a_burst() {
    for splits in ["", "bcdefgh"] {
        let (simulation, node) = start(splits);
        errors_of_burst(&simulation, &node, cost(1400, 0));

        assert_eq!(errors_of_burst(&simulation, &node, cost(300, 0)).len(), 0, "{splits:?}");
    }
}

#[test]
fn a_burst_is_accepted_although_its_first_job_waits_for_an_earlier_job() {
    let (simulation, node) = start("");
    simulation.run_for(Duration::from_secs(5));
    simulation.set_batch_cost(1, cost(700, 0));

    let _earlier = node.node().group(GroupId(2)).propose(COMMAND);
    simulation.run_for(Duration::from_millis(10));

    assert_eq!(send_burst(&simulation, &node).len(), 0);
}

#[test]
fn no_proposal_of_a_burst_times_out_although_each_partition_gets_only_every_second_batch() {
    for fixed_millis in [700, 800, 900, 1000] {
        let (simulation, node) = start("bcdefgh");
        let errors = errors_of_burst(&simulation, &node, cost(fixed_millis, 0));

        assert_eq!(find_unknown(&errors), None, "{fixed_millis} ms");
    }
}

#[test]
fn no_proposal_of_a_burst_times_out_although_a_batch_takes_longer_than_the_election_timeout() {
    let (simulation, node) = start("");

    for state in ["fresh", "after a pause"] {
        let errors = errors_of_burst(&simulation, &node, cost(1000, 0));
        assert_eq!(find_unknown(&errors), None, "{state}");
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
