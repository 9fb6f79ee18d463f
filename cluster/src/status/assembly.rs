//! Combines this node's copy of the catalog with the replies of the other nodes.

use super::{CatalogStatus, ClusterStatus, NodeStatus, PartitionProblem, PartitionStatus};
use crate::catalog::{CATALOG, Entry, Head, Manifest, NodeRecord, Usage};
use crate::controller::{NodeReport, Survey, View};
use crate::erased::OrderedMap;
use crate::quarantine::{Observation, Origin, QuarantineReason, QuarantinedReplica, is_beyond_checking};
use crate::scheduler::{OperationReason, OperationStatus};
use crate::settings::SharedSettings;
use crate::steps::has_only_voters_on;
use crate::store::PartitionStore;
use crate::store::units::divided_unit;
use crate::vitals::NodeCondition;
use raftyard_node::{Configuration, GroupId, NodeId};
use std::sync::Arc;
use std::time::SystemTime;

struct Sources<'a> {
    view: &'a View,
    head: &'a Head,
    manifest: Option<&'a Manifest>,
    /// `None` until the cluster has an identity.
    survey: Option<&'a Survey>,
    operations: OrderedMap<GroupId, &'a OperationStatus>,
    /// The number of voters that a partition should have.
    copies: usize,
    split_bytes: u64,
    /// Whether the catalog's leader is reachable.
    is_current: bool,
}

impl ClusterStatus {
    /// Returns the status of a node that knows nothing about a cluster.
    pub(super) fn blank(node: NodeId, time: SystemTime, settings: SharedSettings) -> ClusterStatus {
        let catalog = CatalogStatus {
            is_reachable: false,
            age: None,
            leader: None,
            voters: Vec::new(),
            unavailable: Vec::new(),
            catching_up: Vec::new(),
            members: Arc::new(Configuration::joining()),
        };

        ClusterStatus {
            replicas: 0,
            nodes: Vec::new(),
            partitions: Vec::new(),
            is_settled: false,
            identity: None,
            settings,
            application_version: 0,
            format: 1,
            is_restoring: false,
            operations: Vec::new(),
            operation_counts: Vec::new(),
            is_balancing_paused: false,
            is_waiting_for_nodes: false,
            problems: Vec::new(),
            catalog,
            events: Vec::new(),
            node,
            time,
            is_partial: false,
            has_diagnoses: false,
            full: Vec::new(),
        }
    }

    /// Fills a blank status, except for its problems. `catalog.is_reachable` must already be set.
    pub(super) fn assemble(&mut self, view: &View, head: &Head, manifest: Option<&Manifest>, survey: Option<&Survey>) {
        let briefing = survey.and_then(|survey| survey.briefing.as_ref());
        let listed = briefing.iter().flat_map(|briefing| &briefing.overview.operations);
        let sources = Sources {
            view,
            head,
            manifest,
            survey,
            operations: listed.clone().map(|operation| (operation.group, operation)).collect(),
            copies: head.replicas.min(head.nodes.keys().filter(|node| head.is_staying(**node)).count()),
            split_bytes: self.settings.split_bytes,
            is_current: self.catalog.is_reachable,
        };

        self.replicas = head.replicas;
        self.nodes = head.nodes.values().map(|node| sources.node(node)).collect();
        self.partitions = view.entries.values().map(|entry| sources.partition(entry)).collect();
        self.operations = listed.map(|operation| sources.with_progress(operation)).collect();
        self.is_partial = view.complete_at.is_none() && !view.entries.is_complete();

        let reports = survey.into_iter().flat_map(|survey| survey.reports.values());
        self.events = view.history.events(reports.flat_map(|report| &report.fields.backups).collect(), self.time);

        sources.describe_catalog(&mut self.catalog);
        self.add_up_replicas();

        self.full = survey.into_iter().flat_map(|survey| &survey.full).copied().collect();
        for partition in &mut self.partitions {
            partition.is_full = self.full.binary_search(&partition.descriptor.group).is_ok();
        }

        if let Some(manifest) = manifest {
            self.identity = Some(manifest.identity);
            self.application_version = manifest.versions.application;
            self.format = manifest.versions.format;
            self.is_restoring = manifest.is_restoring();
            self.is_balancing_paused = manifest.controls.is_balancing_paused;
        }
        if let Some(briefing) = briefing {
            self.operation_counts.clone_from(&briefing.overview.counts);
            self.is_waiting_for_nodes = briefing.is_outage;
            self.has_diagnoses = true;
        }

        self.is_settled = sources.is_current
            && head.unreviewed.is_none()
            && (manifest.is_none() || briefing.is_some_and(|briefing| briefing.overview.is_settled))
            && view.entries.is_complete()
            && self.catalog.unavailable.is_empty()
            && self.catalog.catching_up.is_empty()
            && sources.is_placed(&self.catalog.members, &head.wanted)
            && self.partitions.iter().all(|partition| sources.is_in_place(partition));
    }

