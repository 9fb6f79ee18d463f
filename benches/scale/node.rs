//! One node process of the measured cluster. It reads one request per line from stdin, and writes one response per line.
//!
//! Whenever the node becomes the leader of a group, it proposes a command and records when the command was applied. The group
//! counts as serving from that moment.

use raftyard::entries::Term;
use raftyard::settings::NodeConfig;
use raftyard::{Bytes, Commands, GroupId, Node, NodeId, Responses, StateMachine};
use raftyard_benches::cluster::{Failure, NodeArgs, group_configs, serve};
use raftyard_benches::cpu::cpu_time;
use raftyard_benches::memory::resident_bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// Maximum number of probe commands in flight.
const PROBES_MAX: usize = 4096;
/// Delay before retrying a failed probe.
const PAUSE: Duration = Duration::from_millis(10);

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
pub(crate) fn run(args: &NodeArgs) -> Result<(), Failure> {
    let node = NodeId(args.id);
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

    let opened = Arc::new(args.builder(NodeConfig::default()).open(machine)?);
    let prober = { (Arc::clone(&opened), Arc::clone(&leading)) };
    std::thread::spawn(move || probe(&prober.0, &led, &prober.1));

    serve(|request| respond(&opened, &leading, request, args.listen.len() as u64))
}

fn respond(node: &Node, leading: &Shared, request: Request, nodes: u64) -> Result<Value, Failure> {
    Ok(match request {
        Request::Create(groups) => {
            let started = clock();
            node.create_groups(group_configs(1..=groups, 1..=nodes, |_| None)?).wait()?;
            json!((clock() - started) as f64 / 1e9)
        }
        Request::Led => json!(lock(leading).groups.len()),
        Request::Displaced => {
            let cores = node.load().wait()?;
            json!(cores.iter().map(|core| core.leads_for_others).sum::<usize>())
        }
        Request::ServedSince(moment) => {
            let leading = lock(leading);
            let times: Vec<u64> = leading.groups.values().filter_map(|at| at.filter(|at| *at > moment)).collect();
            json!(times)
        }
        Request::Usage => json!(Usage { cpu_seconds: cpu_time().as_secs_f64(), resident_bytes: resident_bytes()? }),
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
