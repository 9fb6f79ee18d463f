//! One node process of the measured cluster. It reads one request per line from stdin, and writes one response per line.
//!
//! Whenever the node becomes the leader of a group, it proposes a command and records when the command was applied. The group
//! counts as serving from that moment.

use raftyard::entries::Term;
use raftyard::settings::NodeConfig;
use raftyard::{
    Bytes, Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId, Responses,
    StateMachine,
};
use raftyard_benches::cpu::cpu_time;
use raftyard_benches::memory::resident_bytes;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::io::{self, BufRead, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use crate::Failure;

/// Maximum number of probe commands in flight.
const PROBES_MAX: usize = 4096;
/// Delay before retrying a failed probe.
const PAUSE: Duration = Duration::from_millis(10);

/// The arguments of a node process.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Start {
    #[arg(long)]
    pub(crate) id: u64,
    #[arg(long)]
    pub(crate) dir: PathBuf,
    /// The listen addresses of all nodes, starting with node 1.
    #[arg(long, value_delimiter = ',')]
    pub(crate) listen: Vec<SocketAddr>,
}

/// A request to a node process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Creates this many groups, and returns the elapsed seconds.
    Create(u64),
    /// Returns the number of groups that the node leads.
    Led,
    /// Returns the number of groups that the node leads although another node is preferred.
    Displaced,
    /// Returns the times at which groups started serving on this node after the given time. Times are in nanoseconds of
    /// `clock`.
    ServedSince(u64),
    /// Returns the resource usage of the process.
    Usage,
}

/// The CPU time and resident memory of a process.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes: u64,
}

/// Returns the nanoseconds of a monotonic clock that all processes on the host share.
pub(crate) fn clock() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

#[derive(Default)]
struct Leading {
    /// For each group that this node leads, the time at which it started serving, or `None` if it has not yet.
    groups: HashMap<GroupId, Option<u64>>,
}

type Shared = Arc<Mutex<Leading>>;

struct Count {
    group: GroupId,
    node: NodeId,
    applied: u64,
    leads: mpsc::Sender<GroupId>,
    leading: Shared,
}

impl StateMachine for Count {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        self.applied += commands.count() as u64;
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>, _: Term) {
        let mut leading = lock(&self.leading);
        if leader == Some(self.node) {
            leading.groups.insert(self.group, None);
            // The prober runs until the process exits.
            let _ = self.leads.send(self.group);
        } else {
            leading.groups.remove(&self.group);
        }
    }
}

fn lock(leading: &Shared) -> MutexGuard<'_, Leading> {
    leading.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves until stdin is closed.
pub(crate) fn run(start: &Start) -> Result<(), Failure> {
    let addresses = (1..).map(NodeId).zip(start.listen.iter().copied());
    let node = NodeId(start.id);
    let config = NodeConfig {
        node,
        data_dir: start.dir.clone(),
        listen: start.listen[start.id as usize - 1],
        peers: addresses.filter(|(other, _)| *other != node).collect(),
        pin: false,
        ..NodeConfig::default()
    };
    let (leads, led) = mpsc::channel();
    let leading = Shared::default();
    let machine = {
        let leading = Arc::clone(&leading);
        // The mutex serialises the factory's access to the sender.
        let leads = Mutex::new(leads);
        move |group| {
            let leads = leads.lock().unwrap_or_else(PoisonError::into_inner).clone();
            Count { group, node, applied: 0, leads, leading: Arc::clone(&leading) }
        }
    };
    let opened = Arc::new(NodeBuilder::from_settings(config, Default::default()).open(machine)?);
    let prober = { (Arc::clone(&opened), Arc::clone(&leading)) };
    std::thread::spawn(move || probe(&prober.0, &led, &prober.1));
    for line in io::stdin().lock().lines() {
        let response = respond(&opened, &leading, serde_json::from_str(&line?)?, start.listen.len() as u64)?;
        let mut out = io::stdout().lock();
        writeln!(out, "{response}")?;
        out.flush()?;
    }
    Ok(())
}

fn respond(node: &Node, leading: &Shared, request: Request, nodes: u64) -> Result<String, Failure> {
    Ok(match request {
        Request::Create(groups) => {
            let members = (1..=nodes).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) }).collect();
            let configuration = Configuration::new(members)?;
            let config =
                |id| GroupConfig { group: GroupId(id), configuration: configuration.clone(), preferred_leader: None };
            let started = clock();
            node.create_groups((1..=groups).map(config).collect()).wait()?;
            serde_json::to_string(&((clock() - started) as f64 / 1e9))?
        }
        Request::Led => serde_json::to_string(&lock(leading).groups.len())?,
        Request::Displaced => {
            let cores = node.load().wait()?;
            serde_json::to_string(&cores.iter().map(|core| core.leads_for_others).sum::<usize>())?
        }
        Request::ServedSince(moment) => {
            let leading = lock(leading);
            let times: Vec<u64> = leading.groups.values().filter_map(|at| at.filter(|at| *at > moment)).collect();
            serde_json::to_string(&times)?
        }
        Request::Usage => {
            serde_json::to_string(&Usage { cpu_seconds: cpu_time().as_secs_f64(), resident_bytes: resident_bytes()? })?
        }
    })
}

/// Proposes a command in each group that this node starts to lead, and retries until it is applied or leadership is lost.
fn probe(node: &Node, led: &mpsc::Receiver<GroupId>, leading: &Shared) {
    let propose = |group| (group, node.group(group).propose(Bytes::from_static(b"serves?")));
    let (mut probes, mut failed) = (VecDeque::new(), Vec::new());
    loop {
        if probes.is_empty() && !failed.is_empty() {
            // An overloaded core rejects thousands of probes at once, so they share one pause.
            std::thread::sleep(PAUSE);
            probes.extend(failed.drain(..).map(propose));
        }
        while failed.is_empty() && probes.len() < PROBES_MAX {
            let next = if probes.is_empty() { led.recv().ok() } else { led.try_recv().ok() };
            let Some(group) = next else { break };
            probes.push_back(propose(group));
        }
        // The channel is closed, so no more groups will arrive.
        let Some((group, probe)) = probes.pop_front() else { return };
        let served_at = probe.wait().is_ok().then(clock);
        let leads = lock(leading).groups.get_mut(&group).map(|since| *since = served_at.or(*since)).is_some();
        failed.extend((leads && served_at.is_none()).then_some(group));
    }
}
