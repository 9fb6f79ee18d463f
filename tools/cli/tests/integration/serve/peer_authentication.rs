//! What a node sends to a process that listens at a peer's address, and which peers it accepts.

use crate::serve::harness::{Cluster, exchange};
use raftyard_testkit::{TIMEOUT, eventually, free_address, free_addresses, wait_until};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

const PASSWORD: &str = "s3cret";
const WRONGPASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";

/// Accepts one connection, and passes it to [`serve_commands`].
fn serve_one_connection(listener: &TcpListener, reply: impl Fn(&[String]) -> String) -> Vec<Vec<String>> {
    serve_commands(accept(listener), reply)
}

fn accept(listener: &TcpListener) -> TcpStream {
    listener.set_nonblocking(true).expect("a socket");
    let (socket, _) = eventually("a node connects", || listener.accept().ok());
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    socket
}

/// Replies to commands until the caller closes the connection or sends `RAFTYARD`. Returns the commands.
fn serve_commands(stream: impl Read + Write, reply: impl Fn(&[String]) -> String) -> Vec<Vec<String>> {
    let (mut stream, mut commands) = (BufReader::new(stream), Vec::new());
    loop {
        let mut lines = stream.by_ref().lines().map_while(Result::ok);
        let Some(count) = lines.next().and_then(|line| line.strip_prefix('*')?.parse::<usize>().ok()) else { break };
        let arguments: Vec<_> = lines.take(2 * count).skip(1).step_by(2).collect();
        let is_last = arguments[0] == "RAFTYARD" || stream.get_mut().write_all(reply(&arguments).as_bytes()).is_err();
        commands.push(arguments);
        if is_last {
            break;
        }
    }
    commands
}

/// Asserts that nodes which receive these replies send at most `commands_max` commands, all of them login steps.
fn assert_password_is_withheld(listener: &TcpListener, commands_max: usize, reply: impl Fn(&[String]) -> String) {
    for _ in 0..3 {
        let commands = serve_one_connection(listener, &reply);
        let is_login_step = |arguments: &Vec<String>| arguments[0] == "AUTH" && !arguments.concat().contains(PASSWORD);
        assert!(commands.len() <= commands_max && commands.iter().all(is_login_step), "{commands:?}");
    }
}

/// Replies with a challenge in the name of `address`, and then sends the caller's proof back.
fn echo_proof(address: SocketAddr) -> impl Fn(&[String]) -> String {
    move |arguments| {
        let is_challenge = arguments[1] == "raftyard-challenge";
        let text = if is_challenge { format!("{0} {0} {address}", arguments[2]) } else { arguments[2].clone() };
        format!("${}\r\n{text}\r\n", text.len())
    }
}

/// Runs a `raftyard` command, and returns whether it succeeded.
fn succeeds(cluster: &Cluster, line: &str) -> bool {
    cluster.run(line).status.success()
}

fn start_with(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new();
    for index in 0..3 {
        cluster.flags[index] = flags.iter().map(|flag| (*flag).to_owned()).collect();
        cluster.start_node(index);
    }
    (0..3).for_each(|index| wait_until("the node is ready", || cluster.log(index).contains("INFO ready")));
    cluster
}

