//! The configuration of a node, and its validation.

use crate::errors::OpenError;
use crate::startup::preflight::descriptors_needed;
use raftyard_raft::{NodeId, Settings};
use raftyard_runtime::core::CoreConfig;
use raftyard_runtime::core::port::CoreId;
use raftyard_storage::io::{WalId, WriteMode};
use raftyard_storage::wal::WalConfig;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// The basic settings of a node, as plain data.
///
/// Most programs use the [`NodeBuilder`](crate::NodeBuilder) instead, which has a method for each of these fields. To
/// start a node from this type, pass it to [`NodeBuilder::from_settings`](crate::NodeBuilder::from_settings).
///
/// You must set [`node`](NodeConfig::node) and [`data_dir`](NodeConfig::data_dir). In a cluster, also set
/// [`listen`](NodeConfig::listen) and [`peers`](NodeConfig::peers). Every other field has a usable default.
///
/// A node reads its configuration once, when it opens. `docs/configuration.md` lists the range of each setting. That
/// page also states which settings can change at a restart, and which must match between nodes.
///
/// # Examples
///
/// ```
/// use raftyard::settings::NodeConfig;
/// use raftyard::NodeId;
///
/// let config = NodeConfig {
///     node: NodeId(1),
///     data_dir: "/var/lib/example".into(),
///     listen: "10.0.0.1:7000".parse()?,
///     peers: [(NodeId(2), "10.0.0.2:7000".parse()?), (NodeId(3), "10.0.0.3:7000".parse()?)].into(),
///     cores: 4,
///     ..NodeConfig::default()
/// };
/// config.validate()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The cluster's id. The node rejects peers and data directories that belong to another cluster. Default: 1.
    pub cluster: u64,
    /// This node's id, which must be unique in the cluster. You must set it, because the default, 0, is invalid.
    pub node: NodeId,
    /// The directory for the node's write-ahead logs. The node creates it if it is missing. Its filesystem must not be
    /// an in-memory filesystem such as tmpfs. You must set it, because the default is an empty path.
    pub data_dir: PathBuf,
    /// The address at which the node listens for other nodes. Port 0 lets the operating system choose a port, and is
    /// allowed only without peers. Default: 127.0.0.1:0.
    pub listen: SocketAddr,
    /// The `listen` address of every other node. An entry for this node is ignored, so all nodes can share one map.
    /// Default: empty.
    pub peers: BTreeMap<NodeId, SocketAddr>,
    /// Number of cores, from 1 to [`NodeConfig::CORES_MAX`]. A core is a thread with its own write-ahead log. If you
    /// change this number, the next startup redistributes the groups among the cores. During that startup, the node
    /// copies the log of each group that moves to another core.
    ///
    /// A `Cluster` [follows its host](crate::NodeBuilder::cores) only if its builder comes from `Node::builder`.
    /// Default: 1.
    pub cores: u16,
    /// Whether to pin each core's thread to a separate CPU. The cores take the first CPUs on which the opening thread
    /// may run, so turn this on only if the node has a dedicated host or CPU set. Otherwise, name the
    /// [`cpus`](crate::settings::NodeOptions::cpus). Default: false.
    pub pin: bool,
    /// Whether commands are fsynced before they are acknowledged. Default: Sync.
    pub durability: Durability,
    /// Selects the system calls that make a batch of log records durable. Which mode is fastest depends on the hardware
    /// and the load. `Adaptive` selects the fastest mode automatically. `Volatile` skips the fsync, like
    /// [`Durability::None`]. Default: Adaptive.
    pub write_mode: WriteMode,
    /// Maximum number of batches that one write-ahead log writes concurrently, from 1 to 4. Default: 1.
    pub wal_depth: usize,
    /// Size of each segment file of the write-ahead log. It must be a multiple of 4096, from 256 KiB to 1 GiB. Nodes
    /// may use different sizes. A segment must have space for a full batch (`batch_bytes_max`) plus the largest command
    /// (`entry_bytes_max`). [`with_segment_bytes`](NodeConfig::with_segment_bytes) sets the segment size and lowers
    /// those two settings to fit. Default: 64 MiB. If this field keeps its default, a volume with less than 6 GiB per
    /// core gets shorter segments, without a lower limit for commands.
    pub segment_bytes: u64,
    /// The size at which the write-ahead log stops adding records to a batch. Default: 1 MiB.
    pub batch_bytes_max: usize,
    /// Maximum size of a command that is proposed on this node. Nodes may use different limits, because a follower
    /// accepts every entry from its leader. The limit also applies to the forwarded requests, calls and replies that this
    /// node sends. Default: 8 MiB.
    pub entry_bytes_max: usize,
    /// Maximum total size of the log entries that one core keeps in memory for all its groups. Above this limit,
    /// proposals fail with `Overloaded`. Default: 1 GiB.
    pub log_bytes_max: usize,
    /// Maximum total size of one group's uncommitted entries. Above this limit, proposals fail with `Overloaded`.
    /// Default: 32 MiB.
    pub uncommitted_bytes_max: usize,
    /// Maximum number of requests in a core's mailbox, which is its queue of incoming requests. Further proposals fail
    /// with `Overloaded`. Other requests have a reserve of up to a quarter of this limit. Default: 16,384.
    pub mailbox_max: usize,
    /// Maximum total size of the requests in a core's mailbox. Above this limit, requests fail with `Overloaded`.
    /// Default: 64 MiB.
    pub mailbox_bytes_max: usize,
    /// Maximum number of outgoing bytes that a core queues for each remote core. Messages that do not fit are dropped,
    /// and Raft retransmits them. Default: 64 MiB.
    pub send_buffer_bytes_max: usize,
    /// The lower bound of the randomised election timeout. A follower starts an election when the randomised timeout
    /// passes without contact from a leader. Default: 1 s.
    pub election_timeout_min: Duration,
    /// The upper bound of the randomised election timeout. It must be greater than `election_timeout_min`. Default: 2
    /// s.
    pub election_timeout_max: Duration,
    /// The interval between heartbeats. It must be at most half of `election_timeout_min`, and should be much shorter.
    /// Default: 100 ms.
    pub heartbeat_interval: Duration,
    /// How long a proposal may wait to be applied. After this time, the proposal fails with `Unknown`, but the command
    /// may still be applied later. The same timeout applies while a read waits for the leader's confirmation,
    /// and to requests to other nodes. A leader rejects a proposal with `Overloaded` if the proposal is unlikely to be applied
    /// in this time. Default: 5 s.
    pub proposal_timeout: Duration,
    /// Timeout for establishing a connection to another node. Default: 1 s.
    pub connect_timeout: Duration,
    /// Whether to enable leader leases, which [`ReadMode::Lease`](crate::ReadMode::Lease) requires. With leases, a
    /// leader on this node may serve reads without a round of heartbeats. A follower on this node makes a promise to
    /// its leader: for one election timeout, it will not vote for another candidate. To keep such promises across a
    /// restart, the node does not vote during the first election timeout after it starts. Default: false.
    pub leases: bool,
    /// Maximum rate at which any node's clock may run fast or slow, in parts per million. Lease reads are safe only if
    /// every clock stays within this bound.
    ///
    /// A stopped clock violates the bound. Most hypervisors stop a virtual machine's clocks while the machine is paused
    /// for a memory snapshot or a migration. If such a pause can last longer than a few milliseconds, leave `leases`
    /// off. Default: 10,000.
    pub clock_drift_max_ppm: u32,
    /// Maximum number of proposals in flight on one core. Further proposals fail with `Overloaded`. A single group can
    /// use at most eight ninths of this capacity, so it cannot starve the other groups.
    ///
    /// A higher limit usually only increases latency. However, it can raise throughput if the network latency between
    /// nodes is high. Default: 8,192.
    pub proposals_max: usize,
    /// Maximum number of reads that wait for confirmation on one core. Further reads fail with `Overloaded`. Default:
    /// 65,536.
    pub reads_max: usize,
    /// Approximate total size of the applied entries that a group's log retains for lagging followers. The log is
    /// compacted when it holds twice this amount. However, some compactions must write a snapshot. Raftyard delays
    /// those until the entries to discard take more space than the previous snapshot.
    /// Prefer [`NodeOptions::retain_bytes_per_core`](crate::settings::NodeOptions::retain_bytes_per_core), which limits
    /// the total size that all groups of a core retain. Default: 16 MiB.
    pub retain_bytes: u64,
    /// Maximum number of applied entries that a group's log retains for lagging followers. Prefer
    /// [`NodeOptions::retain_bytes_per_core`](crate::settings::NodeOptions::retain_bytes_per_core). Default: 100,000.
    pub retain_entries: u64,
    /// Maximum number of concurrent snapshots per core. The limit applies separately to sending snapshots, receiving
    /// snapshots, and writing snapshots to the local log. Further snapshots wait. Default: 2.
    pub snapshots_max: usize,
    /// If a snapshot transfer makes no progress for this long, it is aborted and restarted. If a snapshot export makes
    /// no progress for this long, it fails. So does a compaction that needs a snapshot. Default: 10 s.
    pub snapshot_timeout: Duration,
    /// Maximum number of automatic leadership transfers that each core starts per second. These transfers return groups
    /// to their preferred leaders. Regardless of this setting, a core starts at most 32 transfers per heartbeat
    /// interval. Set this to 0 to disable automatic leader balancing.
    ///
    /// Every group has a preferred leader. If you configure none, Raftyard picks a voter based on the group's id, which
    /// spreads leaders evenly. Another node may become the leader, for example after a failure. The new leader
    /// transfers leadership back once the preferred node has been available for five times `election_timeout_max`.
    /// Default: 100.
    pub leader_handovers_per_second: u32,
}

