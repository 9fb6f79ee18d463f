//! The calls between the controllers of two nodes.

use super::coordinator::Contact;
use super::integrity::IntegrityCall;
use super::{Controller, presync};
use crate::catalog::{BootstrapPlan, Entry, Head, Manifest, Versions};
use crate::codec::{decode_extended, encode, encode_extended};
use crate::identity::ClusterId;
use crate::partition::Attempt;
use crate::reconcile::Mismatch;
use crate::router::{Envelope, decline_request};
use crate::settings::SharedSettings;
use crate::vitals::{Verdicts, Vitals};
use bytes::Bytes;
use futures_util::future::join3;
use futures_util::stream::{self, StreamExt};
use raftyard_node::calls::Call;
use raftyard_node::{GroupId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of calls that are served concurrently.
const CALLS_MAX: usize = 256;
/// The same for the requests and calls that this node passes on. They have their own limit, so that they cannot delay its polls.
const RELAYS_MAX: usize = 4096;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The reply is a `bool`.
    Confirm(Attempt, Confirmation),
    /// Asks the catalog's leader for the changes after `version`, and shows that the sender is alive. The reply is a [`PollReply`].
    /// Since format 2, the call is extended by a [`Presence`], and the reply by [`Notes`].
    Poll { version: u64, cores: u16, replicas_missing: usize },
    /// Asks the leader of a group to resolve a mismatch with the sender. The reply is empty.
    Mismatch(GroupId, Mismatch),
    /// Asks a node to fsync its store. The reply is `true`, and the call is dropped if the fsync fails. A node that has lost log records
    /// extends the reply by `true`.
    Sync,
    /// The reply is the receiver's [`Introduction`].
    Greeting(Box<Introduction>),
    /// Asks a partition's leader to compare its replicas within a timeout. The reply is `None` from any other node, and otherwise a
    /// result with a `Verification`.
    Verify(GroupId, Duration),
    /// Asks a partition's leader to remove a member. The reply is like that of `Verify`, but has no value.
    Discard(GroupId, ReplicaId),
    /// Reads a snapshot that `Query::Export` or `Command::Capture` has opened. The reply is a `Result<Option<Bytes>, String>`.
    Chunk { export: u64, number: u64, bytes_max: usize },
    /// The reply is empty.
    Ping,
    /// Asks for the groups that a node leads, after this id. `survey.rs` has the reply.
    Led { after: GroupId },
    /// Asks the catalog's leader for the health of the nodes and for its operations. The reply is an `Option<Briefing>`.
    Brief,
    /// Version 0.1.4 drops these calls.
    Integrity(IntegrityCall),
}

/// What a node knows about its cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub(super) identity: Option<ClusterId>,
    /// `None` unless the node has bootstrapped or joined a cluster.
    pub(super) head: Option<Head>,
    pub(super) plan: Option<BootstrapPlan>,
    pub(super) intent: Intent,
    /// In a reply, why the node does not join the sender.
    pub(super) objection: Option<String>,
}

/// What a node wants to do with its plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Intent {
    #[default]
    None,
    /// The node is one of the `initial_nodes`.
    Bootstrap,
    /// The operator has called `create`.
    Create,
}

/// What a node tells the catalog's leader about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Presence {
    pub(super) identity: Option<ClusterId>,
    pub(super) release: String,
    pub(super) supported: Versions,
    pub(super) promised: Versions,
    /// The values with which the node was started.
    pub(super) settings: SharedSettings,
    /// Whether the node has accepted the whole catalog as that of its cluster, and so knows which replicas it lacks.
    pub(super) has_read: bool,
    pub(super) vitals: Vitals,
}

/// What the catalog's leader adds to its changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Notes {
    /// It is sent together with the head.
    pub(super) manifest: Option<Arc<Manifest>>,
    /// The versions that the node should promise.
    pub(super) promise: Versions,
    /// The nodes that are alive, unless they run version 0.1.3.
    pub(crate) nodes: BTreeMap<NodeId, NodeNotes>,
    /// The nodes that may not have counted their missing replicas of the newest partitions.
    pub(crate) lagging: BTreeSet<NodeId>,
    /// Why nodes that are not alive cannot take part.
    pub(crate) problems: BTreeMap<NodeId, String>,
    /// `None` while a new leader has not judged all nodes.
    pub(super) verdicts: Option<Verdicts>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeNotes {
    pub(crate) release: String,
    pub(crate) application_version: u64,
    /// See [`SharedSettings::differences`].
    pub(crate) differing_settings: u32,
}