/// Announces to the first node, with the client password, that node 3 is at `address`.
fn announce(cluster: &Cluster, address: SocketAddr) -> String {
    let call = |request: &str| call_with_password(cluster, request);
    let report = call(r#"{"report":{}}"#);
    let report: serde_json::Value = serde_json::from_str(report.lines().nth(2).expect("a report")).expect("JSON");
    let (uid, port) = (&report["topology"]["uid"], address.port());
    call(&format!(r#"{{"report":{{"from":{{"uid":{uid},"node":3,"address":"{address}@{port}"}}}}}}"#))
}

fn call_with_password(cluster: &Cluster, request: &str) -> String {
    let socket = TcpStream::connect(cluster.addresses[0]).expect("the process is running");
    exchange(socket, format!("AUTH {PASSWORD}\r\nRAFTYARD '{request}'\r\n").as_bytes())
}

/// Rejects every login, as another Redis server does. Returns the passwords that one connection sent.
fn passwords_received(listener: &TcpListener) -> Vec<String> {
    let commands = serve_one_connection(listener, |_| WRONGPASS.to_owned());
    commands
        .into_iter()
        .filter(|arguments| arguments.len() == 2 && arguments[0] == "AUTH")
        .map(|arguments| arguments[1].clone())
        .collect()
}

#[test]
fn a_process_at_the_address_of_a_member_receives_no_password() {
    let mut cluster = start_with(&["--password", PASSWORD]);
    cluster.kill(1);
    cluster.kill(2);
    let listener = TcpListener::bind(cluster.addresses[2]).expect("the port of the dead node");
    assert_password_is_withheld(&listener, 1, |_| WRONGPASS.to_owned());
    assert_password_is_withheld(&listener, 1, |_| "+OK\r\n".to_owned());
    assert_password_is_withheld(&listener, 2, echo_proof(cluster.addresses[2]));

    for _ in 0..3 {
        announce(&cluster, cluster.addresses[2]);
        assert_password_is_withheld(&listener, 1, |_| WRONGPASS.to_owned());
    }
}

#[test]
fn an_address_in_the_settings_receives_no_password() {
    let mut cluster = Cluster::new();
    let listener = TcpListener::bind(cluster.addresses[2]).expect("a free port");
    cluster.flags[0] = vec![format!("--password={PASSWORD}")];
    cluster.start_node(0);
    assert_password_is_withheld(&listener, 1, |_| WRONGPASS.to_owned());
}

#[test]
fn a_wrong_address_in_cluster_add_receives_no_password() {
    let cluster = start_with(&["--password", PASSWORD]);
    let mistyped = free_address();
    let listener = TcpListener::bind(mistyped).expect("a free port");
    std::fs::write(cluster.dir().join("password"), PASSWORD).expect("a file");
    let add = format!("cluster add {mistyped} --target {} --password-file password", cluster.addresses[0]);
    std::thread::scope(|scope| {
        scope.spawn(|| assert!(!succeeds(&cluster, &add)));
        assert_eq!(passwords_received(&listener), [""; 0]);
    });
}

/// Runs an operator command against `listener` while `peer` plays the node there. Returns the result of `peer`.
fn run_against_mock<T>(line: &str, listener: TcpListener, peer: impl FnOnce(&TcpListener) -> T) -> T {
    let cluster = Cluster::new();
    for (name, password) in [("password", PASSWORD), ("admin-password", "admin-s3cret")] {
        std::fs::write(cluster.dir().join(name), password).expect("a file");
    }
    let line = format!("{line} --target {}", listener.local_addr().expect("an address"));
    std::thread::scope(|scope| {
        scope.spawn(|| assert!(!succeeds(&cluster, &line)));
        // Closing the port makes the command fail.
        peer(&{ listener })
    })
}

#[test]
fn an_operator_command_sends_no_password_to_a_mistyped_target() {
    for command in ["cluster status", "backup -"] {
        let received = |flags: &str| {
            let listener = TcpListener::bind(free_address()).expect("a free port");
            let commands = run_against_mock(&format!("{command} {flags}"), listener, |listener| {
                serve_one_connection(listener, |_| WRONGPASS.to_owned())
            });
            Vec::from_iter(commands.into_iter().filter(|arguments| arguments.concat().contains(PASSWORD)))
        };
        assert_eq!(received("--password-file password"), [[""; 2]; 0]);
        assert_eq!(received("--admin-password-file admin-password"), [[""; 2]; 0]);
        assert_eq!(received("--password-file password --admin-password-file admin-password"), [[""; 2]; 0]);
    }
}

#[test]
fn the_benchmark_sends_no_password_to_a_mistyped_target() {
    for imitates_node in [false, true] {
        let listener = TcpListener::bind(free_address()).expect("a free port");
        let echo = echo_proof(listener.local_addr().expect("an address"));
        let reply = |arguments: &[String]| if imitates_node { echo(arguments) } else { WRONGPASS.to_owned() };

        run_against_mock("bench --password-file password", listener, |listener| {
            let commands = serve_one_connection(listener, reply);
            assert_eq!(commands.len(), 1 + usize::from(imitates_node), "{commands:?}");
            assert!(!commands.concat().concat().contains(PASSWORD), "{commands:?}");
        });
    }
}

#[test]
fn an_operator_command_that_reconnects_sends_no_password() {
    let address = free_address();
    let node = serde_json::json!({
        "id": 1, "address": format!("{address}@1"), "zone": "", "state": "active", "up": true,
        "version": "0.1.5", "epoch": 1, "groups": 1, "leads": 1,
    });
    let status = serde_json::json!({
        "epoch": 1, "groups": 1, "replicas": 1, "nodes": [node], "removed": [], "next_id": 2,
        "without_leader": 0, "moving": 0, "not_upgraded": [],
    })
    .to_string();
    let listener = TcpListener::bind(address).expect("a free port");
    let received = run_against_mock("cluster rebalance --password-file password", listener, |listener| {
        let mut socket = accept(listener);
        serve_commands(&socket, |_| "+OK\r\n".to_owned());
        write!(socket, "${}\r\n{status}\r\n", status.len()).expect("written");
        drop(socket);
        passwords_received(listener)
    });
    assert_eq!(received, [""; 0]);
}

#[test]
fn an_application_cannot_pose_as_a_node_once_there_is_an_admin_password() {
    let mut cluster = start_with(&["--password", PASSWORD, "--admin-password", "admin-s3cret"]);
    cluster.kill(1);
    cluster.kill(2);
    let listener = TcpListener::bind(cluster.addresses[2]).expect("the port of the dead node");
    for _ in 0..3 {
        assert!(announce(&cluster, cluster.addresses[2]).contains("identity"));
        assert_password_is_withheld(&listener, 1, |_| WRONGPASS.to_owned());
    }
}

#[test]
fn a_new_node_with_an_admin_password_needs_a_proof_even_from_the_peers_in_its_settings() {
    let mut cluster = Cluster::new();
    let listener = TcpListener::bind(cluster.addresses[2]).expect("a free port");
    cluster.flags[0] = vec![format!("--admin-password={PASSWORD}")];
    cluster.start_node(0);
    assert_password_is_withheld(&listener, 1, |_| "+OK\r\n".to_owned());
}

/// Starts three nodes that discover each other. Returns the cluster and the first beacon's address.
fn start_with_beacons(tls_beacon: bool) -> (Cluster, SocketAddr) {
    let (mut cluster, beacon) = configure_beacons(tls_beacon);
    (0..3).for_each(|index| cluster.start_node(index));
    (0..3).for_each(|index| wait_until("the node is ready", || cluster.log(index).contains("INFO ready")));
    (cluster, beacon)
}

fn configure_beacons(tls_beacon: bool) -> (Cluster, SocketAddr) {
    let (mut cluster, beacons) = (Cluster::new(), free_addresses(3));
    assert!(succeeds(&cluster, "certs"));
    let members: String = (1..).zip(&beacons).map(|(id, beacon)| format!("{id} = '{beacon}'\n")).collect();
    let peers = std::mem::take(&mut cluster.peers);
    for (index, peer) in peers.split(',').enumerate() {
        let (id, address) = peer.split_once('=').expect("an entry");
        let settings = format!(
            "address = '{address}'\npassword = '{PASSWORD}'\ntls_dir = 'certs/node-{id}'\ntls_beacon = {tls_beacon}\n\
             [beacon]\nid = {id}\naddress = '{}'\n[beacon.cluster]\n{members}",
            beacons[index]
        );
        std::fs::write(cluster.dir().join(format!("{id}.toml")), settings).expect("a file");
        cluster.flags[index] = vec![format!("--config={id}.toml")];
    }
    (cluster, beacons[0])
}

/// Publishes `clients` as the client address of node 3.
fn publish(cluster: &Cluster, beacon: SocketAddr, clients: SocketAddr, replication: SocketAddr) {
    let directory = format!("raftyard-3: {replication} clients={clients}\n");
    std::fs::write(cluster.dir().join("directory"), directory).expect("a file");
    wait_until("the address is published", || succeeds(cluster, &format!("beacon publish directory --url {beacon}")));
}

/// The certificate is valid for the host, but its holder belongs to another cluster that shares the CA.
#[test]
fn a_certificate_alone_does_not_obtain_the_password() {
    let mut cluster = Cluster::new();
    assert!(succeeds(&cluster, "certs --nodes 1") && succeeds(&cluster, "certs --nodes 3 --cluster 2"));
    let listener = TcpListener::bind(cluster.addresses[2]).expect("a free port");
    cluster.flags[0] =
        vec![format!("--password={PASSWORD}"), "--tls-dir=certs/node-1".into(), "--tls-clients=true".into()];
    cluster.start_node(0);

    let directory = cluster.dir().join("certs/node-3");
    let chain = vec![CertificateDer::from_pem_file(directory.join("tls.crt")).expect("a certificate")];
    let key = PrivateKeyDer::from_pem_file(directory.join("tls.key")).expect("a key");
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, and the node uses ring too")]
    let builder = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().expect("TLS 1.3").with_no_client_auth();
    let config = Arc::new(builder.with_single_cert(chain, key).expect("a matching key"));
    let mut commands = Vec::new();
    wait_until("the node begins a login", || {
        let connection = ServerConnection::new(Arc::clone(&config)).expect("a valid configuration");
        commands = serve_commands(StreamOwned::new(connection, accept(&listener)), |_| WRONGPASS.to_owned());
        !commands.is_empty()
    });
    assert!(!commands.concat().concat().contains(PASSWORD), "{commands:?}");
}

#[test]
fn an_open_beacon_is_named_in_a_warning_and_its_addresses_receive_no_password() {
    let (mut cluster, beacon) = start_with_beacons(false);
    wait_until("a warning", || cluster.log(0).contains(&format!("the beacon port {beacon} has no authentication")));

    cluster.kill(2);
    let [forged, unused] = free_addresses(2)[..] else { unreachable!("two ports") };
    let listener = TcpListener::bind(forged).expect("a free port");
    publish(&cluster, beacon, forged, unused);
    // After a restart, the node no longer remembers the address that node 3 announced itself.
    cluster.kill(0);
    cluster.start_node(0);
    assert_password_is_withheld(&listener, 1, |_| WRONGPASS.to_owned());
    // A relay passes on the challenge of a real node, and must not get the proof for it.
    assert_password_is_withheld(&listener, 1, echo_proof(cluster.addresses[1]));
}

#[test]
fn an_address_that_has_just_left_the_beacon_receives_no_password() {
    let (mut cluster, beacon) = configure_beacons(false);
    // The beacon's first start needs all members. The cluster must not bootstrap, so node 3 has a different setting.
    cluster.flags[2].push("--groups=1".to_owned());
    (0..3).for_each(|index| cluster.start_node(index));
    (0..2).for_each(|index| wait_until("node 3 is found", || cluster.log(index).contains("disagree on")));
    cluster.kill(2);
    let [first, second, unused] = free_addresses(3)[..] else { unreachable!("three ports") };
    let listeners = [first, second].map(|address| TcpListener::bind(address).expect("a free port"));
    listeners.iter().for_each(|listener| listener.set_nonblocking(true).expect("a socket"));
    // A node keeps calling an address for a moment after the beacon has replaced it.
    for (current, address) in [first, second].into_iter().enumerate().cycle().take(8) {
        publish(&cluster, beacon, address, unused);
        let mut has_moved = false;
        wait_until("a node calls the published address", || {
            for (index, listener) in listeners.iter().enumerate() {
                while let Ok((socket, _)) = listener.accept() {
                    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
                    let commands = serve_commands(socket, |_| WRONGPASS.to_owned());
                    assert!(!commands.concat().concat().contains(PASSWORD), "{commands:?}");
                    has_moved |= index == current;
                }
            }
            has_moved
        });
    }
}

#[test]
fn tls_beacon_rejects_callers_without_a_certificate() {
    let (cluster, beacon) = start_with_beacons(true);
    assert!(!succeeds(&cluster, &format!("beacon status --url {beacon}")));
    assert!(!cluster.log(0).contains("has no authentication"));
}

#[test]
fn a_peer_of_an_older_release_is_rejected_with_the_steps_to_upgrade() {
    let mut cluster = Cluster::new();
    let listener = TcpListener::bind(cluster.addresses[2]).expect("a free port");
    (0..2).for_each(|index| cluster.start_node(index));

    wait_until("the second node listens", || TcpStream::connect(cluster.addresses[1]).is_ok());
    let socket = TcpStream::connect(cluster.addresses[1]).expect("the node is running");
    let reply = exchange(socket, b"RAFTYARD '{\"report\":{}}'\r\n");
    let report = reply.lines().nth(1).expect("a report").replace(env!("CARGO_PKG_VERSION"), "0.1.4");

    wait_until("the first node names the remedy", || {
        let mut socket = accept(&listener);
        serve_commands(&socket, |_| WRONGPASS.to_owned());
        drop(write!(socket, "${}\r\n{report}\r\n", report.len()));

        cluster.log(0).contains("before 0.1.5: upgrade all nodes to 0.1.5 first")
    });
}
