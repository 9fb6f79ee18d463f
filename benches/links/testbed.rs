//! Starts three node processes and observes them. Node 1 leads all groups and generates all load, so its link carries all entries.

use crate::Failure;
use crate::load::{Load, Outcomes};
use crate::node::{Disk, Replica, Request};
use crate::options::{MIB, Rig};
use crate::relay::{Link, Relay};
use raftyard_benches::cluster::{Cluster, NodeArgs, Process};
use raftyard_testkit::free_addresses;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::process::Command;
use std::time::{Duration, Instant};

pub(crate) const NODES: usize = 3;
/// The index of node 1.
const LEADER: usize = 0;
/// Maximum time until node 1 leads all new groups.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which the size of the logs is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The hardware that the nodes see.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Setup {
    /// No limits.
    Loopback,
    /// Each node is in a separate namespace, with a rate limit on its link.
    Links(Link),
    /// The nodes use loopback, and the writes of each node are throttled.
    SlowDisks,
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Setup::Loopback => write!(f, "loopback"),
            Setup::Links(link) => write!(f, "link, {link}"),
            Setup::SlowDisks => write!(f, "disk"),
        }
    }
}

/// The fields are dropped in this order, so the nodes exit before their network disappears.
pub(crate) struct Testbed<'a> {
    cluster: Cluster<Process>,
    relay: Option<Relay>,
    rig: &'a Rig,
}

/// The observations of one window.
pub(crate) struct Window {
    /// The outcomes of each load, in the order in which the loads were started.
    pub(crate) outcomes: Vec<Outcomes>,
    pub(crate) usage: Usage,
    /// The bytes that the average follower appended, as a share of the leader's bytes. It is below 1 if a follower fell behind.
    pub(crate) replicated: f64,
    /// The largest size of any node's log files, which include the reserve and the spare segments.
    pub(crate) file_bytes_max: u64,
    /// The largest size of the records that any node's log still needed.
    pub(crate) live_bytes_max: u64,
}

/// Shares of node 1's hardware, from 0 to 1.
pub(crate) struct Usage {
    /// The share of the link that carried packets.
    pub(crate) link: f64,
    /// The share of the link that carried entries which the followers appended. It excludes headers and retransmissions.
    pub(crate) link_for_entries: f64,
    /// The share of the disk throttle that the log's batches used.
    pub(crate) disk: f64,
}

/// The counters from which a `Usage` is calculated.
pub(crate) struct Counters {
    at: Instant,
    sent_bytes: u64,
    disks: Vec<Disk>,
}

/// The leadership of a range of groups.
pub(crate) struct Leadership {
    /// The sum of the groups' highest terms. Every election increases it.
    pub(crate) terms: u64,
    /// The number of groups that have a leader in their highest term.
    pub(crate) led: u64,
}

impl<'a> Testbed<'a> {
    pub(crate) fn start(rig: &'a Rig, setup: Setup) -> Result<Testbed<'a>, Failure> {
        let (relay, addresses) = match setup {
            Setup::Links(link) => {
                let addresses = (1..=NODES as u8).map(|id| SocketAddr::from(([10, 0, id, 2], 7000)));
                (Some(Relay::start(link)?), addresses.collect())
            }
            Setup::Loopback | Setup::SlowDisks => (None, free_addresses(NODES)),
        };

        let mut cluster = Cluster::new(&rig.dir, addresses)?;
        cluster.start_all(|args| spawn_node(rig, setup, args))?;

        // Wait until all nodes are open, so that they create their groups at the same time.
        cluster.broadcast::<Disk>(&Request::Disk)?;
        Ok(Testbed { cluster, relay, rig })
    }

    /// Creates groups on the nodes from 1 to `voters`, and waits until node 1 serves all of these groups.
    pub(crate) fn create(&mut self, groups: RangeInclusive<u64>, voters: usize) -> Result<(), Failure> {
        self.cluster.broadcast::<()>(&Request::Create { groups: groups.clone(), voters: voters as u64 })?;
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            let replicas: Vec<Replica> = self.call(LEADER, &Request::Replicas(groups.clone()))?;
            if replicas.iter().all(|replica| replica.leads && replica.has_applied) {
                return Ok(());
            }
            // On a slow disk, another node may win the first election. The automatic transfer would take ten seconds.
            (LEADER + 1..NODES).try_for_each(|node| self.call::<()>(node, &Request::HandOver(groups.clone())))?;
            std::thread::sleep(START_POLL_INTERVAL);
        }
        Err(format!("node 1 does not lead all groups after {START_TIMEOUT:?}").into())
    }

