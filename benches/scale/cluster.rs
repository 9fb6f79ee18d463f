//! Starts, queries and kills three node processes.

use crate::Failure;
use crate::node::{Request, Usage, clock};
use raftyard_benches::process::Process;
use raftyard_testkit::free_addresses;
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

pub(crate) const NODES: usize = 3;

pub(crate) struct Cluster {
    dir: PathBuf,
    listen: Vec<SocketAddr>,
    pub(crate) nodes: Vec<Option<Process>>,
}

impl Cluster {
    /// Starts the nodes; their data goes below `dir`.
    pub(crate) fn start(dir: PathBuf) -> Result<Cluster, Failure> {
        let listen = free_addresses(NODES);
        let mut cluster = Cluster { dir, listen, nodes: (0..NODES).map(|_| None).collect() };
        (0..NODES).try_for_each(|node| cluster.start_node(node))?;
        Ok(cluster)
    }

    pub(crate) fn start_node(&mut self, node: usize) -> Result<(), Failure> {
        let listen = self.listen.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["node", "--id", &(node + 1).to_string(), "--listen", &listen, "--dir"])
            .arg(self.dir.join(format!("node-{}", node + 1)));
        self.nodes[node] = Some(Process::spawn(&mut command)?);
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node] = None;
    }

    /// Sends a request to all running nodes concurrently, and returns their responses.
    pub(crate) fn broadcast<T: DeserializeOwned>(&mut self, request: &Request) -> Result<Vec<T>, Failure> {
        self.nodes.iter_mut().flatten().try_for_each(|process| process.send(request))?;
        Ok(self.nodes.iter_mut().flatten().map(Process::receive).collect::<Result<_, _>>()?)
    }

    pub(crate) fn usage(&mut self) -> Result<Vec<Usage>, Failure> {
        self.broadcast(&Request::Usage)
    }

    /// Waits until `groups` groups have started serving after `moment`. Returns their delays in milliseconds, in ascending
    /// order.
    pub(crate) fn serving(&mut self, moment: u64, groups: usize, timeout: Duration) -> Result<Vec<f64>, Failure> {
        loop {
            let served: Vec<Vec<u64>> = self.broadcast(&Request::ServedSince(moment))?;
            let mut times: Vec<f64> = served.iter().flatten().map(|at| (at - moment) as f64 / 1e6).collect();
            if times.len() >= groups {
                times.sort_by(f64::total_cmp);
                return Ok(times);
            }
            if clock() - moment > timeout.as_nanos() as u64 {
                return Err(format!("only {} of {groups} groups serve after {timeout:?}", times.len()).into());
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Bytes that the nodes have sent each other so far, as the kernel counts them; `None` without `ss` (iproute2).
    pub(crate) fn bytes_sent(&self) -> Option<u64> {
        let ports = self.listen.iter().map(|address| format!("sport = :{0} or dport = :{0}", address.port()));
        let filter = ports.collect::<Vec<_>>().join(" or ");
        let output =
            Command::new("ss").args(["-tniH", &filter]).output().ok().filter(|output| output.status.success())?;
        let text = String::from_utf8(output.stdout).ok()?;
        Some(text.split_whitespace().filter_map(|word| word.strip_prefix("bytes_sent:")?.parse::<u64>().ok()).sum())
    }
}
