//! The table of a node's settings, which gives each setting a method of [`NodeBuilder`], a name and a parser.

use super::NodeBuilder;
#[cfg(feature = "tls")]
use crate::settings::NodeTls;
use crate::settings::table::{
    Setting, boolean, choice, count, cpus, duration, io_driver, list, listen_address, optional, size,
};
use crate::settings::{Durability, GroupOptions, HostPort, IoDriver, NodeConfig, Resolver, WriteMode};
use crate::status::Trace;
use crate::{GroupId, NodeId, settings_table};
use raftyard_storage::wal::WalConfig;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Defines the methods of the builder, and [`NodeBuilder::SETTINGS`].
///
/// A row has the form `field in config_or_options: argument_type = parser,`. A setting without a parser cannot be set
/// by name. The rows in `custom_methods` only name the parser, because their methods do more than assign a field.
macro_rules! settings {
    (
        $($(#[$heading:meta])* impl NodeBuilder {
            $($(#[$attribute:meta])* $name:ident in $part:ident: $value:ty $(= $parse:expr)?,)*
        })*
        custom_methods { $($method:ident = $parse_argument:expr,)* }
    ) => {
        $($(#[$heading])* impl NodeBuilder {$(
            $(#[$attribute])*
            #[doc = ""]
            #[doc = concat!(
                "See [`", struct_name!($part), "::", stringify!($name), "`]",
                "(crate::settings::", struct_name!($part), "::", stringify!($name), ") for details."
            )]
            pub fn $name(mut self, $name: $value) -> NodeBuilder {
                self.settings.$part.$name = $name.into();
                self
            }
        )*})*

        impl NodeBuilder {
            /// The settings that can be set by name. This is not part of the supported API.
            #[doc(hidden)]
            pub const SETTINGS: &[Setting<NodeBuilder>] = &[
                $($($(Setting {
                    path: stringify!($name),
                    set: |builder: &mut NodeBuilder, text: &str| {
                        builder.settings.$part.$name = $parse(text)?;
                        Ok(())
                    },
                },)?)*)*
                $(Setting {
                    path: stringify!($method),
                    set: |builder: &mut NodeBuilder, text: &str| {
                        *builder = builder.clone().$method($parse_argument(text)?);
                        Ok(())
                    },
                },)*
            ];
        }
    };
}

macro_rules! struct_name {
    (config) => {
        "NodeConfig"
    };
    (options) => {
        "NodeOptions"
    };
}

/// # Peers
impl NodeBuilder {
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
}

