//! Combines this node's copy of the catalog with the replies of the other nodes.

use super::{ClusterStatus, NodeStatus, PartitionProblem, PartitionStatus};
use crate::catalog::{CATALOG, Entry, Head, Manifest, NodeRecord};
use crate::controller::{Survey, View};
use crate::quarantine::{QuarantineReason, QuarantinedReplica};
use crate::scheduler::OperationStatus;
use crate::settings::SharedSettings;
use crate::steps::has_only_voters_on;
use crate::store::PartitionStore;
use crate::units::divided_unit;
use crate::vitals::NodeCondition;
use raftyard_node::{Configuration, GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

struct Sources<'a> {
    view: &'a View,
    head: &'a Head,
    manifest: Option<&'a Manifest>,
    /// `None` until the cluster has an identity.
    survey: Option<&'a Survey>,
    operations: BTreeMap<GroupId, &'a OperationStatus>,
    /// The number of voters that a partition should have.
    copies: usize,
    split_bytes: u64,
}

impl ClusterStatus {
    pub(crate) fn new(
        view: &View,
        head: &Head,
        manifest: Option<&Manifest>,
        settings: SharedSettings,
        survey: Option<&Survey>,
    ) -> ClusterStatus {
        let briefing = survey.and_then(|survey| survey.briefing.as_ref());
        let overview = briefing.map(|briefing| &briefing.overview);
        let listed = overview.iter().flat_map(|overview| &overview.operations);
        let operations = listed.clone().map(|operation| (operation.group, operation)).collect();
        let copies = head.replicas.min(head.nodes.keys().filter(|node| head.is_staying(**node)).count());
        let sources = Sources { view, head, manifest, survey, operations, copies, split_bytes: settings.split_bytes };
        let partitions: Vec<PartitionStatus> = view.entries.values().map(|entry| sources.partition(entry)).collect();

        let members = &head.members.configuration;
        let mut unready = sources.unavailable(CATALOG, members);
        unready.extend(sources.catching_up(CATALOG, members, &unready));
        let catalog = (Arc::clone(members), unready);

        let is_in_place = |own: &PartitionStatus| {
            !own.is_merging
                && own.unavailable.is_empty()
                && own.catching_up.is_empty()
                && own
                    .problem
                    .is_none_or(|problem| matches!(problem, PartitionProblem::Differs | PartitionProblem::TooLarge))
                && sources.is_placed(&own.members, &own.wanted)
        };
        let is_settled = head.unreviewed.is_none()
            && (manifest.is_none() || overview.is_some_and(|overview| overview.is_settled))
            && view.entries.is_complete()
            && catalog.1.is_empty()
            && sources.is_placed(&catalog.0, &head.wanted)
            && partitions.iter().all(is_in_place);
        ClusterStatus {
            replicas: head.replicas,
            nodes: head.nodes.values().map(|node| sources.node(node)).collect(),
            partitions,
            is_settled,
            identity: manifest.map(|manifest| manifest.identity),
            settings,
            application_version: manifest.map_or(0, |manifest| manifest.versions.application),
            format: manifest.map_or(1, |manifest| manifest.versions.format),
            is_restoring: manifest.is_some_and(Manifest::is_restoring),
            operations: listed.cloned().collect(),
            operation_counts: overview.map(|overview| overview.counts.clone()).unwrap_or_default(),
            is_balancing_paused: manifest.is_some_and(|manifest| manifest.controls.is_balancing_paused),
            is_waiting_for_nodes: briefing.is_some_and(|briefing| briefing.is_outage),
            catalog,
            has_diagnoses: briefing.is_some(),
        }
    }

    /// This step is separate, because the application's code must not run while the copy of the catalog is locked.
    pub(crate) fn find_divided_units(&mut self, store: &dyn PartitionStore) {
        for partition in &mut self.partitions {
            let is_serious = partition.problem.is_some_and(|problem| problem != PartitionProblem::TooLarge);

            if !is_serious && divided_unit(store, &partition.descriptor.range.start).is_some() {
                partition.problem = Some(PartitionProblem::DividesUnit);
            }
        }
    }
}

