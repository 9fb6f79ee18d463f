//! The consistency check compares all replicas at one index, and names those that differ.

use crate::support::counter::members;
use raftyard::errors::ControlError;
use raftyard::machine::{ApplyThreads, Checksum, Engine, StateMachineFactory};
use raftyard::settings::GroupOptions;
use raftyard::status::{ChecksumOutcome, ConsistencyReport};
use raftyard::testing::TestCluster;
use raftyard::{Commands, GroupId, Node, NodeId, Responses, StateMachine};
use raftyard_testkit::{eventually, wait_until};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);

/// Adds `step` for each command. Its checksum takes three steps.
struct Sum {
    value: u64,
    step: u64,
}

impl StateMachine for Sum {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        self.value += self.step * commands.count() as u64;
    }

    fn checksum(&mut self) -> Option<Checksum> {
        let mut steps = [None, None, Some(self.value)].into_iter();
        (self.step > 0).then(|| Checksum::in_steps(move || Ok(steps.next().flatten())))
    }
}

impl Engine for Sum {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        StateMachine::apply(self, commands, responses);
        Ok(())
    }

    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        Ok(StateMachine::checksum(self))
    }
}

fn start(cluster: &TestCluster, engines: bool, steps: [u64; 3], witness: Option<u64>) -> [Node; 3] {
    let nodes = [1, 2, 3].map(|node| {
        let machine = move |_: GroupId| Sum { value: 0, step: steps[node as usize - 1] };
        let mut options = GroupOptions::default();
        options.witness = witness == Some(node);
        match engines {
            true => cluster.open(
                NodeId(node),
                ApplyThreads::new(1, move |group| Ok(machine(group))).with_options(move |_| options),
            ),
            false => cluster.open(NodeId(node), machine.with_options(move |_| options)),
        }
    });
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("the group is new"));
    eventually("a leader that applies the command", || {
        nodes.iter().find_map(|node| node.group(GROUP).propose("x").wait().ok())
    });
    nodes
}

/// Repeats the check until exactly `unavailable` replicas are unreachable or timed out, and returns that report.
fn verify(nodes: &[Node], unavailable: usize) -> ConsistencyReport {
    let is_final = |report: &ConsistencyReport| {
        let missing = |outcome| matches!(outcome, ChecksumOutcome::Unavailable | ChecksumOutcome::TimedOut);
        report.replicas.iter().filter(|replica| missing(replica.outcome)).count() == unavailable
    };
    let verify = |node: &Node| node.group(GROUP).verify(Duration::from_secs(3)).wait().ok().filter(is_final);
    eventually("a consistency report", || nodes.iter().find_map(verify))
}

fn outcome_on(report: &ConsistencyReport, node: u64) -> ChecksumOutcome {
    report.replicas.iter().find(|replica| replica.node == NodeId(node)).expect("a member").outcome
}

#[test]
fn identical_replicas_are_consistent_under_concurrent_writes() {
    for engines in [false, true] {
        let (cluster, done) = (TestCluster::new(3), AtomicBool::new(false));
        let nodes = start(&cluster, engines, [1; 3], None);
        let reports = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let proposed: Vec<_> =
                        nodes.iter().cycle().take(90).map(|node| node.group(GROUP).propose("x")).collect();
                    proposed.into_iter().for_each(|proposal| drop(proposal.wait()));
                }
            });
            let reports =
                std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| [(); 30].map(|()| verify(&nodes, 0))));
            done.store(true, Ordering::Relaxed);
            reports.expect("every check ends")
        });
        assert!(reports.iter().all(ConsistencyReport::is_consistent), "{reports:?}");
    }
}

#[test]
fn the_replica_that_differs_is_named() {
    for engines in [false, true] {
        let cluster = TestCluster::new(3);
        let report = verify(&start(&cluster, engines, [1, 2, 1], None), 0);
        assert!(report.differing().map(|replica| replica.node).eq([NodeId(2)]), "{report:?}");
        assert!(!report.is_consistent());
    }
}

#[test]
fn a_replica_without_a_checksum_is_not_verified_but_a_witness_needs_none() {
    let cluster = TestCluster::new(3);
    let report = verify(&start(&cluster, false, [1, 0, 1], Some(3)), 0);
    assert_eq!([2, 3].map(|node| outcome_on(&report, node)), [ChecksumOutcome::NotOffered, ChecksumOutcome::Witness]);
    assert!(report.unverified().map(|replica| replica.node).eq([NodeId(2)]), "{report:?}");
    assert!(!report.is_consistent() && report.differing().count() == 0);
}

#[test]
fn an_unreachable_replica_is_not_verified_and_cannot_lead_a_check() {
    let cluster = TestCluster::new(3);
    let nodes = start(&cluster, false, [1; 3], None);
    cluster.cut_off(NodeId(3), true);
    let report = verify(&nodes[..2], 1);
    assert!(report.unverified().map(|replica| replica.node).eq([NodeId(3)]), "{report:?}");
    let verified = || nodes[2].group(GROUP).verify(Duration::from_millis(10)).wait();
    wait_until("the loss of leadership", || matches!(verified(), Err(ControlError::NotLeader { .. })));
}
