//! Keys live for their full TTL regardless of the nodes' wall clocks, and then expire.

use super::nodes::{start_nodes, start_with_clock_offsets};
use crate::serve::harness::Cluster;
use raftyard_testkit::wait_until;
use std::time::{Duration, Instant};

/// The rounding error of clock readings, in milliseconds.
const ROUNDING: u128 = 5;

/// Checks that a key whose TTL was set to `ttl` milliseconds after `since` has not lost more of its TTL than the
/// elapsed time.
fn assert_alive(nodes: &Cluster, key: &str, ttl: u128, since: Instant) {
    let reply = nodes.read(nodes.leader().0, &format!("pttl {key}"));
    let left = reply[1..].parse().unwrap_or(0);
    assert!(left <= ttl && left + since.elapsed().as_millis() + ROUNDING >= ttl, "{key} has {reply} of {ttl}");
}

#[test]
fn a_lock_outlives_leaders_whose_clocks_differ() {
    // Whichever node leads first, it is ahead of its successors once, and behind them once.
    for sign in [1, -1] {
        let mut nodes = start_with_clock_offsets(&[20 * sign, 0, -20 * sign], 1);
        let ((first, mut client), since) = (nodes.leader(), Instant::now());
        assert_eq!(client.request("set old a nx ex 100"), "+OK");
        nodes.kill(first);
        assert_alive(&nodes, "old", 100_000, since);
        let (mut client, later) = (nodes.leader().1, Instant::now());
        assert_eq!(client.request_all(&["set lock a nx ex 15", "set lock b nx ex 15"]), ["+OK", "$-1"]);
        nodes.kill_together(&[(first + 1) % 3, (first + 2) % 3]);
        (0..3).for_each(|index| nodes.start_node(index));
        assert_alive(&nodes, "old", 100_000, since);
        assert_alive(&nodes, "lock", 15_000, later);
    }
}

#[test]
fn a_restart_counts_elapsed_time_and_ignores_wall_clock_jumps() {
    let mut nodes = start_nodes(1, 1);
    let (mut client, since) = (nodes.leader().1, Instant::now());
    client.request_all(&["set long 1 ex 100", "set short 1 px 900"]);
    nodes.kill(0);
    std::thread::sleep(Duration::from_secs(1));
    nodes.set_clock_offset(0, 3600);
    nodes.start_node(0);
    // The node accounts for its downtime when it becomes the leader. A `READONLY` read before that may be stale.
    let mut client = nodes.leader().1;
    assert_eq!(nodes.read(0, "get short"), "$-1");
    assert_alive(&nodes, "long", 100_000, since);
    let now: u64 = client.request("time").split(' ').nth(2).unwrap().parse().unwrap();
    client.request(&format!("expireat long {}", now - 1));
    assert_eq!(client.request("exists long"), ":0", "absolute times follow the wall clock");
}

#[test]
fn expired_keys_leave_replicas_and_memory_without_a_write() {
    let nodes = start_nodes(3, 1);
    let (leader, mut client) = nodes.leader();
    client.request_all(&(0..1000).map(|n| format!("set key{n} 1 px 300")).collect::<Vec<_>>());
    wait_until("all keys are removed", || client.request("dbsize") == ":0");
    let mut replica = nodes.connect((leader + 1) % 3);
    replica.request("readonly");
    assert_eq!(client.request("set k 1 px 100"), "+OK");
    wait_until("the key has expired on the replica", || {
        let reply = replica.request("get k");
        assert!(reply.starts_with('$'), "{reply}");
        reply == "$-1"
    });
    assert_eq!(client.request("get k"), "$-1");
}
