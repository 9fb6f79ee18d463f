//! A node's observations of its own groups, the reports of its peers, and the conclusions that it draws from both.

use super::calls::Calls;
use super::contradiction::{self, Contradiction};
use super::data_dir::Record;
use super::protocol::{Failure, Identity, Lead, Report, Sender};
use super::replay::Replay;
use super::rollback_guard::RollbackGuard;
use super::topology::{Id, NODES_MAX, NodeState, Topology};
use super::{Phase, random};
use crate::address::Ports;
use crate::layout::{Boundary, Layout};
use crate::nodes::Nodes;
use raftyard_beacon::Address;
use raftyard_node::entries::LogIndex;
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{GroupId, Member, ReplicaId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A member is lagging if it lacks entries that were committed up to this long ago.
const LAG: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct ClusterState {
    pub(super) own: Report,
    /// See [`Record::created`].
    pub(super) created: bool,
    pub(super) marks: RollbackGuard,
    /// Whether the marks have shown that the data directory is an outdated copy. If so, the node adopts no newer
    /// topology, except a topology that removes it.
    pub(super) is_outdated: bool,
    /// The contradiction as of the last report, or from the data directory. See [`contradiction::current`].
    pub(super) contradiction: Option<Contradiction>,
    /// Whether this process no longer needs its [witnesses](contradiction::witnesses).
    pub(super) is_confirmed: bool,
    /// See [`Record::has_started_empty`].
    pub(super) has_started_empty: bool,
    /// See [`Record::removed_addresses`].
    pub(super) removed_addresses: Vec<Ports>,
    /// The last caller that belongs to this cluster, but whose id this node's topology had never used.
    pub(super) unknown_member: Option<(Id, Ports)>,
    /// This node's replicas, by the index of their group.
    pub(super) local: BTreeMap<usize, GroupStatus>,
    /// This node's replicas of groups that a resharding has made obsolete.
    pub(super) obsolete: Vec<GroupId>,
    /// The last replica of each group that this node could not create, because its log has a tombstone for it.
    pub(super) tombstones: BTreeMap<GroupId, ReplicaId>,
    pub(super) boundary: Arc<Boundary>,
    /// The last response from each polled address. Invariant: once this node has a topology, the group indexes in these
    /// reports refer to its layout, and not to the layout of the report's topology.
    pub(super) responses: HashMap<Address, Result<Report, Failure>>,
    /// When the request for each of these responses was sent.
    pub(super) asked_at: HashMap<Address, Instant>,
    /// The addresses of the members, or of the initial members before the cluster exists.
    pub(super) addresses: BTreeMap<Id, Ports>,
    /// The addresses that other nodes have announced in their requests to this node.
    pub(super) announced: BTreeMap<Id, Ports>,
    calls: Calls,
    /// See [`Record::earlier_disks`].
    pub(super) earlier_disks: Vec<u64>,
    /// The nodes with which this node's replicas are in contact.
    in_contact: BTreeSet<Id>,
    /// A recent sample of the commit indexes, and the time at which it was taken.
    committed: (Instant, BTreeMap<GroupId, LogIndex>),
    /// `None` until the groups of the open node have been polled for the first time.
    pub(super) replay: Option<Replay>,
    pub(super) caught_up: bool,
    pub(super) started: Instant,
}

impl ClusterState {
    pub(super) fn new(identity: Identity, record: &Record, now: Instant) -> ClusterState {
        let node = if record.topology.is_some() { record.node } else { identity.asked.unwrap_or(0) };
        let (lagging, leads, topology) = (BTreeSet::new(), Arc::default(), record.topology.clone());
        ClusterState {
            own: Report {
                identity,
                node,
                phase: Phase::Loading,
                lagging,
                silent: BTreeSet::new(),
                called_by: None,
                mark: None,
                memory: None,
                previous_release: Default::default(),
                beacon_trouble: None,
                has_lost_records: false,
                boundary: 0,
                pieces: 0,
                mismatches: Vec::new(),
                serial: random(),
                topology,
                leads,
            },
            created: record.created,
            marks: RollbackGuard::new(record.marks.clone()),
            is_outdated: false,
            contradiction: None,
            is_confirmed: false,
            has_started_empty: record.has_started_empty,
            removed_addresses: record.removed_addresses.clone(),
            unknown_member: None,
            local: BTreeMap::new(),
            obsolete: Vec::new(),
            tombstones: BTreeMap::new(),
            boundary: Arc::default(),
            responses: HashMap::new(),
            asked_at: HashMap::new(),
            addresses: BTreeMap::new(),
            announced: BTreeMap::new(),
            calls: Calls::default(),
            earlier_disks: record.earlier_disks.clone(),
            in_contact: BTreeSet::new(),
            committed: (now, BTreeMap::new()),
            replay: None,
            caught_up: false,
            started: now,
        }
    }

    /// Brings a record up to date.
    pub(super) fn update_record(&self, record: &mut Record) {
        if record.topology.is_none() {
            record.asked = self.own.identity.asked;
        }
        record.marks.clone_from(&self.marks.issued);
        record.removed_addresses.clone_from(&self.removed_addresses);
        (record.node, record.topology, record.created) = (self.own.node, self.own.topology.clone(), self.created);
    }

    pub(super) fn set_topology(&mut self, topology: Arc<Topology>) {
        self.record_removed_addresses(&topology);

        let were_ours = self.own.topology.as_ref().is_some_and(|own| !own.was_always_single_node());
        self.announced.retain(|id, _| were_ours && topology.nodes.contains_key(id));
        if self.layout() != Some(topology.layout()) {
            self.convert_indexes(topology.layout());
        }
        self.own.topology = Some(topology);
        self.own.serial = random();
    }

    /// An address no longer counts as removed once a member uses it again.
    fn record_removed_addresses(&mut self, next: &Topology) {
        let members = self.own.topology.iter().flat_map(|own| &own.nodes);
        for (id, node) in members.filter(|(id, _)| next.removed.contains(id)) {
            for address in node.address.iter().chain(self.addresses.get(id)) {
                self.removed_addresses.retain(|known| known != address);
                self.removed_addresses.push(address.clone());
            }
        }

        let used = Vec::from_iter(next.nodes.values().filter_map(|node| node.address.as_ref()));
        self.removed_addresses.retain(|removed| used.iter().all(|address| address.clients != removed.clients));
        self.removed_addresses.drain(..self.removed_addresses.len().saturating_sub(NODES_MAX));
    }

    pub(super) fn layout(&self) -> Option<Layout> {
        self.own.layout()
    }

    fn convert_indexes(&mut self, to: Layout) {
        let own = self.layout();
        for report in self.responses.values_mut().flatten().chain([&mut self.own]) {
            report.convert_leads(own.or(report.layout()).unwrap_or(to), to);
        }
        let statuses = std::mem::take(&mut self.local).into_values();
        self.local = statuses.filter_map(|status| Some((to.index_of(status.group)?, status))).collect();
    }

    /// Adopts a newer topology of this cluster. A topology that removes this node always counts as newer, because after
    /// the loss of a majority the survivors continue from their own epoch, which may be lower.
    pub(super) fn adopt(&mut self, other: &Arc<Topology>) {
        let Some(own) = self.own.topology.as_ref().filter(|own| !own.removed.contains(&self.own.node)) else { return };
        self.is_outdated |= own.is_related(other) && self.marks.is_outdated(other, self.own.node);
        let is_later = !self.is_outdated && other.epoch > own.epoch && other.removed.is_superset(&own.removed);
        if !own.is_related(other) {
            return;
        }
        if is_later || other.removed.contains(&self.own.node) {
            self.set_topology(Arc::clone(other));
        }
    }

    pub(super) fn handle_report(&mut self, address: Address, mut answer: Result<Report, Failure>) {
        let id = self.addresses.iter().filter(|(_, ports)| ports.clients == address).map(|(id, _)| *id).next_back();
        if let Ok(Report { topology: Some(topology), boundary, pieces, .. }) = &answer {
            self.adopt(topology);
            if self.own.topology.as_ref().is_some_and(|own| own.uid == topology.uid) {
                self.boundary.merge(*boundary);
                self.boundary.merge_pieces(*pieces);
            }
        }
        if let Ok(report) = &mut answer
            && let Some((theirs, own)) = report.layout().zip(self.layout())
        {
            report.convert_leads(theirs, own);
        }
        self.responses.insert(address, answer);
        self.contradiction = contradiction::current(self);

        if let Some(id) = id.filter(|id| self.report(*id).is_some_and(Report::serves)) {
            self.calls.handle_serving(id);
        }
    }

    /// Introduces this node in its requests, once it is a member.
    pub(super) fn sender(&self) -> Option<Sender> {
        let Report { identity, node, topology, phase, .. } = &self.own;
        let (address, starting) = (identity.address.clone(), *phase == Phase::Loading);
        Some(Sender { uid: topology.as_ref()?.uid, node: *node, address, starting })
    }

    pub(super) fn handle_sender(&mut self, sender: Sender, now: Instant) {
        // A member that stopped before its upgraded cluster chose a uid does not have the uid yet.
        let is_member = |own: &Arc<Topology>| {
            own.nodes.contains_key(&sender.node) && (own.uid == sender.uid || (own.upgraded && sender.uid == 0))
        };
        if self.own.topology.as_ref().is_some_and(is_member) {
            if self.may_be_copy(&sender) {
                return;
            }
            let replies = self.report(sender.node).is_some();
            self.calls.handle_call(sender.node, sender.starting, replies, now);
        }
        if self.own.topology.is_none() {
            self.own.called_by = Some(sender.address.clone());
        }
        let is_ours =
            |own: &Arc<Topology>| own.epoch > 0 && own.uid == sender.uid && !own.removed.contains(&sender.node);
        let is_unknown = |own: &Arc<Topology>| !own.has_used(sender.node);
        if self.own.topology.as_ref().is_some_and(|own| is_ours(own) && is_unknown(own)) {
            self.unknown_member = Some((sender.node, sender.address.clone()));
        }

        // The report of another cluster's node shows whether that cluster has a claim on this node.
        let may_contradict =
            |own: &Arc<Topology>| own.was_always_single_node() || (self.has_started_empty && is_unknown(own));
        if self.own.topology.as_ref().is_none_or(|own| is_ours(own) || may_contradict(own))
            && self.announced.len() < 2 * NODES_MAX
        {
            self.announced.insert(sender.node, sender.address);
        }
    }

    /// Whether a caller announces a new address for a member that may still be running at its known address.
    fn may_be_copy(&self, sender: &Sender) -> bool {
        let is_elsewhere = self.addresses.get(&sender.node).is_some_and(|known| *known != sender.address);
        let is_other_process = |report: &Report| report.identity.address != sender.address;

        is_elsewhere && (self.answer(sender.node).is_none() || self.report(sender.node).is_some_and(is_other_process))
    }

    /// Finds the address of each node. Returns whether one has changed.
    pub(super) fn locate(&mut self, nodes: &Nodes) -> bool {
        let topology = self.own.topology.as_ref();
        let ids =
            topology.map_or_else(|| nodes.initial_members.clone(), |topology| topology.nodes.keys().copied().collect());
        let find = |id: Id| {
            let own = (id == self.own.node).then(|| self.own.identity.address.clone());
            let announced = || topology.and(self.announced.get(&id).cloned());
            let recorded = || topology?.nodes[&id].address.clone();
            let named = || match topology.is_some_and(|topology| topology.has_assigned(id)) {
                true => announced(),
                false => nodes.listed(id).or_else(announced).or_else(|| nodes.discovered(id)),
            };
            Some((id, own.or_else(named).or_else(recorded)?))
        };
        let found = ids.into_iter().filter_map(find).collect();
        std::mem::replace(&mut self.addresses, found) != self.addresses
    }

    /// Whether a node is being replaced by another node at the same address.
    pub(super) fn is_superseded(&self, id: Id) -> bool {
        let record = self.own.topology.as_ref().and_then(|topology| topology.nodes.get(&id));
        let shares = |(other, ports): (&Id, &Ports)| *other != id && self.addresses.get(&id) == Some(ports);
        record.is_some_and(|record| record.state == NodeState::Leaving) && self.addresses.iter().any(shares)
    }

    /// Returns the last response from a node's address, regardless of which process sent it.
    pub(super) fn answer(&self, id: Id) -> Option<Result<&Report, &Failure>> {
        match &self.addresses.get(&id)?.clients {
            address if *address == self.own.identity.address.clients => Some(Ok(&self.own)),
            address => self.responses.get(address).map(Result::as_ref),
        }
    }

    /// The report of a member.
    pub(super) fn report(&self, id: Id) -> Option<&Report> {
        let report = self.answer(id)?.ok().filter(|report| report.node == id)?;
        self.own.topology.as_ref()?.is_related(report.topology.as_ref()?).then_some(report)
    }

    /// Whether a member is serving. If there is no report, for example because a password is being changed, the result
    /// depends on whether this node's replicas are in contact with the member.
    pub(super) fn is_up(&self, id: Id) -> bool {
        match self.answer(id) {
            Some(Ok(_)) => self.report(id).is_some_and(Report::serves),
            _ => self.in_contact.contains(&id),
        }
    }

    /// Returns whether a member's process runs but does not serve yet. Such a member is not lost.
    pub(super) fn is_starting(&self, id: Id, now: Instant) -> bool {
        match self.answer(id) {
            Some(Ok(_)) if self.report(id).is_some() => self.report(id).is_some_and(|own| own.phase == Phase::Loading),
            // Another process has the member's address, so the process that called has exited.
            Some(Ok(_)) => false,
            _ => self.calls.is_starting(id, now),
        }
    }

    /// Returns whether a member sends no usable report although it runs. Such a member is not lost.
    pub(super) fn is_running_without_report(&self, id: Id, now: Instant) -> bool {
        match self.answer(id) {
            Some(Ok(_)) => false,
            Some(Err(Failure::Older)) => true,
            _ => self.calls.is_running(id, now),
        }
    }

    /// Fails if one of these members is starting, because a command is about to treat them as lost.
    pub(super) fn check_not_starting(&self, ids: impl IntoIterator<Item = Id>, now: Instant) -> Result<(), Failure> {
        ids.into_iter().find(|id| self.is_starting(*id, now)).map_or(Ok(()), |id| Err(Failure::starting(id)))
    }

    /// For each group, the leader with the highest term among the reports.
    pub(super) fn leads(&self) -> Vec<Option<(&Report, &Lead)>> {
        let Some(topology) = &self.own.topology else { return Vec::new() };
        let mut leads: Vec<Option<(&Report, &Lead)>> = vec![None; topology.placement.len()];
        for report in self.serving() {
            for lead in report.leads.iter() {
                let known = leads.get_mut(lead.group_index);
                if let Some(known) = known.filter(|known| known.is_none_or(|(_, known)| known.term < lead.term)) {
                    *known = Some((report, lead));
                }
            }
        }
        leads
    }

    /// The leader of one group with the highest term among the reports.
    pub(super) fn leader(&self, group_index: usize) -> Option<Id> {
        let claims = self.serving().filter_map(|report| {
            let found = report.leads.binary_search_by_key(&group_index, |lead| lead.group_index).ok()?;
            Some((report.leads[found].term, report.node))
        });
        claims.max().map(|(_, node)| node)
    }

    /// The reports of the members that serve.
    pub(super) fn serving(&self) -> impl Iterator<Item = &Report> {
        let members = self.own.topology.iter().flat_map(|topology| topology.nodes.keys());
        members.filter_map(|id| self.report(*id)).filter(|report| report.serves())
    }

    /// Records the status of this node's replicas.
    pub(super) fn observe(&mut self, statuses: Vec<GroupStatus>, now: Instant) {
        let Some(topology) = self.own.topology.clone() else { return };
        let layout = topology.layout();
        self.obsolete = statuses.iter().map(|status| status.group).filter(|group| layout.is_obsolete(*group)).collect();
        self.local = statuses.into_iter().filter_map(|status| Some((layout.index_of(status.group)?, status))).collect();
        self.replay.get_or_insert_with(|| Replay::new(self.local.values()));
        self.own.lagging.clear();
        self.in_contact.clear();
        for status in self.local.values() {
            self.in_contact.extend(status.leader.map(|leader| leader.0));
            // A new group may have committed nothing, and a voter that has no entry may not have a replica at all.
            let committed = self.recently_committed(status).max(LogIndex(1));
            for peer in status.peers.iter().filter(|peer| status.configuration.is_voter(peer.replica)) {
                self.in_contact.extend(peer.is_healthy().then_some(peer.node.0));
                self.own.lagging.extend((!peer.is_healthy() || peer.match_index < committed).then_some(peer.node.0));
            }
        }
        self.own.silent = &self.own.lagging - &self.in_contact;
        self.caught_up = self.caught_up || self.has_caught_up(layout.groups());
        if now.duration_since(self.committed.0) >= LAG {
            let indexes = self.local.values().map(|status| (status.group, status.commit_index));
            self.committed = (now, indexes.collect());
        }
        let led = self.local.iter().filter(|(_, status)| status.role == RoleName::Leader);
        let leads: Vec<_> = led.map(|(group_index, status)| lead(*group_index, status)).collect();
        if leads.iter().any(|lead| lead.has_one_voter() && topology.placement[lead.group_index] != [self.own.node]) {
            self.marks.issue();
        }
        if leads != *self.own.leads {
            (self.own.leads, self.own.serial) = (Arc::new(leads), random());
        }
    }

    /// Returns the commit index that a replica had up to [`LAG`] ago.
    pub(super) fn recently_committed(&self, status: &GroupStatus) -> LogIndex {
        self.committed.1.get(&status.group).copied().unwrap_or(status.commit_index)
    }

    /// Whether the cluster can rely on this node, so that another node may be stopped.
    fn has_caught_up(&self, groups: usize) -> bool {
        let follows = |(_, status): (&usize, &GroupStatus)| {
            let committed = self.recently_committed(status);
            status.leader.is_some() && status.applied_index >= committed && self.unapplied(status) == 0
        };
        let agrees = |id: &Id| {
            self.answer(*id).is_some() && self.report(*id).is_none_or(|report| !report.lagging.contains(&self.own.node))
        };
        self.local.range(..groups).all(follows) && self.addresses.keys().all(agrees)
    }

    /// The number of entries that were in a replica's log at startup and have not been applied yet.
    pub(super) fn unapplied(&self, status: &GroupStatus) -> u64 {
        self.replay.as_ref().map_or(0, |replay| replay.remaining(status))
    }

    pub(super) fn is_ready(&self) -> bool {
        let has_leader = match self.local.is_empty() {
            true => self.leads().iter().any(Option::is_some),
            false => self.local.values().any(|status| status.leader.is_some()),
        };
        self.own.phase == Phase::Serving && self.caught_up && has_leader
    }

    /// The error for a request that needs a running node.
    pub(super) fn not_running(&self) -> Failure {
        let serving = self.responses.iter().find(|(_, answer)| answer.as_ref().is_ok_and(Report::serves));
        match (serving, &self.own.phase) {
            (Some((address, _)), _) => Failure::Redirect(address.clone()),
            (None, Phase::Waiting(reason)) => Failure::later(reason),
            (None, _) => Failure::later("the node is starting or shutting down"),
        }
    }
}

fn lead(group_index: usize, status: &GroupStatus) -> Lead {
    let configuration = &status.configuration;
    let member = |member: &Member| (member.node.0, member.replica.0, configuration.is_voter(member.replica));
    Lead {
        group_index,
        term: status.term.0,
        members: configuration.members().iter().map(member).collect(),
        highest: configuration.highest_replica().0,
        committed: status.commit_index >= status.configuration_index && !configuration.is_joint(),
    }
}
