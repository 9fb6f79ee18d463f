//! Forwarded commands that wait in a connection beyond their deadlines.

use crate::harness::{ServingCluster, SimCluster, group_config, group_on_core};
use raftyard_raft::NodeId;
use raftyard_runtime::call::Target;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::deadline::Deadline;
use raftyard_runtime::request::Request;
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

const LEADER: NodeId = NodeId(1);
const CALLER: NodeId = NodeId(2);
/// This is too large for the window of a message connection.
const LARGE_BYTES: usize = 64 << 10;

const TIMEOUT: Duration = Duration::from_millis(200);
const SHORT_DELAY: Duration = Duration::from_millis(50);
const LONG_DELAY: Duration = Duration::from_millis(600);

fn cluster() -> ServingCluster {
    let mut sim = SimCluster::with_config(2, |config| {
        config.entry_bytes_max = LARGE_BYTES;
        config.raft.uncommitted_bytes_max = 16 * LARGE_BYTES;
        config.log_bytes_max = 64 * LARGE_BYTES;
    });

    let config = group_config(group_on_core(0).0, &[LEADER.0]);
    drop(sim.request((LEADER, CoreId(0)), |reply| Request::CreateGroup { config, reply }));
    ServingCluster::new(sim)
}

/// Forwards a command over a connection that delays everything except its handshake.
fn is_appended(cluster: &mut ServingCluster, connection: Purpose, delay: Duration) -> bool {
    let group = group_on_core(0);
    let before = cluster.sim.last_index(LEADER, group);
    let data = vec![7; if connection == Purpose::Messages { 1 } else { LARGE_BYTES }];
    let deadline = Deadline::at(cluster.sim.now.after(TIMEOUT));

    cluster.sim.network.saturated = Some((CALLER, LEADER, connection));
    let result = cluster.sim.request((CALLER, CoreId(0)), |reply| {
        Request::forward_proposal(group, Target::Node(LEADER), data.into(), reply).with_deadline(deadline)
    });
    cluster.sim.advance(delay);
    assert!(result.try_recv().is_err(), "the command is in flight");

    cluster.sim.end_saturation();
    cluster.serve(|_, _| false);
    cluster.sim.last_index(LEADER, group) > before
}

#[test]
fn the_first_command_on_a_connection_is_not_appended_after_its_deadline() {
    assert!(is_appended(&mut cluster(), Purpose::Messages, SHORT_DELAY));
    assert!(!is_appended(&mut cluster(), Purpose::Messages, LONG_DELAY));
}

#[test]
fn the_command_that_opens_a_bulk_connection_is_not_appended_after_its_deadline() {
    assert!(is_appended(&mut cluster(), Purpose::Snapshots, SHORT_DELAY));
    assert!(!is_appended(&mut cluster(), Purpose::Snapshots, LONG_DELAY));
}

#[test]
fn a_command_that_follows_a_long_idle_time_is_not_appended_after_its_deadline() {
    for connection in [Purpose::Messages, Purpose::Snapshots] {
        let mut cluster = cluster();
        assert!(is_appended(&mut cluster, connection, SHORT_DELAY));

        cluster.sim.advance(Duration::from_secs(35));
        assert!(!is_appended(&mut cluster, connection, LONG_DELAY));
    }
}

#[test]
fn a_delayed_sample_does_not_hide_the_delay_of_a_command() {
    let mut cluster = cluster();
    assert!(is_appended(&mut cluster, Purpose::Messages, SHORT_DELAY));
    cluster.sim.advance(Duration::from_secs(9));

    cluster.sim.network.saturated = Some((CALLER, LEADER, Purpose::Messages));
    cluster.sim.advance(Duration::from_secs(2));
    cluster.sim.end_saturation();
    cluster.sim.advance(Duration::from_secs(2));

    assert!(!is_appended(&mut cluster, Purpose::Messages, LONG_DELAY));
}
