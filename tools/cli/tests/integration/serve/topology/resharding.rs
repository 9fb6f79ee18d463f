//! Changing the number of groups while clients work and nodes fail.

use super::RECORD;
use crate::serve::harness::{Cluster, send_to};
use crate::serve::recording_client::record_operations;
use raftyard_testkit::linearizability::History;
use raftyard_testkit::{Rng, eventually, wait_until};
use redis::Commands;
use serde_json::Value;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Stops the clients when the test panics, so that their scope can end.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Cluster {
    /// Starts a resharding without waiting for it.
    pub(super) fn start_resharding(&self, groups: u64) {
        wait_until("the resharding is accepted", || {
            let output =
                self.run(&format!("cluster reshard --groups {groups} --timeout 0 --target {}", self.addresses[0]));
            matches!(output.status.code(), Some(0 | 3))
        });
    }

    /// Waits until some slots have moved. Returns false if the resharding has already finished.
    ///
    /// Slots move in hundreds of consecutive steps, whose total duration depends on the host's load. The timeout
    /// detects a stall, so it applies to each advance.
    pub(super) fn wait_for_moved_slots(&self, index: usize, slots: u64) -> bool {
        let mut moved_before = None;

        loop {
            let moved = eventually("more slots have moved", || {
                let status = self.status_json(index);
                let moved = status["resharding"]["moved_slots"].as_u64();
                let has_finished = !status.is_null() && status.get("resharding").is_none();

                (has_finished || moved > moved_before).then_some(moved)
            });

            match moved {
                None => return false,
                Some(moved) if moved >= slots => return true,
                Some(_) => moved_before = moved,
            }
        }
    }

    /// The groups in the logs of a stopped node, including the topology group.
    fn stored_groups(&self, index: usize) -> u64 {
        let output = self.run(&format!("wal inspect raftyard-{} --json", index + 1));
        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        report["logs"].as_array().expect("logs").iter().filter_map(|log| log["groups_count"].as_u64()).sum()
    }
}

#[test]
fn all_kinds_of_keys_survive_more_and_fewer_groups_a_restart_and_a_backup() {
    let mut cluster = Cluster::start();
    cluster.write_keys();
    let (mut client, large) = (cluster.client(), "x".repeat(90_000));
    let fields: Vec<_> = (0..50).rev().map(|field| (field.to_string(), "v".to_owned())).collect();
    client.hset_multiple::<_, _, _, ()>("hash", &fields).expect("written");
    client.set_ex::<_, _, ()>("expiring", "v", 1000).expect("written");
    (0..8).for_each(|_| client.append::<_, _, ()>("large", &large).expect("written"));
    let script: String = cluster.connect(0).request("SCRIPT LOAD return");

    let layout_path = cluster.dir().join(RECORD);
    let first_layout = std::fs::read(&layout_path).expect("the node has saved its layout");
    let preview = cluster.cluster_command(1, "reshard --groups 21 --dry-run", 0);
    assert!(
        preview.contains("groups 16 -> 21, replicas per group 3, replicas to create 63, replicas to delete 48"),
        "{preview}"
    );
    assert!(cluster.cluster_command(1, "reshard --groups 0", 2).contains("1..=16384"));
    for groups in [21, 21, 2] {
        assert!(
            cluster.cluster_command(1, &format!("reshard --groups {groups}"), 0).contains(&format!("groups {groups},"))
        );
        assert_eq!(cluster.groups_per_node(2), [(1, groups), (2, groups), (3, groups)]);
        cluster.assert_has_all_keys(0);
    }
    let digest = script.split_whitespace().last().expect("a digest");
    assert!(cluster.connect(0).request(&format!("SCRIPT EXISTS {digest}")).contains(":1"));
    cluster.cluster_command(0, "verify", 0);

    // The nodes still have the setting `groups = 16`, and so does the node that joins.
    (0..3).for_each(|index| cluster.kill(index));
    assert_eq!(cluster.stored_groups(0), 3, "the old groups were deleted");
    assert!(cluster.run("backup rescued --data-dir raftyard-1 --data-dir raftyard-2").status.success());
    // A node that failed to save its layout has groups that the file does not list.
    let last_layout = std::fs::read(&layout_path).expect("the file exists");
    std::fs::write(&layout_path, first_layout).expect("written");
    let outdated = cluster.run("backup outdated --data-dir raftyard-1");
    assert!(outdated.status.success(), "{outdated:?}");
    std::fs::write(&layout_path, last_layout).expect("written");
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.wait_until_serving();
    let fourth = cluster.start_joining_node();
    cluster.cluster_command(0, &format!("replace 3 --with {fourth}"), 0);
    assert!(cluster.run(&format!("backup saved --target {fourth}")).status.success());

    for backup in ["saved", "rescued", "outdated"] {
        let mut restored = Cluster::with_size(1);
        let line = format!("restore {} --data-dir raftyard-1", cluster.dir().join(backup).display());
        assert!(restored.run(&line).status.success());
        restored.start_node(0);
        restored.assert_has_all_keys(0);
        let mut client = restored.client();
        assert_eq!(client.hgetall("hash"), Ok(fields.clone()));
        assert_eq!(client.get("large"), Ok(large.repeat(8)));
        assert!((1..=1000).contains(&client.ttl::<_, i64>("expiring").expect("read")));
        assert_eq!(send_to(restored.addresses[0], "DBSIZE\r\n"), ":103\r\n");
    }
}

