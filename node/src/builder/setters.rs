//! One method of [`NodeBuilder`] for each setting.

use super::NodeBuilder;
#[cfg(feature = "tls")]
use crate::settings::NodeTls;
use crate::settings::{Durability, GroupOptions, HostPort, IoDriver, NodeConfig, Resolver, WriteMode};
use crate::status::Trace;
use crate::{GroupId, NodeId};
use raftyard_storage::wal::WalConfig;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Defines methods that each assign the field of the same name, and link to that field's documentation.
macro_rules! setters {
    ($part:ident: $kind:ident; $($(#[$attribute:meta])* $name:ident: $value:ty,)*) => {$(
        $(#[$attribute])*
        #[doc = ""]
        #[doc = concat!(
            "See [`", stringify!($kind), "::", stringify!($name), "`]",
            "(crate::settings::", stringify!($kind), "::", stringify!($name), ") for details."
        )]
        pub fn $name(mut self, $name: $value) -> NodeBuilder {
            self.settings.$part.$name = $name.into();
            self
        }
    )*};
}

/// # Cluster and network
impl NodeBuilder {
    setters! {
        config: NodeConfig;

        /// Sets the cluster's id. The node rejects peers and data directories of another cluster. Default: 1.
        cluster: u64,

        /// Sets the address at which core 0 listens for other nodes. Core `n` uses this port plus `n`. Default:
        /// 127.0.0.1:0.
        ///
        /// [`listen_address`](crate::settings::listen_address) converts a host name or `:PORT` to such an address.
        listen: SocketAddr,

        /// Sets the timeout for establishing a connection to another node. Default: 1 s.
        connect_timeout: Duration,
    }

    /// Adds another node with its [`listen`](NodeBuilder::listen) address.
    pub fn peer(self, node: NodeId, address: SocketAddr) -> NodeBuilder {
        self.peers([(node, address)])
    }

    /// Adds other nodes with their [`listen`](NodeBuilder::listen) addresses. A later address for the same node replaces
    /// an earlier one. An entry for this node is ignored, so all nodes can share one list. Default: empty.
    pub fn peers(self, peers: impl IntoIterator<Item = (NodeId, SocketAddr)>) -> NodeBuilder {
        self.peer_hosts(peers.into_iter().map(|(node, address)| (node, address.into())))
    }

    /// Adds other nodes like [`peers`](NodeBuilder::peers), but also accepts host names. The node starts even if a name
    /// does not resolve, and resolves a name again in the background whenever it has to reconnect.
    ///
    /// Only the builder keeps the names. [`config`](NodeBuilder::config) shows the unspecified address instead.
    pub fn peer_hosts(mut self, peers: impl IntoIterator<Item = (NodeId, HostPort)>) -> NodeBuilder {
        for (node, address) in peers {
            let ip = address.socket_addr();
            self.settings.config.peers.insert(node, ip.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into()));

            match ip {
                Some(_) => self.peer_names.remove(&node),
                None => self.peer_names.insert(node, address),
            };
        }
        self
    }

    /// Makes the node ask `resolver` for a peer's address on every connection attempt. This lets you add nodes to a
    /// running cluster. Default: None.
    ///
    /// At startup, this node connects to its [`peers`](NodeBuilder::peers). It uses only their ids, and gets the
    /// addresses from the resolver. This node also accepts connections from any other node that the resolver knows. It
    /// connects to such a node as soon as both nodes host a replica of the same group.
    ///
    /// If a peer is unreachable and no longer shares a group with this node, this node forgets the peer after 5 to 10
    /// times `election_timeout_max`. However, this node never forgets a node in `peers` that has yet to respond for the
    /// first time since startup.
    pub fn resolver(mut self, resolver: Arc<dyn Resolver>) -> NodeBuilder {
        self.settings.options.resolver = Some(resolver);
        self
    }

    setters! {
        options: NodeOptions;

        /// Sets the certificates for mutual TLS between nodes. Without them, traffic is neither encrypted nor
        /// authenticated. Default: None.
        #[cfg(feature = "tls")]
        tls: impl Into<Option<NodeTls>>,
    }
}

/// # Threads
impl NodeBuilder {
    setters! {
        config: NodeConfig;

        /// Sets the number of cores. A core is a thread with its own write-ahead log. Default: 1.
        cores: u16,

        /// Sets whether each core is pinned to a separate CPU. Turn this on only if the node has a dedicated host or
        /// CPU set. Default: false.
        pin: bool,
    }

    setters! {
        options: NodeOptions;

        /// Sets how long a core keeps polling after its last input, before it sleeps. Default: 0 ns.
        busy_poll: Duration,

        /// Aligns this node's groups with peers that have this number of cores. Default: None.
        placement_cores: impl Into<Option<u16>>,

        /// Requires io_uring or epoll, instead of choosing automatically. Default: Auto.
        io_driver: IoDriver,
    }

