//! The configuration of a core.

use super::ids::CoreId;
use super::permits::Permits;
use super::placement::CoreLayout;
use raftyard_raft::{NodeId, Settings};
use raftyard_storage::incarnations::BootIds;
use raftyard_storage::wal::StoreId;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Reports which nodes can be dialled. A node that is not in [`CoreConfig::peers`] is dialled once it is a member of a group on
/// this core, or once it connects.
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

/// The settings of one core. `NodeConfig` validates user input, and a core only asserts that the settings are valid.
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
    /// See [`CoreLayout::new`]. All cores of a node must have the same value, and its logs must be settled for that layout.
    pub placement_cores: Option<u16>,
    /// The id of this node's data directory.
    pub store: StoreId,
    /// A random number, new at every start of the process.
    pub boot: u64,
    /// The incarnation number of this process, which increases with each startup ([`raftyard_storage::incarnations`]). If it is 0,
    /// startups are not numbered, so peers cannot detect that the data directory is an older copy.
    pub start: u64,
    /// The random ids that the data directory has recorded for this startup and for recent earlier startups.
    pub names: BootIds,
    /// The initial peers.
    pub peers: Vec<NodeId>,
    /// Reports which other nodes can be resolved.
    pub directory: Directory,
    /// The Raft settings, which apply to every group.
    pub raft: Settings,
    /// Time between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// A proposal that is not applied within this time fails with `Unknown`.
    pub proposal_timeout: Duration,
    /// Maximum number of requests in the core's mailbox.
    pub mailbox_max: usize,
    /// Maximum total size of the requests in the core's mailbox, in bytes.
    pub mailbox_bytes_max: usize,
    /// Maximum number of proposals in flight.
    pub proposals_max: usize,
    /// The number of commands that one group may propose per turn while other groups are also writing. A turn is one
    /// iteration of the core's event loop. Every 256 bytes count as one additional command. Further commands wait for later
    /// turns. The setting also limits each group's entries in one log batch to `turn_share * 256` bytes.
    pub turn_share: u16,
    /// Maximum number of reads that wait for confirmation.
    pub reads_max: usize,
    /// Size of the largest command that can be proposed here, in bytes.
    pub entry_bytes_max: usize,
    /// Maximum size in bytes of the entries that a core keeps in memory, over all groups. Above it, the core rejects proposals
    /// with `Overloaded`.
    pub log_bytes_max: usize,
    /// The size in bytes up to which the core adds messages to a frame. It must be large enough for the largest command.
    pub frame_bytes_max: usize,
    /// Maximum number of bytes that wait to be sent on one connection. Further messages are dropped, and the protocol sends
    /// them again.
    pub send_buffer_bytes_max: usize,
    /// Roughly how many bytes of a group's applied entries the log keeps for peers that lag behind.
    pub retain_bytes: u64,
    /// Maximum number of applied entries that a group's log retains for lagging peers. A log becomes due for compaction once
    /// it holds twice this number or twice `retain_bytes`. It is then compacted only if the excess is larger than the
    /// snapshot that compaction has to write.
    pub retain_entries: u64,
    /// The approximate total size of the applied entries that all groups of this core retain for lagging peers. `None` means
    /// no limit.
    pub retain_bytes_per_core: Option<u64>,
    /// Whether the core retains fewer entries if its log would exceed its share of the volume.
    pub retention_follows_volume: bool,
    /// Maximum size of the log's index in memory. Above half of this size, the core compacts its oldest entries. `None` means
    /// no limit.
    pub wal_index_bytes_max: Option<u64>,
    /// Maximum number of concurrent snapshot transfers to peers. The same limit applies to transfers from peers, and to snapshots
    /// written to the log. Further snapshots wait.
    pub snapshots_max: usize,
    /// Permits for snapshot transfers to peers, shared by all cores of the node.
    pub snapshots_out: Permits,
    /// Permits for snapshot transfers from peers, shared by all cores of the node.
    pub snapshots_in: Permits,
    /// Maximum size in bytes of the entries that are passed to an engine at a time.
    pub apply_bytes_max: usize,
    /// How long work may wait for a state machine before its replica counts as [stalled](crate::apply::ApplyState::Stalled).
    /// `None` means 3 seconds, or `election_timeout_max` if that is longer.
    pub engine_stall_timeout: Option<Duration>,
    /// Maximum rate at which a core sends snapshot data, in bytes per second. The same limit applies to receiving.
    pub snapshot_bytes_per_second: u64,
    /// A snapshot transfer that makes no progress for this long is aborted and restarted.
    pub snapshot_timeout: Duration,
    /// Maximum number of groups that wait to be created.
    pub creations_max: usize,
    /// Maximum number of leadership transfers per second from this core to the groups' preferred leaders. If it is 0, leaders
    /// stay where they were elected.
    pub leader_handovers_per_second: u32,
    /// A node that fails twice within a short time receives no leadership transfers for this long. Each further failure extends
    /// the pause by the same amount.
    pub handover_pause: Duration,
    /// Whether the core records commit positions, and an opening replica applies the entries up to its recorded position.
    pub replay_on_open: bool,
    /// Whether the groups in the log start closed, without their state machines.
    pub start_closed: bool,
}