impl Sources<'_> {
    fn node(&self, node: &NodeRecord) -> NodeStatus {
        let (view, id) = (self.view, node.spec.id);
        let (notes, controls) = (view.notes.nodes.get(&id), self.manifest.map(|manifest| &manifest.controls));
        let diagnosis = self.survey.and_then(|survey| survey.briefing.as_ref()?.diagnoses.get(&id));
        NodeStatus {
            spec: node.spec.clone(),
            state: node.state,
            is_alive: view.alive.contains(&id),
            is_down: node.is_down,
            replicas_missing: view.replicas_missing.get(&id).copied().unwrap_or(0),
            release: notes.map(|notes| notes.release.clone()),
            application_version: notes.map(|notes| notes.application_version),
            differing_settings: SharedSettings::names(notes.map_or(0, |notes| notes.differing_settings)),
            problem: view.notes.problems.get(&id).or(diagnosis.and_then(|own| own.problem.as_ref())).cloned(),
            condition: self.condition(id),
            space: diagnosis.and_then(|own| own.space),
            is_in_maintenance: controls.is_some_and(|controls| controls.maintenance.contains(&id)),
            name: controls.and_then(|controls| controls.names.get(&id).cloned()),
        }
    }

    /// The list of the nodes that are alive is newer than the diagnosis.
    fn condition(&self, node: NodeId) -> NodeCondition {
        let diagnosis = self.survey.and_then(|survey| survey.briefing.as_ref()?.diagnoses.get(&node));
        let alive = diagnosis.map_or(NodeCondition::Healthy, |own| own.condition);
        if self.view.alive.contains(&node) { alive } else { NodeCondition::Silent }
    }

    fn partition(&self, entry: &Entry) -> PartitionStatus {
        let (group, members) = (entry.descriptor.group, &entry.members.configuration);
        let leader = self.survey.and_then(|survey| Some(survey.leaders.get(&group)?.0));
        let quarantined = self.quarantined(group, members);
        let differing: Vec<NodeId> = quarantined.iter().map(|replica| replica.node).collect();
        let (unavailable, voters) = (self.unavailable(group, members), members.voters().count());
        let working = members.voters().filter(|voter| !unavailable.contains(&voter.node)).count();
        let has_sound_copy =
            members.voters().any(|voter| !differing.contains(&voter.node) && !unavailable.contains(&voter.node));

        // The lagging voters may only be waiting for a snapshot that no quarantined replica sends.
        let running = members.voters().filter(|voter| self.condition(voter.node).is_working()).count();
        let is_blocked =
            !has_sound_copy && leader.is_some_and(|node| differing.contains(&node)) && running * 2 > voters;

        // A leader may still have the result of a measurement from an earlier term.
        let is_too_large = entry.usage.is_some_and(|usage| usage.bytes > self.split_bytes)
            && self.survey.is_some_and(|survey| survey.unsplittable.contains(&group));

        let problems = [
            (working * 2 <= voters && !is_blocked, PartitionProblem::NoMajority),
            (leader.is_none() && self.survey.is_some(), PartitionProblem::NoLeader),
            (!has_sound_copy, PartitionProblem::NoSoundCopy),
            (!differing.is_empty(), PartitionProblem::Differs),
            (working < self.copies, PartitionProblem::LacksCopy),
            (is_too_large, PartitionProblem::TooLarge),
        ];
        PartitionStatus {
            descriptor: entry.descriptor.clone(),
            members: Arc::clone(members),
            wanted: entry.wanted.clone(),
            usage: entry.usage,
            is_merging: entry.absorbs.is_some(),
            differing,
            quarantined,
            leader,
            catching_up: self.catching_up(group, members, &unavailable),
            unavailable,
            problem: problems.into_iter().find_map(|(applies, problem)| applies.then_some(problem)),
            operation: self.operations.get(&group).map(|operation| OperationStatus::clone(operation)),
            is_kept: self.manifest.is_some_and(|manifest| manifest.controls.kept.contains(group)),
        }
    }

    fn quarantined(&self, group: GroupId, members: &Configuration) -> Vec<QuarantinedReplica> {
        let listed = self.manifest.map(|manifest| manifest.differing_nodes(group, members)).unwrap_or_default();
        let find = |node: NodeId| {
            let reported = self.survey.and_then(|survey| survey.quarantined.get(&(group, node))).cloned();
            let disputed = QuarantinedReplica { node, reason: QuarantineReason::Disputed, error: String::new() };
            reported.or(listed.contains(&node).then_some(disputed))
        };

        members.members().iter().filter_map(|member| find(member.node)).collect()
    }

    fn unavailable(&self, group: GroupId, members: &Configuration) -> Vec<NodeId> {
        let behind = self.survey.and_then(|survey| survey.leaders.get(&group)).map_or(&[][..], |(_, behind)| behind);
        let voters = members.members().iter().filter(|member| members.learners().all(|learner| learner != **member));
        voters
            .map(|voter| voter.node)
            .filter(|node| behind.contains(node) || !self.condition(*node).is_working())
            .collect()
    }

    fn catching_up(&self, group: GroupId, members: &Configuration, unavailable: &[NodeId]) -> Vec<NodeId> {
        let voters = members.members().iter().filter(|member| !members.is_learner(member.replica));
        let lags = |node: &NodeId| self.survey.is_some_and(|survey| survey.lagging.contains(group, *node));

        voters.map(|voter| voter.node).filter(|node| lags(node) && !unavailable.contains(node)).collect()
    }

    /// Whether a group has exactly its wanted voters, and their nodes report that they have the data of all their replicas.
    fn is_placed(&self, members: &Configuration, wanted: &[NodeId]) -> bool {
        let View { replicas_missing, notes, .. } = self.view;
        let has_data = |node: &NodeId| !replicas_missing.contains_key(node) && !notes.lagging.contains(node);

        has_only_voters_on(members, wanted) && wanted.iter().all(|node| self.head.is_staying(*node) && has_data(node))
    }
}
