//! The monitoring interfaces of a node: the admin port, the log, `raftyard status`, and supervisor notifications.

mod external_tools;
mod passwords;
mod permissions;
mod supervision;
mod terminal;

use crate::serve::harness::http::{get, metric, status};
use crate::serve::harness::{Cluster, SingleNode, exchange, run};
use raftyard_testkit::processes::Signal;
use raftyard_testkit::{free_address, free_addresses, wait_until};
use serde_json::Value;
use socket2::{Domain, Socket, Type};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

/// Prepares three nodes with admin ports, but does not start them. Returns the cluster and the admin addresses.
fn cluster() -> (Cluster, Vec<SocketAddr>) {
    let (mut cluster, admins) = (Cluster::new(), free_addresses(3));
    for (flags, admin) in cluster.flags.iter_mut().zip(&admins) {
        flags.push(format!("--admin={admin}"));
    }
    (cluster, admins)
}

#[test]
fn the_loss_and_recovery_of_a_peer_and_of_the_majority_are_reported() {
    let (mut cluster, admins) = cluster();
    let admin = admins[0];
    let probes = || (get(admin, "/livez").0, get(admin, "/readyz").0);
    cluster.start_all();
    wait_until("the node is healthy", || {
        probes() == (200, 200) && metric(admin, r#"raftyard_peer_up{peer="3"}"#) == Some(1.0)
    });

    // A stopped process keeps its connections open.
    cluster.signal(2, Signal::STOP);
    cluster.wait_for_log(0, "node 3 is down");
    wait_until("the peer's replicas are down", || metric(admin, r#"raftyard_replicas_down{peer="3"}"#) > Some(0.0));
    wait_until("the peer is down", || metric(admin, r#"raftyard_peer_up{peer="3"}"#) == Some(0.0));
    wait_until("two nodes serve", || probes() == (200, 200));

    cluster.kill(1);
    cluster.wait_for_log(0, "no majority of voters is up in 16 groups");
    wait_until("the node reports why it is not ready", || {
        get(admin, "/readyz").1.starts_with("not ready: no majority")
    });
    assert_eq!(probes(), (200, 503));
    assert_eq!(metric(admin, "raftyard_groups_without_majority"), Some(16.0));

    cluster.signal(2, Signal::CONT);
    cluster.start_node(1);
    cluster.wait_for_log(0, "node 3 is back");
    cluster.wait_for_log(0, "every group has a majority again");
    wait_until("the node is ready again", || probes() == (200, 200));
}

#[test]
fn a_restarted_node_shows_its_peers_as_up_as_soon_as_it_is_ready() {
    let (mut cluster, admins) = cluster();
    for flags in &mut cluster.flags {
        let timing =
            ["--heartbeat-interval-ms=100", "--election-timeout-min-ms=1000", "--election-timeout-max-ms=2000"];
        flags.extend(timing.map(String::from));
    }
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.wait_until_serving();
    let mut restarts_without_alarm = || {
        cluster.shut_down(0);
        cluster.start_node(0);
        let mut first = Value::Null;
        wait_until("the node is ready", || {
            first = status(admins[0]);
            first["ready"] == true
        });
        first["groups_without_majority"] == 0 && (0..3).all(|node| first["nodes"][node]["up"] == true)
    };
    // An overloaded host can really delay a peer's heartbeats, so the test makes several attempts.
    assert!((0..8).any(|_| (0..3).all(|_| restarts_without_alarm())), "a ready node reports that its peers are down");
}

#[test]
fn a_node_that_waits_for_its_peers_is_live_but_not_ready() {
    let (mut cluster, admins) = cluster();
    cluster.start_node(0);
    wait_until("the node reports a problem", || status(admins[0])["problems"][0].is_object());
    let codes = ["/", "/metrics", "/livez", "/readyz"].map(|path| get(admins[0], path).0);
    assert_eq!(codes, [200, 200, 200, 503]);
    let (code, _, stderr) = run(&["status", &admins[0].to_string()]);
    assert_eq!((code, &*stderr), (Some(1), "raftyard status: the node is not ready\n"));
}

#[test]
fn alerts_dashboard_and_manual_name_the_metrics_that_exist() {
    const ALERTS: &str = include_str!("../../../../../examples/monitoring/alerts.yml");
    const DASHBOARD: &str = include_str!("../../../../../examples/monitoring/dashboard.json");
    const MANUAL: &str = include_str!("../../../../../docs/server/monitoring.md");
    let (mut cluster, admins) = cluster();
    cluster.start_all();
    wait_until("the cores have reported their status", || status(admins[0])["cores"][0].is_object());
    let metrics = get(admins[0], "/metrics").1;
    serde_json::from_str::<Value>(DASHBOARD).expect("JSON");

    // The tests of `Cluster` check the metrics of partitions.
    let dashboard = DASHBOARD.replace('\\', "").replace("raftyard_partition", "");
    for used in [ALERTS, &dashboard].iter().flat_map(|file| file.split("raftyard_").skip(1)) {
        let (name, rest) = used.split_at(
            used.find(|letter| !matches!(letter, 'a'..='z' | '_')).expect("the name is followed by more text"),
        );
        let name = format!("raftyard_{name}");
        let series: String = metrics.lines().filter(|line| line.split(['{', ' ']).next() == Some(&name)).collect();
        assert!(!series.is_empty(), "there is no {name}");
        let Some((matchers, _)) = rest.strip_prefix('{').and_then(|rest| rest.split_once('}')) else { continue };
        for (label, values) in matchers.split(',').filter_map(|matcher| matcher.split_once('=')) {
            for value in values.trim_matches(['~', '"']).split('|').filter(|value| !value.starts_with('$')) {
                assert!(series.contains(&format!("{label}={value:?}")), "{name} has no {label} {value}");
            }
        }
    }
    for (name, kind) in metrics.lines().filter_map(|line| line.strip_prefix("# TYPE raftyard_")?.split_once(' ')) {
        assert_eq!(kind == "counter", name.ends_with("_total"), "promtool requires this of {name}");
        assert!(MANUAL.contains(&format!("`{name}`")), "the manual lacks {name}");
    }
}

#[test]
fn open_metrics_format_is_served_on_request() {
    let node = SingleNode::start_with_settings("groups = 2");
    let request = b"GET /metrics HTTP/1.1\r\nAccept: application/openmetrics-text;version=1.0.0,*/*;q=0.1\r\n\r\n";
    let reply = exchange(TcpStream::connect(node.admin).expect("the port is open"), request);
    assert!(reply.contains("# TYPE raftyard_requests counter\n") && reply.ends_with("# EOF\n"), "{reply}");
    assert!(!get(node.admin, "/metrics").1.contains("# EOF"));
}

#[test]
fn an_expiring_certificate_is_reported_until_it_is_renewed() {
    let mut node = SingleNode::new();
    let (certs, own) = (node.dir().join("certs"), node.dir().join("own"));
    let issue = |days| {
        assert_eq!(run(&["certs", "--nodes=1", "--days", days, "--dir", &certs.to_string_lossy()]).0, Some(0));
        drop(std::fs::remove_dir_all(&own));
        std::fs::rename(certs.join("node-1"), &own).expect("a new certificate");
    };
    issue("1");
    node.spawn(node.command(&node.with_admin("groups = 2\ntls_dir = 'own'")));
    node.wait_for_log("WARN the node certificate expires in");
    let expiry = || metric(node.admin, r#"raftyard_certificate_expiry_timestamp_seconds{certificate="node"}"#);
    let problems = || metric(node.admin, r#"raftyard_problems{kind="certificate_expiring"}"#);
    let before = expiry().expect("the metric exists");
    assert_eq!(problems(), Some(1.0));

    issue("31");
    node.signal(Signal::HUP);
    wait_until("the problem is resolved", || problems() == Some(0.0));
    assert!(expiry() >= Some(before + 30.0 * 86_400.0));
}

#[test]
fn requests_are_counted_and_the_number_of_series_does_not_depend_on_groups() {
    let lines = [2, 200].map(|groups| {
        let node = SingleNode::start_with_settings(&format!("groups = {groups}\ncores = 2"));
        wait_until("both cores are counted", || status(node.admin)["groups"]["led"].as_u64() >= Some(groups));
        assert_eq!(node.request("SET a 1\r\nSET a 2\r\nGET a\r\n"), "+OK\r\n+OK\r\n$1\r\n2\r\n");
        assert_eq!(metric(node.admin, r#"raftyard_requests_total{kind="write",outcome="ok"}"#), Some(2.0));
        assert_eq!(metric(node.admin, r#"raftyard_request_duration_seconds_count{kind="read"}"#), Some(1.0));
        assert!(metric(node.admin, r#"raftyard_wal_write_duration_seconds_sum{core="0"}"#) > Some(0.0));
        let index_bytes = |core| metric(node.admin, &format!(r#"raftyard_wal_index_bytes{{core="{core}"}}"#));
        wait_until("the index has entries", || index_bytes(0).zip(index_bytes(1)).is_some_and(|(a, b)| a + b > 0.0));
        get(node.admin, "/metrics").1.lines().count()
    });
    assert_eq!(lines[0], lines[1]);
}

#[test]
fn invalid_requests_and_idle_connections_do_not_block_probes() {
    let node = SingleNode::start_with_settings("");
    let connect = || TcpStream::connect(node.admin).expect("the port is open");
    let _idle: Vec<_> = (0..100).map(|_| connect()).collect();
    assert!(exchange(connect(), b"POST /readyz HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 405"));
    assert!(exchange(connect(), b"*1\r\n$4\r\nPING\r\n").starts_with("HTTP/1.1 400"));
    assert_eq!((get(node.admin, "/nothing").0, get(node.admin, "/livez?verbose").0), (404, 200));
}

/// Reserves a port that `free_address` does not manage. While the socket is open, the kernel does not give the port to an
/// outgoing connection, and no other test can reserve it. A node can still listen on it.
fn reserve(port: u16) -> Option<(SocketAddr, Socket)> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.bind(&address.into()).ok()?;
    socket.set_reuse_address(true).expect("a socket");
    Some((address, socket))
}

#[test]
fn the_default_admin_port_is_on_loopback_and_never_prevents_startup() {
    let start = |clients, replication: SocketAddr, logged: &str| {
        let mut node = SingleNode::new();
        (node.address, node.replication) = (clients, replication.port());
        node.spawn(node.command(""));
        node.wait_for_log(logged);
        wait_until("the node accepts writes", || node.request("SET a 1\r\n") == "+OK\r\n");
    };
    let with_default_port = |clients: SocketAddr| Some((clients, reserve(clients.port() + 20_000)?));
    let (clients, (admin, _reserved)) = (0..100).find_map(|_| with_default_port(free_address())).expect("free ports");
    let taken = TcpListener::bind(admin).expect("a reserved port");
    start(clients, free_address(), "Address already in use");
    drop(taken);
    start(clients, free_address(), &format!("http://{admin}"));
    start(clients, admin, "the cluster already uses port");
    let (high, _reserved) = (61_000..u16::MAX).find_map(reserve).expect("a free port");
    start(high, free_address(), "the client port + 20000 is not a valid port");
}

#[test]
fn an_explicitly_configured_admin_port_must_be_free() {
    let mut node = SingleNode::new();
    let _taken = TcpListener::bind(node.admin).expect("a free port");
    node.spawn(node.command(&node.with_admin("")));
    assert_eq!(node.exit_code(), Some(1));
    assert!(node.log().starts_with("raftyard serve: admin = ") && node.log().lines().count() == 1, "{}", node.log());
}
