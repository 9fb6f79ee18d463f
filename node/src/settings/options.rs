//! Settings of a node beyond its [`NodeConfig`].

use crate::errors::OpenError;
use crate::settings::config::{check_duration, check_ranges, saturating_usize};
use crate::settings::{NodeConfig, Resolver};
use crate::startup::wal_dirs::WalDirs;
use crate::status::Trace;
use raftyard_raft::Settings;
use raftyard_runtime::core::CoreConfig;
use raftyard_storage::device::IoDriver;
use raftyard_storage::manifest::Manifest;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The advanced settings of a node, as plain data.
///
/// Most programs use the [`NodeBuilder`](crate::NodeBuilder) instead, which has a method for each of these fields. To
/// start a node from this type, pass it to [`NodeBuilder::from_settings`](crate::NodeBuilder::from_settings).
///
/// The nodes of a cluster may use different values. Later versions may add fields, so start from
/// [`NodeOptions::default`] and assign the fields that you need.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeOptions {
    /// Looks up the addresses of other nodes, replacing the addresses in [`NodeConfig::peers`]. See
    /// [`NodeBuilder::resolver`](crate::NodeBuilder::resolver). Default: None.
    pub resolver: Option<Arc<dyn Resolver>>,
    /// Maximum total size of the entries in one append message to a follower. An entry that exceeds this limit is sent
    /// in a message by itself. The value must not exceed [`NodeOptions::APPEND_BYTES_MAX`]. The node lowers the value
    /// automatically to fit [`NodeConfig::send_buffer_bytes_max`]. Default: 1 MiB.
    pub append_bytes_max: usize,
    /// Maximum number of unacknowledged append messages per group and follower. The value must not exceed 65,536.
    /// Default: 256.
    pub inflight_appends_max: usize,
    /// Maximum number of unacknowledged bytes per group and follower. At this limit, the leader stops sending append
    /// messages to that follower. The value is lowered automatically to fit [`NodeConfig::send_buffer_bytes_max`].
    /// Default: 8 MiB.
    pub inflight_bytes_max: usize,
    /// Maximum total size of the entries that an [`Engine`](crate::machine::Engine) receives in one call. An entry that
    /// exceeds this limit is passed by itself. A second batch of the same size may be queued for the engine. Default: 1
    /// MiB.
    pub apply_bytes_max: usize,
    /// Maximum number of concurrent snapshot transfers across all cores. The limit applies separately to sending and to
    /// receiving, and further transfers wait. The per-core limit [`NodeConfig::snapshots_max`] also applies. Default:
    /// unlimited.
    pub snapshot_transfers_max: usize,
    /// **The recommended setting for log retention.** It is the approximate total size of the applied entries that all groups
    /// of one core retain for lagging followers. Start with 256 MiB. Above this budget, the core compacts the oldest entries.
    /// However, the core keeps entries that a lagging member still needs, until the in-memory index of the write-ahead log
    /// alone reaches this size. `None` means no budget, except that a `Cluster` then uses 256 MiB unless you have
    /// raised `retain_bytes` or `retain_entries`. `Some(u64::MAX)` always means no budget. Default: None.
    ///
    /// Five other settings refine the budget. Most programs leave them at their defaults:
    ///
    /// | Setting | Change it when |
    /// |---|---|
    /// | [`NodeConfig::retain_bytes`], [`NodeConfig::retain_entries`] | Every group should retain more or less. These limits apply even if the budget has space left. |
    /// | [`GroupOptions::retain_bytes`](crate::settings::GroupOptions::retain_bytes), [`GroupOptions::retain_entries`](crate::settings::GroupOptions::retain_entries) | One group needs a different retention. The budget does not apply to that group. |
    /// | [`wal_index_bytes_max`](NodeOptions::wal_index_bytes_max) | The index of the write-ahead log needs a separate memory limit. |
    pub retain_bytes_per_core: Option<u64>,
    /// Maximum size of each core's in-memory index of its write-ahead log, which takes about 32 bytes per record. Above
    /// half of this limit, the core compacts its oldest entries. At the limit, the core also stops keeping entries for
    /// lagging members, which then need a snapshot. The limit does not apply to a group whose retention is set in
    /// [`GroupOptions`](crate::settings::GroupOptions). The index can also exceed the limit if entries cannot be
    /// compacted, for example because a state machine returns no snapshot.
    ///
    /// Prefer [`retain_bytes_per_core`](NodeOptions::retain_bytes_per_core) to this setting.
    /// `None` means 512 MiB. However, if you raise [`NodeConfig::retain_bytes`] or [`NodeConfig::retain_entries`] above
    /// its default, `None` means no limit, so that the node retains the entries that you asked for. If you set
    /// `retain_bytes_per_core`, that budget limits the index instead. `Some(u64::MAX)` disables the limit. Default: None.
    pub wal_index_bytes_max: Option<u64>,
    /// How long pending work, such as a committed command, may wait for a group's state machine before the replica
    /// counts as [stalled](crate::status::ApplyState::Stalled). A stalled leader transfers its leadership to a replica
    /// whose state machine keeps up. Under load, a command waits for three [`Engine`](crate::machine::Engine) calls:
    /// two earlier calls and its own. The value should therefore be more than three times the duration of your slowest
    /// normal call. `None` means 3 seconds, or [`NodeConfig::election_timeout_max`] if that is longer. Default: None.
    ///
    /// A leader gets extra time for `snapshot` and `on_leader_change` calls, because a new leader would have to repeat
    /// the same work. After one of these calls has been slow, the next such call may take up to five times
    /// `engine_stall_timeout`.
    ///
    /// The node also limits how long it waits for an engine when it creates, restarts or removes a group. It waits for
    /// `engine_stall_timeout` or for twice [`NodeConfig::proposal_timeout`], whichever is longer.
    pub engine_stall_timeout: Option<Duration>,
    /// Maximum time that startup waits for the [`Engine`](crate::machine::Engine) of one group. If an
    /// engine takes longer, the node does not start, and the error names the group. Default: 10 min.
    pub engine_open_timeout: Duration,
    /// Maximum time that a shutdown waits for the node's [engines](crate::machine::Engine) to finish their calls and to
    /// close. If they take longer, [`Node::shutdown`](crate::Node::shutdown) returns an error, and the shutdown
    /// continues in the background. Default: 1 min.
    pub engine_close_timeout: Duration,
    /// Number of threads on which [`open_engines`](crate::NodeBuilder::open_engines) runs the engines. All cores share
    /// these threads. A store also runs on them, and gets this many per core if it accepts concurrent batches.
    ///
    /// If every thread is occupied by a blocked engine, all other engines wait. With 0 threads, engines run directly on
    /// their cores, which is faster for engines that never block. Default: 4.
    pub apply_threads: usize,
    /// While engines block, [`open_engines`](crate::NodeBuilder::open_engines) adds threads up to this total. A call
    /// counts as blocked after about 10 ms. The setting has no effect on a store, or unless it is above a non-zero
    /// [`apply_threads`](NodeOptions::apply_threads). Default: 0.
    pub apply_threads_max: usize,
    /// Stack size of the threads that open and run the node's engines or its store, up to 1 GiB. A value below 256 KiB is
    /// raised to that size. `None` means the size of other Rust threads, which is normally 2 MiB. Default: None.
    pub apply_stack_bytes: Option<usize>,
    /// Whether an opening replica applies the entries that it knew to be committed, without waiting for a leader. The replay
    /// is complete when the status's `commit_index` from after the open
    /// [has been applied](crate::GroupHandle::when_applied).
    ///
    /// After a shutdown or [`close_group`](crate::Node::close_group), the replay includes everything that had been applied. After
    /// a crash, it includes every applied membership change, but may lack the commands of the last heartbeat interval. Nothing
    /// is recorded while the disk is full. Releases without this setting cannot read a log that was written with it.
    /// Default: false.
    pub replay_on_open: bool,
    /// Whether the node's existing groups start as after [`close_group`](crate::Node::close_group). The node opens a group's
    /// state machine only when you [restart](crate::GroupHandle::restart) or remove the group. Default: false.
    pub start_closed: bool,
    /// Whether your program listens in place of the node, and passes each connection to
    /// [`Node::accept`](crate::Node::accept). Several nodes can then share a port. Default: false.
    pub external_listener: bool,
    /// How long a core keeps polling for input after its last input, before it sleeps. Polling removes the wake-up
    /// latency from each step of a request, but a core uses its whole CPU while it polls. Enable polling only if every
    /// core has a dedicated CPU (see [`NodeConfig::pin`]). Heartbeats count as input. If this value exceeds
    /// [`NodeConfig::heartbeat_interval`], a core that has peers may therefore never sleep. Zero disables polling.
    /// Default: 0 ns.
    pub busy_poll: Duration,
    /// The number of cores of the nodes with which this node aligns its groups. Set it if this node's number of
    /// [`cores`](NodeConfig::cores) differs from theirs. Each core then shares groups with only a few cores of each
    /// peer, instead of needing connections to all of them. `None` means this node's own number of cores.
    ///
    /// Existing groups stay on their cores until the number of cores changes. Before you downgrade to a release without
    /// this setting, start the node once with `None`. Default: None.
    pub placement_cores: Option<u16>,
    /// The CPUs to which the cores are pinned, in the order of the cores and with the numbers that `taskset` uses. The
    /// list must have one CPU per core. If it is empty, [`NodeConfig::pin`] decides. Default: empty.
    pub cpus: Vec<usize>,
    /// How the cores perform their I/O. `Auto` uses the driver in the environment variable `RAFTYARD_IO_DRIVER`. If
    /// that is not set, it prefers io_uring, and logs a warning if it has to fall back. With `IoUring`, the node fails
    /// to start instead. `Epoll` becomes `EpollBuffered` on a filesystem without direct I/O. Default: Auto.
    pub io_driver: IoDriver,
    /// Directories for the write-ahead logs, usually one per drive. The log of core `n` is created in the directory at
    /// index `n % wal_dirs.len()`. Each directory must exist, and must not contain the logs of another node. The data
    /// directory keeps a link to each log, so existing logs stay where they are when this list changes. If the list is
    /// empty, new logs are created in [`NodeConfig::data_dir`]. Default: empty.
    pub wal_dirs: Vec<PathBuf>,
    /// A queue that receives timestamps for the stages of sampled proposals. Default: None.
    pub trace: Option<Trace>,
    /// Certificates for TLS between nodes. Without TLS, traffic is unencrypted and the node trusts anyone who can reach
    /// its ports. If the certificate belongs to another node, startup fails with the cause
    /// [`Certificate`](crate::errors::Cause::Certificate). Default: None.
    #[cfg(feature = "tls")]
    pub tls: Option<crate::settings::NodeTls>,
}

