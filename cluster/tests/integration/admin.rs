//! The handler for operators.

use crate::faulty::open_faulty;
use crate::{config, settled};
use raftyard_cluster::Cluster;
use raftyard_cluster::admin::{Admin, HttpRequest};
use raftyard_node::testing::TestCluster;
use raftyard_testkit::eventually;

const TOKEN: &str = "0123456789abcdef";
const AUTHORIZATION: &str = "Bearer 0123456789abcdef";

/// Returns the bodies of all responses that need no token.
fn everything_shown(admin: &Admin, node: &Cluster, authorization: &str) -> String {
    let paths = ["/", "/node", "/metrics", "/?start=3&sort=key", "/?key=secret-key", "/?key=z"];
    let commands = ["status", "list", "settled", "may-stop 1", "settings", "jobs", "help"];
    let bodies: Vec<_> = commands.iter().flat_map(|name| [(*name).to_owned(), format!("{name} --json")]).collect();

    let pages = paths.map(|path| HttpRequest::new("GET", path, b""));
    let posts = bodies.iter().map(|body| HttpRequest::new("POST", "/command", body.as_bytes()));
    let requests = pages.into_iter().chain(posts);
    requests.map(|request| admin.respond(node, request.with_authorization(authorization)).wait().body).collect()
}

