//! `raftyard partitions`, against the admin handler of a cluster with one node.

use crate::program::{capture, raftyard};
use crate::scratch_dir;
use raftyard::cluster::admin::{Admin, HttpRequest, HttpResponse};
use raftyard::cluster::{Cluster, ClusterConfig, NodeSpec, testing::MemoryStore};
use raftyard::{NodeId, testing::TestCluster};
use raftyard_testkit::wait_until;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

const TOKEN: &str = "0123456789abcdef0123";
const OTHER_TOKEN: &str = "the token of another cluster";

/// A request as the handler receives it. The handler is mounted at `/raft`.
struct Received {
    path: String,
    authorization: String,
    body: Vec<u8>,
}

/// What a command has done.
struct Outcome {
    code: Option<i32>,
    /// The standard output after a success, or else the standard error.
    text: String,
    requests: Vec<Received>,
}

impl Received {
    fn read(socket: &TcpStream) -> Received {
        let mut reader = BufReader::new(socket);
        let head = Vec::from_iter(reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)).unwrap_or_default();

        let mut body = vec![0; header("content-length: ").parse().unwrap_or(0)];
        reader.read_exact(&mut body).expect("the body is complete");

        let path = header("POST /raft").split(' ').next().filter(|path| !path.is_empty()).unwrap_or("/elsewhere");
        Received { path: path.to_owned(), authorization: header("authorization: ").to_owned(), body }
    }

    fn pass_to(&self, cluster: &Cluster, token: &str) -> HttpResponse {
        let request = HttpRequest::new("POST", &self.path, &self.body).with_authorization(&self.authorization);
        Admin::with_token(token).expect("the token is valid").respond(cluster, request).wait()
    }
}

impl Outcome {
    fn has_revealed_token(&self) -> bool {
        self.requests.iter().any(|request| request.authorization.contains(TOKEN))
    }
}

fn open_cluster() -> (TestCluster, Cluster) {
    let config = ClusterConfig::new([NodeSpec::new(NodeId(1), ([127, 0, 0, 1], 7000).into())]);
    let network = TestCluster::new(1);
    let cluster = Cluster::open(network.builder(NodeId(1)), config, MemoryStore::default()).expect("the node opens");

    wait_until("the cluster settles", || {
        cluster.status().wait().is_ok_and(|status| status.is_settled && status.identity.is_some())
    });
    (network, cluster)
}

/// Runs a command against an HTTP server with this handler. `line` starts with the path of the URL.
fn run_against(line: &str, handler: impl Fn(&Received) -> HttpResponse + Sync) -> Outcome {
    let dir = scratch_dir();
    fs::write(dir.path().join("token"), format!("\u{feff}{TOKEN}\r\n")).expect("the directory is writable");

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the socket is bound");
    let has_exited = AtomicBool::new(false);

    let serve = |mut socket: TcpStream| {
        let request = Received::read(&socket);
        let HttpResponse { status, content_type, body, .. } = handler(&request);
        let head = format!("HTTP/1.1 {status} Done\r\ncontent-type: {content_type}\r\ncontent-length: {}", body.len());
        write!(socket, "{head}\r\n\r\n{body}").expect("the command reads the response");
        request
    };

    thread::scope(|scope| {
        let sockets = listener.incoming().flatten().take_while(|_| !has_exited.load(Ordering::SeqCst));
        let server = scope.spawn(|| sockets.map(serve).collect());
        let (code, stdout, stderr) = capture(&mut raftyard(&dir, &format!("partitions http://{address}{line}")));

        has_exited.store(true, Ordering::SeqCst);
        TcpStream::connect(address).expect("the server is listening");

        let requests = server.join().expect("the server does not panic");
        Outcome { code, text: if code == Some(0) { stdout } else { stderr }, requests }
    })
}

#[test]
fn the_handler_of_another_cluster_receives_nothing_that_the_right_cluster_accepts() {
    let [(_own_network, own), (_other_network, other)] = [open_cluster(), open_cluster()];

    for command in ["status", "balancing pause"] {
        let line = format!("/raft {command} --token-file token");
        let outcome = run_against(&line, |request| request.pass_to(&other, OTHER_TOKEN));
        assert!(!outcome.has_revealed_token(), "{command}");

        for request in &outcome.requests {
            request.pass_to(&own, TOKEN);
        }
    }
    assert!(!own.status().wait().unwrap().is_balancing_paused);
}

#[test]
fn a_proof_shows_the_keys_and_authorises_only_its_own_command() {
    let (_network, cluster) = open_cluster();

    let outcome = run_against("/raft list --token-file token", |request| request.pass_to(&cluster, TOKEN));
    assert!(outcome.code == Some(0) && !outcome.text.contains("needs the token"), "{}", outcome.text);
    assert!(!outcome.has_revealed_token());

    let last = outcome.requests.into_iter().next_back().unwrap();
    assert_eq!(Received { body: b"balancing pause".to_vec(), ..last }.pass_to(&cluster, TOKEN).status, 401);
}

#[test]
fn a_handler_of_the_previous_release_receives_the_token_only_for_a_command_that_needs_it() {
    let (_network, cluster) = open_cluster();
    let previous_release = |request: &Received| {
        let mut response = request.pass_to(&cluster, TOKEN);
        response.body = response.body.replace("\"audience\"", "\"unknown\"");
        response
    };

    for (command, needs_token) in [("status", false), ("balancing pause", true)] {
        let outcome = run_against(&format!("/raft {command} --token-file token"), previous_release);
        assert_eq!((outcome.code, outcome.has_revealed_token()), (Some(0), needs_token), "{}", outcome.text);
    }
}

#[test]
fn a_server_that_is_not_an_admin_handler_receives_no_credential() {
    let (_network, cluster) = open_cluster();

    for status in [200, 400, 401, 503] {
        let outcome = run_against("/raft drain 1 --token-file token", |request| {
            let mut response = request.pass_to(&cluster, TOKEN);
            (response.status, response.body) = (status, r#"{"ok":true}"#.to_owned());
            response
        });
        assert_eq!(outcome.code, Some(1), "{status}");
        assert!(outcome.requests.iter().all(|request| request.authorization.is_empty()), "{status}");
    }
}

#[test]
fn the_command_line_prints_replies_and_maps_them_to_exit_codes() {
    let (_network, cluster) = open_cluster();
    let run = |line: &str, code: i32, text: &str| {
        let outcome = run_against(line, |request| request.pass_to(&cluster, TOKEN));
        assert!(outcome.code == Some(code) && outcome.text.contains(text), "{line}: {}", outcome.text);
    };

    run("/raft/", 0, "The cluster is healthy and settled");
    run("/raft balancing pause", 1, "--token-file");
    assert!(!cluster.status().wait().unwrap().is_balancing_paused);
    run("/raft balancing pause --token-file token", 0, "done");
    run("/raft/command status", 0, "Balancing is paused");
    run("/raft may-stop 1", 1, "majority");
    run("/raft may-stop 9 --wait", 1, "not part of the cluster");
    run("/raft drain", 2, "drain NODE");
    run("/raft replicas 1 --token-file token", 1, "needs --yes");
    run("/raft replicas 1 --token-file token --yes --json", 0, "\"ok\":true");
    run("/raft drain --json", 2, "drain NODE");
    run("/other status", 1, "check the port, the path");
}
