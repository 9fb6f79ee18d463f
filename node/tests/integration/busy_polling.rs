//! Nodes on a real disk under pipelined load, with and without busy-polling.

use crate::support::counter::{Counter, count_on};
use raftyard::{GroupId, Node};
use raftyard_testkit::TIMEOUT;
use raftyard_testkit::cluster::{Cluster, group_config};
use std::collections::VecDeque;
use std::time::Duration;

const PROPOSALS: u64 = 3000;
const IN_FLIGHT: usize = 64;

/// Proposes to a single node, and shuts the node down. `prepare` runs before the first proposal.
fn serve(busy_poll: Duration, prepare: fn(&Node)) {
    let cluster = Cluster::new(1, |_| |_| Counter::default())
        .with_default_timeouts()
        .with_config(|config| config.proposal_timeout = TIMEOUT)
        .with_options(|options| options.busy_poll = busy_poll);
    let node = cluster.open(1).expect("the node starts");
    node.create_group(group_config(GroupId(1), &[1], &[])).wait().expect("created");
    let group = node.group(GroupId(1));
    group.wait_for_leader(Duration::from_secs(60)).expect("the group exists");
    prepare(&node);

    let mut in_flight = VecDeque::new();
    for _ in 0..PROPOSALS {
        in_flight.push_back(group.propose("add"));
        if in_flight.len() == IN_FLIGHT {
            in_flight.pop_front().expect("not empty").wait().expect("applied");
        }
    }
    in_flight.into_iter().for_each(|proposal| drop(proposal.wait().expect("applied")));
    assert_eq!(count_on(&node), PROPOSALS);
    node.shutdown().expect("the shutdown is clean");
}

/// The second period outlasts the test, so no wake-up can compensate for an input that the polling misses.
const PERIODS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(3600), Duration::from_micros(50)];

#[test]
fn a_core_serves_and_stops_with_any_polling_period() {
    PERIODS.into_iter().for_each(|period| serve(period, |_| {}));
}

#[test]
#[cfg(feature = "executor")]
fn a_core_runs_tasks_with_any_polling_period() {
    if raftyard_testkit::skip_without_io_uring() {
        return;
    }

    let run_task = |node: &Node| {
        let task =
            node.spawn_on(raftyard::cores::CoreId(0), || raftyard::glommio::timer::sleep(Duration::from_millis(1)));
        task.wait().expect("the task finishes");
    };
    PERIODS.into_iter().for_each(|period| serve(period, run_task));
}
