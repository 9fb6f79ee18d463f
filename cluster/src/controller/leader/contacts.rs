//! What the catalog's leader knows from the polls of the nodes. This module performs no I/O.
//!
//! Versions rise in three steps. Each node announces what it supports. When all nodes have done so, the leader asks
//! them to promise the lowest of those versions, and each node fsyncs its promise. Only then does the leader propose
//! the new versions. A node that is down therefore holds the cluster back, and no node can be downgraded after a new
//! command may have been proposed.

use crate::catalog::{Amendment, Head, MANIFEST_FORMAT, Manifest, Versions};
use crate::controller::messages::{NodeNotes, Presence};
use crate::health::Poll;
use crate::vitals::Vitals;
use raftyard_node::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A poll, as the leader has received it.
pub(crate) struct Contact {
    pub(crate) at: Duration,
    /// The version of the catalog that the node had read.
    pub(crate) version: u64,
    pub(crate) cores: u16,
    pub(crate) replicas_missing: usize,
    /// `None` if the node has format 1.
    pub(crate) presence: Option<Presence>,
}

/// The last poll of each node.
pub(super) struct Contacts {
    /// How long a poll shows that its sender is alive.
    fresh_for: Duration,
    members: BTreeMap<NodeId, Contact>,
    /// The nodes that have not read the catalog yet, or have not promised its versions.
    newcomers: BTreeMap<NodeId, Contact>,
}

impl Contact {
    /// Whether the node counts as alive, so that it may be given replicas. A node of another cluster rejects the
    /// catalog, and so never finishes reading it.
    pub(super) fn is_from_member(&self, manifest: Option<&Manifest>) -> bool {
        let Some(presence) = &self.presence else { return manifest.is_none() };

        presence.has_read
            && presence.identity.is_none_or(|identity| manifest.is_some_and(|manifest| manifest.identity == identity))
            && manifest.is_none_or(|manifest| presence.promised.covers(manifest.versions))
    }
}

impl Contacts {
    pub(super) const fn new(fresh_for: Duration) -> Contacts {
        Contacts { fresh_for, members: BTreeMap::new(), newcomers: BTreeMap::new() }
    }

    pub(super) fn note_member(&mut self, node: NodeId, contact: Contact) {
        self.members.insert(node, contact);
        self.newcomers.remove(&node);
    }

    pub(super) fn note_newcomer(&mut self, node: NodeId, contact: Contact) {
        self.members.remove(&node);
        self.newcomers.insert(node, contact);
    }

    pub(super) fn newcomer(&self, node: NodeId) -> Option<&Contact> {
        self.newcomers.get(&node)
    }

    pub(super) fn alive(&self, now: Duration) -> Vec<NodeId> {
        self.members.keys().copied().filter(|node| self.recent(*node, now).is_some()).collect()
    }

