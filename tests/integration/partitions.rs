//! `raftyard partitions`, against the admin handler of a cluster with one node.

use crate::program::{capture, raftyard};
use crate::scratch_dir;
use raftyard::cluster::admin::{Admin, HttpRequest};
use raftyard::cluster::{Cluster, ClusterConfig, NodeSpec, testing::MemoryStore};
use raftyard::{NodeId, testing::TestCluster};
use raftyard_testkit::wait_until;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::{fs, thread};

const TOKEN: &str = "0123456789abcdef0123";

/// Serves one request. The handler is mounted at `/raft`.
fn serve(mut socket: &TcpStream, admin: &Admin, cluster: &Cluster) -> io::Result<()> {
    let mut reader = BufReader::new(socket);
    let head: Vec<String> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    let mut body = vec![0; header("content-length: ").parse().unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let path = header("POST /raft").split(' ').next().filter(|path| !path.is_empty()).unwrap_or("/elsewhere");
    let request = HttpRequest::new("POST", path, &body).with_authorization(header("authorization: "));
    let response = admin.respond(cluster, request).wait();
    let (status, kind, body) = (response.status, response.content_type, response.body);
    write!(socket, "HTTP/1.1 {status} Done\r\ncontent-type: {kind}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[test]
fn the_command_line_prints_replies_and_maps_them_to_exit_codes() {
    let config = ClusterConfig::new([NodeSpec::new(NodeId(1), ([127, 0, 0, 1], 7000).into())]);
    let network = TestCluster::new(1);
    let cluster = Cluster::open(network.builder(NodeId(1)), config, MemoryStore::default()).unwrap();
    wait_until("the cluster settles", || {
        cluster.status().wait().is_ok_and(|status| status.is_settled && status.identity.is_some())
    });
    let (listener, admin) = (TcpListener::bind("127.0.0.1:0").unwrap(), Admin::with_token(TOKEN).unwrap());
    let (address, dir) = (listener.local_addr().unwrap(), scratch_dir());
    fs::write(dir.path().join("token"), format!("\u{feff}{TOKEN}\r\n")).unwrap();
    let run = |line: &str, code: i32, text: &str| {
        thread::scope(|scope| {
            // A request without the token identifies the handler first.
            let sockets = listener.incoming().take(if line.contains("--token-file") { 2 } else { 1 });
            scope.spawn(|| sockets.for_each(|socket| serve(&socket.unwrap(), &admin, &cluster).unwrap()));
            let (actual, stdout, stderr) = capture(&mut raftyard(&dir, &format!("partitions http://{address}{line}")));
            assert_eq!(actual, Some(code), "{line}: {stdout}{stderr}");
            assert!(if code == 0 { &stdout } else { &stderr }.contains(text), "{line}: {stdout}{stderr}");
        });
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
