//! The problems, the events and the progress in the status, and the status without the catalog.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, join_config, spec};
use raftyard_cluster::admin::{Admin, HttpRequest, HttpResponse};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterStatus, Direction, JobKind, KeyRange, ProblemKind, SharedSettings};
use raftyard_node::NodeId;
use serde_json::{Value, json};
use std::time::Duration;

struct Fixture {
    simulation: Simulation,
    nodes: Vec<Cluster>,
    stores: Vec<MemoryStore>,
}

impl Fixture {
    fn new(nodes: u64, splits: &str) -> Fixture {
        let simulation = Simulation::default();
        let stores: Vec<_> = (0..nodes).map(|_| MemoryStore::default()).collect();

        let mut config = config(nodes, splits);
        if let [only] = &stores[..] {
            config = crate::bootstrap(1, &config, only);
        }
        let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| simulation.open(id, &config, store)).collect();

        for node in &nodes {
            simulation.settled(node, "the start", |status| status.format == 4);
        }
        Fixture { simulation, nodes, stores }
    }

    fn node(&self, id: u64) -> &Cluster {
        &self.nodes[id as usize - 1]
    }

    fn status(&self, id: u64) -> ClusterStatus {
        self.node(id).last_known_status().wait_on(&self.simulation)
    }

    #[track_caller]
    fn wait_for(&self, id: u64, description: &str, holds: impl Fn(&ClusterStatus) -> bool) {
        self.simulation.wait_until(description, || {
            self.simulation.run_for(Duration::from_millis(100));
            holds(&self.status(id))
        });
    }

    fn respond(&self, id: u64, method: &str, path: &str, body: &str) -> HttpResponse {
        let request = HttpRequest::new(method, path, body.as_bytes());
        Admin::read_only().respond(self.node(id), request).wait_on(&self.simulation)
    }

    /// Checks that the text, the page, the metrics and the JSON of a node all have a critical problem.
    #[track_caller]
    fn expect_everywhere(&self, id: u64, kind: &str, text: &str) {
        let report = self.respond(id, "POST", "/command", "status");
        assert!(report.status == 503 && report.body.contains(text), "{}", report.body);

        let page = self.respond(id, "GET", "/", "").body;
        assert!(page.contains(text) && page.contains("<h1 class=\"critical\">"), "{page}");

        let metrics = self.respond(id, "GET", "/metrics", "").body;
        let series = format!("raftyard_partition_status_problems{{kind=\"{kind}\",severity=\"critical\"}} ");
        assert_ne!(metrics.lines().find_map(|line| line.strip_prefix(&series)).unwrap(), "0");
        assert!(metrics.contains("raftyard_partition_status_healthy 0"));

        let json: Value = serde_json::from_str(&self.status(id).summary_json()).unwrap();
        assert_eq!(json["problems"][0]["kind"], kind);
        assert_eq!(json["is_healthy"], false);
    }
}

fn unreachable(status: &ClusterStatus) -> Vec<u64> {
    status.nodes.iter().filter(|node| !node.is_alive).map(|node| node.spec.id.0).collect()
}

#[test]
fn without_the_catalog_a_node_reports_its_last_state_and_the_unreachable_nodes() {
    let mut fixture = Fixture::new(5, "bcde");
    assert_eq!(fixture.status(5).catalog.voters, [1, 2, 3].map(NodeId));
    fixture.simulation.kill(1);
    fixture.simulation.kill(2);
    fixture.simulation.run_for(Duration::from_secs(5));

    let status = fixture.status(5);
    assert_eq!(unreachable(&status), [1, 2]);
    assert!((5..10).contains(&status.catalog.age.unwrap().as_secs()));
    assert!(!status.is_settled && status.may_stop(NodeId(5)).is_err());
    assert!(status.nodes.iter().all(|node| node.release.is_some()));

    assert_eq!(status.partitions.len(), 5);
    for partition in &status.partitions {
        assert_eq!(partition.leader.is_some(), partition.unavailable.len() < 2, "{partition:?}");
    }

    fixture.expect_everywhere(5, "no_catalog", "The catalog's voters are 1, 2, 3. Unavailable voters: 1, 2.");
    assert!(fixture.respond(5, "POST", "/command", "status").body.contains("cannot reach it at 127.0.0.1:7002"));
    assert!(fixture.respond(5, "POST", "/command", "list").body.contains("last known state"));

    // After a restart, only a voter of the catalog still knows the partitions of other nodes.
    for (id, partitions) in [(3, 5), (5, 3)] {
        let index = id as usize - 1;
        fixture.simulation.kill(id);
        fixture.nodes[index] = fixture.simulation.open(id, &config(5, "bcde"), &fixture.stores[index]);

        let status = fixture.status(id);
        assert_eq!(unreachable(&status), [1, 2]);
        assert_eq!(status.partitions.len(), partitions);
        assert_eq!(status.catalog.age, None);
    }
}