#[test]
fn a_client_of_a_single_node_is_not_redirected_and_its_pipelines_stay_in_order() {
    let mut cluster = Cluster::with_size(1);
    cluster.flags[0].push("--groups=2".to_owned());
    cluster.start_node(0);
    cluster.wait_until_serving();
    let (stop, mut connection) = (AtomicBool::new(false), cluster.connect(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _stop = StopOnDrop(&stop);
            cluster.cluster_command(0, "reshard --groups 5", 0);
        });
        let requests: Vec<_> = (0..200).map(|number| format!("INCR {}", number % 100)).collect();
        for round in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            for (number, reply) in connection.request_all(&requests).iter().enumerate() {
                assert_eq!(reply.trim_end(), format!(":{}", 2 * round + 1 + number / 100));
            }
        }
    });
}

/// `RAFTYARD_ROUNDS` and `RAFTYARD_SEED` turn this test into a campaign.
#[test]
fn the_history_is_linearizable_while_slots_move_and_nodes_are_killed() {
    let variable = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let (rounds, mut rng) = (variable("RAFTYARD_ROUNDS", 2), Rng::new(variable("RAFTYARD_SEED", 1)));
    let mut cluster = Cluster::start();
    cluster.write_keys();
    let (stop, history, nodes) = (AtomicBool::new(false), Mutex::new(History::default()), cluster.addresses.clone());
    let mut kills = 0;
    std::thread::scope(|scope| {
        let (_stop, stop, history, nodes) = (StopOnDrop(&stop), &stop, &history, &nodes);
        (0..4).for_each(|client| drop(scope.spawn(move || record_operations(nodes, client, history, stop))));
        for round in 0..rounds {
            // The number differs from that of the previous round, and from the initial number.
            let groups = 2 * rng.below(12) + 17 + round % 2;
            cluster.start_resharding(groups);
            for slots in [0, rng.below(4000), 4000 + rng.below(8000)] {
                let victims = if rng.one_in(4) { vec![0, 1, 2] } else { vec![rng.index(3)] };
                if cluster.wait_for_moved_slots(0, slots) {
                    victims.iter().for_each(|index| cluster.kill(*index));
                    victims.iter().for_each(|index| cluster.start_node(*index));
                    cluster.wait_until_serving();
                    kills += victims.len();

                    // A node that was killed before it saved the topology starts with the previous layout.
                    wait_until("the node knows of the resharding", || {
                        let status = cluster.status_json(0);
                        status["resharding"]["groups"] == groups || status["groups"] == groups
                    });
                }
            }
            cluster.cluster_command(0, &format!("reshard --groups {groups}"), 0);
        }
    });
    let history = history.into_inner().expect("no client panicked");
    println!("{rounds} reshardings, {kills} kills, {} operations", history.completed());
    assert!(kills > 0 && history.completed() > 0);
    history.check().unwrap_or_else(|violation| panic!("{violation}"));
    cluster.assert_has_all_keys(0);
    cluster.cluster_command(0, "verify", 0);
}

