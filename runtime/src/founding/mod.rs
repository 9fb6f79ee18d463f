//! Gives this node a replica of a group, for a caller that knows neither whether the group exists nor any replica id.
//!
//! The node asks the group's nodes what they know of the group, and then sends an ordinary request to create or to join it. Each
//! step runs on the thread that delivers the previous reply, so the operation proceeds although the caller does not poll it.
//!
//! The ids of a group that is created again depend on which nodes have joined its last replicas, so all nodes that
//! create it must see the same joins. A node that has removed the group therefore confirms its decision with a second
//! survey, and a joining node reports [`Presence::Changing`] from that survey onwards. If a creator's second survey
//! misses a join, the joining node's second survey starts after the creator's first, and finds no old replica to join.

mod decision;
mod presence;
mod wanted;

pub use presence::{KnownMembers, Presence};
pub use wanted::WantedGroup;

use crate::call::{CallError, NoReply};
use crate::cores::Cores;
use crate::group::{GroupConfig, Joining};
use crate::relay::on_reply;
use crate::request::{CreateGroupError, Reply, Request, Unavailable};
use crate::sync::lock;
use bytes::Bytes;
use decision::{Decision, Reports, decide, founders};
use raftyard_raft::{ConfigurationError, GroupId, NodeId, ReplicaId};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum time to wait for the report of another node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why `Node::create_or_join_group` has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CreateOrJoinError {
    /// A node has not reported whether it has the group. Repeat the call.
    #[error(
        "cannot determine whether group {group} exists, because node {node} is unreachable or has lost records; a \
         group is created only when all of its nodes respond"
    )]
    Undecided {
        /// The group.
        group: GroupId,
        /// One of the nodes whose report is missing.
        node: NodeId,
    },
    /// A node is overloaded, or its replica is being created or removed, or does not know the members yet. Repeat the call.
    #[error("node {node} cannot report the members of group {group} yet; try again")]
    NotReady {
        /// The group.
        group: GroupId,
        /// The node, which may be this node.
        node: NodeId,
    },
    /// None of the nodes has a replica, but some of them have had one, so the group may continue on other nodes.
    #[error(
        "group {group} was removed from node {node} and is on none of the given nodes; pass its current nodes, or use another \
         group id"
    )]
    Moved {
        /// The group.
        group: GroupId,
        /// A node whose replica was removed.
        node: NodeId,
    },
    /// The list of nodes is invalid.
    #[error(transparent)]
    Nodes(#[from] ConfigurationError),
    /// The replica could not be created.
    #[error(transparent)]
    Create(#[from] CreateGroupError),
    /// This node cannot serve the request.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Starts the operation on the node `this`. It never blocks. `reply` is dropped if the node stops.
pub fn create_or_join(
    cores: Arc<Cores>,
    this: NodeId,
    group: GroupId,
    mut nodes: Vec<NodeId>,
    preferred_leader: Option<NodeId>,
    reply: Reply<Result<(), CreateOrJoinError>>,
) {
    nodes.sort_unstable();
    let wanted = Arc::new(WantedGroup { nodes, preferred_leader, follows_removal: false, is_rejoining: false });

    Attempt { cores, this, group, wanted, is_confirming: false, reply }.survey();
}

/// Asks another node what it knows of a group. It never blocks.
pub fn ask_presence(
    cores: &Cores,
    group: GroupId,
    node: NodeId,
    report: impl FnOnce(Result<Presence, CallError>) + Send + 'static,
) {
    let reply = on_reply(move |result: Option<Result<Bytes, CallError>>| {
        let decode = |bytes: Bytes| Presence::decode(&bytes).ok_or(NoReply::Invalid(node).into());
        report(result.unwrap_or(Err(NoReply::Stopped.into())).and_then(decode));
    });
    cores.deliver_or_refuse(group, Request::ask_presence(group, node, REPORT_TIMEOUT, reply));
}

struct Attempt {
    cores: Arc<Cores>,
    this: NodeId,
    group: GroupId,
    wanted: Arc<WantedGroup>,
    /// Whether the second survey has started.
    is_confirming: bool,
    reply: Reply<Result<(), CreateOrJoinError>>,
}

impl Attempt {
    fn survey(self) {
        self.unless_hosted(|attempt, own| match attempt.check(&own) {
            Ok(()) => attempt.ask_nodes(own),
            Err(error) => attempt.finish(Err(error)),
        });
    }

    /// Succeeds if this node has a replica, and continues with `next` otherwise.
    fn unless_hosted(self, next: impl FnOnce(Attempt, Presence) + Send + 'static) {
        let (cores, group) = (Arc::clone(&self.cores), self.group);
        let wanted = Some(Arc::clone(&self.wanted));
        let reply = on_reply(move |own| match own.unwrap_or(Err(Unavailable::Stopped)) {
            Ok(Presence::Hosted(_) | Presence::Unused(_)) => self.finish(Ok(())),
            Ok(own) => next(self, own),
            Err(reason) => self.finish(Err(reason.into())),
        });
        cores.deliver_or_refuse(group, Request::Presence { group, wanted, reply });
    }

    fn check(&self, own: &Presence) -> Result<(), CreateOrJoinError> {
        let (group, node) = (self.group, self.this);
        founders(self.wanted.nodes.iter(), ReplicaId(0))?;
        match own {
            _ if group == GroupId(0) => Err(CreateGroupError::ZeroId.into()),
            _ if !self.wanted.nodes.contains(&node) => Err(CreateGroupError::NotMember { group, node }.into()),
            Presence::Forgotten => Err(CreateGroupError::Forgetful { group }.into()),
            Presence::Changing => Err(CreateOrJoinError::NotReady { group, node }),
            _ => Ok(()),
        }
    }

    fn ask_nodes(mut self, own: Presence) {
        // During the second survey, `make_mut` would detach the core's weak reference.
        if !self.is_confirming {
            Arc::make_mut(&mut self.wanted).follows_removal = matches!(own, Presence::Removed(_));
        }

        let (cores, this, group, nodes) = (Arc::clone(&self.cores), self.this, self.group, self.wanted.nodes.clone());
        let survey = Arc::new(Survey(Mutex::new(Some((self, Reports::new())))));
        survey.add(this, Ok(own));
        for node in nodes.into_iter().filter(|node| *node != this) {
            let survey = Arc::clone(&survey);
            ask_presence(&cores, group, node, move |report| survey.add(node, report));
        }
    }

    fn confirm(mut self, decision: Decision) {
        let joins = matches!(decision, Decision::Join(_));

        if !self.wanted.follows_removal || matches!(decision, Decision::Follow(_)) {
            self.create(decision);
        } else if !self.is_confirming {
            self.is_confirming = true;
            Arc::make_mut(&mut self.wanted).is_rejoining = joins;
            self.survey();
        } else if joins == self.wanted.is_rejoining {
            self.create(decision);
        } else {
            let error = CreateOrJoinError::NotReady { group: self.group, node: self.this };
            self.finish(Err(error));
        }
    }

    fn create(self, decision: Decision) {
        let (cores, node, group, preferred_leader) =
            (Arc::clone(&self.cores), self.this, self.group, self.wanted.preferred_leader);
        let reply = on_reply(move |result| match result.unwrap_or(Err(CreateGroupError::Stopped)) {
            // A concurrent request may have created or removed a replica. The query also marks a new replica's id as provisional.
            Ok(()) | Err(CreateGroupError::Exists(_) | CreateGroupError::Removed { .. }) => {
                self.unless_hosted(move |attempt, _| attempt.finish(Err(CreateOrJoinError::NotReady { group, node })));
            }
            Err(error) => self.finish(Err(error.into())),
        });
        let config = |configuration, preferred_leader| GroupConfig { group, configuration, preferred_leader };
        let request = match decision {
            Decision::Found(members) => Request::CreateGroup { config: config(members, preferred_leader), reply },
            Decision::Follow(members) => Request::CreateGroup { config: config(members, None), reply },
            Decision::Join(replica) => Request::JoinGroup { joining: Joining { group, replica }, reply },
        };
        cores.deliver_or_refuse(group, request);
    }

    fn finish(self, result: Result<(), CreateOrJoinError>) {
        // The caller's next request must not find this call in progress.
        drop(self.wanted);
        drop(self.reply.send(result));
    }
}

/// An attempt and its reports, until the attempt has decided.
struct Survey(Mutex<Option<(Attempt, Reports)>>);

impl Survey {
    fn add(&self, node: NodeId, report: Result<Presence, CallError>) {
        // A majority does not end the wait, because the slowest node may be the only one that has the group.
        let is_from_leader =
            matches!(&report, Ok(Presence::Hosted(known)) if known.leads && !known.configuration.is_empty());
        let complete = lock(&self.0).take_if(|(attempt, reports)| {
            reports.insert(node, report);
            is_from_leader || reports.len() == attempt.wanted.nodes.len()
        });
        let Some((attempt, reports)) = complete else { return };
        match decide(attempt.group, attempt.this, &reports) {
            Ok(decision) => attempt.confirm(decision),
            Err(error) => attempt.finish(Err(error)),
        }
    }
}