#[test]
fn a_node_that_is_cut_off_neither_suggests_a_recovery_of_partitions_nor_exports_its_view() {
    let fixture = Fixture::new(3, "m");
    fixture.simulation.cut_off(3, true);

    let status = fixture.status(3);
    let problem = status.problems.iter().find(|problem| problem.kind == ProblemKind::NoMajority).unwrap();
    assert!(problem.advice.contains("Bring the catalog back first"), "{problem}");

    let metrics = fixture.respond(3, "GET", "/metrics", "").body;
    assert!(metrics.contains("partition_status_available 0") && !metrics.contains("raftyard_partition_problems"));
}

#[test]
fn requests_that_fail_on_one_node_are_a_problem_on_all_nodes_for_a_while() {
    let fixture = Fixture::new(3, "");
    let simulation = &fixture.simulation;

    fixture.node(3).propose("key", vec![0; 1 << 20]).wait_on(simulation).unwrap_err();
    assert!(fixture.status(1).is_healthy(), "an invalid request is the caller's problem");

    let hasty = fixture.node(3).with_timeout(Duration::from_micros(1));
    hasty.propose("key", "value").wait_on(simulation).unwrap_err();
    hasty.propose_exactly_once("key", "value").wait_on(simulation).unwrap_err();
    hasty.propose_with_id("id", "key", "value").wait_on(simulation).unwrap_err();
    hasty.read("key", "").wait_on(simulation).unwrap_err();
    hasty.scan_page(KeyRange::default(), Direction::Forward, 1).wait_on(simulation).unwrap_err();

    assert_eq!(fixture.status(1).problems.iter().map(|problem| problem.count).sum::<usize>(), 5);
    fixture.expect_everywhere(1, "requests_fail", "failed recently on node 3: timed out.");

    simulation.run_for(Duration::from_secs(4));
    assert!(fixture.status(1).is_healthy());
}

#[test]
fn an_emptied_member_that_knows_no_node_ids_learns_why_it_is_rejected() {
    let simulation = Simulation::default();
    (1..=3).for_each(|id| simulation.listen(id, spec(id).address));
    let (mut nodes, stores) = simulation.open_all(3, &join_config(&[1]));
    nodes[0].create([1, 2, 3].map(spec)).wait_on(&simulation).unwrap();
    simulation.settled(&nodes[0], "the start", |_| true);

    simulation.kill(3);
    simulation.erase_disk(3);
    nodes[2] = simulation.open(3, &join_config(&[1]), &MemoryStore::default());

    let fixture = Fixture { simulation, nodes, stores };
    fixture.expect_everywhere(3, "not_member", "rejects node 3, for which it has recorded a different data directory");
    assert!(fixture.status(1).problems.iter().any(|problem| problem.text.contains("`replace 3 NEW`")));
}

#[test]
fn every_node_lists_the_changes_of_the_cluster() {
    let fixture = Fixture::new(3, "");
    let simulation = &fixture.simulation;
    let node = fixture.node(1);
    let expect = |text: &str| {
        fixture.wait_for(2, text, |status| status.events.iter().any(|event| event.text.contains(text)));
    };
    assert!(fixture.status(2).events.iter().all(|event| !event.is_warning && !event.text.contains("split")));

    let (left, right) = node.split(&node.route(b"").unwrap(), "m\n").wait_on(simulation).unwrap();
    expect(&format!("A split has created partition {}.", right.group()));
    node.merge(&left, &right).wait_on(simulation).unwrap();
    expect(&format!("Partition {} was merged into partition 2.", right.group()));

    node.change_settings(|settings| settings.down_after = Duration::from_secs(2)).wait_on(simulation).unwrap();
    node.pause_balancing(true).wait_on(simulation).unwrap();
    simulation.kill(3);
    ["down_after has changed", "Balancing was paused", "Node 3 is silent", "Node 3 is down"]
        .into_iter()
        .for_each(expect);

    let _new = simulation.open(4, &join_config(&[1]), &MemoryStore::default());
    node.add_node(spec(4)).wait_on(simulation).unwrap();
    ["Node 4 was added", "Partition 2 has moved from node 3 to 4"].into_iter().for_each(expect);

    let status = fixture.status(2);
    assert!(status.events.is_sorted_by(|newer, older| newer.time >= older.time));
    assert!(status.nodes[2].unhealthy_for >= Some(Duration::from_secs(2)));
}

