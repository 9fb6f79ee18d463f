//! Divides the host's CPUs among the nodes of a pinned cluster.

use super::options::BenchArgs;
use rustix::thread::{CpuSet, sched_setaffinity};

/// Returns the number of CPUs that this process may use.
pub(super) fn available() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The CPUs of one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeCpus(CpuSet);

impl NodeCpus {
    /// Returns the CPUs of the node at `index`, counted from 0. The calling thread must not be pinned.
    pub(super) fn of(args: &BenchArgs, index: usize) -> NodeCpus {
        let (mut set, count) = (CpuSet::new(), usize::from(args.cores_per_node));
        raftyard_runtime::driver::cpus().into_iter().skip(index * count).take(count).for_each(|cpu| set.set(cpu));
        NodeCpus(set)
    }

    /// If this fails, the nodes share CPUs, which is slower but still correct.
    pub(super) fn pin_this_thread(&self) {
        let _ = sched_setaffinity(None, &self.0);
    }
}