#[test]
fn keys_are_shown_only_with_the_token() {
    let (nodes, _stores) = open_faulty(&TestCluster::new(1), 1, &config(1, ""));
    let node = &nodes[0];
    crate::identity(node);
    node.split(&node.route(b"").unwrap(), "secret-key").wait().unwrap();
    settled(node, "the split", |status| status.partitions.len() == 2);

    let admin = Admin::with_token(TOKEN).unwrap();
    // The second trace is "secret" in hexadecimal.
    let traces = ["secret", "736563726574", "is in <strong>partition", r#" found" href"#];

    let shown = everything_shown(&admin, node, AUTHORIZATION);
    assert_eq!(traces.map(|trace| shown.contains(trace)), [true; 4]);

    for (admin, authorization) in
        [(&admin, ""), (&admin, "Bearer 0123456789abcde"), (&Admin::read_only(), AUTHORIZATION)]
    {
        let shown = everything_shown(admin, node, authorization);
        assert_eq!(traces.map(|trace| shown.contains(trace)), [false; 4], "{authorization}");
        assert!(shown.contains(r#""start_hex":null"#) && !shown.contains(r#""start_hex":""#), "{shown}");
    }
}

#[test]
fn nothing_changes_without_the_token() {
    let (nodes, _stores) = open_faulty(&TestCluster::new(1), 1, &config(1, ""));
    crate::identity(&nodes[0]);
    let admin = Admin::with_token(&format!("\u{feff}{TOKEN}\r\n")).unwrap();
    let changes = ["drain 1", "remove 1", "activate 1", "add 2 127.0.0.1:9", "address 1 127.0.0.1:9", "replicas 5"];
    let copies = ["--client backup", "--client restore", "cancel-backup 1", "cancel-restore --yes", "poll 1\n"];
    let repairs = ["create 1 a:1", "replace 1 2", "verify", "replace-replica 2 1", "merge 2", "set down_after 1s"];
    for command in changes.into_iter().chain(copies).chain(repairs).chain([
        "maintenance 1 on",
        "balancing pause",
        "keep 2 on",
        "split m",
    ]) {
        let request = HttpRequest::new("POST", "/command", command.as_bytes());
        for header in ["", "Bearer", "Bearer ", "Bearer 0123456789abcde", TOKEN, "Basic 0123456789abcdef"] {
            assert_eq!(admin.respond(&nodes[0], request.with_authorization(header)).wait().status, 401, "{command}");
            assert_eq!(Admin::read_only().respond(&nodes[0], request.with_authorization(header)).wait().status, 403);
        }
    }
    let run = |method, body: &str| {
        admin
            .respond(
                &nodes[0],
                HttpRequest::new(method, "command", body.as_bytes()).with_authorization("bearer 0123456789abcdef"),
            )
            .wait()
    };
    assert_eq!(
        [run("GET", "balancing pause"), run("POST", &" ".repeat(5000)), run("POST", "drain 7")].map(|own| own.status),
        [405, 413, 409]
    );
    assert!(!nodes[0].status().wait().unwrap().is_balancing_paused);
    assert_eq!(run("POST", "balancing pause").status, 200);
    assert!(nodes[0].status().wait().unwrap().is_balancing_paused);
    assert!(["", "short", "# a comment\n0123456789abcdef"].iter().all(|token| Admin::with_token(token).is_err()));
    assert!(!format!("{admin:?}").contains(TOKEN));
}

#[test]
fn the_status_the_page_and_the_metrics_show_a_failing_store() {
    let (network, mut config) = (TestCluster::new(3), config(3, "<"));
    config.initial_nodes[0].zone = "<b>\u{1b}[2J".to_owned();
    let (nodes, stores) = open_faulty(&network, 3, &config);
    let respond = |method, path, body: &str| {
        let request = HttpRequest::new(method, path, body.as_bytes()).with_authorization(AUTHORIZATION);
        Admin::with_token(TOKEN).unwrap().respond(&nodes[0], request).wait()
    };
    settled(&nodes[0], "the start", |status| status.identity.is_some());
    eventually("a healthy status", || {
        Some(respond("POST", "/command", "status")).filter(|response| response.status == 200)
    });

    stores.0[2].faults().is_read_only = true;
    let _write = nodes[0].propose("a", "value").start();
    let has_cause = |body: &str| body.contains("Node 3: its storage fails: the <disk> is read-only");
    // After a stall, the partitions briefly have a worse problem, and a new leader of the catalog has no diagnoses yet.
    let status = eventually("the problem", || {
        Some(respond("POST", "/command", "status"))
            .filter(|own| has_cause(&own.body) && own.body.contains("lacks a copy"))
    });
    assert!(status.status == 503 && !status.body.contains('\u{1b}'), "{}", status.body);
    assert_eq!(respond("POST", "/command", "may-stop 2").status, 409);
    eventually("the problem without the store's error", || {
        let shown = everything_shown(&Admin::read_only(), &nodes[0], "");
        assert!(!shown.contains("disk> is") && !shown.contains("disk&gt; is"), "{shown}");
        shown.contains("Node 3: its storage is failing").then_some(())
    });
    let get_with = |path: &'static str, text: &str| {
        eventually(text, || Some(respond("GET", path, "").body).filter(|body| body.contains(text)))
    };
    let page = get_with("/", "the &lt;disk&gt; is read-only");
    assert!(!page.contains("<b>") && !page.contains("\"<\""), "{page}");
    let metrics = get_with("/metrics?x", "partition_node_working{node=\"3\"} 0");
    let alerts = include_str!("../../../examples/monitoring/cluster-alerts.yml");
    for name in
        alerts.split("raftyard_").skip(1).filter_map(|used| used.split(|own| !matches!(own, 'a'..='z' | '_')).next())
    {
        assert!(metrics.contains(&format!("# TYPE raftyard_{name} gauge")), "an alert uses {name}");
    }
    for line in ["partition_status_available 1", "raftyard_groups{"] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
}

#[test]
fn the_status_does_not_hide_missing_copies_or_a_stuck_drain() {
    let (network, mut config) = (TestCluster::new(3), config(3, "m"));
    config.replicas = 5;
    let (nodes, _stores) = open_faulty(&network, 3, &config);
    let status_with = |code, text: &str| {
        let status = || Admin::read_only().respond(&nodes[0], HttpRequest::new("POST", "/command", b"status")).wait();
        eventually(text, || Some(status()).filter(|own| own.status == code && own.body.contains(text))).body
    };
    status_with(200, "replicas of each: 3 of 5");
    status_with(200, &format!("Identity: {}.", crate::identity(&nodes[0])));
    nodes[0].drain_node(raftyard_node::NodeId(3)).wait().unwrap();
    assert!(status_with(503, "is stuck: no other node").contains("draining"));
}

#[test]
fn a_node_that_has_not_joined_explains_that_before_its_request_timeout() {
    let (network, mut config) = (TestCluster::new(2), crate::join_config(&[2]));
    config.partitions.request_timeout = std::time::Duration::from_secs(3600);
    let node = crate::open(&network, 1, &config, &Default::default());
    let response = Admin::read_only().respond(&node, HttpRequest::new("POST", "/command", b"status"));
    let asking = std::thread::spawn(|| response.wait());
    eventually("the response", || asking.is_finished().then_some(()));
    assert_eq!(asking.join().unwrap().status, 503);
}
