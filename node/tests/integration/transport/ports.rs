//! All cores of a node share its port, except with peers of the previous release.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::support::echo::{echo_cluster, group_on, propose};
use raftyard::cores::CoreId;
use raftyard::{GroupId, NodeId};
use raftyard_runtime::wire::{
    Frame, FrameKind, Hello, Introduction, WIRE_VERSION, WIRE_VERSION_MIN, Welcome, finish_frame, start_frame,
};
use raftyard_storage::incarnations::BootIds;
use raftyard_storage::wal::StoreId;
use raftyard_testkit::cluster::Cluster;
use raftyard_testkit::{TIMEOUT, free_port_ranges, wait_until};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

const GROUPS: u64 = 24;

/// Returns two stopped nodes on neighbouring ports, with three and with two cores.
pub(super) fn neighbours() -> Cluster {
    let first = free_port_ranges(1, 2)[0];
    let addresses = [(NodeId(1), first), (NodeId(2), next_port(first))];

    echo_cluster(2).with_config(|config| {
        config.peers = addresses.into();
        config.listen = config.peers[&config.node];
        config.cores = if config.node == NodeId(1) { 3 } else { 2 };
    })
}

/// A group of two nodes commits only if the cores that host it are connected in both directions.
pub(super) fn commit_on_all_cores(cluster: &Cluster) {
    cluster.create_groups(&Vec::from_iter((1..=GROUPS).map(|group| group_on(group, 2))));

    for group in 1..=GROUPS {
        assert!(propose(cluster, group, b"command").ends_with(b"command"));
    }
    let cores: BTreeSet<CoreId> = (1..=GROUPS).map(|group| cluster.node(1).core_of(GroupId(group))).collect();
    assert_eq!(cores.len(), 3);
}

fn next_port(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port() + 1)
}

#[test]
fn nodes_with_several_cores_can_listen_on_neighbouring_ports() {
    commit_on_all_cores(&neighbours().started());
}

#[test]
fn each_core_has_a_port_only_while_a_peer_runs_the_previous_release() {
    let mut cluster = echo_cluster(2).with_config(|config| config.cores = 2);
    let own_port = next_port(cluster.config(1).listen);
    let mut peer = Peer::new(cluster.config(2).listen);
    cluster.start(1);
    assert!(TcpStream::connect(own_port).is_err());

    wait_until("the second core is dialled on its port", || peer.serve(WIRE_VERSION_MIN) == Some((1, CoreId(1))));
    wait_until("the second port is open", || {
        peer.serve(WIRE_VERSION_MIN);
        TcpStream::connect(own_port).is_ok()
    });

    peer.connections.clear();
    wait_until("the second core is dialled on the first port", || peer.serve(WIRE_VERSION) == Some((0, CoreId(1))));
    wait_until("the second port is closed", || {
        peer.serve(WIRE_VERSION);
        TcpStream::connect(own_port).is_err()
    });
}

/// Node 2 with two cores. It only responds to handshakes.
struct Peer {
    ports: [TcpListener; 2],
    connections: Vec<TcpStream>,
}

impl Peer {
    fn new(address: SocketAddr) -> Peer {
        let ports = [address, next_port(address)].map(|address| TcpListener::bind(address).unwrap());
        ports.iter().for_each(|port| port.set_nonblocking(true).unwrap());

        Peer { ports, connections: Vec::new() }
    }

    /// Welcomes the next connection, if there is one. Returns the index of its port, and the core that was dialled.
    fn serve(&mut self, version: u8) -> Option<(usize, CoreId)> {
        let accept = |(index, port): (usize, &TcpListener)| Some((index, port.accept().ok()?.0));
        let (port, mut connection) = self.ports.iter().enumerate().find_map(accept)?;
        if port > 0 && version == WIRE_VERSION {
            return None;
        }

        let mut bytes = [0; 512];
        connection.set_read_timeout(Some(TIMEOUT)).unwrap();
        let length = connection.read(&mut bytes).ok()?;
        let (frame, _) = Frame::parse(&bytes[..length], length).unwrap()?;
        let core = Hello::read(frame.body).unwrap().to_core;

        connection.write_all(&welcome(core, version)).ok()?;
        self.connections.push(connection);
        Some((port, core))
    }
}

fn welcome(core: CoreId, version: u8) -> Vec<u8> {
    let mut body = Vec::new();
    Welcome { node: NodeId(2), core, cores: 2, store: StoreId(5), boot: version.into() }.write(&mut body);
    let introduction = Introduction { speaks: version, ..Introduction::new(0, BootIds::UNKNOWN, Default::default()) };

    let mut frame = Vec::new();
    let start = start_frame(&mut frame);
    frame.extend(introduction.encode());
    finish_frame(&mut frame, start, FrameKind::Welcome, &body);
    frame
}
