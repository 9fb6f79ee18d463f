//! Nodes that have no id in their settings. They need sockets and directories.

use crate::{config, settled};
use raftyard_cluster::admin::{Admin, HttpRequest};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, NodeSpec, PendingCluster};
use raftyard_node::settings::{NodeConfig, NodeTls};
use raftyard_node::{Node, NodeId};
use raftyard_testkit::{eventually, free_addresses, wait_until};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use std::net::SocketAddr;
use std::thread::{self, JoinHandle};
use tempfile::TempDir;

const TOKEN: &str = "0123456789abcdef";

struct Hosts {
    root: TempDir,
    addresses: Vec<SocketAddr>,
    stores: Vec<MemoryStore>,
    /// The authority, the certificate and the key of all hosts.
    certificates: Option<[String; 3]>,
}

/// A node that runs or waits for its id.
struct Pod {
    handle: Cluster,
    opening: JoinHandle<Cluster>,
}

impl Hosts {
    fn new(count: usize) -> Hosts {
        let stores = (0..count).map(|_| MemoryStore::default()).collect();
        Hosts { root: tempfile::tempdir().unwrap(), addresses: free_addresses(count), stores, certificates: None }
    }

    /// The id 0 stands for none.
    fn start(&self, host: usize, id: u64) -> Pod {
        let builder = Node::builder(NodeId(id), self.root.path().join(host.to_string())).listen(self.addresses[host]);
        let mut builder = builder.pin(false).segment_bytes(1 << 20).entry_bytes_max(64 << 10);
        if let Some([authority, certificate, key]) = &self.certificates {
            builder = builder.tls(NodeTls::new(authority.as_bytes(), certificate.as_bytes(), key.as_bytes()).unwrap());
        }

        let mut config = config(0, "");
        config.join = self.addresses[..2].to_vec();
        config.replicas = 1;

        let pending = PendingCluster::open(builder, config, self.stores[host].clone()).unwrap();
        Pod { handle: pending.handle(), opening: thread::spawn(|| pending.wait().unwrap()) }
    }

    fn empty(&mut self, host: usize) {
        std::fs::remove_dir_all(self.root.path().join(host.to_string())).unwrap();
        self.stores[host] = MemoryStore::default();
    }

    fn spec(&self, host: usize) -> NodeSpec {
        NodeSpec::new(NodeId(host as u64 + 1), self.addresses[host])
    }

    /// Creates a cluster of the first two hosts, which start with these ids.
    fn create(&self, ids: [u64; 2]) -> [Cluster; 2] {
        let pods = [0, 1].map(|host| self.start(host, ids[host]));
        pods[1].handle.create([self.spec(0), self.spec(1)]).wait().unwrap();

        let nodes = pods.map(Pod::ready);
        settled(&nodes[0], "a cluster", |status| status.identity.is_some());
        nodes
    }
}

impl Pod {
    fn probe(&self, path: &str) -> String {
        Admin::read_only().respond(&self.handle, HttpRequest::new("GET", path, b"")).wait().body
    }

    fn ready(self) -> Cluster {
        wait_until("readiness", || self.probe("/readyz") == "ok\n");
        self.opening.join().unwrap()
    }

    #[track_caller]
    fn expect_unready(&self, reason: &str) {
        wait_until(reason, || self.probe("/readyz").contains(reason));
        assert_eq!(self.probe("/livez"), "ok\n");
    }
}

fn run(node: &Cluster, command: &str) -> String {
    let authorization = format!("Bearer {TOKEN}");
    let request = HttpRequest::new("POST", "/command", command.as_bytes()).with_authorization(&authorization);
    Admin::with_token(TOKEN).unwrap().respond(node, request).wait().body
}

fn certificates_for_any_node() -> [String; 3] {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();

    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new([NodeTls::name(NodeConfig::default().cluster, None)]).unwrap();
    [authority.pem(), params.signed_by(&key, &authority).unwrap().pem(), key.serialize_pem()]
}