    pub(crate) fn start_load(&mut self, load: Load) -> Result<(), Failure> {
        self.call(LEADER, &Request::StartLoad(load))
    }

    pub(crate) fn stop_loads(&mut self) -> Result<(), Failure> {
        self.call(LEADER, &Request::StopLoads)
    }

    /// Lets the loads run for `ramp`, and then observes them for `window`.
    pub(crate) fn measure(&mut self, ramp: Duration, window: Duration) -> Result<Window, Failure> {
        std::thread::sleep(ramp);
        let before = self.counters()?;
        self.call::<Vec<Outcomes>>(LEADER, &Request::TakeOutcomes)?;
        let deadline = Instant::now() + window;
        let (mut file_bytes_max, mut live_bytes_max) = (0, 0);
        while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
            let disks: Vec<Disk> = self.cluster.broadcast(&Request::Disk)?;
            file_bytes_max = disks.iter().map(|disk| disk.file_bytes).fold(file_bytes_max, u64::max);
            live_bytes_max = disks.iter().map(|disk| disk.live_bytes).fold(live_bytes_max, u64::max);
            std::thread::sleep(remaining.min(SAMPLE_INTERVAL));
        }
        let outcomes = self.call(LEADER, &Request::TakeOutcomes)?;
        let after = self.counters()?;
        let appended = |node: usize| (after.disks[node].appended_bytes - before.disks[node].appended_bytes) as f64;
        let replicated =
            (LEADER + 1..NODES).map(appended).sum::<f64>() / (NODES - 1) as f64 / appended(LEADER).max(1.0);
        Ok(Window { outcomes, usage: self.usage(&before, &after), replicated, file_bytes_max, live_bytes_max })
    }

    pub(crate) fn counters(&mut self) -> Result<Counters, Failure> {
        let disks = self.cluster.broadcast(&Request::Disk)?;
        let sent_bytes = self.relay.as_ref().map_or(0, |relay| relay.sent_bytes(LEADER));
        Ok(Counters { at: Instant::now(), sent_bytes, disks })
    }

    pub(crate) fn usage(&self, before: &Counters, after: &Counters) -> Usage {
        let seconds = (after.at - before.at).as_secs_f64();
        let link_bytes = self.rig.link_bytes_per_second() * seconds;
        let disk_bytes = (self.rig.disk_mib * MIB) as f64 * seconds;
        let replicated =
            |counters: &Counters| counters.disks[LEADER + 1..].iter().map(|disk| disk.appended_bytes).sum::<u64>();
        Usage {
            link: (after.sent_bytes - before.sent_bytes) as f64 / link_bytes,
            link_for_entries: (replicated(after) - replicated(before)) as f64 / link_bytes,
            disk: (after.disks[LEADER].batch_bytes - before.disks[LEADER].batch_bytes) as f64 / disk_bytes,
        }
    }

    pub(crate) fn leadership(&mut self, groups: RangeInclusive<u64>) -> Result<Leadership, Failure> {
        let mut newest = BTreeMap::<u64, (u64, bool)>::new();
        for replica in self.cluster.broadcast::<Vec<Replica>>(&Request::Replicas(groups))?.into_iter().flatten() {
            let state = newest.entry(replica.group).or_default();
            *state = (*state).max((replica.term, replica.leads));
        }
        Ok(Leadership {
            terms: newest.values().map(|(term, _)| term).sum(),
            led: newest.values().filter(|(_, leads)| *leads).count() as u64,
        })
    }

    /// Sends a request to one node. Node indexes start at 0.
    pub(crate) fn call<T: DeserializeOwned>(&mut self, node: usize, request: &Request) -> Result<T, Failure> {
        self.cluster.call(node, request)
    }
}

/// Runs a node in the namespace or the cgroup that `setup` requires.
fn spawn_node(rig: &Rig, setup: Setup, args: &NodeArgs) -> Result<Process, Failure> {
    let id = args.id;
    let program = std::env::current_exe()?;
    let mut command = Command::new(&program);
    if let Setup::Links(_) = setup {
        command = Command::new("nsenter");
        command.arg(format!("--net={}-{id}", rig.namespaces)).arg(&program);
    }

    command.arg("node");
    if let Setup::SlowDisks = setup {
        let cgroups = rig.cgroups.as_ref().ok_or("no cgroup can throttle this disk")?;
        command.args(["--cgroup", &format!("{cgroups}-{id}")]);
    }

    Process::spawn(&mut command, args)
}
