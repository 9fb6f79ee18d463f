//! Keys live for their full TTL regardless of the nodes' wall clocks, and then expire.

use super::nodes::Nodes;
use crate::cluster::eventually;
use std::time::{Duration, Instant};

/// Milliseconds that readings of clocks may lose by rounding.
const ROUNDING: u128 = 5;

/// Checks that a key whose TTL was set to `life` milliseconds after `since` has not lost more of its TTL than the
/// elapsed time.
fn assert_alive(nodes: &Nodes, key: &str, life: u128, since: Instant) {
    let reply = nodes.read(nodes.leader().0, &format!("pttl {key}"));
    let left = reply[1..].parse().unwrap_or(0);
    assert!(left <= life && left + since.elapsed().as_millis() + ROUNDING >= life, "{key} has {reply} of {life}");
}

#[test]
fn a_lock_outlives_leaders_whose_clocks_differ() {
    // Whichever node leads first, it is ahead of its successors once, and behind them once.
    for sign in [1, -1] {
        let mut nodes = Nodes::start(&[20 * sign, 0, -20 * sign], 1);
        let ((first, mut client), since) = (nodes.leader(), Instant::now());
        assert_eq!(client.ask("set old a nx ex 100"), "+OK");
        nodes.kill(first);
        assert_alive(&nodes, "old", 100_000, since);
        let (mut client, later) = (nodes.leader().1, Instant::now());
        assert_eq!(client.ask_all(&["set lock a nx ex 15", "set lock b nx ex 15"]), ["+OK", "$-1"]);
        (0..3).for_each(|place| nodes.kill(place));
        (0..3).for_each(|place| nodes.spawn(place));
        assert_alive(&nodes, "old", 100_000, since);
        assert_alive(&nodes, "lock", 15_000, later);
    }
}

#[test]
fn a_restart_counts_elapsed_time_and_ignores_wall_clock_jumps() {
    let mut nodes = Nodes::start(&[0], 1);
    let (mut client, since) = (nodes.leader().1, Instant::now());
    client.ask_all(&["set long 1 ex 100", "set short 1 px 900"]);
    nodes.kill(0);
    std::thread::sleep(Duration::from_secs(1));
    nodes.ahead[0] = 3600;
    nodes.spawn(0);
    assert_eq!(nodes.read(0, "get short"), "$-1");
    assert_alive(&nodes, "long", 100_000, since);
    let mut client = nodes.leader().1;
    let now: u64 = client.ask("time").split(' ').nth(2).unwrap().parse().unwrap();
    client.ask(&format!("expireat long {}", now - 1));
    assert_eq!(client.ask("exists long"), ":0", "dates go by the wall clock");
}

#[test]
fn expired_keys_leave_replicas_and_memory_without_a_write() {
    let nodes = Nodes::start(&[0, 0, 0], 1);
    let (leader, mut client) = nodes.leader();
    client.ask_all(&(0..1000).map(|n| format!("set key{n} 1 px 300")).collect::<Vec<_>>());
    eventually("all are removed", || client.ask("dbsize") == ":0");
    let mut replica = nodes.connect((leader + 1) % 3);
    replica.ask("readonly");
    assert_eq!(client.ask("set k 1 px 100"), "+OK");
    eventually("the replica has lost it", || {
        let reply = replica.ask("get k");
        assert!(reply.starts_with('$'), "{reply}");
        reply == "$-1"
    });
    assert_eq!(client.ask("get k"), "$-1");
}
