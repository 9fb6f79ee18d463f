//! The operator's commands, through the client.

use crate::corruptible::corrupt;
use crate::{config, identity, join_config, open, open_all, replicas_on, route, settled, spec};
use raftyard_cluster::admin::client::{Client, Connection, Progress, Response};
use raftyard_cluster::admin::{Admin, HttpRequest};
use raftyard_cluster::{Backup, Cluster};
use raftyard_node::{NodeId, testing::TestCluster};
use raftyard_testkit::wait_until;
use std::{fs, io};

const TOKEN: &str = "0123456789abcdef";
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// Stands in for an HTTP server and the network.
struct Link<F>(F);

impl<F: FnMut(&[u8], bool) -> io::Result<Response>> Connection for Link<F> {
    fn post(&mut self, body: &[u8], is_repeatable: bool) -> io::Result<Response> {
        self.0(body, is_repeatable)
    }

    fn show(&mut self, _: &Progress) -> io::Result<()> {
        Ok(())
    }
}

fn post_with(token: &str, node: &Cluster, body: &[u8]) -> Response {
    let authorization = format!("Bearer {token}");
    let request = HttpRequest::new("POST", "/command", body).with_authorization(&authorization);
    let response = Admin::with_token(TOKEN).unwrap().respond(node, request).wait();

    Response::new(response.status, response.body)
}

fn post(node: &Cluster, body: &[u8]) -> Response {
    post_with(TOKEN, node, body)
}

fn direct(node: &Cluster) -> impl Connection {
    Link(|body: &[u8], _| Ok(post(node, body)))
}

#[track_caller]
fn expect(node: &Cluster, command: &str, status: u16, text: &str) {
    let response = Client::new(&mut direct(node), false).run(command).unwrap();
    assert!(response.status == status && response.body.contains(text), "{command}: {response:?}");
}

fn single_node(splits: &str) -> (TestCluster, Cluster) {
    let network = TestCluster::new(1);
    let node = open(&network, 1, &config(1, splits), &Default::default());

    settled(&node, "the newest format", |status| status.format == 4);
    (network, node)
}

fn filled_node(value_bytes: usize) -> (TestCluster, Cluster) {
    let (network, node) = single_node(&KEYS[1..].concat());
    for key in KEYS {
        node.propose(key, key.repeat(value_bytes)).wait().unwrap();
    }
    (network, node)
}

#[track_caller]
fn assert_filled(node: &Cluster, value_bytes: usize) {
    for key in KEYS {
        assert!(node.read(key, "").wait().unwrap() == key.repeat(value_bytes), "{key}");
    }
}

#[test]
fn transfers_survive_repeated_polls_and_a_server_that_truncates_bodies() {
    let (_network, source) = filled_node(20_000);
    let (_network, target) = single_node("");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");

    let unreliable = |node| {
        let mut is_lost = false;
        Link(move |body: &[u8], is_repeatable: bool| {
            let body = &body[..body.len().min(4096)];
            assert_eq!(post_with("wrong", node, body).status, 401);

            let response = post(node, body);
            is_lost = is_repeatable && !is_lost;
            if is_lost { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(response) }
        })
    };

    let written = Client::new(&mut unreliable(&source), true).backup(&path, false).unwrap();
    assert!(written.body.contains("\"partitions\":8"), "{written:?}");
    assert_eq!(Backup::check(&path).unwrap().identity, Some(identity(&source)));

    let restored = Client::new(&mut unreliable(&target), false).restore(&path).unwrap();
    assert_eq!(restored.status, 200, "{restored:?}");
    assert_filled(&target, 20_000);
}

#[test]
fn a_resumed_backup_keeps_its_partitions_even_after_a_wrong_token_or_cluster() {
    let (_network, source) = filled_node(10_000);
    let (_network, target) = single_node("");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    let partial = dir.path().join("backup.raftyard.partial");

    source.backup(&path).wait().unwrap();
    let whole = fs::read(&path).unwrap();
    fs::write(&partial, &whole[..whole.len() - 100]).unwrap();
    fs::remove_file(&path).unwrap();

    let mut stranger = Link(|body: &[u8], _| Ok(post_with("wrong", &source, body)));
    assert_eq!(Client::new(&mut stranger, false).backup(&path, false).unwrap().status, 401);
    assert_eq!(Client::new(&mut direct(&target), false).backup(&path, true).unwrap().status, 409);
    assert!(Client::new(&mut direct(&target), false).restore(&partial).unwrap_err().to_string().contains("incomplete"));

    assert_eq!(Client::new(&mut direct(&source), false).backup(&path, true).unwrap().status, 200);
    assert!(fs::read(&path).unwrap().starts_with(&whole[..30_000]) && !partial.exists());

    assert_eq!(Client::new(&mut direct(&target), false).restore(&path).unwrap().status, 200);
    assert_filled(&target, 10_000);
}