    /// Sets the number of threads on which [`open_engines`](NodeBuilder::open_engines) runs the engines. All cores share
    /// these threads. A store also runs on them, and gets this many per core if it accepts concurrent batches.
    /// Default: 4.
    ///
    /// If every thread is occupied by a blocked engine, all other engines wait. With 0 threads, engines run directly on
    /// their cores, which is faster for engines that never block.
    pub fn apply_threads(mut self, threads: usize) -> NodeBuilder {
        self.apply_threads = threads;
        self
    }

    /// Lets [`open_engines`](NodeBuilder::open_engines) add threads while engines block, up to this total. A call
    /// counts as blocked after about 10 ms. The setting has no effect on a store, or unless it is above a non-zero
    /// [`apply_threads`](NodeBuilder::apply_threads). Default: 0.
    pub fn apply_threads_max(mut self, threads: usize) -> NodeBuilder {
        self.apply_threads_max = threads;
        self
    }
}

/// # Write-ahead log
impl NodeBuilder {
    setters! {
        config: NodeConfig;

        /// Sets whether commands are fsynced before they are acknowledged. Default: Sync.
        durability: Durability,

        /// Selects the system calls that make a batch of log records durable. Default: Adaptive.
        write_mode: WriteMode,

        /// Sets the maximum number of batches that one log writes concurrently. Default: 1.
        wal_depth: usize,
    }

    /// Sets the size of each segment file. It must be a multiple of 4096, from 256 KiB to 1 GiB. Default: 64 MiB.
    ///
    /// A segment must hold a full batch plus the largest command. Unless you set them yourself,
    /// [`batch_bytes_max`](NodeBuilder::batch_bytes_max) and [`entry_bytes_max`](NodeBuilder::entry_bytes_max) are
    /// therefore lowered to at most a quarter of a segment.
    pub fn segment_bytes(mut self, bytes: u64) -> NodeBuilder {
        // If `bytes` is too small, the error must name this setting and not one of the lowered limits.
        let fitted = NodeConfig::default().with_segment_bytes(bytes.max(WalConfig::SEGMENT_BYTES_MIN));
        self.settings.config.segment_bytes = bytes;
        if !self.has_batch_bytes_max {
            self.settings.config.batch_bytes_max = fitted.batch_bytes_max;
        }
        if !self.has_entry_bytes_max {
            self.settings.config.entry_bytes_max = fitted.entry_bytes_max;
        }
        self
    }

    /// Sets the size at which the log stops adding records to a batch. Default: 1 MiB.
    pub fn batch_bytes_max(mut self, bytes: usize) -> NodeBuilder {
        self.settings.config.batch_bytes_max = bytes;
        self.has_batch_bytes_max = true;
        self
    }

    /// Sets the maximum size of a command that is proposed on this node. Default: 8 MiB.
    ///
    /// See [`NodeConfig::entry_bytes_max`] for details.
    pub fn entry_bytes_max(mut self, bytes: usize) -> NodeBuilder {
        self.settings.config.entry_bytes_max = bytes;
        self.has_entry_bytes_max = true;
        self
    }

    /// Sets the directories for new logs, usually one per drive. If there are none, new logs are created in the data
    /// directory. Default: empty.
    ///
    /// See [`NodeOptions::wal_dirs`](crate::settings::NodeOptions::wal_dirs) for details.
    pub fn wal_dirs(mut self, directories: impl IntoIterator<Item = impl Into<PathBuf>>) -> NodeBuilder {
        self.settings.options.wal_dirs = directories.into_iter().map(Into::into).collect();
        self
    }
}

/// # Backpressure
impl NodeBuilder {
    setters! {
        config: NodeConfig;

        /// Sets the maximum total size of the log entries that one core keeps in memory. Default: 1 GiB.
        log_bytes_max: usize,

        /// Sets the maximum total size of one group's uncommitted entries. Default: 32 MiB.
        uncommitted_bytes_max: usize,

        /// Sets the maximum number of requests that wait for one core. Default: 16,384.
        mailbox_max: usize,

        /// Sets the maximum total size of the requests that wait for one core. Default: 64 MiB.
        mailbox_bytes_max: usize,

        /// Sets the maximum number of proposals in flight on one core. Default: 8,192.
        proposals_max: usize,

        /// Sets the maximum number of reads that wait for confirmation on one core. Default: 65,536.
        reads_max: usize,

        /// Sets the maximum number of outgoing bytes that a core queues for each remote core. Default: 64 MiB.
        send_buffer_bytes_max: usize,
    }
}

/// # Replication
impl NodeBuilder {
    setters! {
        options: NodeOptions;

        /// Sets the maximum total size of the entries in one append message. Default: 1 MiB.
        append_bytes_max: usize,

        /// Sets the maximum number of unacknowledged append messages per group and follower. Default: 256.
        inflight_appends_max: usize,

        /// Sets the maximum number of unacknowledged bytes per group and follower. Default: 8 MiB.
        inflight_bytes_max: usize,
    }
}

