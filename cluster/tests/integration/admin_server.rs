//! The HTTP server of the admin handler.

use crate::{join_config, open};
use raftyard_cluster::Cluster;
use raftyard_cluster::admin::{Admin, BODY_BYTES_MAX, Server, ServerTls};
use raftyard_cluster::testing::MemoryStore;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::{free_address, wait_until};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto::ring};

const TOKEN: &str = "0123456789abcdef";
const PROBE: &str = "GET /livez HTTP/1.1\r\nConnection: close\r\n\r\n";

/// The node has no cluster, so a change waits for as long as the test runs.
fn start(tls: Option<ServerTls>) -> (TestCluster, Cluster, Server) {
    start_with_timeout(tls, Duration::from_secs(3600))
}

fn start_with_timeout(tls: Option<ServerTls>, request_timeout: Duration) -> (TestCluster, Cluster, Server) {
    let mut config = join_config(&[2]);
    config.partitions.request_timeout = request_timeout;

    let network = TestCluster::new(1);
    let node = open(&network, 1, &config, &MemoryStore::default());

    let listener = TcpListener::bind(free_address()).unwrap();
    let server = Admin::with_token(TOKEN).unwrap().serve(&node, listener, tls).unwrap();
    (network, node, server)
}

fn connect(server: &Server) -> TcpStream {
    TcpStream::connect(server.address()).unwrap()
}

/// Returns what has arrived before the connection ends.
fn exchange(mut stream: impl Read + Write, request: &str) -> String {
    let mut response = Vec::new();
    let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_end(&mut response));
    String::from_utf8_lossy(&response).into_owned()
}

fn post(body: &str) -> String {
    let headers = format!("Connection: close\r\nAuthorization: Bearer {TOKEN}\r\nContent-Length: {}", body.len());
    format!("POST /command HTTP/1.1\r\n{headers}\r\n\r\n{body}")
}

fn probe_with_tls(server: &Server, trusted: &CertificateDer<'static>) -> String {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone()).unwrap();

    #[allow(deprecated, reason = "the server has the same provider")]
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);

    let client = ClientConnection::new(Arc::new(config.with_no_client_auth()), "localhost".try_into().unwrap());
    exchange(StreamOwned::new(client.unwrap(), connect(server)), PROBE)
}

#[test]
fn https_uses_the_latest_valid_certificate_and_serves_no_plain_text() {
    let [old, new] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap());
    let [old_key, new_key] = [&old, &new].map(|own| own.signing_key.serialize_pem());

    let tls = ServerTls::new(old.cert.pem().as_bytes(), old_key.as_bytes()).unwrap();
    let (_network, _node, server) = start(Some(tls.clone()));
    assert!(!exchange(connect(&server), PROBE).contains("HTTP"));

    assert!(tls.replace(new.cert.pem().as_bytes(), old_key.as_bytes()).is_err());
    assert!(probe_with_tls(&server, old.cert.der()).starts_with("HTTP/1.1 200"));

    tls.replace(new.cert.pem().as_bytes(), new_key.as_bytes()).unwrap();
    assert!(probe_with_tls(&server, new.cert.der()).starts_with("HTTP/1.1 200"));
}

#[test]
fn oversized_requests_are_rejected_and_a_dropped_server_frees_its_port() {
    let (_network, _node, server) = start(None);

    assert!(exchange(connect(&server), &post("help")).starts_with("HTTP/1.1 200"));
    let response = exchange(connect(&server), &post(&" ".repeat(BODY_BYTES_MAX + 1)));
    assert!(response.contains(&format!("at most {BODY_BYTES_MAX} bytes")), "{response}");

    let long_head = format!("GET /livez HTTP/1.1\r\nConnection: close\r\nPadding: {}\r\n\r\n", "x".repeat(256 << 10));
    assert!(!exchange(connect(&server), &long_head).starts_with("HTTP/1.1 200"));

    let address = server.address();
    drop(server);
    wait_until("a closed port", || TcpStream::connect(address).is_err());
}

#[test]
fn a_server_that_stops_responds_to_the_commands_in_flight() {
    let (_network, _node, server) = start_with_timeout(None, Duration::from_secs(1));

    let mut waiting = connect(&server);
    waiting.write_all(post("drain 2").replace("Connection: close\r\n", "").as_bytes()).unwrap();
    // The server has one thread, so the earlier command has reached the handler when this one has its response.
    assert!(exchange(connect(&server), &post("help")).starts_with("HTTP/1.1 200"));

    drop(server);
    assert!(exchange(waiting, "").starts_with("HTTP/1.1 "));
}

#[test]
fn neither_waiting_commands_nor_idle_connections_block_a_probe() {
    let (_network, _node, server) = start(None);

    // Each round adds a command that waits, until the server rejects further commands.
    let mut commands = Vec::new();
    wait_until("the limit of requests", || {
        let mut stream = connect(&server);
        stream.write_all(post("drain 2").as_bytes()).unwrap();
        commands.push(stream);

        exchange(connect(&server), &post("help")).contains("too many admin requests")
    });

    let idle: Vec<_> = (0..130).map(|_| connect(&server)).collect();
    assert!(exchange(connect(&server), PROBE).starts_with("HTTP/1.1 200"));

    assert_eq!(exchange(&idle[0], PROBE), "", "the oldest idle connection was evicted");
    assert!(exchange(connect(&server), &post("help")).contains("too many admin requests"), "no command was evicted");
}
