//! Client connections: authentication, the ports that accept them, and the cluster information that clients receive.

mod fast_and_slow_clients;

use crate::serve::harness::{Cluster, PASSWORD, SingleNode, exchange, send_to};
use raftyard_testkit::processes::Signal;
use raftyard_testkit::{TIMEOUT, free_address, free_addresses, free_port_ranges, wait_until};
use redis::{Commands, Value, from_redis_value_ref};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

fn make_certificates(cluster: &Cluster) {
    assert!(cluster.run("certs").status.success());
}

/// The first word of each line.
fn codes(response: &str) -> String {
    response.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
}

/// The ports of masters and of replicas in `CLUSTER SLOTS`, which must name every slot.
fn roles(cluster: &Cluster) -> [BTreeSet<u16>; 2] {
    let response =
        redis::parse_redis_value(send_to(cluster.addresses[0], "CLUSTER SLOTS\r\n").as_bytes()).expect("a reply");
    let number = |value: &Value| from_redis_value_ref::<u16>(value).expect("a number");
    let list = |value: &Value| value.as_sequence().expect("a list").to_vec();
    let (mut roles, mut next) = ([BTreeSet::new(), BTreeSet::new()], 0);
    for range in list(&response).iter().map(list) {
        assert_eq!(number(&range[0]), next);
        next = number(&range[1]) + 1;
        for (index, endpoint) in range[2..].iter().enumerate() {
            roles[index.min(1)].insert(number(&list(endpoint)[1]));
        }
    }
    assert!(next == 16384 && roles[0].is_disjoint(&roles[1]), "{response:?}");
    roles
}

#[test]
fn the_password_is_required_and_can_be_changed() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, PASSWORD).expect("written");
    let node = SingleNode::start_with_flags(&["--password-file", &file.path().to_string_lossy()]);
    for (sent, response) in [
        ("SET k 2\nRAFTYARD x\nHELLO 3\nINFO\nQUIT\n", "-NOAUTH -NOAUTH -NOAUTH -NOAUTH +OK"),
        ("AUTH secre\nAUTH secretsecret\nAUTH Secret\nGET k\n", "-WRONGPASS -WRONGPASS -WRONGPASS -NOAUTH"),
        ("AUTH ''\nHELLO 3 AUTH other secret\nGET k\n", "-WRONGPASS -WRONGPASS -NOAUTH"),
        ("*2\r\n$4\r\nAUTH\r\n$100000\r\n", "-NOAUTH"),
        ("AUTH default secret\nGET k\nRESET\nGET k\n", "+OK $1 1 +RESET -NOAUTH"),
    ] {
        assert_eq!(codes(&node.request(sent)), response, "{sent}");
    }
    assert!(node.request("HELLO 3 AUTH default secret SETNAME a\nGET none\n").ends_with("_\r\n"));
    std::fs::write(&file, "new\n").expect("written");
    node.signal(Signal::HUP);
    wait_until("only the new password is valid", || {
        codes(&node.request("AUTH secret\nAUTH new\n")) == "-WRONGPASS +OK"
    });
}

#[test]
fn requests_pipelined_after_a_rejected_setup_request_are_not_executed() {
    let node = SingleNode::start_with_flags(&[]);
    for setup in ["POST / HTTP/1.1", "PUT / HTTP/1.1\r\nhost: a", "SELECT 1", "CLIENT REPLY OFF", "MULTI x", "GET 'k"] {
        let response = node.request(&format!("{setup}\r\n\r\nSET k 2\r\n"));
        assert_eq!(node.request("GET k\r\n"), "$1\r\n1\r\n", "{setup}: {response}");
    }
    assert_eq!(node.request("AUTH default any\nSET k \"a b\"\nGET 'k'\n"), "+OK\r\n+OK\r\n$3\r\na b\r\n");
}

