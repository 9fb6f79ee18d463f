//! Serves the polls of all nodes, and remembers the last poll of each node.

use super::contacts::{Contact, Contacts};
use crate::addresses::Addresses;
use crate::addresses::names::format_names;
use crate::catalog::{CATALOG, Catalog, Command, Head, Manifest, Versions};
use crate::config::FRESH_FOR;
use crate::context::NodeContext;
use crate::controller::client::CatalogClient;
use crate::controller::conflicts::Conflicts;
use crate::controller::messages::{Changes, Notes, PollReply};
use crate::erased::OrderedMap;
use crate::health::Poll;
use crate::identity::ClusterId;
use crate::local::LocalGroups;
use crate::lock::lock;
use crate::migrate;
use crate::router::{Network, NodeViews};
use raftyard_node::{Node, NodeId, ReadMode};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The number of call timeouts for which a newcomer's poll counts as recent. Each of its polls may wait for a timeout,
/// and it also tries the other nodes.
const NEWCOMER_FRESH_FOR: u32 = 16;

pub(crate) struct PollServer {
    context: NodeContext,
    node: Arc<Node>,
    network: Arc<Network>,
    local: LocalGroups,
    catalog: Arc<CatalogClient>,
    addresses: Arc<Addresses>,
    conflicts: Arc<Conflicts>,
    /// This lock comes after that of the catalog's replica.
    contacts: Mutex<Contacts>,
}

impl PollServer {
    pub(in crate::controller) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        addresses: &Arc<Addresses>,
        conflicts: &Arc<Conflicts>,
    ) -> PollServer {
        PollServer {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            network: Arc::clone(&views.network),
            local: views.local.clone(),
            catalog: Arc::clone(catalog),
            addresses: Arc::clone(addresses),
            conflicts: Arc::clone(conflicts),
            contacts: Mutex::new(Contacts::new(views.context.poll_interval() * FRESH_FOR)),
        }
    }

    /// Returns the reply and its notes, which still lack the verdicts.
    pub(super) async fn serve(&self, sender: NodeId, contact: Contact) -> (PollReply, Option<Notes>) {
        let Contact { at, version, .. } = contact;

        // Nodes delete replicas because of this reply, so it must never be older than an earlier one.
        if let Err(error) = self.node.group(CATALOG).read_barrier(ReadMode::Index).await {
            return (self.redirect(error.leader()), None);
        }
        let Some(replica) = &*self.local.catalog() else { return (PollReply::NotLeader(None), None) };

        let mut contacts = lock(&self.contacts);
        if contact.is_from_member(replica.manifest.as_ref()) {
            contacts.note_member(sender, contact);
        } else {
            contacts.note_newcomer(sender, contact);
        }

        let alive = contacts.alive(at);
        let replicas_missing = contacts.replicas_missing(&alive);
        let head = (replica.head.version != version).then(|| replica.head.clone());
        let notes = self.notes(&contacts, replica, &alive, head.is_some());
        let (entries, version) = replica.changes_after(version, self.catalog.message_bytes());

        (PollReply::Changes(Box::new(Changes { head, entries, version, alive, replicas_missing })), Some(notes))
    }

    pub(super) fn last_polls(&self) -> OrderedMap<NodeId, Poll> {
        lock(&self.contacts).polls()
    }

    /// The command that establishes or changes the manifest, if the polls call for one. `has_waited` is whether all
    /// nodes have had the time to poll this leader and to store their promises.
    pub(super) fn next_manifest_command(&self, has_waited: bool) -> Option<Command> {
        let now = self.context.now();
        let Some(replica) = &*self.local.catalog() else { return None };
        let contacts = lock(&self.contacts);

        let unanimous = self.unanimous_command(replica, &contacts, now);
        if unanimous.is_some() || !has_waited {
            return unanimous;
        }

        let attendees = contacts.attendees(&replica.head, now);
        migrate::raise_by_majority(replica, &attendees, |versions| self.first_manifest(&replica.head, versions))
    }

    fn unanimous_command(&self, replica: &Catalog, contacts: &Contacts, now: Duration) -> Option<Command> {
        let Catalog { head, manifest, last_withdrawal, .. } = replica;

        let Some(manifest) = manifest else {
            let manifest = self.first_manifest(head, contacts.first_versions(head, now)?)?;
            return Some(Command::Establish(Box::new(manifest), head.nodes.keys().copied().collect()));
        };

        let raise = contacts.next_raise(head, manifest, *last_withdrawal, now);
        Some(Command::Amend(Box::new(raise.or_else(|| contacts.next_settings(head, manifest))?)))
    }

    fn first_manifest(&self, head: &Head, versions: Versions) -> Option<Manifest> {
        let identity = ClusterId::new(self.context.environment().nonce())?;

        let mut manifest = Manifest::new(identity, versions, self.catalog.configured());
        manifest.controls.names = format_names(&self.addresses.names());
        manifest.controls.names.retain(|node, _| head.nodes.contains_key(node));
        Some(manifest)
    }

    fn redirect(&self, hint: Option<NodeId>) -> PollReply {
        let routed = self.local.routes().destination(CATALOG, [].into()).leader;
        let leader = hint.or(routed.filter(|leader| *leader != self.context.node_id()));

        PollReply::NotLeader(leader.and_then(|leader| Some((leader, self.addresses.get(leader)?))))
    }

    fn notes(&self, contacts: &Contacts, replica: &Catalog, alive: &[NodeId], has_changed: bool) -> Notes {
        let manifest = replica.manifest.as_ref();
        let absent = replica.head.nodes.keys().filter(|node| !alive.contains(node));
        let explain = |node| {
            let conflict = self.conflicts.explain_silence(node);
            conflict.or_else(|| self.explain_newcomer(node, contacts.newcomer(node)?, manifest))
        };

        Notes {
            manifest: manifest.filter(|_| has_changed).cloned().map(Arc::new),
            promise: contacts.requested_promise(&replica.head, manifest, self.context.now()),
            nodes: alive.iter().filter_map(|node| Some((*node, contacts.describe(*node, manifest)?))).collect(),
            lagging: contacts.lagging(replica.last_listed),
            problems: absent.filter_map(|node| Some((*node, explain(*node)?))).collect(),
            verdicts: None,
        }
    }

    /// Returns why the polls of a node do not count.
    fn explain_newcomer(&self, node: NodeId, contact: &Contact, manifest: Option<&Manifest>) -> Option<String> {
        let is_recent = self.context.now() < contact.at + self.context.call_timeout() * NEWCOMER_FRESH_FOR;
        let presence = is_recent.then_some(&contact.presence)?;

        if manifest.is_some_and(|manifest| presence.supported.format < manifest.versions.format) {
            return Some(format!("its release {} is too old for this cluster; upgrade it", presence.release));
        }
        if manifest.is_some_and(|manifest| presence.supported.application < manifest.versions.application) {
            return Some("its application_version is too old for this cluster; upgrade it".to_owned());
        }

        // A node that has restarted on a wrong address never receives the catalog.
        let address = self.addresses.host_port(node).filter(|_| self.network.reach().is_unreachable(node))?;
        Some(format!(
            "it polls, but the catalog's leader cannot connect to it at {address}; check its address and the network"
        ))
    }
}
