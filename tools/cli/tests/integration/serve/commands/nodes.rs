//! Clusters whose leaders change only when a test wants it, and whose nodes can have different wall clocks.

use crate::serve::harness::{Cluster, Connection, compile_preload_library};
use raftyard_testkit::{eventually, wait_until};

/// Starts `count` nodes with `groups` groups, and waits until they accept writes.
pub(super) fn start_nodes(count: usize, groups: usize) -> Cluster {
    start_with_clock_offsets(&vec![0; count], groups)
}

/// Like `start_nodes`, with one node for each offset. A node's wall clock is ahead by that number of seconds.
pub(super) fn start_with_clock_offsets(offsets: &[i64], groups: usize) -> Cluster {
    let mut cluster = Cluster::with_size(offsets.len());
    // The long election timeouts prevent elections on a loaded host.
    let flags = format!(
        "--groups {groups} --request-bytes-max 20000 --leader-handovers-per-second 0 \
         --election-timeout-min-ms 1500 --election-timeout-max-ms 2500"
    );
    cluster.flags.fill(flags.split(' ').map(str::to_owned).collect());
    for (index, offset) in offsets.iter().enumerate() {
        if *offset != 0 {
            cluster.set_clock_offset(index, *offset);
        }
    }
    (0..offsets.len()).for_each(|index| cluster.start_node(index));
    for index in 0..offsets.len() {
        wait_until("the node accepts writes", || cluster.connect(index).request("flushall") == "+OK");
    }
    cluster
}

impl Cluster {
    /// Sets the number of seconds by which a node's wall clock is ahead after its next start.
    pub(super) fn set_clock_offset(&mut self, index: usize, seconds: i64) {
        let library = self.dir().join(format!("clock-{index}.so"));
        compile_preload_library("commands/wall_clock.c", &[&format!("-DSECONDS={seconds}")], &library);
        self.variables[index].insert("LD_PRELOAD", library.display().to_string());
    }

    /// Waits for a node that accepts writes in the slot of the key `k`. Returns its index and a connection.
    pub(super) fn leader(&self) -> (usize, Connection) {
        let leader = eventually("a node is the leader", || {
            let mut running = (0..self.addresses.len()).filter(|index| self.is_started(*index));
            running.find(|index| self.connect(*index).request("del {k}none") == ":0")
        });
        (leader, self.connect(leader))
    }

    /// Reads from a node's local replica, as soon as that replica can serve reads.
    pub(super) fn read(&self, index: usize, request: &str) -> String {
        eventually("the replica serves reads", || {
            let reply = self.connect(index).request_all(&["readonly", request]).remove(1);
            (!reply.starts_with('-')).then_some(reply)
        })
    }
}