#[test]
fn a_node_describes_itself_and_its_clients_and_kills_a_client_on_request() {
    let node = SingleNode::start_with_flags(&[]);
    let info = node.request("INFO Keyspace memory\n");
    assert_eq!(info.lines().filter(|line| line.starts_with('#')).collect::<Vec<_>>(), ["# Memory", "# Keyspace"]);
    wait_until("the key is counted", || node.request("INFO\n").contains("db0:keys=1,expires=0"));
    assert_eq!(codes(&node.request("CONFIG GET MAXC* none\nCONFIG SET a b\n")), "*2 $10 maxclients $4 1000 -ERR");
    let mut other = node.connect();
    other.write_all(b"CLIENT SETNAME other\n").expect("sent");
    other.read_exact(&mut [0; 5]).expect("a reply");
    assert!(node.request("CLIENT LIST\n").contains(" name=other "));
    let own = node.request("HELLO 3 SETNAME own\nHELLO 2 SETNAME\nHELLO 4\nCLIENT INFO\n");
    assert!(own.contains(" name=own ") && own.contains(" resp=3 ") && !own.contains("other"), "{own}");
    let address = other.local_addr().expect("connected");
    let kills = format!("CLIENT KILL ID 0\nCLIENT KILL ADDR {address}\nCLIENT KILL {address}\n");
    assert_eq!(codes(&node.request(&kills)), ":0 :1 -ERR");
    assert_eq!(other.read(&mut [0]).expect("closed"), 0);
}

#[test]
fn an_address_has_one_role_and_dead_nodes_are_marked() {
    let mut cluster = Cluster::start();
    let first = cluster.addresses[0];
    wait_until("all nodes are masters", || roles(&cluster).map(|ports| ports.len()) == [3, 0]);
    for address in cluster.addresses.clone() {
        let () = cluster.client().pset_ex("k", 1, 20).expect("written");
        wait_until("a replica sees a key expire", || send_to(address, "READONLY\nGET k\n") == "+OK\r\n$-1\r\n");
    }
    cluster.kill(2);
    wait_until("the dead node is no longer listed", || {
        roles(&cluster).iter().all(|ports| !ports.contains(&cluster.addresses[2].port()))
    });
    cluster.kill(1);
    wait_until("no slot has a leader", || send_to(first, "CLUSTER INFO\n").contains("cluster_slots_ok:0\r"));
    roles(&cluster);
    let start = Instant::now();
    assert_eq!(send_to(first, &"SET k 1\n".repeat(70)).matches("-CLUSTERDOWN").count(), 70);
    assert!(
        (Duration::from_secs(1)..TIMEOUT).contains(&start.elapsed()),
        "a pipeline waits for a leader, but only once"
    );
    wait_until("both dead nodes are marked as failed", || {
        let nodes = send_to(first, "CLUSTER NODES\n");
        nodes.lines().filter(|line| line.contains("master,fail") && line.contains("disconnected")).count() == 2
    });
}

#[test]
fn each_core_serves_its_own_port() {
    let mut cluster = Cluster::with_stable_leaders();
    let ranges = free_port_ranges(6, 2);
    let peers =
        [0, 1, 2].map(|index| format!("{}={}@{}", index + 1, cluster.addresses[index], ranges[3 + index].port()));
    for (flags, range) in cluster.flags.iter_mut().zip(&ranges) {
        *flags =
            vec!["--cores=2".into(), format!("--core-port={}", range.port()), format!("--peers={}", peers.join(","))];
    }
    cluster.start_all();
    let cores: BTreeSet<_> = ranges[..3].iter().flat_map(|range| [range.port(), range.port() + 1]).collect();
    let wanted = [cores.clone(), cluster.addresses.iter().map(|address| address.port()).collect()];
    wait_until("cores are masters, and nodes replicas", || roles(&cluster) == wanted);
    let info = send_to((ranges[0].ip(), ranges[0].port() + 1), "INFO server\n");
    let thread = if raftyard_testkit::has_io_uring() { "raftyard-1-1" } else { "clients" };
    assert!(info.contains(&format!("thread:{thread}\r")), "{info}");
    let mut client = cluster.client();
    (0..100).for_each(|key| client.set(key, key).expect("written"));
    wait_until("each key is counted once", || redis::cmd("DBSIZE").query(&mut client) == Ok(100));
    let reads: String = (0..100).map(|key| format!("GET {key}\n")).collect();
    let response = send_to(ranges[0], &reads);
    let moved = response.lines().filter_map(|line| line.strip_prefix("-MOVED")?.rsplit(':').next()?.parse().ok());
    let moved: BTreeSet<u16> = moved.collect();
    assert!(!moved.is_empty() && moved.is_subset(&cores), "{response}");
    let log = cluster.shut_down(0);
    assert!(!log.contains("tasks did not finish before") && !log.contains("panicked"), "{log}");
}

