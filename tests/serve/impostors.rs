//! What a node sends to a process that listens at a peer's address, and which peers it accepts.

use crate::cluster::{Cluster, WITHIN, ask, eventually, free_ports};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;

const PASSWORD: &str = "s3cret";
const WRONGPASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";

/// Accepts one connection and answers its commands until the caller closes it or sends `RAFTYARD`. Returns the commands.
fn converse(listener: &TcpListener, reply: impl Fn(&[String]) -> String) -> Vec<Vec<String>> {
    listener.set_nonblocking(true).expect("a socket");
    let mut accepted = None;
    eventually("a node connects", || {
        accepted = listener.accept().ok();
        accepted.is_some()
    });
    let (socket, _) = accepted.expect("a connection");
    socket.set_read_timeout(Some(WITHIN)).expect("a timeout");
    let (mut lines, mut commands) = (BufReader::new(&socket).lines().map_while(Result::ok), Vec::new());
    while let Some(count) = lines.next().and_then(|line| line.strip_prefix('*')?.parse::<usize>().ok()) {
        let words: Vec<_> = lines.by_ref().take(2 * count).skip(1).step_by(2).collect();
        let is_last = words[0] == "RAFTYARD" || (&socket).write_all(reply(&words).as_bytes()).is_err();
        commands.push(words);
        if is_last {
            break;
        }
    }
    commands
}

/// Asserts that nodes which receive these replies send at most `commands_max` commands, all of them login steps.
fn assert_distrusted(listener: &TcpListener, commands_max: usize, reply: impl Fn(&[String]) -> String) {
    for _ in 0..3 {
        let commands = converse(listener, &reply);
        let is_login_step = |words: &Vec<String>| words[0] == "AUTH" && !words.concat().contains(PASSWORD);
        assert!(commands.len() <= commands_max && commands.iter().all(is_login_step), "{commands:?}");
    }
}

/// Replies with a challenge in the name of `address`, and then sends the caller's proof back.
fn mirror(address: SocketAddr) -> impl Fn(&[String]) -> String {
    move |words| {
        let is_challenge = words[1] == "raftyard-challenge";
        let text = if is_challenge { format!("{0} {0} {address}", words[2]) } else { words[2].clone() };
        format!("${}\r\n{text}\r\n", text.len())
    }
}

fn program(cluster: &Cluster, line: &str) -> bool {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
    command.args(line.split(' ')).current_dir(cluster.home.path()).output().expect("it starts").status.success()
}

fn start_with(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new();
    for place in 0..3 {
        cluster.flags[place] = flags.iter().map(|flag| (*flag).to_owned()).collect();
        cluster.spawn(place);
    }
    (0..3).for_each(|place| eventually("the node is ready", || cluster.log(place).contains("INFO ready")));
    cluster
}