#[test]
fn a_backup_whose_client_stalls_can_be_cancelled_and_does_not_block_a_shutdown() {
    let (_network, node) = filled_node(100);
    let dir = tempfile::tempdir().unwrap();

    assert_eq!(post(&node, b"--client backup").status, 202);
    wait_until("the job", || !node.jobs().is_empty());
    expect(&node, "jobs --json", 200, "\"id\":1");
    expect(&node, "cancel-backup 1", 200, "cancelled");
    wait_until("the job's end", || node.jobs().is_empty());

    // The client vanishes while the node's writer waits for it.
    let mut has_vanished = false;
    let mut link = Link(|body: &[u8], _| {
        if has_vanished {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let response = post(&node, body);
        has_vanished = response.body.len() > 800;
        Ok(response)
    });

    let error = Client::new(&mut link, false).backup(&dir.path().join("backup"), false).unwrap_err();
    assert!(error.to_string().contains("--resume"), "{error}");
    assert!(dir.path().join("backup.raftyard.partial").exists() && !dir.path().join("backup").exists());

    assert_eq!(node.jobs().len(), 1);
    node.shutdown().unwrap();
}

#[test]
fn an_interrupted_command_asks_for_a_repetition() {
    let (_network, node) = single_node("");
    let mut link = Link(
        |body: &[u8], is_poll: bool| {
            if is_poll { Err(io::ErrorKind::Interrupted.into()) } else { Ok(post(&node, body)) }
        },
    );

    let error = Client::new(&mut link, false).run("verify").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::Interrupted);
    assert!(error.to_string().ends_with("so repeat it"), "{error}");
}

#[test]
fn a_node_without_a_cluster_rejects_a_backup_or_a_restore_before_it_starts() {
    let network = TestCluster::new(2);
    let node = open(&network, 1, &join_config(&[1, 2]), &Default::default());
    wait_until("the node's first greetings", || post(&node, b"status").body.contains("has not entered a cluster"));

    expect(&node, "backup --dry-run", 503, "has not entered a cluster");
    expect(&node, "restore --dry-run", 503, "has not entered a cluster");
}

#[test]
fn a_change_that_reduces_safety_needs_confirmation_from_every_sender() {
    let (_network, node) = single_node("");
    let partition = route(&node, "a").group();

    expect(&node, "replicas 1", 428, "from 3 replicas to 1");
    expect(&node, "replicas 1 --dry-run --yes", 200, "loses data");
    expect(&node, "set verify_interval 0 --json", 428, "\"needs_confirmation\":true");
    expect(&node, "set session_timeout 1s", 428, "applied twice");
    for command in
        ["replicas 1", &format!("trust {partition} 1"), &format!("replace-replica {partition} 1"), "cancel-restore"]
    {
        assert_eq!(post(&node, command.as_bytes()).status, 428, "{command}");
    }
    assert_eq!(node.status().wait().unwrap().replicas, 3);

    expect(&node, "replicas 5", 200, "done");
    expect(&node, "replicas 2 --yes", 200, "done");
    assert_eq!(post(&node, b"replicas 1 --yes").status, 200);
    assert_eq!(node.status().wait().unwrap().replicas, 1);
}

#[test]
fn a_stopped_node_is_replaced_at_its_address_and_in_its_zone() {
    let network = TestCluster::new(5);
    let mut config = config(3, "m");
    for (node, zone) in config.initial_nodes.iter_mut().zip(["a", "b", "c"]) {
        node.zone = zone.to_owned();
    }
    let (mut nodes, _stores) = open_all(&network, 3, &config);
    identity(&nodes[0]);

    expect(&nodes[0], "replace 3 3 --dry-run", 409, "has been used");
    expect(&nodes[0], "replace 1 4", 409, "node 1 is running");
    nodes.pop().unwrap().shutdown().unwrap();
    expect(&nodes[0], "replace 3 2 --yes", 409, "has been used");

    // The second command stands for a repetition after a lost reply.
    expect(&nodes[0], "replace 3 4 --yes", 200, "done");
    expect(&nodes[1], "replace 3 4 --yes", 200, "done");
    expect(&nodes[0], "settled", 409, "not settled");

    let _new = open(&network, 4, &config, &Default::default());
    let status = settled(&nodes[0], "the replacement", |status| status.nodes.len() == 3);
    assert_eq!((status.nodes[2].spec.address, status.nodes[2].spec.zone.as_str()), (spec(3).address, "c"));
    assert_eq!((status.nodes[2].spec.id, replicas_on(&status, 4)), (NodeId(4), 2));

    nodes[0].add_node(spec(5).in_zone("a")).wait().unwrap();
    expect(&nodes[0], "remove 4", 428, "the last node of the zone \"c\"");
    assert_eq!(post(&nodes[0], b"remove 4").status, 428);
    expect(&nodes[0], "remove 1 --dry-run", 200, "needs no confirmation");
}

#[test]
fn verify_finds_a_tie_in_a_later_partition_and_trust_decides_it() {
    let (nodes, stores) = open_all(&TestCluster::new(2), 2, &config(2, "m"));
    for node in &nodes {
        settled(node, "the newest format", |status| status.format == 4);
    }
    nodes[0].propose_exactly_once("x", "value").wait().unwrap();
    let partition = route(&nodes[0], "x").group();

    corrupt(&stores[0], "z");
    expect(&nodes[1], "verify", 409, &format!("Partition {partition}: the replica on node 1 is faulty"));

    expect(&nodes[1], &format!("trust {partition} 2 --yes"), 200, "done");
    assert_eq!(nodes[1].read("x", "").wait().unwrap(), "value");
}
