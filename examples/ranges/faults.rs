//! Runs the database under faults that last: stores that fail, hang, are slow or are full, and broken links.
//! `scripts/cluster/repair.sh` runs this test for much longer.
//!
//! Each node is this test's executable, and has the example's store and protocol. Its connections pass through relays in the test.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::{KEYS, Outcomes, Stop, WRITERS, check, restructure, setting, write};
use raftyard_cluster::{
    Cluster, ClusterConfig, KeyRange, NodeSpec, PartitionEvent, PartitionSink, PartitionStore, Request, Size,
    WriteBatch,
};
use raftyard_lsm::LsmStore;
use raftyard_node::machine::SnapshotSource;
use raftyard_node::{Bytes, Node, NodeId};
use raftyard_ranges_example::protocol::{self, Client};
use raftyard_ranges_example::shared::SharedCluster;
use raftyard_ranges_example::store;
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{Rng, free_addresses};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

const NODES: usize = 5;
const FAULTS: [&str; 8] = ["failed", "hung", "slow", "full", "deaf", "mute", "wrong address", "cut link"];
/// The time limit for the cluster's reaction to a fault, and for it to settle afterwards.
const TIMEOUT: Duration = Duration::from_secs(180);
const TICK: Duration = Duration::from_millis(100);

#[test]
fn the_cluster_serves_and_regains_its_copies_during_lasting_faults() {
    let (seed, seconds) = (setting("RANGES_SEED", 1), setting("RANGES_SECONDS", 1));
    let (mut processes, addresses) = (ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR")), free_addresses(2 * NODES));
    let ((peers, clients), links) = (addresses.split_at(NODES), Arc::new(Mutex::new(Links::default())));
    for index in 0..NODES {
        let relays = (0..NODES).map(|to| relay(index, to, peers[to], Arc::clone(&links)));
        let addresses: Vec<String> =
            [peers[index], clients[index]].into_iter().chain(relays).map(|own| own.to_string()).collect();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "faults::run_node", "--ignored", "--nocapture"]);
        command.env("RANGES_NODE", format!("{} {}", index + 1, addresses.join(" ")));
        processes.spawn(index, command);
    }
    let rig = Rig { processes: &processes, clients, links: &links };
    let (stop, counts, mut faults) = (AtomicBool::new(false), [(); 2].map(|()| AtomicU64::new(0)), 0);
    let outcomes: Vec<Outcomes> = std::thread::scope(|scope| {
        let (stop, guard, mut rng) = (&stop, Stop(&stop), Rng::new(seed));
        let write = move |writer| write(Rng::stream(seed, writer), writer, clients, stop, TICK);
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        scope.spawn(|| restructure(Rng::stream(seed, WRITERS), clients, stop, counts.each_ref(), TICK * 30));
        rig.wait_for(0, "the start", |status| status.starts_with("settled"));
        let started = Instant::now();
        while faults == 0 || started.elapsed().as_secs() < seconds {
            let (fault, victim) = (FAULTS[(seed as usize + faults) % FAULTS.len()], rng.index(NODES));
            let took = rig.run_fault(fault, victim, (victim + 1 + rng.index(NODES - 1)) % NODES);
            eprintln!(
                "{} of {seconds} s: {fault}, node {}, handled in {took:.1?}",
                started.elapsed().as_secs(),
                victim + 1
            );
            faults += 1;
        }
        drop(guard);
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    let ([splits, merges], acknowledged) = (counts, check(clients[0], &outcomes));
    eprintln!(
        "{faults} faults, {splits:?} splits, {merges:?} merges, {acknowledged} acknowledged writes, none lost or repeated"
    );
}

struct Rig<'a> {
    processes: &'a ProcessCluster,
    clients: &'a [SocketAddr],
    links: &'a Mutex<Links>,
}

impl Rig<'_> {
    /// Returns how long the cluster has taken to serve again and to restore its copies.
    fn run_fault(&self, fault: &str, victim: usize, second: usize) -> Duration {
        let evacuated = format!("{}:0", victim + 1);
        let is_evacuated = |status: &str| status.split(' ').any(|word| word == evacuated);
        self.wait_for(second, "the victim's replicas", |status| status.starts_with("settled") && !is_evacuated(status));
        let (others, started) = (|| (0..NODES).filter(|node| *node != victim), Instant::now());
        let (inbound, outbound) = (others().map(|other| (other, victim)), others().map(|other| (victim, other)));
        let mut links = self.links.lock().unwrap();
        match fault {
            "full" => links.blocked.extend(inbound.chain(outbound)),
            "deaf" => links.blocked.extend(inbound),
            "mute" => links.blocked.extend(outbound),
            "cut link" => links.blocked.extend([(victim, second), (second, victim)]),
            "wrong address" => links.misaddressed = Some(victim),
            _ => {}
        }
        drop(links);
        let file = self.processes.dir().join(format!("fault-{}", 1 + if fault == "full" { second } else { victim }));
        std::fs::write(&file, fault).unwrap();

        let keeps_replicas = matches!(fault, "slow" | "cut link");
        for (node, key) in others()
            .chain(keeps_replicas.then_some(victim))
            .flat_map(|node| (0..KEYS).step_by(4).map(move |key| (node, key)))
        {
            self.wait_for_reply(node, &format!("delete key{key:02}probe"), fault, |_| true);
        }
        self.wait_for(second, fault, |status| match fault {
            "slow" => status.contains("takes too long"),
            "cut link" => status.contains("cannot connect") && !status.contains("silent"),
            _ => is_evacuated(status),
        });
        let took = started.elapsed();
        *self.links.lock().unwrap() = Links::default();
        std::fs::remove_file(file).unwrap();
        self.wait_for(second, "the end of the fault", |status| status.starts_with("settled"));
        took
    }

    fn wait_for(&self, node: usize, description: &str, holds: impl Fn(&str) -> bool) {
        self.wait_for_reply(node, "status", description, holds);
    }

    fn wait_for_reply(&self, node: usize, request: &str, description: &str, holds: impl Fn(&str) -> bool) {
        let started = Instant::now();
        loop {
            let reply = Client::connect(self.clients[node]).and_then(|mut client| client.call(request));
            if reply.as_deref().is_ok_and(&holds) {
                return;
            }
            assert!(
                started.elapsed() < TIMEOUT,
                "{description}: {request} returns {reply:?}\n{}",
                self.processes.log_tails()
            );
            sleep(TICK * 3);
        }
    }
}