    fn add_up_replicas(&mut self) {
        for partition in &self.partitions {
            let usage = partition.usage.unwrap_or_default();

            for voter in partition.members.voters() {
                let Ok(index) = self.nodes.binary_search_by_key(&voter.node, |node| node.spec.id) else { continue };
                let node = &mut self.nodes[index];

                node.replicas += 1;
                node.has_unmeasured_replica |= partition.usage.is_none();
                node.usage.bytes = node.usage.bytes.saturating_add(usage.bytes);
                if partition.leader == Some(voter.node) {
                    node.leaders += 1;
                    node.usage.load = node.usage.load.saturating_add(partition.current_load);
                }
            }
        }
    }

    pub(super) fn find_divided_units(&mut self, store: &dyn PartitionStore) {
        for partition in &mut self.partitions {
            let is_serious = partition.problem.is_some_and(|problem| problem != PartitionProblem::TooLarge);

            if !is_serious && divided_unit(store, &partition.descriptor.range.start).is_some() {
                partition.problem = Some(PartitionProblem::DividesUnit);
            }
        }
    }
}

impl Sources<'_> {
    fn describe_catalog(&self, catalog: &mut CatalogStatus) {
        let members = &self.head.members.configuration;

        catalog.leader = self.view.catalog_leader;
        catalog.voters = members.voters().map(|voter| voter.node).collect();
        catalog.voters.sort_unstable();
        catalog.unavailable = self.unavailable(CATALOG, members);
        catalog.catching_up = self.catching_up(CATALOG, members, &catalog.unavailable);
        catalog.members = Arc::clone(members);
    }

    fn node(&self, node: &NodeRecord) -> NodeStatus {
        let view = self.view;
        let id = node.spec.id;
        let notes = view.notes.nodes.get(&id);
        let controls = self.manifest.map(|manifest| &manifest.controls);
        let diagnosis = self.survey.and_then(|survey| survey.briefing.as_ref()?.diagnoses.get(&id));
        let report = self.report(id);
        let substitute = self.substitute(id);

        // The diagnosis of a silent node is outdated, and its condition would not show that it quotes a store's error.
        let diagnosed_problem = diagnosis.filter(|_| view.alive.contains(&id)).and_then(|own| own.problem.as_ref());

        NodeStatus {
            spec: node.spec.clone(),
            state: node.state,
            is_alive: view.alive.contains(&id),
            is_down: node.is_down,
            replicas_missing: view.replicas_missing.get(&id).copied().unwrap_or(0),
            release: substitute.map(|own| &own.release).or(notes.map(|notes| &notes.release)).cloned(),
            application_version: substitute
                .map(|own| own.supported.application)
                .or(notes.map(|notes| notes.application_version)),
            differing_settings: SharedSettings::names(notes.map_or(0, |notes| notes.differing_settings)),
            problem: view.notes.problems.get(&id).or(diagnosed_problem).cloned(),
            condition: self.condition(id),
            space: diagnosis.and_then(|own| own.space).or(substitute.and_then(|own| own.space)),
            is_in_maintenance: controls.is_some_and(|controls| controls.maintenance.contains(&id)),
            name: controls.and_then(|controls| controls.names.get(&id).cloned()),
            format: report.map(|own| own.supported.format),
            io_driver: report.and_then(|own| own.io_driver.as_ref()?.parse().ok()),
            jobs: report.map(|own| own.jobs.clone()).unwrap_or_default(),
            unhealthy_for: view.troubled_for(id).filter(|_| !self.condition(id).is_working()),
            replicas: 0,
            leaders: 0,
            usage: Usage::default(),
            has_unmeasured_replica: false,
        }
    }

    fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.survey?.reports.get(&node)
    }

    /// A node's own report, if it has to replace the knowledge of the catalog's leader.
    fn substitute(&self, node: NodeId) -> Option<&NodeReport> {
        if self.is_current { None } else { self.report(node) }
    }

    /// The list of the nodes that are alive is newer than the diagnosis.
    fn condition(&self, node: NodeId) -> NodeCondition {
        let diagnosis = self.survey.and_then(|survey| survey.briefing.as_ref()?.diagnoses.get(&node));
        let alive = diagnosis.map(|own| own.condition).or(self.substitute(node).map(|own| own.storage));
        if self.view.alive.contains(&node) { alive.unwrap_or_default() } else { NodeCondition::Silent }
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

        let observations = self.observations(group, members);
        let stopped: Vec<_> =
            observations.clone().filter_map(|(node, own)| Some((*node, own.clone().stop()?))).collect();
        let divergences = observations.clone().filter_map(|(node, own)| Some((*node, own.divergence()?)));
        let divergence = divergences.min_by_key(|(_, divergence)| divergence.index);
        let copies = observations.filter(|(_, own)| *own == Observation::UncheckedCopy);
        let unchecked: Vec<NodeId> = copies.map(|(node, _)| *node).collect();

        let reason_of = |node| quarantined.iter().find(|own| own.node == node).map(|own| own.reason);
        let origin_of = |node| Origin::new(unchecked.contains(&node), reason_of(node));
        let origins: Vec<Origin> = members.voters().map(|voter| origin_of(voter.node)).collect();
        let is_unchecked = is_beyond_checking(&origins);

        // The other voters must keep their data until a copy has been compared with it.
        let mut catching_up = self.catching_up(group, members, &unavailable);
        let is_serving = |node: &&NodeId| !unavailable.contains(node) && !differing.contains(node);
        for node in unchecked.iter().filter(|_| !is_unchecked).filter(is_serving) {
            if !catching_up.contains(node) {
                catching_up.push(*node);
            }
        }

        let problems = [
            (stopped.len() * 2 >= voters, PartitionProblem::Stopped),
            (working * 2 <= voters && !is_blocked, PartitionProblem::NoMajority),
            (leader.is_none() && self.survey.is_some(), PartitionProblem::NoLeader),
            (!has_sound_copy, PartitionProblem::NoSoundCopy),
            (!differing.is_empty(), PartitionProblem::Differs),
            (working < self.copies, PartitionProblem::LacksCopy),
            (is_unchecked || divergence.is_some_and(|(_, own)| own.is_unconfirmed), PartitionProblem::Unchecked),
            (is_too_large, PartitionProblem::TooLarge),
        ];
        PartitionStatus {
            descriptor: entry.descriptor.clone(),
            members: Arc::clone(members),
            wanted: entry.wanted.clone(),
            usage: entry.usage,
            current_load: leader.map_or(0, |leader| self.current_load(entry, leader)),
            is_merging: entry.absorbs.is_some(),
            differing,
            quarantined,
            leader,
            catching_up,
            unavailable,
            problem: problems.into_iter().find_map(|(applies, problem)| applies.then_some(problem)),
            operation: self.operations.get(&group).map(|operation| self.with_progress(operation)),
            is_kept: self.manifest.is_some_and(|manifest| manifest.controls.kept.contains(group)),
            is_full: false,
            stopped,
            unchecked,
            divergence,
        }
    }

    /// What the voters have observed about their replicas.
    fn observations(
        &self,
        group: GroupId,
        members: &Configuration,
    ) -> impl Iterator<Item = &(NodeId, Observation)> + Clone {
        let all = self.survey.and_then(|survey| survey.observations.get(&group)).into_iter().flatten();
        all.filter(|(node, _)| members.voters().any(|voter| voter.node == *node))
    }

    /// The catalog has the last load of a leader that has not replied.
    fn current_load(&self, entry: &Entry, leader: NodeId) -> u64 {
        match self.survey.filter(|survey| survey.reports.contains_key(&leader)) {
            Some(survey) => survey.loads.get(&(entry.descriptor.group, leader)).copied().unwrap_or(0),
            None => entry.usage.unwrap_or_default().load,
        }
    }

    fn with_progress(&self, operation: &OperationStatus) -> OperationStatus {
        let mut operation = operation.clone();
        let copies_data = !matches!(operation.reason, OperationReason::Leader | OperationReason::Merge);
        let Some(entry) = self.view.entries.get(operation.group).filter(|_| copies_data) else { return operation };
        let size = entry.usage.unwrap_or_default().bytes;

        for target in &operation.targets {
            let report = self.report(*target);
            let received = report.and_then(|own| own.receiving.get(&operation.group).copied());
            let is_complete = report.is_some_and(|own| own.installed.contains(&operation.group))
                || entry.members.configuration.voters().any(|voter| voter.node == *target);
            let done = received.unwrap_or(if is_complete { size } else { 0 });

            // A snapshot may be larger than the store's measurement.
            operation.bytes = operation.bytes.saturating_add(size.max(done));
            operation.bytes_done = operation.bytes_done.saturating_add(done);
        }
        operation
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

    fn is_in_place(&self, partition: &PartitionStatus) -> bool {
        use PartitionProblem::{Differs, TooLarge, Unchecked};

        !partition.is_merging
            && partition.unavailable.is_empty()
            && partition.catching_up.is_empty()
            && matches!(partition.problem, None | Some(Differs | TooLarge | Unchecked))
            && self.is_placed(&partition.members, &partition.wanted)
    }

    /// Whether a group has exactly its wanted voters, and their nodes report that they have the data of all their replicas.
    fn is_placed(&self, members: &Configuration, wanted: &[NodeId]) -> bool {
        let View { replicas_missing, notes, .. } = self.view;
        let has_data = |node: &NodeId| !replicas_missing.contains_key(node) && !notes.lagging.contains(node);

        has_only_voters_on(members, wanted) && wanted.iter().all(|node| self.head.is_staying(*node) && has_data(node))
    }
}