    /// The number of missing replicas, for each of these nodes that has any.
    pub(super) fn replicas_missing(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, usize> {
        let counts = nodes.iter().filter_map(|node| Some((*node, self.members.get(node)?.replicas_missing)));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// The members that have not read this version of the catalog.
    pub(super) fn lagging(&self, version: u64) -> BTreeSet<NodeId> {
        self.members.iter().filter(|(_, contact)| contact.version < version).map(|(node, _)| *node).collect()
    }

    pub(super) fn describe(&self, node: NodeId, manifest: Option<&Manifest>) -> Option<NodeNotes> {
        let presence = self.presence(node)?;

        Some(NodeNotes {
            release: presence.release.clone(),
            application_version: presence.supported.application,
            differing_settings: manifest.map_or(0, |manifest| manifest.settings.differences(presence.settings)),
        })
    }

    /// The input of the failure detection.
    pub(super) fn polls(&self) -> BTreeMap<NodeId, Poll> {
        let poll = |contact: &Contact| {
            let vitals = contact.presence.as_ref().map(|presence| presence.vitals.clone());
            Poll { at: contact.at, cores: contact.cores, vitals: vitals.unwrap_or_else(Vitals::of_previous_release) }
        };

        self.members.iter().map(|(node, contact)| (*node, poll(contact))).collect()
    }

    /// The versions that the nodes should promise.
    pub(super) fn requested_promise(&self, head: &Head, manifest: Option<&Manifest>, now: Duration) -> Versions {
        let supported = self.common_versions(head, now, |presence| presence.supported).unwrap_or_default();
        manifest.map_or(supported, |manifest| manifest.versions.highest(supported))
    }

    /// The versions that all nodes have promised, if those versions allow a manifest.
    pub(super) fn common_promise(&self, head: &Head, now: Duration) -> Option<Versions> {
        let promised = self.common_versions(head, now, |presence| presence.promised)?;
        (promised.format >= MANIFEST_FORMAT).then_some(promised)
    }

    /// The next change that the nodes' promises or settings call for.
    pub(super) fn next_amendment(&self, head: &Head, manifest: &Manifest, now: Duration) -> Option<Amendment> {
        if let Some(promised) = self.common_promise(head, now)
            && !manifest.versions.covers(promised)
        {
            return Some(Amendment::Raise(promised, head.nodes.keys().copied().collect()));
        }

        // A dead node must not keep the others from changing a setting.
        let running = head.nodes.values().filter(|node| !node.is_down);
        let settings: Option<Vec<_>> = running.map(|node| Some(self.presence(node.spec.id)?.settings)).collect();

        let change = manifest.configured.unanimous_change(&settings?);
        change.iter().any(Option::is_some).then_some(Amendment::Configure(change))
    }

    /// The lowest of a kind of versions among all nodes, if each of them has reported its versions recently.
    fn common_versions(&self, head: &Head, now: Duration, kind: fn(&Presence) -> Versions) -> Option<Versions> {
        let contacts = head.nodes.keys().map(|node| self.recent(*node, now));
        let versions = contacts.map(|contact| contact?.presence.as_ref().map(kind));
        versions.reduce(|left, right| Some(left?.lowest(right?)))?
    }

    fn recent(&self, node: NodeId, now: Duration) -> Option<&Contact> {
        self.members.get(&node).filter(|contact| now.saturating_sub(contact.at) <= self.fresh_for)
    }

    fn presence(&self, node: NodeId) -> Option<&Presence> {
        self.members.get(&node)?.presence.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{config, head, manifest, versions};
    use crate::identity::ClusterId;

    const NOW: Duration = Duration::from_secs(10);

    fn presence(supported: u32, promised: u32) -> Presence {
        Presence {
            identity: None,
            release: String::new(),
            supported: versions(supported),
            promised: versions(promised),
            settings: config(&[]).shared(),
            has_read: true,
            vitals: Vitals::default(),
        }
    }

    fn contact(at: Duration, presence: Option<Presence>) -> Contact {
        Contact { at, version: 0, cores: 1, replicas_missing: 0, presence }
    }

    #[test]
    fn a_node_is_a_member_once_it_has_read_the_catalog_and_promised_its_versions() {
        let cases = [
            ("ready", Some(presence(3, 3)), true, true),
            ("still reading", Some(Presence { has_read: false, ..presence(3, 3) }), false, false),
            ("no promise", Some(presence(3, 0)), true, false),
            ("other identity", Some(Presence { identity: ClusterId::new(8), ..presence(3, 3) }), false, false),
            ("format 1", None, true, false),
        ];

        for (name, presence, without_manifest, with_manifest) in cases {
            let contact = contact(NOW, presence);
            assert_eq!(contact.is_from_member(None), without_manifest, "{name}");
            assert_eq!(contact.is_from_member(Some(&manifest(7, 3))), with_manifest, "{name}");
        }
    }

    #[test]
    fn the_versions_rise_only_after_every_node_has_promised_them() {
        let head = head(&[1, 2]);
        let manifest = manifest(7, 2);
        let cases = [
            ("older release", NOW, presence(2, 2), 2, false),
            ("announced", NOW, presence(3, 2), 3, false),
            ("promised", NOW, presence(3, 3), 3, true),
            ("silent", Duration::ZERO, presence(3, 3), 2, false),
        ];

        for (name, at, second, requested, raises) in cases {
            let mut contacts = Contacts::new(Duration::from_secs(2));
            contacts.note_member(NodeId(1), contact(NOW, Some(presence(3, 3))));
            contacts.note_member(NodeId(2), contact(at, Some(second)));

            let amendment = contacts.next_amendment(&head, &manifest, NOW);
            assert_eq!(contacts.requested_promise(&head, Some(&manifest), NOW).format, requested, "{name}");
            assert_eq!(matches!(amendment, Some(Amendment::Raise(..))), raises, "{name}");
        }
    }
}
