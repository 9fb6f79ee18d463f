//! Every setting of `raftyard serve`, with its names, its help text and its parser.

use super::values::{
    ADDRESS_SYNTAX, ZONE_BYTES_MAX, boolean, bytes, data_dir, milliseconds, number, optional_password_file, password,
    password_file, path, paths, peers,
};
use super::{AdminPort, Options, REQUEST_BYTES_MAX};
use crate::address::client_address;
use crate::slots::{SLOTS, Slots};
use raftyard_node::settings::{Durability, IoDriver, NodeConfig, listen_address};
use raftyard_node::{Configuration, NodeId};
use raftyard_terminal::value::{Unit, entries};
use std::time::Duration;

/// A setting.
pub(super) struct Key {
    /// The flag name. The key in a file has underscores instead of hyphens, and the variable name is also in upper
    /// case.
    pub(super) flag: &'static str,
    pub(super) value: &'static str,
    pub(super) help: &'static str,
    /// Applies a value. The error describes the allowed values.
    pub(super) set: fn(&mut Options, &str) -> Result<(), String>,
}

impl Key {
    pub(super) fn in_file(&self) -> String {
        self.flag.replace('-', "_")
    }

    pub(super) fn is_about_password(&self) -> bool {
        self.flag.contains("password")
    }

    /// Whether an empty value is an error, even in a variable. It usually comes from a missing secret or a template,
    /// and the default would leave the data open or start an empty cluster.
    pub(super) fn rejects_empty_value(&self) -> bool {
        matches!(self.flag.trim_end_matches("-file"), "password" | "admin-password" | "data-dir" | "tls-dir")
    }

    /// Whether the parser needs the value with its quotes, which may belong to a password, a path or an entry of a list.
    pub(super) fn handles_quotes(&self) -> bool {
        matches!(self.value, "TEXT" | "FILE" | "DIR" | "LIST")
    }

    /// Whether both keys set the same value, as `password` and `password-file` do.
    pub(super) fn sets_same_as(&self, other: &Key) -> bool {
        self.flag.trim_end_matches("-file") == other.flag.trim_end_matches("-file")
    }

    pub(super) fn variable(&self) -> String {
        format!("RAFTYARD_{}", self.in_file().to_ascii_uppercase())
    }
}

const fn key(
    flag: &'static str,
    value: &'static str,
    help: &'static str,
    set: fn(&mut Options, &str) -> Result<(), String>,
) -> Key {
    Key { flag, value, help, set }
}