/// Tells the first node, with the client password, that node 3 is at `address`. Nodes of earlier releases do this.
fn announce(cluster: &Cluster, address: SocketAddr) -> String {
    let call = |request: &str| {
        let socket = TcpStream::connect(cluster.addresses[0]).expect("it runs");
        ask(socket, format!("AUTH {PASSWORD}\r\nRAFTYARD '{request}'\r\n").as_bytes())
    };
    let report = call(r#"{"report":{}}"#);
    let report: serde_json::Value = serde_json::from_str(report.lines().nth(2).expect("a report")).expect("JSON");
    let (uid, port) = (&report["topology"]["uid"], address.port());
    call(&format!(r#"{{"report":{{"from":{{"uid":{uid},"node":3,"address":"{address}@{port}"}}}}}}"#))
}

#[test]
fn the_password_goes_only_to_an_older_peer_that_has_authenticated_first() {
    let mut cluster = start_with(&["--password", PASSWORD]);
    cluster.kill(1);
    cluster.kill(2);
    let listener = TcpListener::bind(cluster.addresses[2]).expect("the port of the dead node");
    assert_distrusted(&listener, 1, |_| WRONGPASS.to_owned());
    assert_distrusted(&listener, 1, |_| "+OK\r\n".to_owned());
    assert_distrusted(&listener, 2, mirror(cluster.addresses[2]));

    eventually("the older peer receives the password", || {
        announce(&cluster, cluster.addresses[2]);
        converse(&listener, |_| WRONGPASS.to_owned()).iter().any(|words| words == &["AUTH", PASSWORD])
    });
}

#[test]
fn an_application_cannot_pose_as_a_node_once_there_is_an_admin_password() {
    let mut cluster = start_with(&["--password", PASSWORD, "--admin-password", "admin-s3cret"]);
    cluster.kill(1);
    cluster.kill(2);
    let listener = TcpListener::bind(cluster.addresses[2]).expect("the port of the dead node");
    for _ in 0..3 {
        assert!(announce(&cluster, cluster.addresses[2]).contains("identity"));
        assert_distrusted(&listener, 1, |_| WRONGPASS.to_owned());
    }
}

#[test]
fn a_new_node_with_an_admin_password_needs_a_proof_even_from_the_peers_in_its_settings() {
    let mut cluster = Cluster::new();
    let listener = TcpListener::bind(cluster.addresses[2]).expect("a free port");
    cluster.flags[0] = vec![format!("--admin-password={PASSWORD}")];
    cluster.spawn(0);
    assert_distrusted(&listener, 1, |_| "+OK\r\n".to_owned());
}

/// Starts three nodes that discover each other. Returns the cluster and the first beacon's address.
fn start_with_beacons(tls_beacon: bool) -> (Cluster, SocketAddr) {
    let (mut cluster, beacons) = (Cluster::new(), free_ports(3));
    assert!(program(&cluster, "certs"));
    let members: String = (1..).zip(&beacons).map(|(id, beacon)| format!("{id} = '{beacon}'\n")).collect();
    let peers = std::mem::take(&mut cluster.peers);
    for (place, peer) in peers.split(',').enumerate() {
        let (id, address) = peer.split_once('=').expect("an entry");
        let settings = format!(
            "address = '{address}'\npassword = '{PASSWORD}'\ntls_dir = 'certs/node-{id}'\ntls_beacon = {tls_beacon}\n\
             [beacon]\nid = {id}\naddress = '{}'\n[beacon.cluster]\n{members}",
            beacons[place]
        );
        std::fs::write(cluster.home.path().join(format!("{id}.toml")), settings).expect("a file");
        cluster.flags[place] = vec![format!("--config={id}.toml")];
        cluster.spawn(place);
    }
    (0..3).for_each(|place| eventually("the node is ready", || cluster.log(place).contains("INFO ready")));
    (cluster, beacons[0])
}

#[test]
fn an_open_beacon_is_named_in_a_warning_and_its_addresses_receive_no_password() {
    let (mut cluster, beacon) = start_with_beacons(false);
    eventually("a warning", || cluster.log(0).contains(&format!("the beacon port {beacon} has no authentication")));

    cluster.kill(2);
    let [forged, unused] = free_ports(2)[..] else { unreachable!("two ports") };
    let listener = TcpListener::bind(forged).expect("a free port");
    let places = format!("raftyard-3: {unused} clients={forged}\n");
    std::fs::write(cluster.home.path().join("places"), places).expect("a file");
    eventually("the address is published", || program(&cluster, &format!("beacon publish places --url {beacon}")));
    // After a restart, the node no longer remembers the address that node 3 announced itself.
    cluster.kill(0);
    cluster.spawn(0);
    assert_distrusted(&listener, 1, |_| WRONGPASS.to_owned());
    // A relay passes on the challenge of a real node, and must not get the proof for it.
    assert_distrusted(&listener, 1, mirror(cluster.addresses[1]));
}

#[test]
fn tls_beacon_rejects_callers_without_a_certificate() {
    let (cluster, beacon) = start_with_beacons(true);
    assert!(!program(&cluster, &format!("beacon status --url {beacon}")));
    assert!(!cluster.log(0).contains("has no authentication"));
}