#[test]
fn placement_cores_aligns_a_node_with_peers_that_have_more_cores() {
    let mut cluster = Cluster::with_stable_leaders();
    let ranges = free_port_ranges(3, 3);
    let peers = [0, 1, 2].map(|index| format!("{}={}@{}", index + 1, cluster.addresses[index], ranges[index].port()));

    cluster.flags.fill(vec![format!("--peers={}", peers.join(",")), "--cores=3".to_owned()]);
    cluster.flags[0][1] = "--cores=2".to_owned();
    cluster.flags[0].push("--placement-cores=3".to_owned());
    cluster.start_all();

    let mut client = cluster.client();
    (0..100).for_each(|key| client.set(key, key).expect("written"));
    wait_until("each key is counted once", || redis::cmd("DBSIZE").query(&mut client) == Ok(100));

    let log = cluster.shut_down(1);
    assert!(!log.contains("another number of cores"), "{log}");
}

#[test]
fn ipv6_addresses_have_no_brackets() {
    if TcpListener::bind("[::1]:0").is_err() {
        return raftyard_testkit::skip("this host has no IPv6 loopback address");
    }
    let mut cluster = Cluster::new();
    cluster.addresses.iter_mut().for_each(|address| address.set_ip(std::net::Ipv6Addr::LOCALHOST.into()));
    let peers = [0, 1, 2].map(|index| format!("{}={}@{}", index + 1, cluster.addresses[index], free_address().port()));
    cluster.flags.fill(vec![format!("--peers={}", peers.join(","))]);
    cluster.start_all();
    let moved = format!("-MOVED 12182 ::1:{}\r\n", cluster.addresses[2].port());
    wait_until("the node redirects the client", || send_to(cluster.addresses[0], "GET foo\n") == moved);
    let response = send_to(cluster.addresses[0], "CLUSTER SLOTS\nCLUSTER SHARDS\nCLUSTER NODES\n");
    assert!(response.contains("$3\r\n::1\r\n") && !response.contains('['), "{response}");
}

#[test]
fn clients_use_tls_on_the_ports_of_nodes_and_of_cores() {
    let mut cluster = Cluster::new();
    make_certificates(&cluster);
    let (node, ports) = (cluster.addresses[0], free_addresses(2));
    let flags = format!("--peers=1={node}@{} --core-port={}", ports[0].port(), ports[1].port());
    cluster.flags[0] =
        flags.split(' ').chain(["--tls-dir=certs/node-1", "--tls-clients=true"]).map(Into::into).collect();
    cluster.start_node(0);
    let mut roots = RootCertStore::empty();
    let authority = CertificateDer::from_pem_file(cluster.dir().join("certs/ca.crt"));
    roots.add(authority.expect("the path exists")).expect("the certificate is valid");
    #[allow(deprecated, reason = "the nodes use the same provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config =
        Arc::new(builder.expect("the provider supports TLS 1.3").with_root_certificates(roots).with_no_client_auth());
    let request_with_tls = |address, request: &str| {
        let socket = TcpStream::connect(address).ok()?;
        socket.set_read_timeout(Some(TIMEOUT)).ok()?;
        let mut stream = StreamOwned::new(ClientConnection::new(Arc::clone(&config), node.ip().into()).ok()?, socket);
        stream.write_all(request.as_bytes()).ok()?;
        stream.flush().and_then(|()| stream.sock.shutdown(std::net::Shutdown::Write)).ok()?;
        std::io::read_to_string(stream).ok()
    };
    // More replies than a socket's buffer holds.
    let value = "x".repeat(10_000);
    let request = format!("SET k {value}\n{}QUIT\n", "GET k\n".repeat(800));
    let replies = Some(format!("+OK\r\n{}+OK\r\n", format!("$10000\r\n{value}\r\n").repeat(800)));
    wait_until("the node accepts writes", || {
        request_with_tls(node, "SET k 1\n").is_some_and(|response| response == "+OK\r\n")
    });
    for address in [node, ports[1]] {
        assert!(request_with_tls(address, &request) == replies, "{address}");
        assert!(!send_to(address, "PING\r\n").contains("PONG"));
    }
}

