//! Every setting of `raftyard serve`: its names, its help, and what it takes.

use super::{AdminPort, Options, REQUEST_BYTES_MAX};
use crate::serve::nodes::{Ports, client_address};
use crate::serve::slots::{SLOTS, Slots};
use raftyard::{Configuration, Durability, NodeConfig, NodeId};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Something that can be set.
pub(super) struct Key {
    /// As a flag. In a file with underscores, and as a variable in capitals besides.
    pub(super) flag: &'static str,
    pub(super) value: &'static str,
    pub(super) help: &'static str,
    /// Takes the value, or says what would be one.
    pub(super) set: fn(&mut Options, &str) -> Result<(), String>,
}

impl Key {
    pub(super) fn in_file(&self) -> String {
        self.flag.replace('-', "_")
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

pub(super) const KEYS: [Key; 41] = [
    key(
        "node",
        "N",
        "This node's number among the peers [default: 1 if it is alone; the next free one if it joins]",
        |o, v| {
            o.id = Some(NodeId(number(v, 1, u64::MAX)?));
            Ok(())
        },
    ),
    key(
        "peers",
        "LIST",
        "The founders of the cluster, the same list on each: 1=10.0.0.1:6379,2=10.0.0.2:6379,..",
        |o, v| {
            o.peers = Some(peers(v)?);
            Ok(())
        },
    ),
    key("join", "LIST", "For a new node: one or more nodes of a running cluster, such as 10.0.0.1:6379", |o, v| {
        let address =
            |entry: &str| client_address(entry).map_err(|_| format!("a list of host:port, and {entry:?} is none"));
        o.join = entries(v).map(address).collect::<Result<_, _>>()?;
        Ok(())
    }),
    key("replicas", "N", "Copies of each group in a new cluster [default: its number of nodes, at least 3]", |o, v| {
        o.replicas = Some(number(v, 1, Configuration::MEMBERS_MAX)?);
        Ok(())
    }),
    key("zone", "NAME", "The rack or data centre of this node: copies of a group are spread over zones", |o, v| {
        if v.len() > ZONE_BYTES_MAX || v.contains(char::is_control) {
            return Err(format!("a name of up to {ZONE_BYTES_MAX} bytes, on one line"));
        }
        o.zone = v.to_owned();
        Ok(())
    }),
    key(
        "address",
        "HOST:PORT",
        "Where clients reach this node, if it has no peers [default: 127.0.0.1:6379]",
        |o, v| {
            o.address = Some(v.parse().map_err(|_| PLACE.to_owned())?);
            Ok(())
        },
    ),
    key(
        "client-port",
        "PORT",
        "The port for clients where no address names one [default: 6379, or the beacon's and 1000]",
        |o, v| {
            o.client_port = Some(number(v, 1, u16::MAX)?);
            Ok(())
        },
    ),
    key("listen", "IP", "Where it listens [default: everywhere, or loopback if its address is there]", |o, v| {
        o.listen = Some(v.parse().map_err(|_| "an IP address such as 0.0.0.0".to_owned())?);
        Ok(())
    }),
    key("core-port", "PORT", "The first core's own port for clients; each further core takes the next", |o, v| {
        o.core_port = Some(number(v, 1, u16::MAX)?);
        Ok(())
    }),
    key(
        "admin",
        "IP:PORT",
        "Metrics, probes and the status page, or off [default: loopback, client port + 20000]",
        |o, v| {
            o.admin = match (v, v.parse::<u16>()) {
                ("off" | "false", _) => AdminPort::Off,
                (_, Ok(port)) => AdminPort::At(([127, 0, 0, 1], port).into()),
                _ => {
                    AdminPort::At(v.parse().map_err(|_| "a port, an address such as 0.0.0.0:26379, or off".to_owned())?)
                }
            };
            Ok(())
        },
    ),
    key("password", "TEXT", "What clients give with AUTH, the same on all nodes", |o, v| {
        o.password = Some(v.to_owned()).filter(|password| !password.is_empty());
        Ok(())
    }),
    key("password-file", "FILE", "A file with the password on its first line", |o, v| {
        o.password = Some(super::read_password(v.as_ref())?);
        Ok(())
    }),
    key("tls-dir", "DIR", "This node's certificates, as `raftyard certs` makes them: TLS between nodes", |o, v| {
        o.tls_dir = Some(v.into());
        Ok(())
    }),
    key(
        "tls-peers",
        "MODE",
        "To turn TLS on node by node: allow, then prefer, then require [default: require]",
        |o, v| {
            o.tls_peers = crate::serve::tls::mode(v)?;
            Ok(())
        },
    ),
    key("tls-clients", "BOOL", "TLS on the ports for clients, too [default: false]", |o, v| {
        o.tls_clients = boolean(v)?;
        Ok(())
    }),
    key("tls-admin", "BOOL", "TLS on the admin port, too [default: false]", |o, v| {
        o.tls_admin = boolean(v)?;
        Ok(())
    }),
    key("log-format", "FORMAT", "human or json [default: human]", |o, v| {
        o.log_json = match v {
            "human" => false,
            "json" => true,
            _ => return Err("human or json".to_owned()),
        };
        Ok(())
    }),
    key("log-level", "LEVEL", "error, warn, info, debug, trace or off; wins over RAFTYARD_LOG", |o, v| {
        o.log_level = Some(v.parse().map_err(|_| "error, warn, info, debug, trace or off".to_owned())?);
        Ok(())
    }),
    key("data-dir", "DIR", "Where it keeps its logs, on a disk [default: ./raftyard-N]", |o, v| {
        o.node.data_dir = v.into();
        Ok(())
    }),
    key("cluster-id", "N", "Nodes of another cluster are refused [default: 1]", |o, v| {
        o.node.cluster = number(v, 0, u64::MAX)?;
        Ok(())
    }),
    key("groups", "N", "Groups that share the slots, the same on all nodes, for good [default: 64]", |o, v| {
        o.slots = Some(Slots::new(number(v, 1, SLOTS)?));
        Ok(())
    }),
    key(
        "cores",
        "N",
        "Threads with a log of their own; another number at a later start moves the groups [default: 1]",
        |o, v| {
            o.node.cores = number(v, 1, NodeConfig::CORES_MAX)?;
            Ok(())
        },
    ),
    key(
        "pin",
        "BOOL",
        "Each core gets a CPU of its own: for a node that has the machine to itself [default: false]",
        |o, v| {
            o.node.pin = boolean(v)?;
            Ok(())
        },
    ),
    key("durability", "MODE", "none: an acknowledged write may be lost; for measurements [default: sync]", |o, v| {
        o.node.durability = match v {
            "sync" => Durability::Sync,
            "none" => Durability::None,
            _ => return Err("sync or none".to_owned()),
        };
        Ok(())
    }),
    key(
        "leases",
        "BOOL",
        "Leaders answer reads without asking the others; not for machines that may be paused [default: false]",
        |o, v| {
            o.node.leases = boolean(v)?;
            Ok(())
        },
    ),
    key("connections-max", "N", "Clients at a time [default: 1000]", |o, v| {
        o.limits.connections_max = number(v, 1, 1 << 20)?;
        Ok(())
    }),
    key("request-bytes-max", "N", "Bytes of a client's request [default: 8388608]", |o, v| {
        o.limits.request_bytes_max = number(v, 1024, REQUEST_BYTES_MAX)?;
        Ok(())
    }),
    key("pipeline-max", "N", "Requests of a client under way at a time; more wait [default: 1024]", |o, v| {
        o.limits.pipeline_max = number(v, 1, 1 << 20)?;
        Ok(())
    }),
    key(
        "in-flight-bytes-max",
        "N",
        "Bytes of all requests under way; more are refused [default: 268435456]",
        |o, v| {
            o.limits.in_flight_bytes_max = number(v, REQUEST_BYTES_MAX, 1 << 40)?;
            Ok(())
        },
    ),
    key(
        "client-timeout-ms",
        "MS",
        "A client that stops in the middle of something is cut off [default: 30000]",
        |o, v| {
            o.limits.client_timeout = milliseconds(v)?;
            Ok(())
        },
    ),
    key(
        "leader-handovers-per-second",
        "N",
        "Leaderships that a core gives back to nodes that were away, in a second; 0: none [default: 100]",
        |o, v| {
            o.node.leader_handovers_per_second = number(v, 0, u32::MAX)?;
            Ok(())
        },
    ),
    key("heartbeat-interval-ms", "MS", "Time between two heartbeats", |o, v| {
        o.node.heartbeat_interval = milliseconds(v)?;
        Ok(())
    }),
    key("election-timeout-min-ms", "MS", "After this much silence a follower campaigns at the earliest", |o, v| {
        o.node.election_timeout_min = milliseconds(v)?;
        Ok(())
    }),
    key("election-timeout-max-ms", "MS", "And at the latest", |o, v| {
        o.node.election_timeout_max = milliseconds(v)?;
        Ok(())
    }),
    key("proposal-timeout-ms", "MS", "A write that is not done after this long is answered with UNKNOWN", |o, v| {
        o.node.proposal_timeout = milliseconds(v)?;
        Ok(())
    }),
    key("mailbox-max", "N", "Requests that may wait for a core", |o, v| {
        o.node.mailbox_max = number(v, 1, NodeConfig::MAILBOX_MAX)?;
        Ok(())
    }),
    key("log-bytes-max", "N", "Bytes of log entries that a core keeps in memory", |o, v| {
        o.node.log_bytes_max = number(v, 1, NodeConfig::LOG_BYTES_MAX)?;
        Ok(())
    }),
    key("retain-bytes", "N", "Bytes that each group's log keeps for nodes that lag", |o, v| {
        o.node.retain_bytes = number(v, 1, NodeConfig::RETAIN_MAX)?;
        Ok(())
    }),
    key("segment-bytes", "N", "Bytes of a log's segment file; requests are to fit a small one, too", |o, v| {
        o.node = o.node.clone().with_segment_bytes(number(v, 1, u64::MAX)?);
        Ok(())
    }),
    key("entry-bytes-max", "N", "Bytes of the largest log entry", |o, v| {
        o.entry_bytes_max = Some(number(v, 1024, u32::MAX as usize)?);
        Ok(())
    }),
    key("send-buffer-bytes-max", "N", "Bytes that may wait to be sent to one core of another node", |o, v| {
        o.node.send_buffer_bytes_max = number(v, 1, NodeConfig::SEND_BUFFER_BYTES_MAX)?;
        Ok(())
    }),
];

const PLACE: &str = "host:port, such as 10.0.0.1:6379; or host:port@port, with the port for other nodes, which else is 10000 \
                     higher";
const ZONE_BYTES_MAX: usize = 128;

fn boolean(value: &str) -> Result<bool, String> {
    value.to_ascii_lowercase().parse().map_err(|_| "true or false".to_owned())
}

/// The entries of a list. A comma too many does no harm.
fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

fn number<N: FromStr + PartialOrd + fmt::Display>(value: &str, min: N, max: N) -> Result<N, String> {
    let number = value.parse().ok().filter(|number| (&min..=&max).contains(&number));
    number.ok_or_else(|| format!("a number, {min} to {max}"))
}

fn milliseconds(value: &str) -> Result<Duration, String> {
    Ok(Duration::from_millis(number(value, 1, NodeConfig::DURATION_MAX.as_millis() as u64)?))
}

fn peers(list: &str) -> Result<BTreeMap<NodeId, Ports>, String> {
    const LIST: &str = "a list such as 1=10.0.0.1:6379,2=10.0.0.2:6379";
    let mut peers = BTreeMap::new();
    for entry in entries(list) {
        let allowed = || format!("{LIST}, and {entry:?} is not number={PLACE}");
        let (id, place) = entry.split_once('=').ok_or_else(allowed)?;
        let id = id.trim().parse().ok().filter(|id| *id > 0).map(NodeId).ok_or_else(allowed)?;
        let place = place.trim().parse().map_err(|_| allowed())?;
        if peers.insert(id, place).is_some() {
            return Err(format!("each node once, and {id} is there twice"));
        }
    }
    if peers.is_empty() { Err(LIST.to_owned()) } else { Ok(peers) }
}
