//! A node process whose groups use storage engines. It is controlled through a line protocol on a loopback port.
//!
//! A node occupies a position, which has one port for peers and one for the campaign. After a disk loss, the
//! replacement node in that position has the old id plus the number of positions.
//!
//! | request | response |
//! |---|---|
//! | `create GROUP NODE,NODE,..` | `done`, or `failed REASON` |
//! | `propose GROUP ID` | `applied INDEX`, `redirect POSITION` (0: no known leader), `rejected REASON`, `unknown REASON` |
//! | `members GROUP` | on the leader: `members INDEX HIGHEST REPLICA:NODE ..`, else `redirect POSITION` |
//! | `has GROUP` | `has REPLICA`, or `none` |
//! | `join GROUP REPLICA`, `leave GROUP` | `done`, or `failed REASON` |
//! | `change GROUP INDEX ADDED:NODE REMOVED` | `done`, or `failed REASON`; 0 for no replica |
//! | `snapshots 0` | the number of snapshots installed since the previous request |
//! | `dump GROUP` | `dump DIGEST INDEX:ID INDEX:ID ..` |

use super::POSITIONS;
use super::engine::{command_of, sequence};
use crate::crashes::connection;
use crate::crashes::node::{dump_of, exit_with_parent};
use raftyard::cores::CoreId;
use raftyard::entries::LogIndex;
use raftyard::errors::{NotProposed, ProposeError};
use raftyard::machine::ApplyThreads;
use raftyard::requests::MemberChange;
use raftyard::settings::{NodeConfig, Resolver};
use raftyard::status::{Event, RoleName};
use raftyard::{Configuration, GroupConfig, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId};
use raftyard_bench::verify::OperationId;
use raftyard_redb_engine::{Partition, Store, open_store};
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The variable that configures a node process: `NODE;DIRECTORY;CONTROL ADDRESS;ADDRESS OF POSITION 1,ADDRESS OF POSITION 2,..`.
pub(crate) const ENVIRONMENT: &str = "RAFTYARD_CHURN_NODE";

/// The minimum election timeout.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(200);

/// Number of snapshots installed since the campaign last asked.
static INSTALLED: AtomicU32 = AtomicU32::new(0);

struct PositionResolver(Vec<SocketAddr>);

impl Resolver for PositionResolver {
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        let mut address = self.0[position_of(node)];
        address.set_port(address.port() + core.0);
        Some(address)
    }
}

pub(super) fn position_of(node: NodeId) -> usize {
    (node.0 as usize - 1) % POSITIONS
}

struct Server {
    node: Node,
    store: Arc<Store>,
}

/// Serves until the process is killed or its parent exits.
pub(crate) fn run(settings: &str) -> ! {
    std::thread::spawn(exit_with_parent);
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let [id, directory, control, positions] = settings.split(';').collect::<Vec<_>>()[..] else {
        panic!("{settings}?")
    };
    let id = NodeId(id.parse().expect("a node id"));
    let positions =
        PositionResolver(positions.split(',').map(|position| position.parse().expect("an address")).collect());
    let config = NodeConfig {
        node: id,
        data_dir: Path::new(directory).join("log"),
        listen: positions.0[position_of(id)],
        peers: BTreeMap::new(),
        pin: false,
        cores: 2,
        heartbeat_interval: ELECTION_TIMEOUT / 7,
        election_timeout_min: ELECTION_TIMEOUT,
        election_timeout_max: ELECTION_TIMEOUT * 2,
        proposal_timeout: Duration::from_secs(2),
        // Small, so that logs are compacted and new members need snapshots.
        retain_bytes: 64 << 10,
        retain_entries: 100,
        ..NodeConfig::default()
    };
    std::fs::create_dir_all(directory).expect("the directory can be created");
    let store = open_store(&Path::new(directory).join("engine.redb")).expect("the database opens");
    let opened = Arc::clone(&store);
    let open = move |group: GroupId| Partition::open(&opened, group.0).map_err(io::Error::other);
    let builder = NodeBuilder::from_settings(config.with_segment_bytes(1 << 20), Default::default());
    let node = builder.resolver(Arc::new(positions)).open(ApplyThreads::new(2, open));
    let node = node.unwrap_or_else(|error| {
        eprintln!("node {id} does not start: {error}");
        std::process::exit(1)
    });
    let mut events = node.events();
    std::thread::spawn(move || {
        while let Some(event) = events.wait() {
            if matches!(event, Event::SnapshotInstalled { .. }) {
                INSTALLED.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    let server = Server { node, store };
    connection::serve(control.parse().expect("an address"), move |request| server.respond(request))
}

fn done<T>(result: Result<T, impl Display>) -> String {
    result.map_or_else(|error| format!("failed {error}"), |_| "done".to_owned())
}

fn redirect(leader: Option<NodeId>) -> String {
    format!("redirect {}", leader.map_or(0, |leader| position_of(leader) + 1))
}

impl Server {
    fn respond(&self, request: &str) -> String {
        let words = request.split(' ').collect::<Vec<_>>();
        let number = |text: &str| text.parse::<u64>().expect("a number");
        let id = GroupId(number(words[1]));
        let group = self.node.group(id);
        match words[0] {
            "create" => {
                let nodes = words[2].split(',').map(|node| NodeId(number(node)));
                let members = nodes.enumerate().map(|(at, node)| Member { replica: ReplicaId(at as u64 + 1), node });
                let configuration = Configuration::new(members.collect()).expect("distinct nodes");
                done(self.node.create_group(GroupConfig { group: id, configuration, preferred_leader: None }).wait())
            }
            "propose" => match group.propose(command_of(OperationId(number(words[2])))).wait() {
                Ok(applied) => format!("applied {}", applied.index),
                Err(ProposeError::NotProposed(NotProposed::NotLeader { leader })) => redirect(leader),
                Err(ProposeError::NotProposed(error)) => format!("rejected {error}"),
                Err(ProposeError::Unknown(error)) => format!("unknown {error}"),
            },
            "members" => match group.status().wait() {
                Ok(status) if status.role == RoleName::Leader => {
                    let configuration = &status.configuration;
                    let mut text =
                        format!("members {} {}", status.configuration_index, configuration.highest_replica());
                    for member in configuration.members() {
                        write!(text, " {}:{}", member.replica, member.node).expect("writing to a string cannot fail");
                    }
                    text
                }
                status => redirect(status.ok().and_then(|status| status.leader)),
            },
            "has" => group.status().wait().map_or("none".to_owned(), |status| format!("has {}", status.replica)),
            "join" => done(self.node.join_group(id, ReplicaId(number(words[2]))).wait()),
            "leave" => done(self.node.remove_group(id).wait()),
            "change" => {
                let (added, node) = words[3].split_once(':').expect("a replica and its node");
                let added = Member { replica: ReplicaId(number(added)), node: NodeId(number(node)) };
                let changes = [MemberChange::AddVoter(added), MemberChange::Remove(ReplicaId(number(words[4])))];
                let changes = changes.into_iter().filter(|change| match change {
                    MemberChange::Remove(replica) => replica.0 > 0,
                    _ => added.replica.0 > 0,
                });
                let expected = LogIndex(number(words[2]));
                done(group.change_membership_if(expected, changes.collect::<Vec<_>>(), "").wait())
            }
            "snapshots" => INSTALLED.swap(0, Ordering::Relaxed).to_string(),
            "dump" => dump_of(&sequence(&self.store, id.0).expect("the database can be read")),
            other => panic!("{other}?"),
        }
    }
}
