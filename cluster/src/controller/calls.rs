//! Receives the calls of other nodes, and passes each call to the part that serves it.

use super::bootstrap::Bootstrap;
use super::client::CatalogClient;
use super::importer::Importer;
use super::integrity::{Auditor, Verifier, trails};
use super::leader::{CatalogLeader, Contact};
use super::messages::{Briefing, Confirmation, Message, Presence};
use super::recovering::Participant;
use super::space::SpaceGuard;
use super::survey::NodeReporter;
use super::{command_rules, merging, mismatches, moments, presync, survey};
use crate::codec::{Tagged, encode, starts_with_variant};
use crate::context::NodeContext;
use crate::erased::concurrent;
use crate::local::{LocalGroups, ReplicaIntegrity, Storage};
use crate::router::{Envelope, GroupClient, Network, NodeViews, decline_request};
use bytes::Bytes;
use futures_util::future::join4;
use futures_util::stream;
use raftyard_node::calls::Call;
use raftyard_node::{GroupId, Node, NodeId, ReadMode};
use std::sync::Arc;

/// Maximum number of calls that are served concurrently.
const CALLS_MAX: usize = 512;
/// Maximum number of those calls that may wait for the store. Further ones are dropped, so that polls and pings pass.
const STORE_CALLS_MAX: usize = 192;
/// The same for the requests and calls that this node passes on. Their own limit keeps them from delaying its polls.
const RELAYS_MAX: usize = 4096;
/// The number of [`Message::Greeting`] on the wire.
const GREETING_VARIANT: u8 = 4;

pub(super) struct CallServer {
    node: Arc<Node>,
    network: Arc<Network>,
    groups: GroupClient,
    local: LocalGroups,
    integrity: ReplicaIntegrity,
    storage: Storage,
    auditor: Arc<Auditor>,
    space: Arc<SpaceGuard>,
    importer: Importer,
    cluster: Option<ClusterCalls>,
    /// Each call that may wait for the store holds a clone.
    store_calls: Arc<()>,
}

/// Serves the calls that need a catalog.
pub(super) struct ClusterCalls {
    context: NodeContext,
    node: Arc<Node>,
    local: LocalGroups,
    storage: Storage,
    catalog: Arc<CatalogClient>,
    bootstrap: Arc<Bootstrap>,
    leader: Arc<CatalogLeader>,
    verifier: Arc<Verifier>,
    node_reporter: NodeReporter,
    recovery: Participant,
}

impl CallServer {
    pub(super) fn new(
        views: &NodeViews,
        auditor: &Arc<Auditor>,
        space: &Arc<SpaceGuard>,
        cluster: Option<ClusterCalls>,
    ) -> CallServer {
        views.network.accept_greetings(|call| starts_with_variant(call, GREETING_VARIANT));

        CallServer {
            node: Arc::clone(&views.node),
            network: Arc::clone(&views.network),
            groups: views.groups.clone(),
            local: views.local.clone(),
            integrity: views.integrity.clone(),
            storage: views.storage.clone(),
            auditor: Arc::clone(auditor),
            space: Arc::clone(space),
            importer: Importer::new(views),
            cluster,
            store_calls: Arc::default(),
        }
    }

    pub(super) async fn run(&self) {
        let (syncs, waiting) = flume::bounded(presync::WAITING_MAX);
        let (relays, relayed) = flume::bounded(RELAYS_MAX);

        let calls = stream::unfold(self.node.calls(), |calls| async move { Some((calls.next().await?, calls)) });
        let dispatch =
            async move { concurrent::for_each(calls, CALLS_MAX, |call| self.dispatch(call, &syncs, &relays)).await };

        let relayed = stream::unfold(relayed, |relayed: flume::Receiver<_>| async move {
            Some((relayed.recv_async().await.ok()?, relayed))
        });
        let relay =
            async { concurrent::for_each(relayed, RELAYS_MAX, |(envelope, call)| self.relay(envelope, call)).await };

        join4(dispatch, relay, presync::serve(&self.node, &self.storage, waiting), self.importer.run()).await;
    }

