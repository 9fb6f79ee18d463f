//! Connections of clients: who may connect, where, and what they learn about the cluster.

mod pace;

use crate::cluster::{Cluster, WITHIN, ask, eventually, free_ports};
use crate::limits::{PASSWORD, Single};
use crate::ports::free_runs;
use redis::{Commands, Value, from_redis_value_ref};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

fn ask_at(address: impl ToSocketAddrs, request: &str) -> String {
    TcpStream::connect(address).map_or(String::new(), |socket| ask(socket, request.as_bytes()))
}

fn make_certificates(cluster: &Cluster) {
    let certs = Command::new(env!("CARGO_BIN_EXE_raftyard")).arg("certs").current_dir(&cluster.home).output();
    assert!(certs.expect("it starts").status.success());
}

/// The first word of each line.
fn codes(said: &str) -> String {
    said.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
}

/// The ports of masters and of replicas in `CLUSTER SLOTS`, which must name every slot.
fn roles(cluster: &Cluster) -> [BTreeSet<u16>; 2] {
    let said = redis::parse_redis_value(ask_at(cluster.addresses[0], "CLUSTER SLOTS\r\n").as_bytes()).expect("a reply");
    let number = |value: &Value| from_redis_value_ref::<u16>(value).expect("a number");
    let list = |value: &Value| value.as_sequence().expect("a list").to_vec();
    let (mut roles, mut next) = ([BTreeSet::new(), BTreeSet::new()], 0);
    for range in list(&said).iter().map(list) {
        assert_eq!(number(&range[0]), next);
        next = number(&range[1]) + 1;
        for (index, endpoint) in range[2..].iter().enumerate() {
            roles[index.min(1)].insert(number(&list(endpoint)[1]));
        }
    }
    assert!(next == 16384 && roles[0].is_disjoint(&roles[1]), "{said:?}");
    roles
}

#[test]
fn the_password_is_required_and_can_be_changed() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, PASSWORD).expect("written");
    let single = Single::start(&["--password-file", &file.path().to_string_lossy()]);
    for (sent, said) in [
        ("SET k 2\nRAFTYARD x\nHELLO 3\nINFO\nQUIT\n", "-NOAUTH -NOAUTH -NOAUTH -NOAUTH +OK"),
        ("AUTH secre\nAUTH secretsecret\nAUTH Secret\nGET k\n", "-WRONGPASS -WRONGPASS -WRONGPASS -NOAUTH"),
        ("AUTH ''\nHELLO 3 AUTH other secret\nGET k\n", "-WRONGPASS -WRONGPASS -NOAUTH"),
        ("*2\r\n$4\r\nAUTH\r\n$100000\r\n", "-NOAUTH"),
        ("AUTH default secret\nGET k\nRESET\nGET k\n", "+OK $1 1 +RESET -NOAUTH"),
    ] {
        assert_eq!(codes(&single.try_ask(sent)), said, "{sent}");
    }
    assert!(single.try_ask("HELLO 3 AUTH default secret SETNAME a\nGET none\n").ends_with("_\r\n"));
    std::fs::write(&file, "new\n").expect("written");
    let process = rustix::process::Pid::from_child(&single.child);
    rustix::process::kill_process(process, rustix::process::Signal::HUP).expect("it runs");
    eventually("the new one counts", || codes(&single.try_ask("AUTH secret\nAUTH new\n")) == "-WRONGPASS +OK");
}

#[test]
fn requests_pipelined_after_a_rejected_setup_request_are_not_executed() {
    let single = Single::start(&[]);
    for beginning in
        ["POST / HTTP/1.1", "PUT / HTTP/1.1\r\nhost: a", "SELECT 1", "CLIENT REPLY OFF", "MULTI x", "GET 'k"]
    {
        let said = single.try_ask(&format!("{beginning}\r\n\r\nSET k 2\r\n"));
        assert_eq!(single.try_ask("GET k\r\n"), "$1\r\n1\r\n", "{beginning}: {said}");
    }
    assert_eq!(single.try_ask("AUTH default any\nSET k \"a b\"\nGET 'k'\n"), "+OK\r\n+OK\r\n$3\r\na b\r\n");
}