impl Default for CoreConfig {
    fn default() -> Self {
        CoreConfig {
            cluster: 1,
            node: NodeId(1),
            core: CoreId(0),
            cores: 1,
            placement_cores: None,
            store: StoreId(0),
            boot: 0,
            start: 0,
            names: BootIds::UNKNOWN,
            peers: Vec::new(),
            directory: Directory::default(),
            raft: Settings::default(),
            heartbeat_interval: Duration::from_millis(100),
            proposal_timeout: Duration::from_secs(5),
            mailbox_max: 1 << 14,
            mailbox_bytes_max: 64 << 20,
            proposals_max: 1 << 13,
            turn_share: 128,
            reads_max: 1 << 16,
            entry_bytes_max: 8 << 20,
            log_bytes_max: 1 << 30,
            frame_bytes_max: 16 << 20,
            send_buffer_bytes_max: 64 << 20,
            retain_bytes: 16 << 20,
            retain_entries: 100_000,
            retain_bytes_per_core: None,
            retention_follows_volume: true,
            wal_index_bytes_max: None,
            snapshots_max: 2,
            snapshots_out: Permits::new(usize::MAX),
            snapshots_in: Permits::new(usize::MAX),
            apply_bytes_max: 1 << 20,
            engine_stall_timeout: None,
            snapshot_bytes_per_second: 100 << 20,
            snapshot_timeout: Duration::from_secs(10),
            creations_max: 1 << 20,
            leader_handovers_per_second: 100,
            handover_pause: Duration::from_secs(60),
            replay_on_open: false,
            start_closed: false,
        }
    }
}

impl CoreConfig {
    /// Returns how the node assigns groups to its cores.
    #[must_use]
    pub fn layout(&self) -> CoreLayout {
        CoreLayout::new(self.cores, self.placement_cores)
    }

    /// How long this core's replicas keep a promise, as announced to peers. 0 without leases: only with them does the
    /// log make a restarted node wait until its old promises have ended.
    pub(super) fn promise_nanos(&self) -> u64 {
        let nanos = self.raft.election_timeout_min.as_nanos();
        if self.raft.leases { u64::try_from(nanos).unwrap_or(u64::MAX) } else { 0 }
    }

    /// Followers reject appends while the entries in memory exceed this many bytes. The value is higher than the limit for
    /// proposals, so that followers never hold back a leader that is within its own limit.
    #[must_use]
    pub const fn follower_log_bytes_max(&self) -> usize {
        self.log_bytes_max.saturating_add(self.log_bytes_max / 4)
    }
}
