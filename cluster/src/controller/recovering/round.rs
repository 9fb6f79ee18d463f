//! One round of a recovery: it surveys the survivors, and carries out what they show. Each error is a reason to retry.

use super::partitions::{check_serves, run_all, step};
use crate::catalog::controls::Boundaries;
use crate::catalog::{Amendment, CATALOG, Command as CatalogCommand, Head, NodeState};
use crate::codec::{decode, encode};
use crate::controller::client::CatalogClient;
use crate::controller::messages::{Message, RecoveryCall, ReplicaPage};
use crate::controller::view::View;
use crate::erased::OrderedMap;
use crate::error::OperationError;
use crate::partition::{Attempt, Command};
use crate::range::{Descriptor, KeyRange};
use crate::recovery::{Assessment, Census, Replacement, ReplicaReport};
use crate::router::GroupClient;
use bytes::Bytes;
use futures_util::future::try_join_all;
use raftyard_node::{GroupId, NodeId};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

/// The group that starts at each key.
type Starts = OrderedMap<Bytes, GroupId>;

pub(super) struct Round<'a> {
    catalog: &'a CatalogClient,
    groups: &'a GroupClient,
    /// This includes the nodes of an earlier recovery that are still listed.
    lost: BTreeSet<NodeId>,
    survivors: Vec<NodeId>,
    /// The token of each survivor. A dry run has none.
    tokens: OrderedMap<NodeId, u64>,
}

impl<'a> Round<'a> {
    /// Starts a round that can change nothing.
    pub(super) async fn observe(
        catalog: &'a CatalogClient,
        groups: &'a GroupClient,
        lost: &BTreeSet<NodeId>,
    ) -> Result<Round<'a>, String> {
        let head = catalog.with_current_view(|_, head| head.clone()).await.map_err(catalog_failure)?;
        let expelled = head.nodes.keys().filter(|node| head.removed.contains(node));