/// # Timeouts and leadership
impl NodeBuilder {
    setters! {
        config: NodeConfig;

        /// Sets the lower bound of the randomised election timeout. Default: 1 s.
        election_timeout_min: Duration,

        /// Sets the upper bound of the randomised election timeout. Default: 2 s.
        election_timeout_max: Duration,

        /// Sets the interval between heartbeats. Default: 100 ms.
        heartbeat_interval: Duration,

        /// Sets how long a proposal or a read may wait. Default: 5 s.
        proposal_timeout: Duration,

        /// Sets whether leader leases are enabled. Lease reads require them on all nodes. Default: false.
        leases: bool,

        /// Sets the maximum clock drift that lease reads tolerate, in parts per million. Default: 10,000.
        clock_drift_max_ppm: u32,

        /// Sets the maximum rate of automatic leadership transfers per core. 0 disables them. Default: 100.
        leader_handovers_per_second: u32,
    }
}

/// # Compaction and snapshots
impl NodeBuilder {
    setters! {
        config: NodeConfig;

        /// Sets the approximate size of the applied entries that a group retains for lagging followers.
        /// Prefer [`retain_bytes_per_core`](Self::retain_bytes_per_core). Default: 16 MiB.
        retain_bytes: u64,

        /// Sets the maximum number of applied entries that a group retains for lagging followers.
        /// Prefer [`retain_bytes_per_core`](Self::retain_bytes_per_core). Default: 100,000.
        retain_entries: u64,

        /// Sets the maximum number of concurrent snapshots per core. Default: 2.
        snapshots_max: usize,

        /// Sets how long a snapshot may make no progress before it is aborted. Default: 10 s.
        snapshot_timeout: Duration,
    }

    setters! {
        options: NodeOptions;

        /// Sets the maximum number of concurrent snapshot transfers across all cores. Default: unlimited.
        snapshot_transfers_max: usize,

        /// Sets the approximate size of the applied entries that all groups of one core retain. This is the
        /// recommended setting for log retention. `None` means no limit, or 256 MiB for a `Cluster`. Default: None.
        retain_bytes_per_core: impl Into<Option<u64>>,

        /// Sets the maximum size of each core's in-memory log index. `None` means 512 MiB, or no limit if you have
        /// raised `retain_bytes` or `retain_entries`, or set `retain_bytes_per_core`. `u64::MAX` disables the limit.
        /// Prefer [`retain_bytes_per_core`](Self::retain_bytes_per_core). Default: None.
        wal_index_bytes_max: impl Into<Option<u64>>,
    }
}

/// # State machines and groups
impl NodeBuilder {
    setters! {
        options: NodeOptions;

        /// Sets the maximum total size of the entries that an engine receives in one call. Default: 1 MiB.
        apply_bytes_max: usize,

        /// Sets how long work may wait for a state machine before its replica counts as stalled. `None` means 3
        /// seconds, or `election_timeout_max` if that is longer. Default: None.
        engine_stall_timeout: impl Into<Option<Duration>>,

        /// Sets the maximum time that startup waits for the engine of one group. Default: 10 min.
        engine_open_timeout: Duration,

        /// Sets the maximum time that a shutdown waits for the node's engines. Default: 1 min.
        engine_close_timeout: Duration,

        /// Sets the stack size of the threads that open and run the engines or the store. `None` normally means 2 MiB.
        /// Default: None.
        apply_stack_bytes: impl Into<Option<usize>>,

        /// Sets whether an opening replica applies its committed entries without waiting for a leader. Default: false.
        replay_on_open: bool,

        /// Sets whether existing groups stay closed until you restart them. Default: false.
        start_closed: bool,

        /// Sets whether your program listens in place of the node, and passes connections to it. Default: false.
        external_listener: bool,

        /// Sets a queue that receives timestamps for the stages of sampled proposals. Default: None.
        trace: impl Into<Option<Trace>>,
    }

    /// Sets a function that adjusts the [`GroupOptions`] of each group on this node. It replaces any earlier function.
    ///
    /// The node calls the function whenever it opens a replica. The call may run on a core, so it must not block. The
    /// function receives the options that the state machine factory returns, which are the defaults if the factory is a
    /// closure.
    ///
    /// # Examples
    ///
    /// ```
    /// use raftyard::{GroupId, Node, NodeId};
    ///
    /// let builder = Node::builder(NodeId(3), "/var/lib/example").group_options(|group, options| {
    ///     options.witness = group == GroupId(7);
    /// });
    /// ```
    pub fn group_options(mut self, adjust: impl Fn(GroupId, &mut GroupOptions) + Send + Sync + 'static) -> NodeBuilder {
        self.group_options = Some(Arc::new(adjust));
        self
    }
}
