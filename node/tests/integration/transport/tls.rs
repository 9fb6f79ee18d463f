//! TLS between nodes: which peers are accepted, and how much a rejected caller can see.
#![allow(deprecated, reason = "the only provider in this build is the one that the node uses")]

use super::ports::{commit_on_all_cores, neighbours};
use crate::support::echo::{echo_cluster, group_on, propose};
use raftyard::cores::CoreId;
use raftyard::errors::Cause;
use raftyard::settings::{NodeTls, TlsMode};
use raftyard::{Node, NodeId};
use raftyard_runtime::wire::{
    FrameKind, HEADER_BYTES, Hello, Introduction, Purpose, finish_frame, format_descriptor, start_frame,
};
use raftyard_storage::incarnations::BootIds;
use raftyard_storage::wal::StoreId;
use raftyard_testkit::TIMEOUT;
use raftyard_testkit::cluster::Cluster;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::server::Acceptor;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, StreamOwned};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};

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
        NodeTls::new(&authority, &certificate, &key).expect("the key and the certificates match")
    }
}

/// Returns two stopped nodes. Their group commits only if the nodes can connect to each other.
fn two_nodes() -> Cluster {
    echo_cluster(2).with_config(|config| (config.segment_bytes, config.entry_bytes_max) = (16 << 20, 8 << 20))
}

fn start(cluster: &mut Cluster, node: u64, tls: Option<NodeTls>) {
    cluster.options_mut(node).tls = tls;
    cluster.start(node);
    // Ignore the error, because the group already exists after a restart.
    let _ = cluster.node(node).create_group(group_on(1, 2)).wait();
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
    frame.extend(Introduction::new(0, BootIds::UNKNOWN, Default::default()).encode());
    finish_frame(&mut frame, start, FrameKind::Hello, &body);
    frame
}

fn read_kind(stream: &mut impl Read) -> io::Result<u8> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).map(|()| header[5])
}

fn connect(node: &Node) -> TcpStream {
    let socket = TcpStream::connect(node.address()).expect("the server is listening");
    socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is valid");
    socket
}

/// Accepts a connection as node 2. Returns the offered ALPN protocols and the kind of the first frame.
fn accept_as(listener: &TcpListener, (certificate, key): Identity) -> (Vec<Vec<u8>>, Option<u8>) {
    let (mut socket, mut acceptor) = (listener.accept().expect("node 1 dials").0, Acceptor::default());
    let accepted = loop {
        assert!(acceptor.read_tls(&mut socket).expect("the peer sends data") > 0);
        if let Some(accepted) = acceptor.accept().expect("the peer uses TLS") {
            break accepted;
        }
    };
    let protocols = accepted.client_hello().alpn().expect("offered").map(<[u8]>::to_vec).collect();
    let config = ServerConfig::builder().with_no_client_auth().with_single_cert(vec![certificate.into()], key.into());
    let connection = accepted.into_connection(config.expect("the key matches").into()).expect("TLS 1.3");
    (protocols, read_kind(&mut StreamOwned::new(connection, socket)).ok())
}

