//! Raises a cluster to the oldest format that this release serves, although some of its nodes do not work.
//!
//! Versions normally rise only when all nodes run. A cluster below [`FORMAT_MIN`] serves nothing, so a dead node must
//! not hold it back. An absent node may return with any release. If that release is older than 0.1.5, the transport
//! rejects it, so it never receives a new command. Otherwise it supports the format. Its application version is
//! unknown, so that version does not rise beyond what the nodes have already promised.

use crate::catalog::{Amendment, Catalog, Command, FORMAT, FORMAT_MIN, Head, Manifest, Versions};
use raftyard_node::NodeId;

/// A listed node that has polled recently.
pub(crate) struct Attendee {
    pub(crate) node: NodeId,
    pub(crate) supported: Versions,
    pub(crate) promised: Versions,
}

const LOWEST: Versions = Versions { format: FORMAT_MIN, application: 0 };

/// The versions that the nodes should promise while the cluster has no manifest, and some nodes are absent.
pub(crate) fn promise_of_majority(head: &Head, attendees: &[Attendee]) -> Option<Versions> {
    may_decide(head, attendees).then_some(LOWEST)
}

/// Returns the command that raises the cluster, if it needs that and the attendees may decide. `create` makes the
/// first manifest.
pub(crate) fn raise_by_majority(
    catalog: &Catalog,
    attendees: &[Attendee],
    create: impl FnOnce(Versions) -> Option<Manifest>,
) -> Option<Command> {
    let Catalog { head, manifest, entries, .. } = catalog;
    if manifest.as_ref().is_some_and(Manifest::is_established) || !may_decide(head, attendees) {
        return None;
    }

    let nodes = head.nodes.keys().copied().collect();
    if manifest.is_some() {
        return Some(Command::Amend(Box::new(Amendment::Raise(LOWEST, nodes))));
    }

    // A node whose store cannot write never promises. It stops counting as alive, as it would in any other cluster.
    let promising = || attendees.iter().filter(|attendee| attendee.promised.covers(LOWEST));
    if !is_majority(head, promising()) {
        return None;
    }

    // Such a cluster has no genesis, so an initial node creates its first replicas only while there is no identity.
    let attends = |node| attendees.iter().any(|attendee| attendee.node == node);
    if entries.values().any(|entry| entry.may_need_bootstrap(head, attends)) {
        return None;
    }

    // A recovery keeps the application's version as a promise, which a manifest with a lower version would cancel.
    let application = promising().map(|attendee| attendee.promised.application).min()?;
    Some(Command::Establish(Box::new(create(Versions { application, ..LOWEST })?), nodes))
}

/// A node of 0.1.5 still accepts older peers, and could replicate a new command to them, so it must be upgraded first.
fn may_decide(head: &Head, attendees: &[Attendee]) -> bool {
    is_majority(head, attendees.iter()) && attendees.iter().all(|attendee| attendee.supported.format >= FORMAT)
}

/// Leaving nodes do not count, so the operator can remove lost nodes until the others are a majority.
fn is_majority<'a>(head: &Head, attendees: impl Iterator<Item = &'a Attendee>) -> bool {
    let staying = head.nodes.keys().filter(|node| head.is_staying(**node)).count();
    attendees.filter(|attendee| head.is_staying(attendee.node)).count() * 2 > staying
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{NodeState, Origin, bootstrap};
    use crate::config::{ClusterConfig, NodeSpec};
    use crate::identity::ClusterId;
    use crate::range::KeyRange;
    use std::collections::BTreeSet;

    fn catalog(nodes: u16) -> Catalog {
        let spec = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], id).into());
        bootstrap(&ClusterConfig::new((1..=nodes).map(spec)))
    }

    fn manifest(versions: Versions) -> Option<Manifest> {
        Some(Manifest::new(ClusterId::new(7)?, versions, ClusterConfig::new([]).shared()))
    }

    /// The first nodes, which support these formats.
    fn attendees(formats: &[u32]) -> Vec<Attendee> {
        let attendee = |(id, &format)| {
            let supported = Versions { format, application: 9 };
            Attendee { node: NodeId(id), supported, promised: LOWEST }
        };
        (1..).zip(formats).map(attendee).collect()
    }

    #[test]
    fn a_majority_raises_the_format_but_not_the_application_version() {
        for old in [None, manifest(Versions { format: 2, application: 5 })] {
            let application = old.as_ref().map_or(0, |old| old.versions.application);
            let mut catalog = catalog(3).with_manifest(old);
            let raise = |catalog: &Catalog| raise_by_majority(catalog, &attendees(&[FORMAT; 2]), manifest);

            let command = raise(&catalog).unwrap();
            catalog.apply(command, &mut BTreeSet::new()).unwrap();

            assert!(raise(&catalog).is_none());
            assert_eq!(catalog.manifest.unwrap().versions, Versions { format: FORMAT_MIN, application });
        }
    }

    #[test]
    fn a_cluster_gets_no_identity_while_an_absent_node_must_create_a_partition() {
        let spec = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], id).into());
        let mut config = ClusterConfig::new([1, 2, 3].map(spec));
        config.replicas = 1;
        config.initial_splits = vec!["g".into(), "p".into()];

        assert!(raise_by_majority(&bootstrap(&config), &attendees(&[FORMAT; 2]), manifest).is_none());
    }

    #[test]
    fn a_node_that_cannot_store_its_promise_does_not_hold_back_a_majority() {
        let mut attendees = attendees(&[FORMAT; 3]);

        attendees[2].promised = Versions::default();
        assert!(raise_by_majority(&catalog(3), &attendees, manifest).is_some());

        attendees[1].promised = Versions::default();
        assert!(raise_by_majority(&catalog(3), &attendees, manifest).is_none());
    }

    #[test]
    fn a_recovered_cluster_keeps_its_application_version_and_waits_for_no_late_survivor() {
        let ring = catalog(3).head.nodes.into_values().map(|node| node.spec).collect();
        let partitions = vec![(KeyRange::default(), vec![NodeId(3)])];
        let origin = Origin { ring, removed: BTreeSet::new(), replicas: 1, checksum: 0, generation: 9, partitions };

        let promised = Versions { application: 5, ..LOWEST };
        let mut attendees = attendees(&[FORMAT; 2]);
        attendees.iter_mut().for_each(|attendee| attendee.promised = promised);

        let command = raise_by_majority(&origin.catalog(), &attendees, manifest);
        assert!(matches!(command, Some(Command::Establish(manifest, _)) if manifest.versions == promised));
    }

    #[test]
    fn neither_a_minority_nor_a_node_of_the_previous_release_may_decide() {
        let mut head = catalog(4).head;
        assert!(!may_decide(&head, &attendees(&[FORMAT; 2])));
        assert!(!may_decide(&head, &attendees(&[FORMAT, FORMAT, FORMAT_MIN])));

        head.nodes.get_mut(&NodeId(4)).unwrap().state = NodeState::Leaving;
        assert!(may_decide(&head, &attendees(&[FORMAT; 2])));
    }
}
