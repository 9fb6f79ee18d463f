//! The configuration of a core.

use super::port::CoreId;
use super::snapshot::permits::Permits;
use raftyard_raft::{NodeId, Settings};
use raftyard_storage::starts::Names;
use raftyard_storage::wal::StoreId;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Tells which nodes can be dialled. Those among them that are not in [`CoreConfig::peers`] are dialled once a group
/// names them, or once they connect.
#[derive(Clone, Default)]
pub struct Directory(pub Option<Arc<dyn Fn(NodeId) -> bool + Send + Sync>>);

impl Directory {
    pub(super) fn has(&self, node: NodeId) -> bool {
        self.0.as_ref().is_some_and(|has| has(node))
    }
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Directory")
    }
}

/// The settings of one core. `NodeConfig` validates what a user sets; a core asserts it.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The cluster's id. Nodes of other clusters are refused.
    pub cluster: u64,
    /// This node.
    pub node: NodeId,
    /// This core's number.
    pub core: CoreId,
    /// How many cores this node has.
    pub cores: u16,
    /// The id of this node's data directory.
    pub store: StoreId,
    /// A random number, new at every start of the process.
    pub boot: u64,
    /// The number of this start ([`raftyard_storage::starts`]). 0: starts are not numbered, so peers can't detect that
    /// the data directory is an older copy.
    pub start: u64,
    /// The names that the data directory gives to this start and to those before it.
    pub names: Names,
    /// The other nodes to begin with.
    pub peers: Vec<NodeId>,
    /// Which others can be found.
    pub directory: Directory,
    /// Settings of every group's protocol.
    pub raft: Settings,
    /// Time between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// A proposal that is not applied after this long is answered with `Unknown`.
    pub proposal_timeout: Duration,
    /// Most proposals under way at a time.
    pub proposals_max: usize,
    /// How much one group may propose in one turn while other groups write too: so many commands, where each 256 bytes
    /// count as one more. The rest follows in the next turns. One batch of the log takes at most this number times 256
    /// bytes of a group's entries.
    pub turn_share: u16,
    /// Most reads that wait for confirmation at a time.
    pub reads_max: usize,
    /// Size of the largest command that can be proposed here, in bytes.
    pub entry_bytes_max: usize,
    /// Bytes of entries that a core keeps in memory, over all groups. Above this it answers proposals with
    /// `Overloaded`.
    pub log_bytes_max: usize,
    /// Size in bytes up to which a frame is filled. It must hold the largest command.
    pub frame_bytes_max: usize,
    /// Bytes that may wait to be sent on one connection. Messages beyond this are dropped, and the protocol sends them
    /// again.
    pub send_buffer_bytes_max: usize,
    /// Roughly how many bytes of a group's applied entries the log keeps for peers that lag behind.
    pub retain_bytes: u64,
    /// Most applied entries of a group that the log keeps for such peers. A group's log is compacted once it holds
    /// twice as much as one of these two limits, and the excess is larger than the snapshot that compaction has to
    /// write.
    pub retain_entries: u64,
    /// Most snapshot transfers to peers at a time. The same limit holds for transfers from peers, and for snapshots
    /// written to the log. The others wait.
    pub snapshots_max: usize,
    /// For transfers to peers, shared by all cores of the node.
    pub snapshots_out: Permits,
    /// For transfers from peers, likewise.
    pub snapshots_in: Permits,
    /// Bytes of entries that an engine is given at a time.
    pub apply_bytes_max: usize,
    /// Bytes of snapshots that a core sends to peers in a second, and as many that it takes from them.
    pub snapshot_bytes_per_second: u64,
    /// A snapshot transfer that makes no progress for this long is aborted and begun again.
    pub snapshot_timeout: Duration,
    /// Most groups that may wait to be created.
    pub creations_max: usize,
    /// Leaderships per second that this core may transfer to the groups' preferred leaders. 0: leaderships stay where
    /// elections put them.
    pub leader_handovers_per_second: u32,
    /// A node that fails for a second time within a while is given no leaderships for this long, and for this much
    /// longer after each further failure.
    pub handover_pause: Duration,
}

impl Default for CoreConfig {
    fn default() -> Self {
        CoreConfig {
            cluster: 1,
            node: NodeId(1),
            core: CoreId(0),
            cores: 1,
            store: StoreId(0),
            boot: 0,
            start: 0,
            names: Names::UNKNOWN,
            peers: Vec::new(),
            directory: Directory::default(),
            raft: Settings::default(),
            heartbeat_interval: Duration::from_millis(100),
            proposal_timeout: Duration::from_secs(5),
            proposals_max: 1 << 13,
            turn_share: 128,
            reads_max: 1 << 16,
            entry_bytes_max: 8 << 20,
            log_bytes_max: 1 << 30,
            frame_bytes_max: 16 << 20,
            send_buffer_bytes_max: 64 << 20,
            retain_bytes: 16 << 20,
            retain_entries: 100_000,
            snapshots_max: 2,
            snapshots_out: Permits::new(usize::MAX),
            snapshots_in: Permits::new(usize::MAX),
            apply_bytes_max: 1 << 20,
            snapshot_bytes_per_second: 100 << 20,
            snapshot_timeout: Duration::from_secs(10),
            creations_max: 1 << 20,
            leader_handovers_per_second: 100,
            handover_pause: Duration::from_secs(60),
        }
    }
}

impl CoreConfig {
    /// How long this core's replicas keep a promise, as announced to peers. 0 without leases: only with them does the
    /// log make a restarted node wait until its old promises have ended.
    pub(super) fn promise_nanos(&self) -> u64 {
        let nanos = self.raft.election_timeout_min.as_nanos();
        if self.raft.leases { u64::try_from(nanos).unwrap_or(u64::MAX) } else { 0 }
    }

    /// Bytes of entries in memory above which followers refuse appends. It is higher than the limit for proposals, so
    /// that followers never hold back a leader that is within its own limit.
    #[must_use]
    pub const fn follower_log_bytes_max(&self) -> usize {
        self.log_bytes_max.saturating_add(self.log_bytes_max / 4)
    }
}
