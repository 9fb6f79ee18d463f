//! A core with its real driver: how it stops, both on request and after a failure.

use asyncband::oneshot;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::driver::{CoreLost, CoreRunning, CoreStart, Resolver, cores, opened, start};
use raftyard_runtime::group::{Commands, Responses, StateMachine};
use raftyard_runtime::mailbox::SendError;
use raftyard_runtime::request::{Request, Unavailable};
use raftyard_storage::device::IoDriver;
use raftyard_storage::io::WalId;
use raftyard_storage::wal::WalConfig;
use std::collections::BTreeMap;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

struct NoOpMachine;

impl StateMachine for NoOpMachine {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
}

/// A resolver that panics, to simulate a bug on the core's thread.
struct PanickingResolver;

impl Resolver for PanickingResolver {
    fn address(&self, _: NodeId, _: CoreId) -> Option<SocketAddr> {
        panic!("injected panic");
    }
}

fn run(dir: &Path, peers: Vec<NodeId>, resolver: Arc<dyn Resolver>) -> CoreRunning {
    let start_core = CoreStart {
        config: CoreConfig { peers, mailbox_max: 16, mailbox_bytes_max: 1 << 20, ..CoreConfig::default() },
        wal: WalConfig::new(WalId(0)).with_segment_bytes(256 << 10),
        volume: None,
        data_dir: dir.to_owned(),
        listen: (Ipv4Addr::LOCALHOST, 0).into(),
        resolver,
        pin: None,
        machines: Arc::new(|_: GroupId| NoOpMachine),
        connect_timeout: Duration::from_secs(1),
        seed: 1,
        trace: None,
        engine_open_timeout: None,
        busy_poll: Duration::ZERO,
        external_listener: false,
        io_driver: IoDriver::Auto,
        #[cfg(feature = "tls")]
        tls: None,
    };
    let mut starting = vec![start(start_core).expect("a thread")];
    opened(&mut starting).expect("the log opens");
    let all = cores(&starting);
    starting.remove(0).serve(false, &all).expect("the core serves")
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem")
}

fn status() -> Request {
    Request::Status { group: GroupId(1), reply: oneshot::channel().0 }
}

#[test]
fn a_panicking_core_reports_the_panic_and_closes_its_mailbox() {
    let dir = temp_dir();
    let core = run(dir.path(), vec![NodeId(2)], Arc::new(PanickingResolver));
    let mailbox = Arc::clone(&core.mailbox);
    assert!(matches!(core.join(), Err(CoreLost::Panicked { core: CoreId(0) })));
    assert!(matches!(mailbox.send(status()), Err(SendError::Closed(_))), "a lost core must reject requests");
}

/// A peer's address may not be known yet. Dialling then fails in the same turn that requested it, which must not stop
/// the core.
#[test]
fn a_core_keeps_dialling_a_peer_whose_address_is_not_known_yet() {
    struct LateResolver(Mutex<mpsc::Sender<()>>, SocketAddr, AtomicU32);
    impl Resolver for LateResolver {
        fn address(&self, _: NodeId, _: CoreId) -> Option<SocketAddr> {
            let _ = self.0.lock().expect("no panic").send(());
            (self.2.fetch_add(1, Ordering::Relaxed) >= 2).then_some(self.1)
        }
    }
    let dir = temp_dir();
    let peer = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let (on_lookup, lookups) = mpsc::channel();
    let resolver = LateResolver(Mutex::new(on_lookup), peer.local_addr().expect("bound"), AtomicU32::new(0));
    let core = run(dir.path(), vec![NodeId(2)], Arc::new(resolver));
    for _ in 0..3 {
        lookups.recv_timeout(Duration::from_secs(60)).expect("the core retries the lookup");
    }
    peer.accept().expect("the core dials as soon as the peer is known");
    core.shut_down();
    core.join().expect("the core stops cleanly");
}

#[test]
fn a_core_stops_despite_open_connections_and_an_unresponsive_peer() {
    let dir = temp_dir();
    // This peer accepts connections through its backlog, but never sends anything.
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let peers = BTreeMap::from([(NodeId(2), silent.local_addr().expect("bound"))]);
    let core = run(dir.path(), vec![NodeId(2)], Arc::new(peers));
    let (dialled, _) = silent.accept().expect("the core dials");
    let inbound = std::net::TcpStream::connect(core.address).expect("the core accepts");
    core.shut_down();
    core.join().expect("the core stops cleanly");
    drop((dialled, inbound));
}

#[test]
fn a_stopped_core_frees_its_port() {
    let dir = temp_dir();
    let core = run(dir.path(), Vec::new(), Arc::new(BTreeMap::new()));
    let address = core.address;
    core.shut_down();
    core.join().expect("the core stops cleanly");
    TcpListener::bind(address).expect("the port is free again");
}

/// Connections open and close faster than the core polls. Each closed connection frees its row for a new connection,
/// and the core must not confuse the two.
#[test]
fn a_core_survives_a_flood_of_short_connections() {
    let dir = temp_dir();
    let core = run(dir.path(), Vec::new(), Arc::new(BTreeMap::<NodeId, SocketAddr>::new()));
    let address = core.address;
    let clients: Vec<_> = (0..4)
        .map(|client| {
            std::thread::spawn(move || {
                for round in 0..250 {
                    let Ok(mut stream) = std::net::TcpStream::connect(address) else { continue };
                    if (round + client) % 2 == 0 {
                        drop(stream.write_all(b"GET / HTTP/1.1"));
                    }
                }
            })
        })
        .collect();
    for client in clients {
        client.join().expect("a client does not panic");
    }
    let (reply, response) = oneshot::channel();
    core.mailbox.send(Request::Status { group: GroupId(1), reply }).expect("the core is running");
    let status = futures_lite::future::block_on(response.into_future()).expect("the core replies");
    assert_eq!(status, Err(Unavailable::NoSuchGroup));
    core.shut_down();
    core.join().expect("the core stops cleanly");
}
