//! Nodes on a real disk under pipelined load, with and without busy-polling.

use crate::counter::{Counter, count_on};
use raftyard::{Configuration, GroupConfig, GroupId, Member, Node, NodeConfig, NodeId, NodeOptions, ReplicaId};
use std::collections::VecDeque;
use std::time::Duration;

const PROPOSALS: u64 = 3000;
const IN_FLIGHT: usize = 64;

/// Proposes to a single node, and shuts the node down. `prepare` runs before the first proposal.
fn serve(busy_poll: Duration, prepare: fn(&Node)) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (data_dir, listen) = (dir.path().join("node"), crate::ports::free_runs(1, 1).expect("free ports")[0]);
    let proposal_timeout = Duration::from_secs(60);
    let config =
        NodeConfig { node: NodeId(1), data_dir, listen, pin: false, proposal_timeout, ..NodeConfig::default() };
    let mut options = NodeOptions::default();
    options.busy_poll = busy_poll;
    let node = Node::open_with_options(config.with_segment_bytes(1 << 20), options, |_| Counter::default());
    let node = node.expect("it starts");
    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]).expect("valid");
    node.create_group(GroupConfig { group: GroupId(1), configuration, preferred_leader: None })
        .wait()
        .expect("created");
    let group = node.group(GroupId(1));
    group.wait_for_leader(Duration::from_secs(60)).expect("it elects itself");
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
    node.shutdown().expect("it stops");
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
    let run_task = |node: &Node| {
        let task = node.spawn_on(raftyard::CoreId(0), || raftyard::glommio::timer::sleep(Duration::from_millis(1)));
        task.wait().expect("the task finishes");
    };
    PERIODS.into_iter().for_each(|period| serve(period, run_task));
}