#[test]
fn clients_get_only_redirects_and_read_their_writes_during_leadership_transfers() {
    let mut cluster = Cluster::new();
    // A busy host must not cause an election.
    cluster.flags.fill(vec!["--election-timeout-min-ms=1500".into(), "--election-timeout-max-ms=2000".into()]);
    cluster.start_all();
    let requests: String = (0..20).map(|key| format!("INCR {key}\nGET {key}\nGETRANGE {key} 0 -1\n")).collect();
    let addresses = cluster.addresses.clone();
    std::thread::scope(|scope| {
        let shutdown = scope.spawn(|| cluster.shut_down(0));
        for address in addresses.iter().cycle().take_while(|_| !shutdown.is_finished()) {
            let response = send_to(address, &requests.repeat(2));
            assert!(!response.contains("-CLUSTERDOWN") && !response.contains("-TRYAGAIN"), "{address}: {response}");
            let replies: Vec<_> = response
                .split_inclusive('\n')
                .filter(|line| (!line.starts_with('$') || line.starts_with("$-")) && line.ends_with('\n'))
                .collect();
            for replies in replies.chunks(3) {
                let Some(written) = replies[0].strip_prefix(':') else { continue };
                assert!(replies[1..].iter().all(|read| *read == written || read.starts_with("-MOVED")), "{replies:?}");
            }
        }
    });
}

#[test]
fn a_single_core_is_the_only_master() {
    let node = SingleNode::start_with_flags(&["--core-port", &free_address().port().to_string()]);
    let nodes = node.request("CLUSTER NODES\n");
    assert!(nodes.matches("master").count() == 1 && nodes.contains("myself,slave"), "{nodes}");
}

#[test]
fn a_starting_node_reports_why_it_is_unavailable_and_keeps_its_clients() {
    let mut cluster = Cluster::new();
    make_certificates(&cluster);
    cluster.flags = (1..=3).map(|node| vec![format!("--tls-dir=certs/node-{node}")]).collect();
    let last = cluster.addresses[2];
    cluster.start_node(2);
    wait_until("the node waits for its peers", || {
        send_to(last, "SET k 1\n").starts_with("-CLUSTERDOWN bootstrapping the cluster")
    });
    let early = TcpStream::connect(last).expect("the port is open");
    // The node rereads this file just before it reads its logs, so replacing the file with a pipe blocks the node at
    // that point.
    let path = cluster.dir().join("certs/node-3/ca.crt");
    let (authority, aside) = (std::fs::read(&path).expect("the path exists"), path.with_extension("aside"));
    std::fs::rename(&path, &aside).expect("moved");
    rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).expect("a pipe");
    let mut pipe = std::fs::File::options().read(true).write(true).open(&path).expect("a pipe");
    (0..2).for_each(|index| cluster.start_node(index));
    wait_until("the node is loading its logs", || {
        codes(&send_to(last, "AUTH any\nPING\nFLUSHALL\n")) == "+OK -LOADING -LOADING"
    });
    std::fs::rename(&aside, &path).expect("moved back");
    pipe.write_all(&authority).expect("sent");
    drop(pipe);
    cluster.wait_until_serving();
    assert_eq!(exchange(early, b"PING\n"), "+PONG\r\n");
}