#[test]
fn a_resharding_that_waits_for_a_lost_node_rejects_conflicts_and_finishes_after_a_recovery() {
    /// Node 3 has the only replicas of the old and the new groups of the last third of the slots.
    const FIRST_LOST_SLOT: u16 = 10_923;
    let mut cluster = Cluster::new();
    cluster.flags.fill(vec!["--replicas=1".to_owned()]);
    cluster.start_all();
    cluster.write_keys();
    cluster.start_resharding(600);
    assert!(cluster.wait_for_moved_slots(0, 1));
    cluster.kill(2);
    assert!(cluster.wait_for_moved_slots(0, FIRST_LOST_SLOT.into()));
    assert!(cluster.cluster_command(0, "status", 3).contains("resharding to 600 groups: 10923 of 16384 slots"));
    // The old group of the next slot is on node 2, and keeps serving it.
    let count = send_to(cluster.addresses[1], &format!("CLUSTER COUNTKEYSINSLOT {FIRST_LOST_SLOT}\r\n"));
    assert!(count.starts_with(':'), "{count}");
    for groups in [5, 16] {
        assert!(
            cluster.cluster_command(0, &format!("reshard --groups {groups}"), 1).contains("already changing to 600")
        );
    }
    for command in ["FLUSHALL", "SCAN 0", "KEYS *", "DBSIZE"] {
        let reply = send_to(cluster.addresses[0], &format!("{command}\r\n"));
        assert!(reply.starts_with("-TRYAGAIN a resharding is in progress"), "{command}: {reply}");
    }

    assert!(cluster.cluster_command(0, "recover --yes", 0).contains("200 of 600 new groups have no surviving replica"));
    assert_eq!(cluster.groups_per_node(1), [(1, 300), (2, 300)]);
    let address = cluster.addresses[0];
    let slot_of = |key| send_to(address, &format!("CLUSTER KEYSLOT {key}\r\n"))[1..].trim().parse::<u16>();
    let is_kept = |key: usize| slot_of(key).expect("a slot") < FIRST_LOST_SLOT;
    let check = |key, response: &str| assert!(!is_kept(key) || response.ends_with(&format!("\n{key}\r\n")), "{key}");
    cluster.for_each_key(0, |key| format!("GET {key}\r\n"), check);
    cluster.write_keys();
}

#[test]
fn a_slot_that_is_larger_than_many_pieces_moves_whole() {
    let mut cluster = Cluster::with_size(1);
    cluster.flags[0].push("--groups=1".to_owned());
    cluster.start_node(0);
    cluster.wait_until_serving();

    let mut client = cluster.connect(0);
    (0..9).for_each(|key| assert_eq!(client.request(&format!("SETRANGE {{k}}{key} 3999999 x")), ":4000000"));
    for first in (0..9000).step_by(1000) {
        let fields: String = (first..first + 1000).map(|field| format!(" {field} v")).collect();
        assert_eq!(client.request(&format!("HSET k{fields}")), ":1000");
    }
    let fields = client.request("HKEYS k");
    assert!(fields.starts_with("*9000 $1 0 $1 1 "));

    cluster.cluster_command(0, "reshard --groups 2 --ignore disk_slow", 0);
    wait_until("the client port uses the new groups", || !client.request("DBSIZE").starts_with("-TRYAGAIN"));
    assert_eq!(client.request_all(&["DBSIZE", "STRLEN {k}8", "HKEYS k"]), [":10", ":4000000", &fields]);
}
