//! The injected faults: links that are blocked in one direction, and a disk that does not complete its requests.

use crate::cluster::{Cluster, Plan};
use crate::trouble::{Course, Trouble};
use raftyard::NodeId;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The index of the faulty node.
const TROUBLED: usize = 0;
/// The index of an unaffected node.
const WITNESS: usize = 2;

/// Blocks links to or from the first of three nodes, in one direction at a time.
pub(crate) fn block_ways(groups: u64, watched: Duration) {
    let plan = Plan { cores: 2, election_timeout: Duration::from_millis(500), relayed: true };
    let cluster = Cluster::start_as("ways", plan, |_| {});
    let ways = cluster.relays();
    let mut course = Course::start(cluster, plan, groups, watched);
    let mut block = |name: &str, blocked: &dyn Fn(usize, usize, u16) -> bool, cores: &[u16]| {
        course.run(&Trouble {
            name,
            begin: &|| ways.block(blocked),
            end: &|| ways.block(|_, _, _| false),
            concerns: &|place| place.leader == NodeId(TROUBLED as u64 + 1) && cores.contains(&place.core),
            witness: WITNESS,
        });
    };
    block("node 1 doesn't reach node 2", &|from, to, _| (from, to) == (TROUBLED, 1), &[]);
    block("node 1 hears nobody", &|_, to, _| to == TROUBLED, &[0, 1]);
    block("core 1 of node 1 hears nobody", &|_, to, core| (to, core) == (TROUBLED, 1), &[1]);
}

/// A disk that is served by a process of `scripts/stall.sh`. Stopping that process stalls the disk.
pub(crate) struct Disk {
    pub(crate) directory: PathBuf,
    pub(crate) process: String,
}

impl Disk {
    fn signal(&self, name: &str) {
        let status = Command::new("kill").args([name, &self.process]).status().expect("there is a kill");
        assert!(status.success(), "kill {name} {}: {status}", self.process);
    }
}

/// Stalls the disk of one core of the first of three nodes.
pub(crate) fn stall_disk(disk: &Disk, cores: u16, core: u16, rounds: u32, groups: u64, watched: Duration) {
    let plan = Plan { cores, election_timeout: Duration::from_millis(500), relayed: false };
    let log = format!("node-1/wal-{core}");
    let link = |root: &Path| {
        let link = root.join(&log);
        std::fs::create_dir_all(link.parent().expect("below the root")).expect("a directory");
        std::os::unix::fs::symlink(&disk.directory, link).expect("a link");
    };
    let mut course = Course::start(Cluster::start_as("disk", plan, link), plan, groups, watched);
    for round in 1..=rounds {
        course.run(&Trouble {
            name: &format!("{round}: the disk of core {core} of {cores} of node 1 stalls"),
            begin: &|| disk.signal("-STOP"),
            end: &|| disk.signal("-CONT"),
            concerns: &|place| place.leader == NodeId(TROUBLED as u64 + 1) && place.core == core,
            witness: WITNESS,
        });
    }
}