#[test]
fn a_node_describes_itself_and_its_clients_and_kills_a_client_on_request() {
    let single = Single::start(&[]);
    let info = single.try_ask("INFO Keyspace memory\n");
    assert_eq!(info.lines().filter(|line| line.starts_with('#')).collect::<Vec<_>>(), ["# Memory", "# Keyspace"]);
    eventually("it counts its key", || single.try_ask("INFO\n").contains("db0:keys=1,expires=0"));
    assert_eq!(codes(&single.try_ask("CONFIG GET MAXC* none\nCONFIG SET a b\n")), "*2 $10 maxclients $4 1000 -ERR");
    let mut other = single.connect();
    other.write_all(b"CLIENT SETNAME other\n").expect("taken");
    other.read_exact(&mut [0; 5]).expect("a reply");
    assert!(single.try_ask("CLIENT LIST\n").contains(" name=other "));
    let own = single.try_ask("HELLO 3 SETNAME own\nHELLO 2 SETNAME\nHELLO 4\nCLIENT INFO\n");
    assert!(own.contains(" name=own ") && own.contains(" resp=3 ") && !own.contains("other"), "{own}");
    let address = other.local_addr().expect("connected");
    let kills = format!("CLIENT KILL ID 0\nCLIENT KILL ADDR {address}\nCLIENT KILL {address}\n");
    assert_eq!(codes(&single.try_ask(&kills)), ":0 :1 -ERR");
    assert_eq!(other.read(&mut [0]).expect("closed"), 0);
}

#[test]
fn an_address_has_one_role_and_dead_nodes_are_marked() {
    let mut cluster = Cluster::start();
    let first = cluster.addresses[0];
    eventually("all are masters", || roles(&cluster).map(|ports| ports.len()) == [3, 0]);
    for address in cluster.addresses.clone() {
        let () = cluster.client().pset_ex("k", 1, 20).expect("written");
        eventually("a replica sees a key expire", || ask_at(address, "READONLY\nGET k\n") == "+OK\r\n$-1\r\n");
    }
    cluster.kill(2);
    eventually("it is left out", || roles(&cluster).iter().all(|ports| !ports.contains(&cluster.addresses[2].port())));
    cluster.kill(1);
    eventually("no slot has a leader", || ask_at(first, "CLUSTER INFO\n").contains("cluster_slots_ok:0\r"));
    roles(&cluster);
    let began = Instant::now();
    assert_eq!(ask_at(first, &"SET k 1\n".repeat(70)).matches("-CLUSTERDOWN").count(), 70);
    assert!((Duration::from_secs(1)..WITHIN).contains(&began.elapsed()), "a pipeline waits for a leader, but once");
    eventually("both are marked", || {
        let nodes = ask_at(first, "CLUSTER NODES\n");
        nodes.lines().filter(|line| line.contains("master,fail") && line.contains("disconnected")).count() == 2
    });
}

#[test]
fn each_core_serves_its_own_port() {
    let mut cluster = Cluster::new();
    let runs = free_runs(6, 2).expect("free ports");
    let peers = [0, 1, 2].map(|place| format!("{}={}@{}", place + 1, cluster.addresses[place], runs[3 + place].port()));
    for (flags, run) in cluster.flags.iter_mut().zip(&runs) {
        *flags =
            vec!["--cores=2".into(), format!("--core-port={}", run.port()), format!("--peers={}", peers.join(","))];
    }
    cluster.start_all();
    let cores: BTreeSet<_> = runs[..3].iter().flat_map(|run| [run.port(), run.port() + 1]).collect();
    let wanted = [cores.clone(), cluster.addresses.iter().map(|address| address.port()).collect()];
    eventually("cores are masters, and nodes replicas", || roles(&cluster) == wanted);
    let info = ask_at((runs[0].ip(), runs[0].port() + 1), "INFO server\n");
    assert!(info.contains("thread:raftyard-1-1\r"), "{info}");
    let mut client = cluster.client();
    (0..100).for_each(|key| client.set(key, key).expect("written"));
    eventually("each key is counted once", || redis::cmd("DBSIZE").query(&mut client) == Ok(100));
    let reads: String = (0..100).map(|key| format!("GET {key}\n")).collect();
    let said = ask_at(runs[0], &reads);
    let moved = said.lines().filter_map(|line| line.strip_prefix("-MOVED")?.rsplit(':').next()?.parse().ok());
    let moved: BTreeSet<u16> = moved.collect();
    assert!(!moved.is_empty() && moved.is_subset(&cores), "{said}");
    let log = cluster.end(0);
    assert!(!log.contains("tasks did not finish before") && !log.contains("panicked"), "{log}");
}

#[test]
fn ipv6_addresses_have_no_brackets() {
    if TcpListener::bind("[::1]:0").is_err() {
        return eprintln!("skipped: this machine has no IPv6");
    }
    let mut cluster = Cluster::new();
    cluster.addresses.iter_mut().for_each(|address| address.set_ip(std::net::Ipv6Addr::LOCALHOST.into()));
    let peers =
        [0, 1, 2].map(|place| format!("{}={}@{}", place + 1, cluster.addresses[place], free_ports(1)[0].port()));
    cluster.flags.fill(vec![format!("--peers={}", peers.join(","))]);
    cluster.start_all();
    let moved = format!("-MOVED 12182 ::1:{}\r\n", cluster.addresses[2].port());
    eventually("it redirects", || ask_at(cluster.addresses[0], "GET foo\n") == moved);
    let said = ask_at(cluster.addresses[0], "CLUSTER SLOTS\nCLUSTER SHARDS\nCLUSTER NODES\n");
    assert!(said.contains("$3\r\n::1\r\n") && !said.contains('['), "{said}");
}