/// Dials as node 2. Returns whether the node presented its certificate, and the kind of its response frame.
fn dial_as(node: &Node, trusted: &Authority, protocols: &[Vec<u8>], identity: Option<Identity>) -> (bool, Option<u8>) {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.0.der().clone()).expect("an authority");
    let builder = ClientConfig::builder().with_root_certificates(roots);
    let mut config = match identity {
        Some((certificate, key)) => {
            builder.with_client_auth_cert(vec![certificate.into()], key.into()).expect("the key matches")
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = protocols.to_vec();
    let name = NodeTls::name(1, Some(node.id())).try_into().expect("a name");
    let mut stream = StreamOwned::new(ClientConnection::new(config.into(), name).expect("a client"), connect(node));
    let result = stream.write_all(&hello()).and_then(|()| read_kind(&mut stream));
    (stream.conn.peer_certificates().is_some(), result.ok())
}

#[test]
fn all_cores_are_reachable_through_one_port() {
    let mut cluster = neighbours();
    let authority = Authority::new();

    for node in [1, 2] {
        cluster.options_mut(node).tls = Some(authority.tls(node));
    }
    commit_on_all_cores(&cluster.started());
}

#[test]
fn both_sides_require_the_certificate_of_the_expected_node() {
    let (mut cluster, ours) = (two_nodes(), Authority::new());
    let listener = TcpListener::bind(cluster.config(2).listen).expect("the port is free");
    start(&mut cluster, 1, Some(ours.tls(1)));
    let node = cluster.node(1);
    let wrong = || [ours.sign(1, 3), ours.sign(2, 2), Authority::new().sign(1, 2)];

    assert_eq!(wrong().map(|identity| accept_as(&listener, identity).1), [None; 3]);
    let (protocols, first) = accept_as(&listener, ours.sign(1, 2));
    assert_eq!(first, Some(FrameKind::Hello as u8));

    assert_eq!(dial_as(node, &ours, &[], None), (false, None), "a scanner sees no certificate");
    for identity in wrong().map(Some).into_iter().chain([None]) {
        assert_eq!(dial_as(node, &ours, &protocols, identity), (true, None));
    }
    let mut plain = connect(node);
    plain.write_all(&hello()).expect("the socket is connected");
    read_kind(&mut plain).expect_err("an alert is shorter than a frame");

    let _idle: Vec<_> = (0..200).map(|_| connect(node)).collect();
    assert_eq!(dial_as(node, &ours, &protocols, Some(ours.sign(1, 2))), (true, Some(FrameKind::Welcome as u8)));
}

#[test]
fn tls_can_be_enabled_in_a_rolling_restart() {
    let (mut cluster, ours) = (two_nodes(), Authority::new());
    start(&mut cluster, 1, None);
    start(&mut cluster, 2, None);
    for mode in [TlsMode::Allow, TlsMode::Prefer, TlsMode::Require] {
        for node in [1, 2] {
            cluster.stop(node);
            start(&mut cluster, node, Some(ours.tls(node).with_mode(mode)));
            propose(&cluster, 1, b"small");
        }
    }
    // Send more than fits into the socket buffer.
    propose(&cluster, 1, &vec![7; 6 << 20]);
    propose(&cluster, 1, b"small");
}

#[test]
fn certificates_can_be_rotated_at_run_time_but_must_match_the_node() {
    let (mut cluster, old, new) = (two_nodes(), Authority::new(), Authority::new());
    cluster.options_mut(1).tls = Some(old.tls(2));
    let rejected = cluster.open(1).expect_err("the certificate is for another node");
    assert_eq!(rejected.root_cause(), Cause::Certificate);
    let rejected = rejected.to_string();
    assert!(rejected.contains("node-1.cluster-1.raftyard") && !rejected.contains("listen"), "{rejected}");
    let tls = old.tls(1);
    start(&mut cluster, 1, Some(tls.clone()));
    let replace = |[authority, certificate, key]: [Vec<u8>; 3]| tls.replace(&authority, &certificate, &key);
    replace(new.pems(1)).expect("the certificate is for this node");
    replace(new.pems(2)).expect_err("the certificate is for another node");
    for file in 0..3 {
        let mut mixed = new.pems(1);
        mixed[file] = old.pems(1)[file].clone();
        replace(mixed).expect_err("the key and the certificates do not match");
    }
    start(&mut cluster, 2, Some(new.tls(2)));
    propose(&cluster, 1, b"under the new authority");
}

#[test]
fn certificate_must_allow_both_client_and_server_authentication() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let (ours, key) = (Authority::new(), KeyPair::generate().expect("a key"));
    let accepted = [vec![ClientAuth], vec![ServerAuth], vec![ClientAuth, ServerAuth]].map(|usages| {
        let mut params = CertificateParams::new([NodeTls::name(1, None)]).expect("a name");
        params.extended_key_usages = usages;
        let certificate = params.signed_by(&key, &ours.0).expect("signed").pem();
        NodeTls::new(ours.0.pem().as_bytes(), certificate.as_bytes(), key.serialize_pem().as_bytes()).is_ok()
    });
    assert_eq!(accepted, [false, false, true]);
}