#[derive(Default)]
struct Links {
    /// The directions in which no bytes pass.
    blocked: BTreeSet<(usize, usize)>,
    /// The node to which all connections fail.
    misaddressed: Option<usize>,
}

/// Returns an address through which the node `from` reaches the node `to`.
fn relay(from: usize, to: usize, target: SocketAddr, links: Arc<Mutex<Links>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(target) else { continue };
            let directions =
                [(near.try_clone().unwrap(), far.try_clone().unwrap(), (from, to)), (far, near, (to, from))];
            for (source, sink, direction) in directions {
                let links = Arc::clone(&links);
                std::thread::spawn(move || {
                    let _ = copy(
                        &source,
                        &sink,
                        || links.lock().unwrap().blocked.contains(&direction),
                        || links.lock().unwrap().misaddressed == Some(to),
                    );
                    let _ = [source, sink].map(|stream| stream.shutdown(Shutdown::Both));
                });
            }
        }
    });
    address
}

fn copy(
    mut source: &TcpStream,
    mut sink: &TcpStream,
    is_blocked: impl Fn() -> bool,
    is_refused: impl Fn() -> bool,
) -> io::Result<()> {
    sink.set_nodelay(true)?;
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = source.read(&mut buffer)?
        && !is_refused()
    {
        while is_blocked() {
            sleep(TICK);
        }
        sink.write_all(&buffer[..length])?;
    }
    Ok(())
}

#[test]
#[ignore = "this is the main function of the nodes that the test above starts"]
fn run_node() {
    let Ok(arguments) = std::env::var("RANGES_NODE") else { return };
    let (id, addresses) = arguments.split_once(' ').unwrap();
    let addresses: Vec<SocketAddr> = addresses.split(' ').map(|address| address.parse().unwrap()).collect();
    std::thread::spawn(|| std::process::exit(io::copy(&mut io::stdin(), &mut io::sink()).map_or(1, |_| 0)));
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    // The resolver takes precedence over these addresses.
    let spec = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], 1 + id).into());
    let mut config = ClusterConfig::new((1..=NODES as u16).map(spec));
    config.initial_splits = (1..8).map(|number| format!("key{:02}", number * 8).into()).collect();
    (config.down_after, config.policy_interval) = (Duration::from_secs(5), Duration::from_millis(500));
    let relays: BTreeMap<NodeId, SocketAddr> = (1..).map(NodeId).zip(addresses[2..].iter().copied()).collect();
    let builder = Node::builder(NodeId(id.parse().unwrap()), format!("{id}/log")).listen(addresses[0]).pin(false);
    let store =
        FaultyLsm { lsm: store::open(format!("{id}/data").as_ref()).unwrap(), file: format!("fault-{id}").into() };
    let cluster = Cluster::open(builder.segment_bytes(16 << 20).resolver(Arc::new(relays)), config, store).unwrap();
    protocol::serve_all(&SharedCluster::new(cluster), "backup".as_ref(), &TcpListener::bind(addresses[1]).unwrap());
}

/// A store that has the fault that a file names.
struct FaultyLsm {
    lsm: LsmStore,
    file: PathBuf,
}

impl FaultyLsm {
    fn fault(&self) -> String {
        std::fs::read_to_string(&self.file).unwrap_or_default()
    }
}

impl PartitionStore for FaultyLsm {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.lsm.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        loop {
            match &*self.fault() {
                "failed" => return Err(io::ErrorKind::ReadOnlyFilesystem.into()),
                "hung" => sleep(TICK),
                "slow" => return (sleep(TICK * 4), self.lsm.begin()).1,
                _ => return self.lsm.begin(),
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.lsm.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.lsm.read(query)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        self.lsm.snapshot(range)
    }

    fn has_cheap_snapshots(&self) -> bool {
        self.lsm.has_cheap_snapshots()
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        if matches!(&*self.fault(), "full" | "failed") {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            self.lsm.restore(range)
        }
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.lsm.measure(range)
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        self.lsm.known_damage(range)
    }

    fn on_event(&self, event: &PartitionEvent) {
        self.lsm.on_event(event);
    }
}