/// Whether commands are fsynced before they are acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// An acknowledged command has been fsynced on a majority of the voters.
    #[default]
    Sync,
    /// An acknowledged command may exist only in volatile memory. A node that loses power can lose commands that it has
    /// acknowledged, and replicas may then diverge. Use this only for benchmarks and tests. Such a node also accepts
    /// a data directory in memory, such as on tmpfs.
    None,
}

fn invalid(error: impl Display) -> OpenError {
    OpenError::Config(error.to_string())
}

/// Checks that a duration is greater than zero and at most [`NodeConfig::DURATION_MAX`].
pub(crate) fn check_duration(field: &str, value: Duration) -> Result<(), OpenError> {
    let max = NodeConfig::DURATION_MAX;
    if value.is_zero() || value > max {
        return Err(invalid(format!("{field} = {value:?}: must be greater than zero and at most {max:?}")));
    }
    Ok(())
}

/// Checks that each field's value is between 1 and the field's maximum.
pub(crate) fn check_ranges(fields: &[(&'static str, usize, usize)]) -> Result<(), OpenError> {
    match fields.iter().find(|(_, value, max)| !(1..=*max).contains(value)) {
        Some(&(field, value, max)) => Err(invalid(format!("{field} = {value}: must be from 1 to {max}"))),
        None => Ok(()),
    }
}

impl Default for NodeConfig {
    fn default() -> NodeConfig {
        let core = CoreConfig::default();
        let wal = WalConfig::new(WalId(0));
        NodeConfig {
            cluster: 1,
            node: NodeId(0),
            data_dir: PathBuf::new(),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            peers: BTreeMap::new(),
            cores: 1,
            pin: false,
            durability: Durability::Sync,
            write_mode: WriteMode::Adaptive,
            wal_depth: wal.depth,
            segment_bytes: wal.segment_bytes,
            batch_bytes_max: wal.batch_bytes_max,
            entry_bytes_max: wal.entry_bytes_max,
            log_bytes_max: core.log_bytes_max,
            uncommitted_bytes_max: core.raft.uncommitted_bytes_max,
            mailbox_max: core.mailbox_max,
            mailbox_bytes_max: core.mailbox_bytes_max,
            send_buffer_bytes_max: core.send_buffer_bytes_max,
            election_timeout_min: core.raft.election_timeout_min,
            election_timeout_max: core.raft.election_timeout_max,
            heartbeat_interval: core.heartbeat_interval,
            proposal_timeout: core.proposal_timeout,
            connect_timeout: Duration::from_secs(1),
            leases: core.raft.leases,
            clock_drift_max_ppm: core.raft.clock_drift_max_ppm,
            proposals_max: core.proposals_max,
            reads_max: core.reads_max,
            retain_bytes: core.retain_bytes,
            retain_entries: core.retain_entries,
            snapshots_max: core.snapshots_max,
            snapshot_timeout: core.snapshot_timeout,
            leader_handovers_per_second: core.leader_handovers_per_second,
        }
    }
}

impl NodeConfig {
    /// Maximum value of `cores`.
    pub const CORES_MAX: u16 = 1024;
    /// Maximum value of `mailbox_max`. Each core allocates space for `mailbox_max` requests at startup.
    pub const MAILBOX_MAX: usize = 1 << 20;
    /// Maximum value of `proposals_max`.
    pub const PROPOSALS_MAX: usize = 1 << 24;
    /// Maximum value of `reads_max`.
    pub const READS_MAX: usize = 1 << 24;
    /// Maximum value of `retain_bytes` and `retain_entries`.
    pub const RETAIN_MAX: u64 = 1 << 40;
    /// Maximum value of `snapshots_max`.
    pub const SNAPSHOTS_MAX: usize = 1024;
    /// Maximum value of `log_bytes_max`, `uncommitted_bytes_max` and `mailbox_bytes_max`. The value is high enough for
    /// any practical use, and low enough that sums of these limits cannot overflow.
    pub const LOG_BYTES_MAX: usize = 1 << 40;
    /// Maximum value of `send_buffer_bytes_max`. This maximum is twice the size of the largest command that a log can
    /// accept.
    pub const SEND_BUFFER_BYTES_MAX: usize = 2 << 30;
    /// The space that a send buffer needs for frame headers and small messages. `send_buffer_bytes_max` must exceed
    /// `entry_bytes_max` by at least this amount.
    pub const SEND_OVERHEAD_BYTES: usize = 64 << 10;
    /// Maximum value of `heartbeat_interval`, `proposal_timeout`, `connect_timeout` and `snapshot_timeout`.
    pub const DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);

    /// Sets `segment_bytes`, and lowers `batch_bytes_max` and `entry_bytes_max` to at most a quarter of a segment.
    #[must_use]
    pub fn with_segment_bytes(mut self, segment_bytes: u64) -> NodeConfig {
        let wal = self.wal(CoreId(0), false).with_segment_bytes(segment_bytes);
        self.segment_bytes = wal.segment_bytes;
        self.batch_bytes_max = wal.batch_bytes_max;
        self.entry_bytes_max = wal.entry_bytes_max;
        self
    }

    /// Returns the number of file descriptors that this node needs with its [`peers`](NodeConfig::peers). Moved groups
    /// and peers with other numbers of cores need more. Opening the node therefore raises the process's limit
    /// (`ulimit -n`) to the hard limit, or to about a million if that is lower and sufficient.
    #[must_use]
    pub fn descriptors_max(&self) -> u64 {
        descriptors_needed(self.cores, self.peers.len())
    }

    /// Checks that every setting is within its range. Opening a node also checks this.
    ///
    /// # Errors
    /// Returns the first invalid setting, with its name and the allowed range.
    pub fn validate(&self) -> Result<(), OpenError> {
        self.validate_identity()?;
        check_ranges(&[
            ("wal_depth", self.wal_depth, WalConfig::DEPTH_MAX),
            ("batch_bytes_max", self.batch_bytes_max, WalConfig::SEGMENT_BYTES_MAX as usize),
            ("entry_bytes_max", self.entry_bytes_max, WalConfig::SEGMENT_BYTES_MAX as usize),
            ("mailbox_max", self.mailbox_max, Self::MAILBOX_MAX),
            ("mailbox_bytes_max", self.mailbox_bytes_max, Self::LOG_BYTES_MAX),
            ("proposals_max", self.proposals_max, Self::PROPOSALS_MAX),
            ("reads_max", self.reads_max, Self::READS_MAX),
            ("snapshots_max", self.snapshots_max, Self::SNAPSHOTS_MAX),
            ("retain_bytes", saturating_usize(self.retain_bytes), saturating_usize(Self::RETAIN_MAX)),
            ("retain_entries", saturating_usize(self.retain_entries), saturating_usize(Self::RETAIN_MAX)),
            ("log_bytes_max", self.log_bytes_max, Self::LOG_BYTES_MAX),
            ("uncommitted_bytes_max", self.uncommitted_bytes_max, Self::LOG_BYTES_MAX),
            ("send_buffer_bytes_max", self.send_buffer_bytes_max, Self::SEND_BUFFER_BYTES_MAX),
        ])?;
        for (field, value) in [
            ("heartbeat_interval", self.heartbeat_interval),
            ("proposal_timeout", self.proposal_timeout),
            ("connect_timeout", self.connect_timeout),
            ("snapshot_timeout", self.snapshot_timeout),
        ] {
            check_duration(field, value)?;
        }
        self.wal(CoreId(0), false).check().map_err(invalid)?;
        for (field, bytes, overhead) in [
            ("log_bytes_max", self.log_bytes_max, 0),
            ("uncommitted_bytes_max", self.uncommitted_bytes_max, 0),
            // A message that does not fit into the empty buffer would be dropped every time.
            ("send_buffer_bytes_max", self.send_buffer_bytes_max, Self::SEND_OVERHEAD_BYTES),
        ] {
            let needed = self.entry_bytes_max + overhead;
            if bytes < needed {
                return Err(invalid(format!(
                    "{field} = {bytes}: at least {needed} is needed to hold the largest command (entry_bytes_max = {})",
                    self.entry_bytes_max
                )));
            }
        }
        if self.heartbeat_interval > self.election_timeout_min / 2 {
            let (interval, election) = (self.heartbeat_interval, self.election_timeout_min);
            return Err(invalid(format!(
                "heartbeat_interval = {interval:?}: must be at most half of election_timeout_min ({election:?})"
            )));
        }
        self.raft(Settings::default()).validate().map_err(invalid)
    }

    fn validate_identity(&self) -> Result<(), OpenError> {
        if self.node.0 == 0 {
            return Err(invalid("node = 0: node ids start at 1"));
        }
        if self.peers.contains_key(&NodeId(0)) {
            return Err(invalid("peers: node ids start at 1, not 0"));
        }
        if self.data_dir.as_os_str().is_empty() {
            return Err(invalid("data_dir is empty: specify a directory"));
        }

        let NodeConfig { listen, cores, .. } = *self;
        check_ranges(&[("cores", cores.into(), Self::CORES_MAX.into())])?;
        if listen.port() == 0 && self.other_nodes().next().is_some() {
            return Err(invalid(format!("listen = {listen}: port 0 is allowed only without peers")));
        }
        Ok(())
    }

    /// The other nodes.
    pub(crate) fn other_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied().filter(|&node| node != self.node)
    }

    pub(crate) fn raft(&self, defaults: Settings) -> Settings {
        // The data that is sent to a peer at once must fit into an empty send buffer. Otherwise a lagging follower
        // would never catch up.
        let sendable = self.send_buffer_bytes_max.saturating_sub(Self::SEND_OVERHEAD_BYTES).max(1);
        Settings {
            append_bytes_max: defaults.append_bytes_max.min(sendable),
            inflight_bytes_max: defaults.inflight_bytes_max.min(sendable),
            election_timeout_min: self.election_timeout_min,
            election_timeout_max: self.election_timeout_max,
            uncommitted_bytes_max: self.uncommitted_bytes_max,
            leases: self.leases,
            clock_drift_max_ppm: self.clock_drift_max_ppm,
            ..defaults
        }
    }

    /// The configuration of one core's log.
    pub(crate) fn wal(&self, core: CoreId, initialised: bool) -> WalConfig {
        let defaults = WalConfig::new(WalId(core.0));
        let mode = match self.durability {
            Durability::Sync => self.write_mode,
            Durability::None => WriteMode::Volatile,
        };
        WalConfig {
            initialised,
            segment_bytes: self.segment_bytes,
            batch_bytes_max: self.batch_bytes_max,
            entry_bytes_max: self.entry_bytes_max,
            depth: self.wal_depth,
            mode,
            promise: if self.leases { self.raft(Settings::default()).promise_after_restart() } else { Duration::ZERO },
            batch_groups_max: defaults.batch_groups_max.min(WalConfig::batch_groups_max_in(self.segment_bytes)),
            checkpoint_bytes: defaults.checkpoint_bytes.min(self.segment_bytes.saturating_mul(4)),
            zero_chunk_bytes: defaults.zero_chunk_bytes.min(self.segment_bytes),
            ..defaults
        }
    }
}

