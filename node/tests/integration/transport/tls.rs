//! TLS between nodes: which peers are accepted, and how much a rejected caller can see.
#![allow(deprecated, reason = "the only provider in this build is the one that the node uses")]

use crate::{config, echo, free_addresses, group_config, propose, temp_dir};
use raftyard::{CoreId, Node, NodeConfig, NodeId, NodeOptions, NodeTls, TlsMode};
use raftyard_runtime::wire::{FrameKind, HEADER_BYTES, Hello, Purpose, finish_frame, format_descriptor, start_frame};
use raftyard_storage::wal::StoreId;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::server::Acceptor;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, StreamOwned};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);

struct Authority(CertifiedIssuer<'static, KeyPair>);

type Identity = (rcgen::Certificate, KeyPair);

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("signed"))
    }

    fn sign(&self, cluster: u64, node: u64) -> Identity {
        let params = CertificateParams::new([NodeTls::name(cluster, Some(NodeId(node)))]).expect("a name");
        let key = KeyPair::generate().expect("a key");
        (params.signed_by(&key, &self.0).expect("signed"), key)
    }

    fn pems(&self, node: u64) -> [Vec<u8>; 3] {
        let (certificate, key) = self.sign(1, node);
        [self.0.pem(), certificate.pem(), key.serialize_pem()].map(String::into_bytes)
    }

    fn tls(&self, node: u64) -> NodeTls {
        let [authority, certificate, key] = self.pems(node);
        NodeTls::new(&authority, &certificate, &key).expect("they belong together")
    }
}

/// Addresses and directories for two nodes. Their group commits only if the nodes can connect to each other.
struct Pair {
    addresses: BTreeMap<NodeId, SocketAddr>,
    dir: TempDir,
}

impl Pair {
    fn new() -> Pair {
        Pair { addresses: free_addresses(2), dir: temp_dir() }
    }

    fn open(&self, node: u64, tls: Option<NodeTls>) -> Result<Node, raftyard::OpenError> {
        let mut options = NodeOptions::default();
        options.tls = tls;
        let config = config(NodeId(node), &self.addresses, &self.dir);
        let config = NodeConfig { segment_bytes: 16 << 20, entry_bytes_max: 8 << 20, ..config };
        let node = Node::open_with_options(config, options, echo)?;
        // Ignore the error, because the group already exists after a restart.
        let _ = node.create_group(group_config(1, 2)).wait();
        Ok(node)
    }
}

/// Encodes the `Hello` frame from node 2 to node 1.
fn hello() -> Vec<u8> {
    let (mut frame, mut body) = (Vec::new(), Vec::new());
    let hello = Hello {
        format: format_descriptor(),
        cluster: 1,
        node: NodeId(2),
        core: CoreId(0),
        cores: 1,
        store: StoreId(5),
        boot: 1,
        to_node: NodeId(1),
        to_core: CoreId(0),
        entry_bytes_max: 1,
        frame_bytes_max: 1,
        promise_nanos: 0,
        purpose: Purpose::Messages,
    };
    hello.write(&mut body);
    let start = start_frame(&mut frame);
    finish_frame(&mut frame, start, FrameKind::Hello, &body);
    frame
}

fn read_kind(stream: &mut impl Read) -> io::Result<u8> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).map(|()| header[5])
}

fn connect(node: &Node) -> TcpStream {
    let socket = TcpStream::connect(node.address()).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a time-out");
    socket
}

/// Accepts a connection as node 2. Returns the offered ALPN protocols and the kind of the first frame.
fn answer_as(listener: &TcpListener, (certificate, key): Identity) -> (Vec<Vec<u8>>, Option<u8>) {
    let (mut socket, mut acceptor) = (listener.accept().expect("node 1 dials").0, Acceptor::default());
    let accepted = loop {
        assert!(acceptor.read_tls(&mut socket).expect("it sends") > 0);
        if let Some(accepted) = acceptor.accept().expect("it speaks TLS") {
            break accepted;
        }
    };
    let protocols = accepted.client_hello().alpn().expect("offered").map(<[u8]>::to_vec).collect();
    let config = ServerConfig::builder().with_no_client_auth().with_single_cert(vec![certificate.into()], key.into());
    let connection = accepted.into_connection(config.expect("its own key").into()).expect("TLS 1.3");
    (protocols, read_kind(&mut StreamOwned::new(connection, socket)).ok())
}

