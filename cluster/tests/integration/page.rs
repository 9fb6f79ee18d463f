//! What the status page shows of a cluster that changes, and the command `split`.

use crate::faulty::FaultyStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, join_config};
use raftyard_cluster::admin::{Admin, HttpRequest, HttpResponse};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, Space};
use raftyard_node::NodeId;
use std::time::Duration;

fn respond(simulation: &Simulation, node: &Cluster, request: HttpRequest<'_>) -> HttpResponse {
    let admin = Admin::with_token("0123456789abcdef").unwrap();
    admin.respond(node, request.with_authorization("Bearer 0123456789abcdef")).wait_on(simulation)
}

fn page(simulation: &Simulation, node: &Cluster) -> String {
    respond(simulation, node, HttpRequest::new("GET", "/", b"")).body
}

#[track_caller]
fn wait_for_text(simulation: &Simulation, node: &Cluster, text: &str) {
    simulation.wait_until(text, || {
        simulation.run_for(Duration::from_millis(500));
        page(simulation, node).contains(text)
    });
}

#[test]
fn the_end_of_a_backup_and_of_a_drain_is_an_event_on_every_node() {
    let simulation = &Simulation::default();
    let (nodes, _stores) = simulation.open_all(4, &config(4, "m"));
    simulation.settled(&nodes[0], "the start", |status| status.format == 4);

    nodes[0].backup_to(std::io::sink()).wait_on(simulation).unwrap();
    let second = nodes[0].backup_to(std::io::sink());
    assert!(nodes[0].cancel_backup(2));
    second.wait_on(simulation).unwrap_err();
    nodes[0].drain_node(NodeId(3)).wait_on(simulation).unwrap();

    for text in ["Backup 1 on node 1 has completed", "Backup 2 on node 1 was cancelled", "drain of node 3 is complete"]
    {
        wait_for_text(simulation, &nodes[1], text);
    }
    assert_eq!(nodes[1].status().wait_on(simulation).unwrap().nodes[2].replicas, 0);
    assert_eq!(page(simulation, &nodes[1]).matches("drain of node").count(), 1);
}

#[test]
fn the_loss_of_the_catalog_is_an_event_and_makes_no_figure_zero() {
    let simulation = &Simulation::default();
    let config = config(5, "bcde");
    let (mut nodes, stores) = simulation.open_all(5, &config);
    simulation.settled(&nodes[3], "the start", |status| status.format == 4);

    [1, 2, 5].into_iter().for_each(|id| simulation.kill(id));
    wait_for_text(simulation, &nodes[3], "has lost contact with the catalog");

    nodes[4] = simulation.open(5, &config, &stores[4]);
    let restarted = page(simulation, &nodes[4]);
    assert!(restarted.contains("Data<dd class=\"value\">Unknown"), "{restarted}");
    assert!(!restarted.contains("0 B") && !restarted.contains("<dd>0<"), "{restarted}");

    nodes[0] = simulation.open(1, &config, &stores[0]);
    wait_for_text(simulation, &nodes[3], "The catalog is reachable again");
    assert_eq!(page(simulation, &nodes[3]).matches("has lost contact").count(), 1);
}

#[test]
fn a_node_without_a_cluster_shows_complete_commands() {
    let simulation = &Simulation::default();
    let node = simulation.open(7, &join_config(&[1]), &MemoryStore::default());

    let page = page(simulation, &node);
    let (_, main) = page.split_once("<main>").unwrap();
    assert!(main.contains("raftyard partitions <span data-address>ADMIN</span> create 7 "), "{main}");
    assert!(!main.split("</main>").next().unwrap().contains('`'), "{main}");
}

#[test]
fn every_full_partition_of_a_leader_is_marked() {
    let simulation = &Simulation::default();
    let mut config = config(1, "");
    config.initial_splits = (1..70).map(|number| format!("{number:02}").into()).collect();
    config.merge_bytes = 0;
    config.replicas = 1;

    let store = FaultyStore::default();
    let node = simulation.open(1, &config, &store);
    simulation.settled(&node, "the start", |status| status.format == 4);
    store.faults().space = Some(Space::new(10 << 30, 500 << 20));
    wait_for_text(simulation, &node, "70 partitions are full");

    let page = respond(simulation, &node, HttpRequest::new("GET", "/?key=69", b"")).body;
    let (_, found) = page.split_once(r#"<section id="found""#).unwrap();
    let (found, _) = found.split_once("</section>").unwrap();
    assert!(found.contains(">full</span>"), "{found}");
}

#[test]
fn the_command_split_creates_a_boundary_once() {
    let simulation = &Simulation::default();
    let (nodes, _stores) = simulation.open_all(3, &config(3, ""));
    simulation.settled(&nodes[0], "the start", |status| status.format == 4);

    let steps = [
        (0, "split", 400, "split KEY"),
        (0, "split a b", 400, "split KEY"),
        (0, r"split a\x2", 400, "invalid escape"),
        (0, r"split a\q", 400, "invalid escape"),
        (0, r"split a\", 400, "invalid escape"),
        (0, r"split a\\q --dry-run", 200, "dry run"),
        (0, "split m --dry-run", 200, "dry run"),
        (0, r"split a\x20\xff", 200, "partition 2 was split"),
        (1, r#"split "a\x20\xff" --json"#, 200, "already starts"),
        (2, "split größe", 200, "was split"),
        (2, "split \"\"", 200, "partition 2 already starts"),
    ];
    for (node, command, status, text) in steps {
        let response = respond(simulation, &nodes[node], HttpRequest::new("POST", "/command", command.as_bytes()));
        assert!(response.status == status && response.body.contains(text), "{command}: {response:?}");
    }

    let status = simulation.settled(&nodes[0], "the splits", |status| status.partitions.len() == 3);
    let starts = status.partitions.iter().map(|partition| &partition.descriptor.range().start[..]);
    assert!(starts.eq([&b""[..], b"a \xff", "größe".as_bytes()]));
}