#[test]
fn the_status_has_the_progress_of_a_copy_and_the_jobs_of_other_nodes() {
    let fixture = Fixture::new(1, "");
    let simulation = &fixture.simulation;
    for key in 0..40 {
        fixture.node(1).propose(vec![key], vec![0; 50_000]).wait_on(simulation).unwrap();
    }

    // A leader reports only a size that matters for the limits.
    let lower_limits = |settings: &mut SharedSettings| {
        settings.split_bytes = 3_000_000;
        settings.merge_bytes = 0;
    };
    fixture.node(1).change_settings(lower_limits).wait_on(simulation).unwrap();
    fixture.wait_for(1, "a measurement", |status| status.nodes[0].usage.bytes >= 2_000_000);

    fixture.node(1).node().limit_snapshots(1_000_000);
    let new = simulation.open(2, &join_config(&[1]), &MemoryStore::default());
    fixture.node(1).add_node(spec(2)).wait_on(simulation).unwrap();
    fixture.wait_for(1, "a partial copy", |status| {
        status.operations.iter().any(|copy| (1..copy.bytes).contains(&copy.bytes_done))
    });

    let _backup = new.backup_to(std::io::sink());
    assert_eq!(fixture.status(1).nodes[1].jobs[0].kind, JobKind::Backup);
    assert!(fixture.respond(1, "GET", "/", "").body.contains("<strong>Backup</strong> on node 2"));
}

#[test]
fn the_status_has_a_load_that_is_too_small_for_the_catalog() {
    let fixture = Fixture::new(1, "m");

    let status = fixture.simulation.eventually("a load", || {
        fixture.node(1).read("z", "").wait_on(&fixture.simulation).unwrap();
        Some(fixture.status(1)).filter(|status| status.partitions[1].current_load > 0)
    });
    assert_eq!(status.partitions[1].usage.unwrap_or_default().load, 0);
    assert_eq!(status.nodes[0].usage.load, status.partitions[1].current_load);

    fixture.wait_for(1, "no load", |status| status.nodes[0].usage.load == 0);
}

#[test]
fn the_json_has_the_catalog_the_versions_and_exact_keys() {
    let fixture = Fixture::new(1, "\n");
    let json: Value = serde_json::from_str(&fixture.status(1).to_json()).unwrap();

    let expected = [
        ("/is_healthy", json!(true)),
        ("/catalog/voters", json!([1])),
        ("/catalog/age_seconds", json!(0.0)),
        ("/nodes/0/address", json!("127.0.0.1:7001")),
        ("/nodes/0/condition", json!("healthy")),
        ("/nodes/0/release", json!(env!("CARGO_PKG_VERSION"))),
        ("/nodes/0/format", json!(4)),
        ("/nodes/0/leaders", json!(2)),
        ("/operation_counts/no_target", json!(0)),
        ("/partitions/1/start", json!("\\n")),
        ("/partitions/1/start_hex", json!("0a")),
        ("/partitions/1/end", Value::Null),
    ];
    for (path, value) in expected {
        assert_eq!(json.pointer(path), Some(&value), "{path}");
    }
}

#[test]
fn the_dashboard_and_the_manual_name_the_metrics_and_the_problems_that_exist() {
    let metrics = Fixture::new(1, "").respond(1, "GET", "/metrics", "").body;
    let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE raftyard_partition"));
    let names: Vec<&str> = types.filter_map(|rest| rest.strip_suffix(" gauge")).collect();

    for used in include_str!("../../../examples/monitoring/dashboard.json").split("raftyard_partition").skip(1) {
        let name = used.split('{').next().unwrap();
        assert!(names.contains(&name), "the dashboard uses partition{name}");
    }
    for name in names {
        assert!(include_str!("../../../docs/library/metrics.md").contains(&format!("`partition{name}`")), "{name}");
    }
    for kind in ProblemKind::ALL {
        assert!(include_str!("../../../docs/library/status.md").contains(&format!("`{}`", kind.name())), "{kind:?}");
    }
}