/// A stage of a merge that every member of the target must reach.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Confirmation {
    /// The node has applied the start of the merge, and has the source.
    Prepared,
    /// The node has also applied the freeze, and has fsynced both.
    Frozen,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PollReply {
    Changes(Box<Changes>),
    /// The leader may have been added after the sender has last seen the nodes, so its address is included.
    NotLeader(Option<(NodeId, SocketAddr)>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Changes {
    /// `None` if nothing has changed.
    pub(super) head: Option<Head>,
    pub(super) entries: Vec<Entry>,
    /// The version up to which `entries` is complete. If it is below the head's version, more changes follow.
    pub(super) version: u64,
    /// The nodes that have polled recently.
    pub(super) alive: Vec<NodeId>,
    /// The number of missing replicas, for each of these nodes that has any.
    pub(super) replicas_missing: BTreeMap<NodeId, usize>,
}

impl Controller {
    pub(super) async fn serve_calls(&self) {
        let calls =
            stream::unfold(self.router.node().calls(), |calls| async move { Some((calls.next().await?, calls)) });
        let ((syncs, waiting), (relays, relayed)) = (flume::bounded(presync::WAITING_MAX), flume::bounded(RELAYS_MAX));
        let relayed = stream::unfold(relayed, |relayed: flume::Receiver<_>| async move {
            Some((relayed.recv_async().await.ok()?, relayed))
        });
        let relay =
            async { relayed.for_each_concurrent(RELAYS_MAX, |(envelope, call)| self.relay(envelope, call)).await };
        let dispatch =
            async move { calls.for_each_concurrent(CALLS_MAX, |call| self.dispatch(call, &syncs, &relays)).await };
        join3(dispatch, relay, presync::serve(&self.router, waiting)).await;
    }

    async fn dispatch(&self, call: Call, syncs: &flume::Sender<Call>, relays: &flume::Sender<(Envelope, Call)>) {
        match self.router.open_envelope(call.data()) {
            None => self.serve(call.sender(), call.data().clone(), call, syncs).await,
            Some((Envelope::Forwarded { from, data }, true)) => self.serve(from, data, call, syncs).await,
            Some((envelope, true)) if !relays.is_full() => drop(relays.try_send((envelope, call))),
            Some((Envelope::Request { leader, .. }, _)) => {
                call.reply(decline_request(leader, "the peer is overloaded, or belongs to another cluster"));
            }
            Some(_) => {}
        }
    }

    async fn relay(&self, envelope: Envelope, call: Call) {
        let reply = match envelope {
            Envelope::Request { group, leader, mode, data } => {
                Some(self.router.serve_request(group, leader, mode, data, call.deadline()).await)
            }
            Envelope::Forward { to, timeout, data } => self.router.forward(call.sender(), to, timeout, data).await,
            Envelope::Forwarded { .. } => None,
        };
        if let Some(reply) = reply {
            call.reply(reply);
        }
    }

    /// A call that this release does not understand is dropped, which its sender sees as an error.
    async fn serve(&self, sender: NodeId, data: Bytes, call: Call, syncs: &flume::Sender<Call>) {
        let Ok((message, presence)) = decode_extended(&data) else { return };
        match (message, &self.cluster) {
            (Message::Confirm(attempt, confirmation), _) => {
                call.reply(encode(&self.confirm(attempt, confirmation).await))
            }
            (Message::Poll { version, cores, replicas_missing }, Some(cluster)) => {
                let contact = Contact { at: self.router.now(), version, cores, replicas_missing, presence };
                let (reply, notes) = cluster.serve_poll(sender, contact).await;
                call.reply(encode_extended(&reply, notes));
            }
            (Message::Greeting(other), Some(cluster)) if cluster.has_greetings() => {
                let reply = cluster.serve_greeting(sender, &other);
                call.reply(encode(&reply));
            }
            (Message::Mismatch(group, mismatch), Some(_)) => {
                self.handle_mismatch(group, sender, mismatch).await;
                call.reply(encode(&()));
            }
            (Message::Verify(group, timeout), Some(cluster)) if cluster.has_greetings() => {
                call.reply(encode(&cluster.compare(group, timeout).await));
            }
            (Message::Discard(group, replica), Some(cluster)) if cluster.has_greetings() => {
                call.reply(encode(&cluster.discard(group, replica).await));
            }
            (Message::Chunk { export, number, bytes_max }, Some(cluster)) => {
                let bytes_max = bytes_max.clamp(1, cluster.message_bytes);
                let chunk =
                    self.router.unblock(move |local| local.captures().read(local, export, number, bytes_max)).await;
                call.reply(encode(&chunk.map_err(|error| error.to_string())));
            }
            (Message::Led { after }, Some(cluster)) => {
                if let Some(page) = cluster.serve_led(after).await {
                    call.reply(encode(&page));
                }
            }
            (Message::Brief, Some(cluster)) => call.reply(encode(&cluster.serve_briefing())),
            (Message::Integrity(request), _) => call.reply(self.auditor.serve(sender, request).await),
            (Message::Ping, _) => call.reply(Bytes::new()),
            (Message::Sync, _) => drop(syncs.try_send(call)),
            _ => {}
        }
    }
}