impl Default for NodeOptions {
    fn default() -> NodeOptions {
        let core = CoreConfig::default();
        NodeOptions {
            resolver: None,
            append_bytes_max: core.raft.append_bytes_max,
            inflight_appends_max: core.raft.inflight_appends_max,
            inflight_bytes_max: core.raft.inflight_bytes_max,
            apply_bytes_max: core.apply_bytes_max,
            snapshot_transfers_max: usize::MAX,
            retain_bytes_per_core: None,
            wal_index_bytes_max: None,
            engine_stall_timeout: None,
            engine_open_timeout: Duration::from_secs(600),
            engine_close_timeout: Duration::from_secs(60),
            apply_threads: 4,
            apply_threads_max: 0,
            apply_stack_bytes: None,
            replay_on_open: false,
            start_closed: false,
            external_listener: false,
            busy_poll: Duration::ZERO,
            placement_cores: None,
            cpus: Vec::new(),
            io_driver: IoDriver::Auto,
            wal_dirs: Vec::new(),
            trace: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }
}

impl NodeOptions {
    /// Maximum value of `append_bytes_max`. This maximum is half the size of the largest network frame that all nodes
    /// are guaranteed to accept.
    pub const APPEND_BYTES_MAX: usize = 8 << 20;

    /// Checks that every setting is within its range.
    ///
    /// # Errors
    /// Returns the first invalid setting, with its name and the allowed range.
    pub fn validate(&self) -> Result<(), OpenError> {
        for (field, value) in [
            ("engine_stall_timeout", self.engine_stall_timeout),
            ("engine_open_timeout", Some(self.engine_open_timeout)),
            ("engine_close_timeout", Some(self.engine_close_timeout)),
            ("busy_poll", Some(self.busy_poll).filter(|period| !period.is_zero())),
        ] {
            if let Some(value) = value {
                check_duration(field, value)?;
            }
        }
        check_ranges(&[
            ("append_bytes_max", self.append_bytes_max, Self::APPEND_BYTES_MAX),
            ("inflight_appends_max", self.inflight_appends_max, Settings::INFLIGHT_APPENDS_LIMIT),
            ("inflight_bytes_max", self.inflight_bytes_max, NodeConfig::SEND_BUFFER_BYTES_MAX),
            ("apply_bytes_max", self.apply_bytes_max, NodeConfig::LOG_BYTES_MAX),
            ("apply_stack_bytes", self.apply_stack_bytes.unwrap_or(1), 1 << 30),
            ("placement_cores", self.placement_cores.map_or(1, usize::from), Manifest::WALS_MAX),
            ("snapshot_transfers_max", self.snapshot_transfers_max, usize::MAX),
            ("retain_bytes_per_core", self.retain_bytes_per_core.map_or(1, saturating_usize), usize::MAX),
            ("wal_index_bytes_max", self.wal_index_bytes_max.map_or(1, saturating_usize), usize::MAX),
        ])
    }

    /// Checks [`wal_dirs`](NodeOptions::wal_dirs) for the node whose data directory is `data_dir`. That directory must
    /// exist. A node also checks `wal_dirs` when it opens. Call this method to find a mistake before the node is added
    /// to a cluster.
    ///
    /// # Errors
    /// Fails if a directory in `wal_dirs` does not exist, or contains a log that belongs to another data directory. For
    /// a node that has no logs yet, it also fails if a directory is unsuitable for a write-ahead log.
    pub fn check_wal_dirs(&self, data_dir: &Path) -> Result<(), OpenError> {
        Ok(WalDirs::check(data_dir, &self.wal_dirs)?.check_for_new_node()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_limit_must_be_at_least_one() {
        let validate = |bytes| NodeOptions { wal_index_bytes_max: Some(bytes), ..NodeOptions::default() }.validate();
        assert!(validate(1).is_ok() && validate(u64::MAX).is_ok());
        let error = validate(0).expect_err("0 is out of range").to_string();
        assert!(error.starts_with("wal_index_bytes_max = 0"), "{error}");
    }
}
