//! The injected faults: links that are blocked in one direction, and a disk that does not complete its requests.

use super::cluster::{Layout, NodeProcesses};
use super::fault_injection::{Fault, FaultInjector};
use raftyard::NodeId;
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The index of the faulty node.
const FAULTY_NODE: usize = 0;
/// The index of an unaffected node.
const OBSERVER: usize = 2;

/// Blocks links to or from the first of three nodes, in one direction at a time.
pub(crate) fn block_links(groups: u64, observation: Duration) {
    let layout = Layout { cores: 2, election_timeout: Duration::from_millis(500), relayed: true, drivers: &[] };
    let cluster = NodeProcesses::start_with(layout, |_| {});
    let relays = cluster.relays();
    let mut injector = FaultInjector::start(cluster, layout, groups, observation);
    let mut block = |name: &str, blocked: &dyn Fn(usize, usize, u16) -> bool, cores: &[u16]| {
        injector.run(&Fault {
            name,
            inject: &|| relays.block(blocked),
            end: &|| relays.block(|_, _, _| false),
            affects: &|view| view.leader == NodeId(FAULTY_NODE as u64 + 1) && cores.contains(&view.core),
            observer: OBSERVER,
        });
    };
    block("node 1 cannot send to node 2", &|from, to, _| (from, to) == (FAULTY_NODE, 1), &[]);
    block("node 1 receives nothing", &|_, to, _| to == FAULTY_NODE, &[0, 1]);
    block("core 1 of node 1 receives nothing", &|_, to, core| (to, core) == (FAULTY_NODE, 1), &[1]);
}

/// A disk that is served by a process of `scripts/disks/stall.sh`. Stopping that process stalls the disk.
pub(crate) struct Disk {
    pub(crate) directory: PathBuf,
    pub(crate) process: String,
}

impl Disk {
    fn signal(&self, signal: Signal) {
        let pid = self.process.parse().ok().and_then(Pid::from_raw).expect("a process id");
        kill_process(pid, signal).expect("the process exists");
    }
}

/// Stalls the disk of one core of the first of three nodes.
pub(crate) fn stall_disk(disk: &Disk, cores: u16, core: u16, rounds: u32, groups: u64, observation: Duration) {
    let layout = Layout { cores, election_timeout: Duration::from_millis(500), relayed: false, drivers: &[] };
    let log = format!("node-1/wal-{core}");
    let link = |root: &Path| {
        let link = root.join(&log);
        std::fs::create_dir_all(link.parent().expect("below the root")).expect("a directory");
        std::os::unix::fs::symlink(&disk.directory, link).expect("a link");
    };
    let mut injector = FaultInjector::start(NodeProcesses::start_with(layout, link), layout, groups, observation);
    for round in 1..=rounds {
        injector.run(&Fault {
            name: &format!("{round}: the disk of core {core} of {cores} of node 1 stalls"),
            inject: &|| disk.signal(Signal::STOP),
            end: &|| disk.signal(Signal::CONT),
            affects: &|view| view.leader == NodeId(FAULTY_NODE as u64 + 1) && view.core == core,
            observer: OBSERVER,
        });
    }
}