#[test]
fn clients_use_tls_on_the_ports_of_nodes_and_of_cores() {
    let mut cluster = Cluster::new();
    make_certificates(&cluster);
    let (node, ports) = (cluster.addresses[0], free_ports(2));
    let flags = format!("--peers=1={node}@{} --core-port={}", ports[0].port(), ports[1].port());
    cluster.flags[0] =
        flags.split(' ').chain(["--tls-dir=certs/node-1", "--tls-clients=true"]).map(Into::into).collect();
    cluster.spawn(0);
    let mut roots = RootCertStore::empty();
    let authority = CertificateDer::from_pem_file(cluster.home.path().join("certs/ca.crt"));
    roots.add(authority.expect("it was made")).expect("it is valid");
    #[allow(deprecated, reason = "the nodes have no other")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = Arc::new(builder.expect("it has TLS 1.3").with_root_certificates(roots).with_no_client_auth());
    let ask_securely = |address, request: &str| {
        let socket = TcpStream::connect(address).ok()?;
        socket.set_read_timeout(Some(WITHIN)).ok()?;
        let mut stream = StreamOwned::new(ClientConnection::new(Arc::clone(&config), node.ip().into()).ok()?, socket);
        stream.write_all(request.as_bytes()).ok()?;
        stream.flush().and_then(|()| stream.sock.shutdown(std::net::Shutdown::Write)).ok()?;
        std::io::read_to_string(stream).ok()
    };
    // More replies than a socket's buffer holds.
    let value = "x".repeat(10_000);
    let request = format!("SET k {value}\n{}QUIT\n", "GET k\n".repeat(800));
    let replies = Some(format!("+OK\r\n{}+OK\r\n", format!("$10000\r\n{value}\r\n").repeat(800)));
    eventually("it serves", || ask_securely(node, "SET k 1\n").is_some_and(|said| said == "+OK\r\n"));
    for address in [node, ports[1]] {
        assert!(ask_securely(address, &request) == replies, "{address}");
        assert!(!ask_at(address, "PING\r\n").contains("PONG"));
    }
}

#[test]
fn while_leaders_change_on_request_clients_are_only_redirected_and_read_their_writes() {
    let mut cluster = Cluster::new();
    // A busy host must not cause an election.
    cluster.flags.fill(vec!["--election-timeout-min-ms=1500".into(), "--election-timeout-max-ms=2000".into()]);
    cluster.start_all();
    let requests: String = (0..20).map(|key| format!("INCR {key}\nGET {key}\nGETRANGE {key} 0 -1\n")).collect();
    let addresses = cluster.addresses.clone();
    std::thread::scope(|scope| {
        let ending = scope.spawn(|| cluster.end(0));
        for address in addresses.iter().cycle().take_while(|_| !ending.is_finished()) {
            let said = ask_at(address, &requests.repeat(2));
            assert!(!said.contains("-CLUSTERDOWN") && !said.contains("-TRYAGAIN"), "{address}: {said}");
            let replies: Vec<_> = said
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
fn a_lone_core_is_the_only_master() {
    let single = Single::start(&["--core-port", &free_ports(1)[0].port().to_string()]);
    let nodes = single.try_ask("CLUSTER NODES\n");
    assert!(nodes.matches("master").count() == 1 && nodes.contains("myself,slave"), "{nodes}");
}

#[test]
fn a_starting_node_reports_why_it_is_unavailable_and_keeps_its_clients() {
    let mut cluster = Cluster::new();
    make_certificates(&cluster);
    cluster.flags = (1..=3).map(|node| vec![format!("--tls-dir=certs/node-{node}")]).collect();
    let last = cluster.addresses[2];
    cluster.spawn(2);
    eventually("it waits for the others", || {
        ask_at(last, "SET k 1\n").starts_with("-CLUSTERDOWN bootstrapping the cluster")
    });
    let early = TcpStream::connect(last).expect("it listens");
    // The node rereads this file just before it reads its logs, so replacing the file with a pipe blocks the node at
    // that point.
    let path = cluster.home.path().join("certs/node-3/ca.crt");
    let (authority, aside) = (std::fs::read(&path).expect("it was made"), path.with_extension("aside"));
    std::fs::rename(&path, &aside).expect("moved");
    rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).expect("a pipe");
    let mut pipe = std::fs::File::options().read(true).write(true).open(&path).expect("a pipe");
    (0..2).for_each(|place| cluster.spawn(place));
    eventually("it loads", || codes(&ask_at(last, "AUTH any\nPING\nFLUSHALL\n")) == "+OK -LOADING -LOADING");
    std::fs::rename(&aside, &path).expect("moved back");
    pipe.write_all(&authority).expect("taken");
    drop(pipe);
    cluster.wait_until_served();
    assert_eq!(ask(early, b"PING\n"), "+PONG\r\n");
}
