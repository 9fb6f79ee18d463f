//! What the catalog's leader knows from the polls of the nodes. This module performs no I/O.
//!
//! Versions rise only after all nodes have run them at the same time, so a node that is down holds the cluster back.
//! "Upgrades and rollbacks" in `docs/internals/partitions.md` explains the steps.

use crate::catalog::{Amendment, Head, MANIFEST_FORMAT, Manifest, Versions};
use crate::controller::messages::{NodeNotes, Presence};
use crate::erased::OrderedMap;
use crate::health::Poll;
use crate::migrate::{self, Attendee};
use raftyard_node::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// A poll, as the leader has received it.
pub(crate) struct Contact {
    pub(crate) at: Duration,
    /// The version of the catalog that the node had read.
    pub(crate) version: u64,
    pub(crate) cores: u16,
    pub(crate) replicas_missing: usize,
    pub(crate) presence: Presence,
}

/// The last poll of each node.
pub(super) struct Contacts {
    /// How long a poll shows that its sender is alive.
    fresh_for: Duration,
    members: OrderedMap<NodeId, Contact>,
    /// The nodes that have not read the catalog yet, or have not promised its versions.
    newcomers: OrderedMap<NodeId, Contact>,
    /// Since when each member has polled with the same supported versions, and without a gap.
    announced_at: OrderedMap<NodeId, Duration>,
}

impl Contact {
    /// Whether the node counts as alive, so that it may be given replicas. A node of another cluster rejects the
    /// catalog, and so never finishes reading it.
    pub(super) fn is_from_member(&self, manifest: Option<&Manifest>) -> bool {
        let presence = &self.presence;

        // The nodes promise a later format only after the manifest has it.
        let fits = |versions: Versions| {
            presence.supported.covers(versions)
                && presence.promised.covers(Versions { format: MANIFEST_FORMAT, ..versions })
        };

        presence.has_read
            && presence.identity.is_none_or(|identity| manifest.is_some_and(|manifest| manifest.identity == identity))
            && manifest.is_none_or(|manifest| fits(manifest.versions))
    }
}

impl Contacts {
    pub(super) const fn new(fresh_for: Duration) -> Contacts {
        Contacts {
            fresh_for,
            members: OrderedMap::new(),
            newcomers: OrderedMap::new(),
            announced_at: OrderedMap::new(),
        }
    }