settings! {
    /// # Cluster and network
    impl NodeBuilder {
        /// Sets the cluster's id. The node rejects peers and data directories of another cluster. Default: 1.
        cluster in config: u64 = count,

        /// Sets the address at which the node listens for other nodes. Default: 127.0.0.1:0.
        ///
        /// [`listen_address`](crate::settings::listen_address) converts a host name or `:PORT` to such an address.
        listen in config: SocketAddr = listen_address,

        /// Sets the timeout for establishing a connection to another node. Default: 1 s.
        connect_timeout in config: Duration = duration,

        /// Sets the certificates for mutual TLS between nodes. Without them, traffic is neither encrypted nor
        /// authenticated. Default: None.
        #[cfg(feature = "tls")]
        tls in options: impl Into<Option<NodeTls>>,
    }

    /// # Threads
    impl NodeBuilder {
        /// Sets whether each core is pinned to a separate CPU. Turn this on only if the node has a dedicated host or
        /// CPU set. Default: false.
        pin in config: bool = boolean,

        /// Sets how long a core keeps polling after its last input, before it sleeps. Default: 0 ns.
        busy_poll in options: Duration = duration,

        /// Aligns this node's groups with peers that have this number of cores. Default: None.
        placement_cores in options: impl Into<Option<u16>> = optional(count),

        /// Requires io_uring or epoll, instead of choosing automatically. Default: Auto.
        io_driver in options: IoDriver = io_driver,

        /// Sets the number of threads that run the engines or the store. Default: 4.
        apply_threads in options: usize = count,

        /// Lets the node add threads while engines block, up to this total. Default: 0.
        apply_threads_max in options: usize = count,
    }

    /// # Write-ahead log
    impl NodeBuilder {
        /// Sets whether commands are fsynced before they are acknowledged. Default: Sync.
        durability in config: Durability = choice([("sync", Durability::Sync), ("none", Durability::None)]),

        /// Selects the system calls that make a batch of log records durable. Default: Adaptive.
        write_mode in config: WriteMode = choice([
            ("adaptive", WriteMode::Adaptive),
            ("dsync", WriteMode::Dsync),
            ("linked_sync", WriteMode::LinkedSync),
        ]),

        /// Sets the maximum number of batches that one log writes concurrently. Default: 1.
        wal_depth in config: usize = count,
    }

    /// # Backpressure
    impl NodeBuilder {
        /// Sets the maximum total size of the log entries that one core keeps in memory. Default: 1 GiB.
        log_bytes_max in config: usize = size,

        /// Sets the maximum total size of one group's uncommitted entries. Default: 32 MiB.
        uncommitted_bytes_max in config: usize = size,

        /// Sets the maximum number of requests that wait for one core. Default: 16,384.
        mailbox_max in config: usize = count,

        /// Sets the maximum total size of the requests that wait for one core. Default: 64 MiB.
        mailbox_bytes_max in config: usize = size,

        /// Sets the maximum number of proposals in flight on one core. Default: 8,192.
        proposals_max in config: usize = count,

        /// Sets the maximum number of reads that wait for confirmation on one core. Default: 65,536.
        reads_max in config: usize = count,

        /// Sets the maximum number of outgoing bytes that a core queues for each remote core. Default: 64 MiB.
        send_buffer_bytes_max in config: usize = size,
    }

    /// # Replication
    impl NodeBuilder {
        /// Sets the maximum total size of the entries in one append message. Default: 1 MiB.
        append_bytes_max in options: usize = size,

        /// Sets the maximum number of unacknowledged append messages per group and follower. Default: 256.
        inflight_appends_max in options: usize = count,

        /// Sets the maximum number of unacknowledged bytes per group and follower. Default: 8 MiB.
        inflight_bytes_max in options: usize = size,
    }

    /// # Timeouts and leadership
    impl NodeBuilder {
        /// Sets the lower bound of the randomised election timeout. Default: 1 s.
        election_timeout_min in config: Duration = duration,

        /// Sets the upper bound of the randomised election timeout. Default: 2 s.
        election_timeout_max in config: Duration = duration,

        /// Sets the interval between heartbeats. Default: 100 ms.
        heartbeat_interval in config: Duration = duration,

        /// Sets how long a proposal or a read may wait. Default: 5 s.
        proposal_timeout in config: Duration = duration,

        /// Sets whether leader leases are enabled. Lease reads require them on all nodes. Default: false.
        leases in config: bool = boolean,

        /// Sets the maximum clock drift that lease reads tolerate, in parts per million. Default: 10,000.
        clock_drift_max_ppm in config: u32 = count,

        /// Sets the maximum rate of automatic leadership transfers per core. 0 disables them. Default: 100.
        leader_handovers_per_second in config: u32 = count,
    }

    /// # Compaction and snapshots
    impl NodeBuilder {
        /// Sets the approximate size of the applied entries that a group retains for lagging followers.
        /// Prefer [`retain_bytes_per_core`](Self::retain_bytes_per_core). Default: 16 MiB.
        retain_bytes in config: u64 = size,

        /// Sets the maximum number of applied entries that a group retains for lagging followers.
        /// Prefer [`retain_bytes_per_core`](Self::retain_bytes_per_core). Default: 100,000.
        retain_entries in config: u64 = count,

        /// Sets the maximum number of concurrent snapshots per core. Default: 2.
        snapshots_max in config: usize = count,

        /// Sets how long a snapshot may make no progress before it is aborted. Default: 10 s.
        snapshot_timeout in config: Duration = duration,

        /// Sets the maximum number of concurrent snapshot transfers across all cores. Default: unlimited.
        snapshot_transfers_max in options: usize = count,

        /// Sets the approximate size of the applied entries that all groups of one core retain. This is the
        /// recommended setting for log retention. `None` means no limit, or 256 MiB for a `Cluster`. Default: None.
        retain_bytes_per_core in options: impl Into<Option<u64>> = optional(size),

        /// Sets the maximum size of each core's in-memory log index. `None` means 512 MiB, or no limit if you have
        /// raised `retain_bytes` or `retain_entries`, or set `retain_bytes_per_core`. `u64::MAX` disables the limit.
        /// Prefer [`retain_bytes_per_core`](Self::retain_bytes_per_core). Default: None.
        wal_index_bytes_max in options: impl Into<Option<u64>> = optional(size),
    }

    /// # State machines
    impl NodeBuilder {
        /// Sets the maximum total size of the entries that an engine receives in one call. Default: 1 MiB.
        apply_bytes_max in options: usize = size,

        /// Sets how long work may wait for a state machine before its replica counts as stalled. `None` means 3
        /// seconds, or `election_timeout_max` if that is longer. Default: None.
        engine_stall_timeout in options: impl Into<Option<Duration>> = optional(duration),

        /// Sets the maximum time that startup waits for the engine of one group. Default: 10 min.
        engine_open_timeout in options: Duration = duration,

        /// Sets the maximum time that a shutdown waits for the node's engines. Default: 1 min.
        engine_close_timeout in options: Duration = duration,

        /// Sets the stack size of the threads that open and run the engines or the store. `None` normally means 2 MiB.
        /// Default: None.
        apply_stack_bytes in options: impl Into<Option<usize>> = optional(size),

        /// Sets whether an opening replica applies its committed entries without waiting for a leader. Default: false.
        replay_on_open in options: bool = boolean,

        /// Sets whether existing groups stay closed until you restart them. Default: false.
        start_closed in options: bool = boolean,

        /// Sets whether your program listens in place of the node, and passes connections to it. Default: false.
        external_listener in options: bool = boolean,

        /// Sets a queue that receives timestamps for the stages of sampled proposals. Default: None.
        trace in options: impl Into<Option<Trace>>,
    }

    custom_methods {
        cores = count,
        cpus = cpus,
        segment_bytes = size,
        batch_bytes_max = size,
        entry_bytes_max = size,
        wal_dirs = list(|path| Ok(path.to_owned())),
    }
}