        Ok(Round {
            catalog,
            groups,
            lost: expelled.chain(lost).copied().collect(),
            survivors: head.survivors(lost).collect(),
            tokens: OrderedMap::new(),
        })
    }

    /// Makes all survivors ban the lost nodes, and ends all earlier rounds.
    pub(super) async fn begin(
        catalog: &'a CatalogClient,
        groups: &'a GroupClient,
        lost: &BTreeSet<NodeId>,
    ) -> Result<Round<'a>, String> {
        let mut round = Round::observe(catalog, groups, lost).await?;

        let begin = |node: &NodeId| round.call::<u64>(*node, RecoveryCall::Begin { lost: round.lost.clone() });
        let tokens = try_join_all(round.survivors.iter().map(begin)).await?;

        round.tokens = round.survivors.iter().copied().zip(tokens).collect();
        Ok(round)
    }

    /// A second census must confirm any work. The keys about which the two censuses differ must prove that they serve.
    pub(super) async fn assess(&self, is_patient: bool) -> Result<Assessment, String> {
        let first = self.take_census().await?;
        let assessment = Assessment::new(&first, &first);
        if !assessment.has_work() {
            return Ok(assessment);
        }

        let mut assessment = Assessment::new(&first, &self.take_census().await?);
        let reason_to_wait = assessment.reason_to_wait.take().filter(|_| is_patient);
        if let Some(obstacle) = assessment.obstacle.take().or(reason_to_wait) {
            return Err(obstacle);
        }

        let checks = assessment.changing.iter().map(|range| check_serves(self.groups, &assessment, range)).collect();
        run_all(checks).await?;
        Ok(assessment)
    }

    async fn take_census(&self) -> Result<Census, String> {
        let reports = try_join_all(self.survivors.iter().map(|node| self.list_replicas(*node))).await?;

        let read = |view: &View, head: &Head| (head.clone(), view.entries.values().cloned().collect());
        let (head, entries) = self.catalog.with_current_view(read).await.map_err(catalog_failure)?;
        if self.survivors.is_empty() || !head.survivors(&self.lost).eq(self.survivors.iter().copied()) {
            return Err("a node was added or removed".to_owned());
        }
        if let Some(node) = self.catalog.view().alive.iter().find(|node| self.lost.contains(node)) {
            return Err(format!("node {node} is still in contact with the catalog"));
        }

        let is_suitable = |node: &NodeId| head.nodes[node].state == NodeState::Active && !head.nodes[node].is_down;
        let suitable: Vec<NodeId> = self.survivors.iter().copied().filter(is_suitable).collect();
        let hosts = if suitable.is_empty() { self.survivors.clone() } else { suitable };

        let survivors = self.survivors.iter().copied().zip(reports).collect();
        Ok(Census { survivors, entries, hosts, micros: self.groups.context().environment().timestamp() })
    }

    async fn list_replicas(&self, node: NodeId) -> Result<Vec<ReplicaReport>, String> {
        let token = self.tokens.get(&node).copied();
        let mut replicas = Vec::<ReplicaReport>::new();

        loop {
            let after = replicas.last().map_or(CATALOG, |last| last.group);
            let page: ReplicaPage =
                self.call(node, RecoveryCall::List { token, lost: self.lost.clone(), after }).await?;

            replicas.extend(page.replicas);
            if page.is_last {
                return Ok(replicas);
            }
        }
    }

    /// A live partition may be unable to commit until another range is replaced, so its failure stops no other step.
    pub(super) async fn carry_out(&self, assessment: &Assessment) -> Result<(), String> {
        let generation = assessment.generation;
        let thaw = |attempt: Attempt| step(self.groups, attempt.source, Command::Thaw { attempt, generation });
        let thawed = run_all(assessment.thaws.iter().map(|(attempt, _)| thaw(*attempt)).collect()).await;

        self.replace_all(assessment).await.and(thawed)
    }

    async fn replace_all(&self, assessment: &Assessment) -> Result<(), String> {
        let Assessment { replacements, generation, .. } = assessment;
        if replacements.is_empty() {
            return Ok(());
        }

        let mut starts = self.allocate_groups(replacements).await.map_err(catalog_failure)?;
        self.keep_boundaries(&starts).await;
        starts.extend(assessment.live.clone());

        let (urgent, others) = replacements.split_at(replacements.partition_point(Replacement::is_urgent));
        for replacement in urgent {
            self.replace(replacement, &starts, *generation).await?;
        }
        run_all(others.iter().map(|replacement| self.replace(replacement, &starts, *generation)).collect()).await
    }

    async fn allocate_groups(&self, replacements: &[Replacement]) -> Result<Starts, OperationError> {
        let keys: BTreeSet<Bytes> =
            replacements.iter().flat_map(Replacement::ranges).map(|range| range.start.clone()).collect();

        let allocate = CatalogCommand::Allocate(keys.len() as u32);
        let first = self.catalog.command(&allocate, self.groups.context().request_timeout()).await?;
        Ok(keys.into_iter().zip((first..).map(GroupId)).collect())
    }

    /// The catalog names a kept boundary by the group that starts there.
    async fn keep_boundaries(&self, new: &Starts) {
        let Some(manifest) = self.catalog.manifest() else { return };
        let is_kept = |key: &Bytes| {
            let view = self.catalog.view();
            let old = view.entries.floor(key).map(|entry| &entry.descriptor);
            old.is_some_and(|old| old.range.start == key && manifest.controls.kept.contains(old.group))
        };

        let kept = Boundaries::new(new.iter().filter(|(key, _)| is_kept(key)).map(|(_, group)| *group));
        if kept.runs() > 0
            && let Err(error) = self.catalog.amend(Amendment::Keep(kept, true)).await
        {
            tracing::warn!(%error, "cannot keep the boundaries of the recovered ranges; run the command keep for them");
        }
    }

    async fn replace(&self, replacement: &Replacement, starts: &Starts, generation: u64) -> Result<(), String> {
        let describe = |range: &KeyRange| {
            let next = match &range.end {
                Some(end) => Some(*starts.get(end)?),
                None => None,
            };
            Some(Descriptor { group: starts[&range.start], range: range.clone(), generation, next })
        };
        let successors: Option<Vec<Descriptor>> = replacement.ranges().map(describe).collect();
        let successors = successors.ok_or("a neighbouring partition has not applied a split yet")?;

        let token = self.tokens[&replacement.node];
        self.call(replacement.node, RecoveryCall::Replace { token, source: replacement.source.clone(), successors })
            .await
    }

    async fn call<T: DeserializeOwned>(&self, node: NodeId, call: RecoveryCall) -> Result<T, String> {
        let reply = self
            .groups
            .network()
            .call(self.groups.context().request_timeout() / 2, node, encode(&Message::Recovery(call)))
            .await;
        let reply = reply.map_err(|error| format!("node {node} does not respond ({error})"))?;

        let result: Result<T, String> = decode(&reply).unwrap_or_else(|error| Err(error.to_string()));
        result.map_err(|error| format!("node {node} is not ready ({error})"))
    }
}

fn catalog_failure(error: impl std::fmt::Display) -> String {
    format!("the catalog is unavailable ({error})")
}