    async fn dispatch(&self, call: Call, syncs: &flume::Sender<Call>, relays: &flume::Sender<(Envelope, Call)>) {
        match self.network.open_envelope(call.data()) {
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
                Some(self.groups.serve_request(group, leader, mode, data, call.deadline()).await)
            }
            Envelope::Forward { to, timeout, data } => self.network.forward(call.sender(), to, timeout, data).await,
            Envelope::Forwarded { .. } => None,
        };
        if let Some(reply) = reply {
            call.reply(reply);
        }
    }

    /// A call that this release does not understand is dropped, which its sender sees as an error.
    async fn serve(&self, sender: NodeId, data: Bytes, call: Call, syncs: &flume::Sender<Call>) {
        let Some((message, presence)) = Message::decode(&data) else { return };

        let slot = message.may_wait_for_store().then(|| Arc::clone(&self.store_calls));
        if slot.as_ref().is_some_and(|slot| Arc::strong_count(slot) - 1 > STORE_CALLS_MAX) {
            return;
        }

        match message {
            Message::Confirm(attempt, Confirmation::Prepared) if self.is_behind_in(attempt.source).await => {
                call.reply(encode(&false))
            }
            Message::Confirm(attempt, stage) => {
                call.reply(encode(&merging::confirm(&self.local, &self.storage, attempt, stage).await))
            }
            Message::Integrity(request) => call.reply(self.auditor.serve(sender, request).await),
            Message::Import(id, request) => call.reply(encode(&self.importer.serve(id, request).await)),
            Message::Compact(group) => {
                self.importer.compact(group).await;
                call.reply(Bytes::new());
            }
            Message::Trails(Tagged(excerpts)) => {
                let reply = trails::compare_trails(&self.local, &self.integrity, sender, &excerpts);
                call.reply(encode(&Tagged(reply)));
            }
            Message::Rules(Tagged(request)) if self.cluster.is_none() => {
                if let Some(reply) = command_rules::serve(&self.local, &self.storage, request).await {
                    call.reply(reply);
                }
            }
            Message::Moment(request) => moments::serve(&self.groups, &self.storage, request, call).await,
            Message::Fill(Tagged(report)) => {
                if let Some(own) = self.space.handle_report(sender, report) {
                    call.reply(encode(&Tagged(own)));
                }
            }
            Message::Ping => call.reply(data),
            Message::Sync => drop(syncs.try_send(call)),
            message => {
                if let Some(cluster) = &self.cluster
                    && let Some(reply) = cluster.serve(sender, message, presence).await
                {
                    call.reply(reply);
                }
            }
        }
    }

    /// Whether this node has a backlog in `group` that it does not work off in time. A merge must not freeze such a
    /// group, because its writers would wait for this node.
    async fn is_behind_in(&self, group: GroupId) -> bool {
        self.network.reach().is_behind() && self.node.group(group).read_barrier(ReadMode::Follower).await.is_err()
    }
}

impl ClusterCalls {
    pub(super) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        bootstrap: &Arc<Bootstrap>,
        leader: &Arc<CatalogLeader>,
        verifier: &Arc<Verifier>,
        node_reporter: NodeReporter,
    ) -> ClusterCalls {
        ClusterCalls {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            local: views.local.clone(),
            storage: views.storage.clone(),
            catalog: Arc::clone(catalog),
            bootstrap: Arc::clone(bootstrap),
            leader: Arc::clone(leader),
            verifier: Arc::clone(verifier),
            node_reporter,
            recovery: Participant::new(views, catalog),
        }
    }

    async fn serve(&self, sender: NodeId, message: Message, presence: Option<Presence>) -> Option<Bytes> {
        Some(match message {
            Message::Poll { version, cores, replicas_missing } => {
                let contact = Contact { at: self.context.now(), version, cores, replicas_missing, presence: presence? };
                let (reply, notes) = self.leader.handle_poll(sender, contact).await;
                reply.encode(notes.as_ref())
            }
            Message::Greeting(other) => self.bootstrap.handle_greeting(sender, &other).await.encode_reply(),
            Message::Mismatch(group, mismatch) => {
                mismatches::resolve(&self.catalog, &self.node, group, sender, mismatch).await;
                encode(&())
            }
            Message::Recovery(call) => self.recovery.serve(call).await,
            Message::Verify(group, timeout) => encode(&self.verifier.compare(group, timeout).await),
            Message::Discard(group, replica) => encode(&self.verifier.discard(group, replica).await),
            Message::Chunk { export, number, bytes_max } => {
                let bytes_max = bytes_max.clamp(1, self.catalog.message_bytes());
                let chunk =
                    self.storage.unblock_paced(move |store| store.read_capture(export, number, bytes_max)).await;
                encode(&chunk.map_err(|error| error.to_string()))
            }
            Message::Led { after } => {
                let report = || self.node_reporter.report();
                survey::list_led(&self.context, &self.node, &self.local, after, self.catalog.message_bytes(), report)
                    .await?
            }
            Message::Brief => Briefing::encode(self.leader.briefing()),
            Message::Confirm(..) | Message::Integrity(_) | Message::Ping | Message::Sync => return None,
            Message::Import(..) | Message::Compact(_) | Message::Trails(_) | Message::Rules(_) => return None,
            Message::Moment(_) | Message::Fill(_) => return None,
        })
    }
}
