//! A survivor's part in a recovery: it bans the lost nodes, reports its replicas, and creates new partitions.

use crate::catalog::CATALOG;
use crate::codec::encode;
use crate::context::NodeContext;
use crate::controller::client::CatalogClient;
use crate::controller::messages::{RecoveryCall, ReplicaPage};
use crate::local::{Hosted, LocalGroups, ReplicaIntegrity, Storage, Transaction};
use crate::lock::lock;
use crate::partition::{Members, Phase, Record};
use crate::quarantine::QuarantineReason;
use crate::range::Descriptor;
use crate::recovery::{LogReport, ReplicaReport, Source, StoredCopy, Tail};
use crate::router::NodeViews;
use bytes::Bytes;
use raftyard_node::errors::{EntriesError, Unavailable};
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{Configuration, GroupId, Member, Node, NodeId, ReplicaId};
use raftyard_raft::Entry;
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

/// Maximum number of replicas in one reply.
const PAGE_REPLICAS_MAX: usize = 512;

type CallResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(in crate::controller) struct Participant {
    context: NodeContext,
    node: Arc<Node>,
    local: LocalGroups,
    integrity: ReplicaIntegrity,
    storage: Storage,
    catalog: Arc<CatalogClient>,
    /// Identifies the only round that may change this node. A restart ends that round.
    token: Mutex<Option<u64>>,
    /// Each replacement in progress holds a clone.
    replacements: Arc<()>,
}

impl Participant {
    pub(in crate::controller) fn new(views: &NodeViews, catalog: &Arc<CatalogClient>) -> Participant {
        Participant {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            local: views.local.clone(),
            integrity: views.integrity.clone(),
            storage: views.storage.clone(),
            catalog: Arc::clone(catalog),
            token: Mutex::default(),
            replacements: Arc::default(),
        }
    }

    pub(in crate::controller) async fn serve(&self, call: RecoveryCall) -> Bytes {
        match call {
            RecoveryCall::Begin { lost } => encode_reply(self.begin_round(lost).await),
            RecoveryCall::List { token, lost, after } => encode_reply(self.list(token, &lost, after).await),
            RecoveryCall::Replace { token, source, successors } => {
                encode_reply(self.replace(token, source, successors).await)
            }
        }
    }

    async fn begin_round(&self, lost: BTreeSet<NodeId>) -> CallResult<u64> {
        for node in &lost {
            drop(self.node.begin_retire_node(*node));
        }

        let token = self.context.environment().nonce();
        *lock(&self.token) = Some(token);
        if Arc::strong_count(&self.replacements) > 1 {
            return Err("it is still recovering a partition".into());
        }

        let store_bans = move |transaction: &mut Transaction<'_>| {
            lost.into_iter().for_each(|node| transaction.store_ban(node));
            Ok(())
        };