    pub(super) fn note_member(&mut self, node: NodeId, contact: Contact) {
        let supported = |contact: &Contact| contact.presence.supported;
        if self.recent(node, contact.at).map(supported) != Some(supported(&contact)) {
            self.announced_at.insert(node, contact.at);
        }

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
    pub(super) fn replicas_missing(&self, nodes: &[NodeId]) -> OrderedMap<NodeId, usize> {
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
    pub(super) fn polls(&self) -> OrderedMap<NodeId, Poll> {
        let poll =
            |contact: &Contact| Poll { at: contact.at, cores: contact.cores, vitals: contact.presence.vitals.clone() };

        self.members.iter().map(|(node, contact)| (*node, poll(contact))).collect()
    }

    /// The versions that the nodes should promise.
    pub(super) fn requested_promise(&self, head: &Head, manifest: Option<&Manifest>, now: Duration) -> Versions {
        let Some(manifest) = manifest else {
            let supported = self.common_versions(head, now, |presence| presence.supported);
            let by_majority = || migrate::promise_of_majority(head, &self.attendees(head, now));
            return supported.or_else(by_majority).unwrap_or_default();
        };

        // The format rises first, because an older release may be unable to withdraw a promise.
        let running = self.running_versions(head, now).filter(|running| running.format == manifest.versions.format);
        manifest.versions.highest(running.unwrap_or_default())
    }

    /// The listed nodes that have polled recently.
    pub(super) fn attendees(&self, head: &Head, now: Duration) -> Vec<Attendee> {
        let attendee = |&node| {
            let Presence { supported, promised, .. } = self.recent(node, now)?.presence;
            Some(Attendee { node, supported, promised })
        };

        head.nodes.keys().filter_map(attendee).collect()
    }

    /// The versions of the first manifest, once all nodes have promised everything that they support together.
    pub(super) fn first_versions(&self, head: &Head, now: Duration) -> Option<Versions> {
        let supported = self.common_versions(head, now, |presence| presence.supported)?;
        self.common_promise(head, now)?.covers(supported).then_some(supported)
    }

    /// The versions that all nodes have promised.
    fn common_promise(&self, head: &Head, now: Duration) -> Option<Versions> {
        self.common_versions(head, now, |presence| presence.promised)
    }

    /// The amendment that raises the format or the application's version, if the nodes are ready for that.
    pub(super) fn next_raise(
        &self,
        head: &Head,
        manifest: &Manifest,
        last_withdrawal: u64,
        now: Duration,
    ) -> Option<Amendment> {
        let running = self.running_versions(head, now)?;
        let versions = if running.format > manifest.versions.format {
            Versions { format: running.format, ..manifest.versions }
        } else {
            running.lowest(self.common_promise(head, now)?)
        };

        let may_be_withdrawn = self.lagging(last_withdrawal).iter().any(|node| head.nodes.contains_key(node));
        if may_be_withdrawn || manifest.versions.covers(versions) {
            None
        } else if manifest.has_withdrawals() {
            Some(Amendment::RaiseAt(versions, head.version))
        } else {
            Some(Amendment::Raise(versions, head.nodes.keys().copied().collect()))
        }
    }

    /// The amendment that adopts the settings with which all nodes were restarted.
    pub(super) fn next_settings(&self, head: &Head, manifest: &Manifest) -> Option<Amendment> {
        // A dead node must not keep the others from changing a setting.
        let running = head.nodes.values().filter(|node| !node.is_down);
        let settings: Option<Vec<_>> = running.map(|node| Some(self.presence(node.spec.id)?.settings)).collect();

        let change = manifest.configured.unanimous_change(&settings?);
        change.iter().any(Option::is_some).then_some(Amendment::Configure(change))
    }

    /// The versions that all nodes support, once each node has polled since the last node has announced its versions.
    fn running_versions(&self, head: &Head, now: Duration) -> Option<Versions> {
        let last_announced = *head.nodes.keys().filter_map(|node| self.announced_at.get(node)).max()?;
        let mut contacts = head.nodes.keys().filter_map(|node| self.members.get(node));
        let have_overlapped = contacts.all(|contact| contact.at >= last_announced);

        self.common_versions(head, now, |presence| presence.supported).filter(|_| have_overlapped)
    }

    /// The lowest of a kind of versions among all nodes, if each of them has reported its versions recently.
    fn common_versions(&self, head: &Head, now: Duration, kind: fn(&Presence) -> Versions) -> Option<Versions> {
        let contacts = head.nodes.keys().map(|node| self.recent(*node, now));
        let versions = contacts.map(|contact| Some(kind(&contact?.presence)));
        versions.reduce(|left, right| Some(left?.lowest(right?)))?
    }

    fn recent(&self, node: NodeId, now: Duration) -> Option<&Contact> {
        self.members.get(&node).filter(|contact| now.saturating_sub(contact.at) <= self.fresh_for)
    }

    fn presence(&self, node: NodeId) -> Option<&Presence> {
        Some(&self.members.get(&node)?.presence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Catalog, Command};
    use crate::controller::fixtures::{config, head, manifest, versions};
    use crate::identity::ClusterId;
    use crate::partition::INITIAL_POSITION;
    use crate::vitals::Vitals;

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

    fn contact(at: Duration, presence: Presence) -> Contact {
        Contact { at, version: 0, cores: 1, replicas_missing: 0, presence }
    }

    #[test]
    fn a_node_is_a_member_once_it_has_read_the_catalog_and_promised_its_versions() {
        let cases = [
            ("ready", presence(4, 4), true, true),
            ("still reading", Presence { has_read: false, ..presence(4, 4) }, false, false),
            ("format just raised", presence(4, 3), true, true),
            ("older release", presence(3, 3), true, false),
            ("no promise", presence(4, 0), true, false),
            ("other identity", Presence { identity: ClusterId::new(8), ..presence(4, 4) }, false, false),
        ];

        for (name, presence, without_manifest, with_manifest) in cases {
            let contact = contact(NOW, presence);
            assert_eq!(contact.is_from_member(None), without_manifest, "{name}");
            assert_eq!(contact.is_from_member(Some(&manifest(7, 4))), with_manifest, "{name}");
        }
    }

    fn two_nodes(first: Presence, second: Presence, second_at: Duration) -> Contacts {
        let mut contacts = Contacts::new(Duration::from_secs(2));
        contacts.note_member(NodeId(1), contact(NOW, first));
        contacts.note_member(NodeId(2), contact(second_at, second));
        contacts
    }

    #[test]
    fn the_format_rises_without_a_promise_after_all_nodes_have_run_it_together() {
        let head = head(&[1, 2]);
        let manifest = manifest(7, 3);
        let cases = [
            ("older release", NOW, 3, false),
            ("announced", NOW, 4, true),
            ("just stopped", NOW / 10 * 9, 4, false),
            ("silent", Duration::ZERO, 4, false),
        ];

        for (name, at, format, raises) in cases {
            let contacts = two_nodes(presence(4, 3), presence(format, 3), at);

            assert_eq!(contacts.requested_promise(&head, Some(&manifest), NOW).format, 3, "{name}");
            assert_eq!(contacts.next_raise(&head, &manifest, 0, NOW).is_some(), raises, "{name}");
        }
    }

    #[test]
    fn the_application_version_rises_only_with_promises_from_after_the_last_withdrawal() {
        let head = head(&[1, 2]);
        let manifest = manifest(7, 3);
        let new = Versions { format: 3, application: 1 };
        let upgraded = |promised| Presence { supported: new, promised, ..presence(3, 3) };
        let cases = [("announced", versions(3), 0, false), ("promised", new, 0, true), ("withdrawn", new, 1, false)];

        for (name, promised, last_withdrawal, raises) in cases {
            let contacts = two_nodes(upgraded(new), upgraded(promised), NOW);

            assert_eq!(contacts.requested_promise(&head, Some(&manifest), NOW), new, "{name}");
            assert_eq!(contacts.next_raise(&head, &manifest, last_withdrawal, NOW).is_some(), raises, "{name}");
        }
    }

    #[test]
    fn a_new_cluster_starts_with_the_newest_format_although_a_majority_has_promised_less() {
        for (promised, expected) in [(3, None), (4, Some(versions(4)))] {
            let contacts = two_nodes(presence(4, 4), presence(4, promised), NOW);
            assert_eq!(contacts.first_versions(&head(&[1, 2]), NOW), expected);
        }
    }

    #[test]
    fn a_withdrawal_voids_a_raise_in_flight() {
        let head = head(&[1]);
        let new = Versions { format: 3, application: 1 };
        let amendments =
            [Amendment::Withdraw, Amendment::RaiseAt(new, head.version), Amendment::Raise(new, [NodeId(1)].into())];

        let mut catalog = Catalog::new(INITIAL_POSITION, head, Vec::new()).with_manifest(Some(manifest(7, 3)));
        for amendment in amendments {
            catalog.apply(Command::Amend(Box::new(amendment)), &mut BTreeSet::new()).unwrap();
        }
        assert_eq!(catalog.manifest.unwrap().versions, versions(3));
    }
}