/// # Cores
impl NodeBuilder {
    /// Sets the number of cores. A core is a thread with its own write-ahead log. Default: 1.
    ///
    /// Without this call, a `Cluster` keeps the number that its directory has. A new node whose store accepts
    /// concurrent batches takes a quarter of the CPUs of its container, and at most one core per 4 GiB of its volume.
    ///
    /// See [`NodeConfig::cores`] for details.
    pub fn cores(mut self, cores: u16) -> NodeBuilder {
        self.settings.config.cores = cores;
        self.settings.chosen.cores = true;
        self
    }

    /// Pins the cores to these CPUs. Unless you set [`cores`](NodeBuilder::cores), the node has one core per CPU in the
    /// list. Default: empty.
    ///
    /// See [`NodeOptions::cpus`](crate::settings::NodeOptions::cpus) for details.
    pub fn cpus(mut self, cpus: impl IntoIterator<Item = usize>) -> NodeBuilder {
        self.settings.options.cpus = cpus.into_iter().collect();

        if !self.settings.chosen.cores {
            self.settings.config.cores = u16::try_from(self.settings.options.cpus.len()).unwrap_or(u16::MAX).max(1);
        }
        self
    }
}

/// # Sizes and directories of the write-ahead log
impl NodeBuilder {
    /// Sets the size of each segment file. It must be a multiple of 4096, from 256 KiB to 1 GiB. Default: 64 MiB.
    /// Without this call, a volume with less than 6 GiB per core gets shorter segments.
    ///
    /// A segment must hold a full batch plus the largest command. Unless you set them yourself,
    /// [`batch_bytes_max`](NodeBuilder::batch_bytes_max) and [`entry_bytes_max`](NodeBuilder::entry_bytes_max) are
    /// therefore lowered to at most a quarter of a segment.
    pub fn segment_bytes(mut self, bytes: u64) -> NodeBuilder {
        // If `bytes` is too small, the error must name this setting and not one of the lowered limits.
        let fitted = NodeConfig::default().with_segment_bytes(bytes.max(WalConfig::SEGMENT_BYTES_MIN));
        self.settings.config.segment_bytes = bytes;
        self.settings.chosen.segment_bytes = true;
        if !self.settings.chosen.batch_bytes_max {
            self.settings.config.batch_bytes_max = fitted.batch_bytes_max;
        }
        if !self.settings.chosen.entry_bytes_max {
            self.settings.config.entry_bytes_max = fitted.entry_bytes_max;
        }
        self
    }

    /// Sets the size at which the log stops adding records to a batch. Default: 1 MiB.
    pub fn batch_bytes_max(mut self, bytes: usize) -> NodeBuilder {
        self.settings.config.batch_bytes_max = bytes;
        self.settings.chosen.batch_bytes_max = true;
        self
    }

    /// Sets the maximum size of a command that is proposed on this node. Default: 8 MiB.
    ///
    /// See [`NodeConfig::entry_bytes_max`] for details.
    pub fn entry_bytes_max(mut self, bytes: usize) -> NodeBuilder {
        self.settings.config.entry_bytes_max = bytes;
        self.settings.chosen.entry_bytes_max = true;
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

/// # Groups
impl NodeBuilder {
    /// The options of a group, by name. This is not part of the supported API.
    #[doc(hidden)]
    pub const GROUP_SETTINGS: &[Setting<GroupOptions>] = settings_table!(GroupOptions {
        retain_bytes: optional(size),
        retain_entries: optional(count),
        compact_by_hand: boolean,
        election_priority: count,
        witness: boolean,
    });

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