        // An earlier replacement may have taken effect despite an error. This write also makes it visible and durable.
        self.storage.unblock(move |store| store.write_durably(store_bans)).await?;
        Ok(token)
    }

    fn check_token(&self, token: u64) -> CallResult<()> {
        if *lock(&self.token) != Some(token) {
            return Err("it has restarted, or takes part in another recovery".into());
        }
        Ok(())
    }

    async fn list(&self, token: Option<u64>, lost: &BTreeSet<NodeId>, after: GroupId) -> CallResult<ReplicaPage> {
        token.map(|token| self.check_token(token)).transpose()?;

        let mut groups: BTreeSet<GroupId> = self.local.activities().groups().collect();
        groups.extend(self.local.table().values().map(|row| row.record.group()));

        let mut page = ReplicaPage { replicas: Vec::new(), is_last: true };
        let mut bytes = 0;

        for group in groups.into_iter().filter(|group| *group > after.max(CATALOG)) {
            if bytes >= self.catalog.message_bytes() || page.replicas.len() == PAGE_REPLICAS_MAX {
                page.is_last = false;
                break;
            }

            let report = self.report(group, lost).await?;
            bytes += encode(&report).len();
            page.replicas.push(report);
        }
        Ok(page)
    }

    /// The store is read last, so that it has the result of any work that the report does not show as in progress.
    async fn report(&self, group: GroupId, lost: &BTreeSet<NodeId>) -> CallResult<ReplicaReport> {
        let local = &self.local;
        let mut report = ReplicaReport { group, copy: None, log: None, is_busy: local.is_receiving(group) };
        let mut has_leader = false;

        if let Some(status) = self.status(group).await? {
            let is_applying = status.applied_index < status.commit_index || status.durable_index < status.last_index;
            report.is_busy |= is_applying && status.role != RoleName::Failed;
            report.log = self.report_log(&status).await?;
            has_leader = status.leader.is_some_and(|leader| !lost.contains(&leader));
        }

        if let Some(hosted) = local.hosted(group).filter(|hosted| hosted.record.phase != Phase::Merged) {
            let tail = if has_leader { Tail::default() } else { self.read_tail(&hosted).await? };
            let replayed = tail.replayable.last().map_or(hosted.position, Entry::position);

            report.copy = Some(StoredCopy {
                applied: hosted.position.index,
                replayed: (replayed.term, replayed.index),
                commands_skipped: tail.skipped,
                is_quarantined: self.integrity.is_quarantined(&hosted.record)
                    || tail.quarantines.contains_key(&local.node_id()),
                record: hosted.record,
            });
        }
        Ok(report)
    }

    async fn status(&self, group: GroupId) -> CallResult<Option<GroupStatus>> {
        match self.node.group(group).status().await {
            Err(Unavailable::NoSuchGroup) => Ok(None),
            result => Ok(Some(result?)),
        }
    }

    /// Returns `None` if the replica has been removed since its status, as after a merge or a move.
    async fn report_log(&self, status: &GroupStatus) -> CallResult<Option<LogReport>> {
        let last = match status.role {
            RoleName::Failed => None,
            _ => match self.node.group(status.group).last_position().await {
                Err(Unavailable::NoSuchGroup) => return Ok(None),
                result => Some(result?),
            },
        };
        let members = Members { configuration: Arc::clone(&status.configuration), index: status.configuration_index };

        Ok(Some(LogReport {
            replica: status.replica,
            members: status.configuration.voters().next().is_some().then_some(members),
            last: last.map(|last| (last.term, last.index)),
            leads: status.role == RoleName::Leader,
        }))
    }

    /// Reads the entries after the stored position, as far as the log can provide them.
    async fn read_tail(&self, hosted: &Hosted) -> CallResult<Tail> {
        let group = hosted.record.group();
        let Some(status) = self.status(group).await? else { return Ok(Tail::default()) };

        // A store that has failed on this data would probably fail on the replay too.
        let is_usable = status.role != RoleName::Failed && !self.integrity.mark_of(&hosted.record).has_store_failed();
        let mut entries = Vec::new();
        let mut read = hosted.position.index;

        while is_usable && read < status.last_index {
            let page = match self.node.group(group).log_tail(read.next()).await {
                Err(EntriesError::Compacted { .. } | EntriesError::Unreadable) => break,
                Err(EntriesError::Unavailable(Unavailable::NoSuchGroup)) => return Ok(Tail::default()),
                result => result?,
            };
            let Some(last) = page.last() else { break };

            read = last.index;
            entries.extend(page);
        }

        let mut tail = Tail::of_running(entries);
        tail.skipped += status.last_index.0.saturating_sub(read.0);
        Ok(tail)
    }

    async fn replace(&self, token: u64, source: Option<Source>, successors: Vec<Descriptor>) -> CallResult<()> {
        let _in_progress = Arc::clone(&self.replacements);
        self.check_token(token)?;

        let ended = source.as_ref().filter(|source| source.has_ended).map(|source| source.descriptor.group);
        if let Some(hosted) = ended.and_then(|group| self.local.hosted(group)) {
            let tail = self.read_tail(&hosted).await?;
            self.storage.unblock(move |store| store.replay_ended(hosted.record.group(), &tail.replayable)).await?;
        }

        if let Some(source) = source.as_ref().filter(|source| source.is_quarantined) {
            self.store_quarantine(source.descriptor.group).await?;
        }

        let source = source.map(|source| source.descriptor);
        let records: Vec<Record> = successors.iter().map(|new| self.first_record(new, source.as_ref())).collect();
        self.storage.unblock(move |store| store.create_successors(source.as_ref(), &records)).await?;
        for Descriptor { group, range, .. } in successors {
            tracing::warn!(%group, %range, "recovered a range, which may have lost acknowledged writes");
        }

        // If this fails, the controller removes the empty replica later.
        if let Some(group) = ended {
            let _ = self.node.remove_group_anyway(group).await;
        }
        Ok(())
    }

    /// The replay may have stopped before the ruling against a copy, and the successors inherit only stored marks.
    async fn store_quarantine(&self, group: GroupId) -> CallResult<()> {
        if let Some(hosted) = self.local.hosted(group).filter(|hosted| !self.integrity.is_quarantined(&hosted.record)) {
            self.integrity.quarantine(&hosted.record.descriptor.range, QuarantineReason::Differs, &"");
        }
        Ok(self.storage.unblock(|store| store.sync_with_marks()).await?)
    }

    /// This node is the only voter, so no other node needs the same data.
    fn first_record(&self, descriptor: &Descriptor, source: Option<&Descriptor>) -> Record {
        let voter = Member { replica: ReplicaId(1), node: self.local.node_id() };
        let configuration = Configuration::new(vec![voter]).expect("one voter is valid").preferring(voter.node);

        let record =
            Record::new(descriptor.clone(), Members::initial(configuration), self.catalog.settings().sessions_max);
        let horizon =
            source.and_then(|source| self.local.hosted(source.group)).map_or(0, |source| source.record.horizon);
        Record { horizon, ..record }
    }
}

fn encode_reply(result: CallResult<impl Serialize>) -> Bytes {
    encode(&result.map_err(|error| error.to_string()))
}