pub(super) const KEYS: [Key; 53] = [
    key("node", "N", "This node's id [default: 1 for a single node; the next unused id for a joining node]", |o, v| {
        o.id = Some(NodeId(number(v, 1, u64::MAX)?));
        Ok(())
    }),
    key(
        "peers",
        "LIST",
        "The initial members of the cluster, such as 1=10.0.0.1:6379,2=10.0.0.2:6379. Every initial member must be \
         given the same list",
        |o, v| {
            o.peers = Some(peers(v)?);
            Ok(())
        },
    ),
    key(
        "join",
        "LIST",
        "Join a running cluster through the client addresses of one or more of its nodes, such as 10.0.0.1:6379",
        |o, v| {
            let address = |entry: &str| {
                client_address(entry)
                    .map_err(|_| format!("a list of host:port addresses, but {entry:?} is not an address"))
            };
            o.join = entries(v).map(address).collect::<Result<_, _>>()?;
            Ok(())
        },
    ),
    key(
        "replicas",
        "N",
        "Number of replicas per group in a new cluster [default: the number of initial members, but at least 3 and \
         at most 32]",
        |o, v| {
            o.replicas = Some(number(v, 1, Configuration::MEMBERS_MAX)?);
            Ok(())
        },
    ),
    key(
        "zone",
        "NAME",
        "This node's rack or data center. The replicas of each group are spread across zones",
        |o, v| {
            if v.len() > ZONE_BYTES_MAX || v.contains(char::is_control) {
                return Err(format!("a name of at most {ZONE_BYTES_MAX} bytes without control characters"));
            }
            o.zone = v.to_owned();
            Ok(())
        },
    ),
    key(
        "address",
        "HOST:PORT",
        "The address at which clients reach this node. Needed only if --peers does not list this node \
         [default: 127.0.0.1:6379]",
        |o, v| {
            o.address = Some(v.parse().map_err(|_| ADDRESS_SYNTAX.to_owned())?);
            Ok(())
        },
    ),
    key(
        "client-port",
        "PORT",
        "The client port, if neither --address nor --peers is set [default: 6379, or the beacon's port + 1000]",
        |o, v| {
            o.client_port = Some(number(v, 1, u16::MAX)?);
            Ok(())
        },
    ),
    key(
        "listen",
        "HOST",
        "The IP address or host name to listen on [default: the host in the node's address]",
        |o, v| {
            let ip = v.parse().or_else(|_| listen_address(&format!("{v}:0")).map(|address| address.ip()));
            o.listen = Some(ip.map_err(|_| "an IP address such as 0.0.0.0, or a name that resolves".to_owned())?);
            Ok(())
        },
    ),
    key(
        "core-port",
        "PORT",
        "Give each core its own client port. The first core uses this port, and the other cores use the ports that \
         follow it",
        |o, v| {
            o.core_port = Some(number(v, 1, u16::MAX)?);
            Ok(())
        },
    ),
    key(
        "admin",
        "HOST:PORT",
        "Address for metrics, health probes and the status page. The value `off` disables them [default: loopback, \
         client port + 20000]",
        |o, v| {
            o.admin = match (v.to_ascii_lowercase().as_str(), v.parse::<u16>()) {
                ("off" | "false" | "no", _) => AdminPort::Off,
                (_, Ok(port)) => AdminPort::At(([127, 0, 0, 1], port).into()),
                _ => AdminPort::At(
                    listen_address(v).map_err(|_| "a port, an address such as 0.0.0.0:26379, or off".to_owned())?,
                ),
            };
            Ok(())
        },
    ),
    key("password", "TEXT", "The password that clients send with AUTH. Must match on all nodes", |o, v| {
        o.credentials.client.current = Some(password(o, v)?);
        Ok(())
    }),
    key("password-file", "FILE", "Read the password from the first line of this file", |o, v| {
        o.credentials.client.current = Some(password_file(o, v)?);
        Ok(())
    }),
    key(
        "alternate-password-file",
        "FILE",
        "During a password rotation, also accept the password in this file. An empty file means no second password",
        |o, v| {
            o.credentials.client.alternate = optional_password_file(o, v)?;
            Ok(())
        },
    ),
    key(
        "admin-password",
        "TEXT",
        "The password that `raftyard cluster` and `raftyard backup` need. Must match on all nodes",
        |o, v| {
            o.credentials.admin.current = Some(password(o, v)?);
            Ok(())
        },
    ),
    key("admin-password-file", "FILE", "Read the admin password from the first line of this file", |o, v| {
        o.credentials.admin.current = Some(password_file(o, v)?);
        Ok(())
    }),
    key(
        "alternate-admin-password-file",
        "FILE",
        "During a password rotation, also accept the admin password in this file. An empty file means no second \
         password",
        |o, v| {
            o.credentials.admin.alternate = optional_password_file(o, v)?;
            Ok(())
        },
    ),
    key(
        "allow-unauthenticated",
        "BOOL",
        "Start without a password although other hosts can reach the node, and let them publish in its beacon without \
         TLS [default: false]",
        |o, v| {
            o.allow_unauthenticated = boolean(v)?;
            Ok(())
        },
    ),
    key(
        "tls-dir",
        "DIR",
        "Enable TLS between nodes, with the certificates in this directory (see `raftyard certs`)",
        |o, v| {
            o.tls_dir = Some(path(o, v)?);
            Ok(())
        },
    ),
    key(
        "tls-peers",
        "MODE",
        "TLS policy between nodes. To enable TLS in a running cluster, set every node to `allow`, then to `prefer`, \
         then to `require` [default: require]",
        |o, v| {
            o.tls_peers = crate::tls::mode(v)?;
            Ok(())
        },
    ),
    key("tls-clients", "BOOL", "Use TLS on the client ports. Requires --tls-dir [default: false]", |o, v| {
        o.tls_clients = boolean(v)?;
        Ok(())
    }),
    key("tls-admin", "BOOL", "Use TLS on the admin port. Requires --tls-dir [default: false]", |o, v| {
        o.tls_admin = boolean(v)?;
        Ok(())
    }),
    key("tls-beacon", "BOOL", "Use mutual TLS on the beacon port. Requires --tls-dir [default: false]", |o, v| {
        o.tls_beacon = boolean(v)?;
        Ok(())
    }),
    key("log-format", "FORMAT", "Format of log messages: human or json [default: human]", |o, v| {
        o.log_json = match v.to_ascii_lowercase().as_str() {
            "human" => false,
            "json" => true,
            _ => return Err("human or json".to_owned()),
        };
        Ok(())
    }),
    key("log-level", "LEVEL", "Log level: error, warn, info, debug, trace or off. Overrides RAFTYARD_LOG", |o, v| {
        o.log_level = Some(v.parse().map_err(|_| "error, warn, info, debug, trace or off".to_owned())?);
        Ok(())
    }),
    key(
        "data-dir",
        "DIR",
        "Directory for the node's data. Must be on a disk, not in memory [default: ./raftyard-N]",
        |o, v| {
            o.node.data_dir = data_dir(o, v)?;
            Ok(())
        },
    ),
    key(
        "wal-dirs",
        "LIST",
        "Existing directories for new write-ahead logs, usually one per drive, such as /mnt/a/raftyard,/mnt/b/raftyard. \
         Each core has one log, and the logs are spread round-robin over these directories \
         [default: the data directory]",
        |o, v| {
            o.wal_dirs = paths(o, v)?;
            Ok(())
        },
    ),
    key("cluster-id", "N", "The cluster's id. Nodes with a different cluster id are rejected [default: 1]", |o, v| {
        o.node.cluster = number(v, 0, u64::MAX)?;
        Ok(())
    }),
    key("groups", "N", "Number of Raft groups of a new cluster. Must match on all nodes [default: 64]", |o, v| {
        o.slots = Some(Slots::new(number(v, 1, SLOTS)?));
        Ok(())
    }),
    key(
        "cores",
        "N",
        "Number of cores. Each core is a thread with its own log. Changing the number redistributes the groups at \
         startup [default: 1]",
        |o, v| {
            o.node.cores = number(v, 1, NodeConfig::CORES_MAX)?;
            Ok(())
        },
    ),
    key(
        "placement-cores",
        "N",
        "Align this node's groups with peers that have this many cores, so that fewer pairs of cores connect \
         [default: the value of --cores]",
        |o, v| {
            o.placement_cores = Some(number(v, 1, NodeConfig::CORES_MAX)?);
            Ok(())
        },
    ),
    key(
        "pin",
        "BOOL",
        "Pin each core to a dedicated CPU. Use this only on a host that is dedicated to this node [default: false]",
        |o, v| {
            o.node.pin = boolean(v)?;
            Ok(())
        },
    ),
    key(
        "busy-poll-us",
        "US",
        "After its last input, each core keeps polling for this many microseconds and only then sleeps. Use this only \
         if every core has a dedicated CPU [default: 0]",
        |o, v| {
            o.busy_poll = Duration::from_micros(Unit::Microseconds.parse_in(v, &(0..=1_000_000))?);
            Ok(())
        },
    ),
    key(
        "io-driver",
        "DRIVER",
        "How the cores perform I/O: io_uring, epoll or epoll_buffered. With auto, a node prefers io_uring and falls \
         back where that is unavailable [default: auto]",
        |o, v| {
            o.io_driver = v.parse().map_err(|_| IoDriver::NAMES)?;
            Ok(())
        },
    ),
    key(
        "durability",
        "MODE",
        "With `sync`, each write is durable before it is acknowledged. The value `none` can lose acknowledged writes \
         and is only for benchmarks [default: sync]",
        |o, v| {
            o.node.durability = match v.to_ascii_lowercase().as_str() {
                "sync" => Durability::Sync,
                "none" => Durability::None,
                _ => return Err("sync or none".to_owned()),
            };
            Ok(())
        },
    ),
    key(
        "leases",
        "BOOL",
        "Serve reads under a leader lease, without contacting the followers. Reads can be stale if a host is \
         suspended, so do not enable this on hosts that may be suspended [default: false]",
        |o, v| {
            o.node.leases = boolean(v)?;
            Ok(())
        },
    ),
    key(
        "maxmemory",
        "SIZE",
        "Limit on the memory that keys use, such as 4gb. At the limit, writes that add data are rejected. A percentage \
         refers to the memory of the host or container, and 0 disables the limit [default: 50%]",
        |o, v| {
            o.maxmemory = v.parse()?;
            Ok(())
        },
    ),
    key("connections-max", "N", "Maximum number of client connections [default: 1000]", |o, v| {
        o.limits.connections_max = number(v, 1, 1 << 20)?;
        Ok(())
    }),
    key("request-bytes-max", "SIZE", "Maximum size of a client request, in bytes [default: 8388608]", |o, v| {
        o.limits.request_bytes_max = bytes(v, 1024, REQUEST_BYTES_MAX)?;
        Ok(())
    }),
    key(
        "pipeline-max",
        "N",
        "Maximum number of requests in flight per connection. Further requests wait [default: 1024]",
        |o, v| {
            o.limits.pipeline_max = number(v, 1, 1 << 20)?;
            Ok(())
        },
    ),
    key(
        "in-flight-bytes-max",
        "SIZE",
        "Maximum total size of all requests in flight, in bytes. Further requests are rejected [default: 268435456]",
        |o, v| {
            o.limits.in_flight_bytes_max = bytes(v, REQUEST_BYTES_MAX, 1 << 40)?;
            Ok(())
        },
    ),
    key(
        "client-timeout-ms",
        "MS",
        "Disconnect a client that stalls for this many milliseconds while authenticating, sending a request or \
         reading a reply [default: 30000]",
        |o, v| {
            o.limits.client_timeout = milliseconds(v)?;
            Ok(())
        },
    ),
    key(
        "leader-handovers-per-second",
        "N",
        "Maximum number of groups per second for which each core transfers leadership to the group's preferred \
         leader. The value 0 disables these transfers [default: 100]",
        |o, v| {
            o.node.leader_handovers_per_second = number(v, 0, u32::MAX)?;
            Ok(())
        },
    ),
    key("heartbeat-interval-ms", "MS", "Interval between heartbeats [default: 100]", |o, v| {
        o.node.heartbeat_interval = milliseconds(v)?;
        Ok(())
    }),
    key(
        "election-timeout-min-ms",
        "MS",
        "Minimum time without contact from the leader before a follower starts an election [default: 1000]",
        |o, v| {
            o.node.election_timeout_min = milliseconds(v)?;
            Ok(())
        },
    ),
    key(
        "election-timeout-max-ms",
        "MS",
        "Maximum time without contact from the leader before a follower starts an election [default: 2000]",
        |o, v| {
            o.node.election_timeout_max = milliseconds(v)?;
            Ok(())
        },
    ),
    key(
        "proposal-timeout-ms",
        "MS",
        "Timeout for writes. A write that times out returns an UNKNOWN error and may still be applied [default: 5000]",
        |o, v| {
            o.node.proposal_timeout = milliseconds(v)?;
            Ok(())
        },
    ),
    key("mailbox-max", "N", "Maximum number of requests queued for each core [default: 16384]", |o, v| {
        o.node.mailbox_max = number(v, 1, NodeConfig::MAILBOX_MAX)?;
        Ok(())
    }),
    key(
        "log-bytes-max",
        "SIZE",
        "Maximum size of the log entries that each core keeps in memory, in bytes [default: 1073741824]",
        |o, v| {
            o.node.log_bytes_max = bytes(v, 1, NodeConfig::LOG_BYTES_MAX)?;
            Ok(())
        },
    ),
    key(
        "retain-bytes",
        "SIZE",
        "Approximate number of bytes of applied entries that each group keeps in its log, so that lagging followers \
         can catch up [default: 16777216]",
        |o, v| {
            o.node.retain_bytes = bytes(v, 1, NodeConfig::RETAIN_MAX)?;
            Ok(())
        },
    ),
    key(
        "wal-index-bytes-max",
        "SIZE",
        "Maximum memory for the index of each core's log. Above half of this size, a core compacts its oldest entries \
         [default: no separate limit]",
        |o, v| {
            o.wal_index_bytes_max = Some(bytes(v, 4096, NodeConfig::RETAIN_MAX)?);
            Ok(())
        },
    ),
    key(
        "segment-bytes",
        "SIZE",
        "Size of each log segment file, in bytes. A request must fit in a segment, so small segments also lower the \
         maximum request size [default: 67108864]",
        |o, v| {
            o.node = o.node.clone().with_segment_bytes(bytes(v, 1, u64::MAX)?);
            Ok(())
        },
    ),
    key("entry-bytes-max", "SIZE", "Maximum size of a log entry, in bytes [default: 8388608]", |o, v| {
        o.entry_bytes_max = Some(bytes(v, 1024, u32::MAX as usize)?);
        Ok(())
    }),
    key(
        "send-buffer-bytes-max",
        "SIZE",
        "Maximum size of each send buffer, in bytes. There is one buffer for each core of each peer \
         [default: 67108864]",
        |o, v| {
            o.node.send_buffer_bytes_max = bytes(v, 1, NodeConfig::SEND_BUFFER_BYTES_MAX)?;
            Ok(())
        },
    ),
];