/// Dials as node 2. Returns whether the node presented its certificate, and the kind of its response frame.
fn dial_as(node: &Node, trusted: &Authority, protocols: &[Vec<u8>], identity: Option<Identity>) -> (bool, Option<u8>) {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.0.der().clone()).expect("an authority");
    let builder = ClientConfig::builder().with_root_certificates(roots);
    let mut config = match identity {
        Some((certificate, key)) => {
            builder.with_client_auth_cert(vec![certificate.into()], key.into()).expect("its key")
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = protocols.to_vec();
    let name = NodeTls::name(1, Some(node.id())).try_into().expect("a name");
    let mut stream = StreamOwned::new(ClientConnection::new(config.into(), name).expect("a client"), connect(node));
    let answer = stream.write_all(&hello()).and_then(|()| read_kind(&mut stream));
    (stream.conn.peer_certificates().is_some(), answer.ok())
}

#[test]
fn both_sides_require_the_certificate_of_the_expected_node() {
    let (pair, ours) = (Pair::new(), Authority::new());
    let listener = TcpListener::bind(pair.addresses[&NodeId(2)]).expect("it is free");
    let node = pair.open(1, Some(ours.tls(1))).expect("it starts");
    let wrong = || [ours.sign(1, 3), ours.sign(2, 2), Authority::new().sign(1, 2)];

    assert_eq!(wrong().map(|identity| answer_as(&listener, identity).1), [None; 3]);
    let (protocols, first) = answer_as(&listener, ours.sign(1, 2));
    assert_eq!(first, Some(FrameKind::Hello as u8));

    assert_eq!(dial_as(&node, &ours, &[], None), (false, None), "a scanner sees no certificate");
    for identity in wrong().map(Some).into_iter().chain([None]) {
        assert_eq!(dial_as(&node, &ours, &protocols, identity), (true, None));
    }
    let mut plain = connect(&node);
    plain.write_all(&hello()).expect("it is connected");
    read_kind(&mut plain).expect_err("an alert is shorter than a frame");

    let _idle: Vec<_> = (0..200).map(|_| connect(&node)).collect();
    assert_eq!(dial_as(&node, &ours, &protocols, Some(ours.sign(1, 2))), (true, Some(FrameKind::Welcome as u8)));
}

#[test]
fn tls_can_be_enabled_in_a_rolling_restart() {
    let (pair, ours) = (Pair::new(), Authority::new());
    let mut nodes = Vec::from([1, 2].map(|node| pair.open(node, None).expect("it starts")));
    for mode in [TlsMode::Allow, TlsMode::Prefer, TlsMode::Require] {
        for node in [1, 2] {
            nodes.remove(0).shutdown().expect("no core was lost");
            nodes.push(pair.open(node, Some(ours.tls(node).with_mode(mode))).expect("it starts"));
            propose(&nodes, 1, b"small");
        }
    }
    // Send more than fits into the socket buffer.
    propose(&nodes, 1, &vec![7; 6 << 20]);
    propose(&nodes, 1, b"and on");
}

#[test]
fn certificates_can_be_rotated_at_run_time_but_must_match_the_node() {
    let (pair, old, new) = (Pair::new(), Authority::new(), Authority::new());
    let refused = pair.open(1, Some(old.tls(2))).expect_err("it is node 1").to_string();
    assert!(refused.contains("node-1.cluster-1.raftyard"), "{refused}");
    let tls = old.tls(1);
    let first = pair.open(1, Some(tls.clone())).expect("it starts");
    let replace = |[authority, certificate, key]: [Vec<u8>; 3]| tls.replace(&authority, &certificate, &key);
    replace(new.pems(1)).expect("they are for this node");
    replace(new.pems(2)).expect_err("they are for another");
    for file in 0..3 {
        let mut mixed = new.pems(1);
        mixed[file] = old.pems(1)[file].clone();
        replace(mixed).expect_err("they don't belong together");
    }
    propose(&[first, pair.open(2, Some(new.tls(2))).expect("it starts")], 1, b"under the new authority");
}

#[test]
fn certificate_must_allow_both_client_and_server_authentication() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let (ours, key) = (Authority::new(), KeyPair::generate().expect("a key"));
    let taken = [vec![ClientAuth], vec![ServerAuth], vec![ClientAuth, ServerAuth]].map(|usages| {
        let mut params = CertificateParams::new([NodeTls::name(1, None)]).expect("a name");
        params.extended_key_usages = usages;
        let certificate = params.signed_by(&key, &ours.0).expect("signed").pem();
        NodeTls::new(ours.0.pem().as_bytes(), certificate.as_bytes(), key.serialize_pem().as_bytes()).is_ok()
    });
    assert_eq!(taken, [false, false, true]);
}