#[test]
fn a_host_returns_under_a_new_id_after_its_removal() {
    let mut hosts = Hosts::new(3);
    let nodes = hosts.create([0, 0]);
    let add = format!("add {}", hosts.addresses[2]);

    let pod = hosts.start(2, 0);
    pod.expect_unready("has no id");
    assert!(run(&nodes[0], &add).contains("has the id 3"));
    let third = pod.ready();
    assert!(run(&nodes[1], &add).contains("has the id 3"), "a repeated command changes nothing");

    nodes[0].remove_node(NodeId(3)).wait().unwrap();
    settled(&nodes[0], "the removal", |status| status.nodes.len() == 2);
    third.shutdown().unwrap();

    let pod = hosts.start(2, 0);
    pod.expect_unready("delete its store and its log directory");
    assert!(run(&nodes[0], &add).contains("has the data of the removed node 3"));
    pod.opening.join().unwrap().shutdown().unwrap();

    hosts.empty(2);
    let pod = hosts.start(2, 0);
    assert!(run(&nodes[0], &add).contains("has the id 4"));
    assert_eq!(pod.ready().node().id(), NodeId(4));
}

#[test]
fn a_node_keeps_the_id_that_its_settings_once_had() {
    let hosts = Hosts::new(2);
    let [first, second] = hosts.create([1, 2]);
    first.propose_exactly_once("key", "value").wait().unwrap();

    second.shutdown().unwrap();
    let second = hosts.start(1, 0).ready();
    assert_eq!(second.node().id(), NodeId(2));
    assert_eq!(second.read("key", "").wait().unwrap(), "value");
}

#[test]
fn a_member_that_has_lost_its_volume_never_gets_its_old_id() {
    let mut hosts = Hosts::new(3);
    let nodes = hosts.create([0, 0]);
    let address = hosts.addresses[2];

    // The node must get no replica, because each partition has only one.
    nodes[0].pause_balancing(true).wait().unwrap();
    let pod = hosts.start(2, 0);
    // A call with an id does not wait long for the node, which need not run yet.
    wait_until("the offer", || {
        nodes[0].add_node(hosts.spec(2)).wait().unwrap();
        pod.opening.is_finished()
    });
    pod.ready().shutdown().unwrap();

    hosts.empty(2);
    let pod = hosts.start(2, 0);
    wait_until("the diagnosis", || run(&nodes[0], "status").contains("an empty node without an id"));

    let error = pod.handle.create([0, 1, 2].map(|host| hosts.spec(host))).wait().unwrap_err();
    assert!(error.to_string().contains("already has an id"), "{error}");

    let error = pod.handle.create([hosts.spec(2)]).wait().unwrap_err();
    assert!(error.to_string().contains("in its setting join"), "{error}");
    pod.expect_unready("has no id");

    let reply = run(&nodes[0], &format!("add {address}"));
    assert!(reply.contains("has the id 4") && reply.contains("now run: remove 3"), "{reply}");
    assert_eq!(pod.ready().node().id(), NodeId(4));
}

#[test]
fn concurrent_additions_choose_different_ids_over_tls() {
    let hosts = Hosts { certificates: Some(certificates_for_any_node()), ..Hosts::new(4) };
    let nodes = hosts.create([0, 0]);
    let pods = [2, 3].map(|host| hosts.start(host, 0));

    let additions = [0, 1].map(|index| nodes[index].add_node_at(hosts.addresses[2 + index].into(), ""));
    let additions = additions.map(|addition| thread::spawn(|| addition.wait().unwrap()));
    let mut ids = additions.map(|addition| addition.join().unwrap());

    assert_eq!(pods.map(|pod| pod.ready().node().id()), ids);
    ids.sort_unstable();
    assert_eq!(ids, [NodeId(3), NodeId(4)]);
    eventually("four members", || nodes[0].status().wait().ok().filter(|status| status.nodes.len() == 4));
}