pub(crate) fn saturating_usize(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::node_settings::NodeSettings;

    fn valid_config() -> NodeConfig {
        NodeConfig { node: NodeId(1), data_dir: "data".into(), ..NodeConfig::default() }
    }

    #[test]
    fn the_defaults_are_valid() {
        valid_config().validate().expect("valid");
        valid_config().with_segment_bytes(256 << 10).validate().expect("small segments are valid");
    }

    #[test]
    fn writes_are_durable_unless_durability_is_disabled() {
        let mode = |config: NodeConfig| config.wal(CoreId(0), false).mode;
        assert_eq!(mode(valid_config()), WriteMode::Adaptive);
        assert_eq!(mode(NodeConfig { durability: Durability::None, ..valid_config() }), WriteMode::Volatile);
    }

    #[test]
    fn an_error_names_the_field_and_the_value() {
        let cases: [(NodeConfig, &str); 18] = [
            (NodeConfig { node: NodeId(0), ..valid_config() }, "node = 0"),
            (NodeConfig { data_dir: PathBuf::new(), ..valid_config() }, "data_dir"),
            (NodeConfig { cores: 0, ..valid_config() }, "cores = 0"),
            (NodeConfig { peers: [(NodeId(9), ([127, 0, 0, 1], 1).into())].into(), ..valid_config() }, "port 0"),
            (NodeConfig { mailbox_max: 0, ..valid_config() }, "mailbox_max = 0"),
            (
                NodeConfig { mailbox_max: usize::MAX, ..valid_config() },
                "mailbox_max = 18446744073709551615: must be from 1 to",
            ),
            (NodeConfig { log_bytes_max: usize::MAX, ..valid_config() }, "log_bytes_max = 18446744073709551615"),
            (
                NodeConfig { proposal_timeout: Duration::MAX, ..valid_config() },
                "proposal_timeout = 18446744073709551615",
            ),
            (NodeConfig { connect_timeout: Duration::ZERO, ..valid_config() }, "connect_timeout = 0ns"),
            (
                NodeConfig { send_buffer_bytes_max: valid_config().entry_bytes_max, ..valid_config() },
                "send_buffer_bytes_max = 8388608",
            ),
            (NodeConfig { uncommitted_bytes_max: 5, ..valid_config() }, "uncommitted_bytes_max = 5"),
            (NodeConfig { heartbeat_interval: Duration::from_secs(9), ..valid_config() }, "heartbeat_interval = 9s"),
            (NodeConfig { reads_max: 0, ..valid_config() }, "reads_max = 0"),
            (NodeConfig { clock_drift_max_ppm: 500_000, ..valid_config() }, "clock_drift_max_ppm"),
            (NodeConfig { retain_bytes: 0, ..valid_config() }, "retain_bytes = 0"),
            (NodeConfig { snapshots_max: 0, ..valid_config() }, "snapshots_max = 0"),
            (NodeConfig { snapshot_timeout: Duration::ZERO, ..valid_config() }, "snapshot_timeout = 0ns"),
            (NodeConfig { segment_bytes: 5000, ..valid_config() }, "segment_bytes = 5000"),
        ];
        for (config, words) in cases {
            let error = config.validate().expect_err(words).to_string();
            assert!(error.contains(words), "{error:?} should name {words:?}");
        }
    }
    #[test]
    fn extreme_values_never_cause_a_panic() {
        type Set = fn(&mut NodeConfig, u64);
        let set: [(&str, Set); 21] = [
            ("cluster", |c, v| c.cluster = v),
            ("node", |c, v| c.node = NodeId(v)),
            ("cores", |c, v| c.cores = v.min(u64::from(u16::MAX)) as u16),
            ("wal_depth", |c, v| c.wal_depth = v as usize),
            ("segment_bytes", |c, v| c.segment_bytes = v),
            ("batch_bytes_max", |c, v| c.batch_bytes_max = v as usize),
            ("entry_bytes_max", |c, v| c.entry_bytes_max = v as usize),
            ("log_bytes_max", |c, v| c.log_bytes_max = v as usize),
            ("uncommitted_bytes_max", |c, v| c.uncommitted_bytes_max = v as usize),
            ("mailbox_max", |c, v| c.mailbox_max = v as usize),
            ("mailbox_bytes_max", |c, v| c.mailbox_bytes_max = v as usize),
            ("proposals_max", |c, v| c.proposals_max = v as usize),
            ("reads_max", |c, v| c.reads_max = v as usize),
            ("clock_drift_max_ppm", |c, v| c.clock_drift_max_ppm = v.min(u64::from(u32::MAX)) as u32),
            ("send_buffer_bytes_max", |c, v| c.send_buffer_bytes_max = v as usize),
            ("retain_bytes", |c, v| c.retain_bytes = v),
            ("retain_entries", |c, v| c.retain_entries = v),
            ("snapshots_max", |c, v| c.snapshots_max = v as usize),
            ("heartbeat_interval", |c, v| c.heartbeat_interval = Duration::from_secs(v)),
            ("election_timeout_min", |c, v| c.election_timeout_min = Duration::from_secs(v)),
            ("election_timeout_max", |c, v| c.election_timeout_max = Duration::from_secs(v)),
        ];
        for (field, set) in set {
            for value in [0, u64::MAX] {
                let mut config = valid_config();
                set(&mut config, value);
                match config.validate() {
                    Ok(()) => assert!(field == "cluster" || (field == "node" && value > 0), "{field} = {value}"),
                    Err(error) => assert!(error.to_string().contains(field), "{field} = {value}: {error}"),
                }
            }
        }
    }

    #[test]
    fn the_largest_append_fits_the_smallest_send_buffer() {
        for entry_bytes_max in [1, 5000, 60 << 10] {
            let send_buffer_bytes_max = entry_bytes_max + NodeConfig::SEND_OVERHEAD_BYTES;
            let config = NodeConfig { entry_bytes_max, send_buffer_bytes_max, ..valid_config() };
            config.validate().expect("the smallest that is allowed");
            let core = NodeSettings { config: config.clone(), ..NodeSettings::default() }.core();
            let largest = core.raft.append_bytes_max.max(entry_bytes_max) + NodeConfig::SEND_OVERHEAD_BYTES;
            assert!(largest <= core.send_buffer_bytes_max && largest <= core.frame_bytes_max);
            let one_less = NodeConfig { send_buffer_bytes_max: send_buffer_bytes_max - 1, ..config };
            let error = one_less.validate().expect_err("the buffer is one byte too small").to_string();
            assert!(error.starts_with("send_buffer_bytes_max") && error.contains("the largest command"), "{error}");
        }
    }
}
