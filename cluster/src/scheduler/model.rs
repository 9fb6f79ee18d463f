//! A model of a cluster for the scheduler's tests and its benchmark. It has the real catalog, and leaders that follow it perfectly.

use super::inventory::is_placed;
use super::{Facts, Host, Policy, Scheduler, number_zones};
use crate::catalog::{
    CATALOG, Catalog, Command, Entry, FORMAT, Manifest, NodeChange, NodeRecord, Origin, Report, Usage, Versions,
    alternate_zones, round_robin,
};
use crate::config::{ClusterConfig, NodeSpec};
use crate::identity::ClusterId;
use crate::partition::Members;
use crate::range::KeyRange;
use crate::vitals::Handover;
use bytes::Bytes;
use raftyard_node::{Configuration, GroupId, Member, NodeId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A cluster in which every copy takes one round of the scheduler, unless a test sets a rate.
#[derive(Debug)]
pub struct Model {
    pub(super) catalog: Catalog,
    pub(super) scheduler: Scheduler,
    pub(super) hosts: BTreeMap<NodeId, Host>,
    pub(super) policy: Policy,
    pub(super) now: Duration,
    /// The nodes whose copies never complete, although they look healthy.
    pub(super) stuck: BTreeSet<NodeId>,
    /// If this is false, a merge stays pending even after its replicas have moved.
    pub(super) completes_merges: bool,
    /// The bytes that a node receives per round. It receives one copy after the other.
    pub(super) rate: Option<u64>,
    /// The bytes that each learner has received, if there is a rate.
    pub(super) received: BTreeMap<(GroupId, NodeId), u64>,
    /// The number of learners that were removed.
    pub(super) discarded: usize,
    /// The groups that are not on their wanted nodes.
    pub(super) moving: BTreeSet<GroupId>,
    /// The group and the target of each copy, in the order of their completion.
    pub(super) copies: Vec<(GroupId, NodeId)>,
    /// The bytes that were copied.
    pub copied_bytes: u64,
    /// The number of times that a preferred leader has changed.
    pub leader_moves: u64,
    /// The time that the scheduler has taken.
    pub scheduler_time: Duration,
    /// The longest time that it has taken for one round.
    pub longest_round: Duration,
}

impl Model {
    /// Creates a balanced cluster with three replicas. Without `zones`, no nodes share a zone. `bytes` returns each partition's size.
    pub fn new(nodes: u64, zones: u64, partitions: u32, mut bytes: impl FnMut() -> u64) -> Model {
        let specs: Vec<NodeSpec> = (1..=nodes).map(|id| spec(id, zones)).collect();
        let (config, ring) = (ClusterConfig::new([]), alternate_zones(&specs));
        let key = |index: u32| Bytes::copy_from_slice(&index.to_be_bytes()[..if index == 0 { 0 } else { 4 }]);
        let partition = |index: u32| {
            let range = KeyRange { start: key(index), end: (index + 1 < partitions).then(|| key(index + 1)) };
            (range, round_robin(&ring, index as usize, config.replicas))
        };
        let partitions = (0..partitions).map(partition).collect();
        let (replicas, removed) = (config.replicas, BTreeSet::new());
        let origin = Origin { ring: ring.clone(), removed, replicas, checksum: 0, generation: 1, partitions };
        let versions = Versions { format: FORMAT, application: 0 };
        let manifest = ClusterId::new(1).map(|identity| Manifest::new(identity, versions, config.shared()));
        let policy = Policy {
            settings: config.shared(),
            replicas,
            poll_interval: config.partitions.poll_interval,
            policy_interval: config.policy_interval,
            is_paused: false,
            is_outage: false,
            is_restoring: false,
            kept: Default::default(),
        };
        let mut model = Model {
            catalog: origin.catalog().with_manifest(manifest),
            scheduler: Scheduler::new(Facts::new(Vec::new(), policy.clone()), &Handover::default(), Duration::ZERO),
            hosts: (1..=nodes).map(|id| (NodeId(id), Host::new(NodeId(id), None))).collect(),
            policy,
            now: Duration::ZERO,
            stuck: BTreeSet::new(),
            completes_merges: true,
            rate: None,
            received: BTreeMap::new(),
            discarded: 0,
            moving: BTreeSet::new(),
            copies: Vec::new(),
            copied_bytes: 0,
            leader_moves: 0,
            scheduler_time: Duration::ZERO,
            longest_round: Duration::ZERO,
        };
        model.groups().into_iter().for_each(|group| model.report(group, bytes(), 0));
        model
    }

    /// The ids of all partitions, in the order of their keys.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.catalog.entries.values().map(|entry| entry.descriptor.group).collect()
    }

    /// The size of all voters on the nodes that `selects` accepts.
    pub fn bytes_on(&self, selects: impl Fn(NodeId) -> bool) -> u64 {
        let replicas =
            |members: &Members| members.configuration.voters().filter(|voter| selects(voter.node)).count() as u64;
        self.catalog
            .entries
            .values()
            .map(|entry| entry.usage.unwrap_or_default().bytes * replicas(&entry.members))
            .sum()
    }

    /// Reports a partition's size and load.
    pub fn report(&mut self, group: GroupId, bytes: u64, load: u64) {
        let Some(entry) = self.catalog.entries.get(group) else { return };
        let (descriptor, members) = (entry.descriptor.clone(), entry.members.clone());
        self.apply(Command::Report(vec![Report { descriptor, members, usage: Some(Usage { bytes, load }) }]));
    }

    /// Adds a node. Its zone follows from its id, as in [`new`](Model::new).
    pub fn add_node(&mut self, id: u64, zones: u64) {
        self.apply(Command::Node(NodeChange::Add(spec(id, zones))));
        self.hosts.insert(NodeId(id), Host::new(NodeId(id), None));
    }

    /// Declares a node down, or brings it back.
    pub fn set_down(&mut self, node: NodeId, is_down: bool) {
        self.apply(Command::Node(NodeChange::SetDown(node, is_down)));
        self.hosts.entry(node).and_modify(|host| (host.is_working, host.is_down) = (!is_down, is_down));
    }

    /// Runs rounds until the scheduler has had nothing to do for a while. Returns false if that takes more than `rounds_max`.
    pub fn settle(&mut self, rounds_max: usize) -> bool {
        let (calm_max, mut calm) =
            (self.policy.policy_interval.div_duration_f64(self.policy.poll_interval) as u32 + 1, 0);
        (0..rounds_max).any(|_| {
            calm = if self.round() || !self.scheduler.is_idle() { 0 } else { calm + 1 };
            calm > calm_max
        })
    }

    /// Completes the copies of the previous round, and runs the scheduler. Returns whether it has decided anything.
    pub fn round(&mut self) -> bool {
        self.hosts.values_mut().for_each(|host| host.advancing.clear());
        self.moving = std::mem::take(&mut self.moving).into_iter().filter(|group| !self.follow(*group)).collect();
        self.now += self.policy.poll_interval;
        let (head, started) = (self.catalog.head.clone(), Instant::now());
        let zone_of = number_zones(&head);
        let host = |(id, record): (&NodeId, &NodeRecord)| Host {
            zone: zone_of(&record.spec.zone),
            state: record.state,
            ..self.hosts[id].clone()
        };
        let policy = Policy { replicas: head.replicas, ..self.policy.clone() };
        self.scheduler.set_facts(Facts::new(head.nodes.iter().map(host).collect(), policy), self.now);
        self.scheduler.catch_up(|scheduler| Some(scheduler.next_page(&self.catalog)));
        let plan = self.scheduler.plan(&head);
        black_box(self.scheduler.overview());
        self.scheduler_time += started.elapsed();
        self.longest_round = self.longest_round.max(started.elapsed());
        let has_decided = !plan.assignments.is_empty() || !plan.commands.is_empty();
        [Command::Assign(plan.assignments)].into_iter().chain(plan.commands).for_each(|command| self.apply(command));
        self.moving.extend((self.catalog.head.wanted != head.wanted).then_some(CATALOG));
        has_decided
    }

    pub(super) fn apply(&mut self, command: Command) {
        let is_report = matches!(command, Command::Report(_) | Command::ReportWithMoves(_));
        let mut changed = BTreeSet::new();
        self.catalog.apply(command, &mut changed).expect("the model's commands are valid");
        self.moving.extend(changed.into_iter().filter(|_| !is_report));
    }

    /// Takes the steps of a group's leader. Returns whether none is left.
    fn follow(&mut self, group: GroupId) -> bool {
        let (head, entry) = (&self.catalog.head, self.catalog.entries.get(group).cloned());
        let Some((wanted, members)) = entry
            .as_ref()
            .map(|entry| (&entry.wanted, &entry.members))
            .or((group == CATALOG).then_some((&head.wanted, &head.members)))
        else {
            return true;
        };
        let (wanted, old) = (wanted.clone(), members.clone());
        let is_new = |node: &NodeId| old.configuration.voters().all(|voter| voter.node != *node);
        let added: Vec<NodeId> = wanted.iter().copied().filter(is_new).collect();
        let working = old.configuration.voters().filter(|voter| self.hosts[&voter.node].is_working).count();
        if working * 2 <= old.configuration.voters().count() {
            return false;
        }

        let has_copied = entry.as_ref().zip(self.rate).is_none_or(|(entry, rate)| self.copy(entry, &added, rate));
        let works = |node: &NodeId| self.hosts[node].is_working;
        let drops_working = old.configuration.voters().any(|voter| !wanted.contains(&voter.node) && works(&voter.node));
        let are_ready = added.iter().all(|node| works(node) && !self.stuck.contains(node));
        if !has_copied || !are_ready || drops_working && !wanted.iter().all(works) {
            return false;
        }

        self.received.retain(|(own, _), _| *own != group);
        let voters = wanted.iter().copied().map(member).collect();
        let configuration = Configuration::new(voters).expect("the nodes are distinct").preferring(wanted[0]);
        let members = Members { configuration: Arc::new(configuration), index: old.index.next() };
        self.leader_moves += u64::from(old.configuration.preferred_leader() != Some(wanted[0]));
        self.copies.extend(added.iter().map(|node| (group, *node)));
        let Some(entry) = entry else {
            self.catalog.set_members(members);
            return true;
        };
        self.copied_bytes += entry.usage.unwrap_or_default().bytes * added.len() as u64;
        self.apply(Command::Report(vec![Report { descriptor: entry.descriptor, members, usage: None }]));
        entry.absorbs.is_none_or(|source| !self.completes_merges || self.merge(group, source))
    }

    /// Makes `targets` the learners of a partition, and sends them data. Returns whether they have all of it.
    fn copy(&mut self, entry: &Entry, targets: &[NodeId], rate: u64) -> bool {
        let group = entry.descriptor.group;
        let old = &entry.members.configuration;
        self.discarded +=
            self.received.extract_if(.., |(own, node), _| *own == group && !targets.contains(node)).count();

        if targets.iter().any(|node| old.member_on(*node).is_none()) {
            let learners = targets.iter().copied().map(member).collect();
            let voters = old.voters().map(|voter| member(voter.node)).collect();
            let new = Configuration::with_learners(voters, learners).expect("the nodes are distinct");
            let configuration = Arc::new(old.preferred_leader().into_iter().fold(new, Configuration::preferring));
            let members = Members { configuration, index: entry.members.index.next() };

            self.apply(Command::Report(vec![Report { descriptor: entry.descriptor.clone(), members, usage: None }]));
            return false;
        }

        let bytes = entry.usage.unwrap_or_default().bytes;
        for host in self.hosts.values_mut().filter(|host| targets.contains(&host.id)) {
            let received = self.received.entry((group, host.id)).or_default();
            if *received < bytes && host.is_working && host.advancing.is_empty() && !self.stuck.contains(&host.id) {
                *received = bytes.min(*received + rate);
                host.advancing.insert(group);
            }
        }
        targets.iter().all(|node| self.received[&(group, *node)] >= bytes)
    }

    fn merge(&mut self, target: GroupId, source: GroupId) -> bool {
        let Some((left, right)) = self.catalog.entries.get(target).zip(self.catalog.entries.get(source)) else {
            return true;
        };
        let is_ready = is_placed(right)
            && left.members.nodes() == right.members.nodes()
            && !left.wanted.iter().any(|node| self.stuck.contains(node));
        let bytes = [left, right].iter().map(|entry| entry.usage.unwrap_or_default().bytes).sum();
        let (descriptor, members) = (left.descriptor.merge(&right.descriptor), left.members.clone());
        if is_ready {
            self.apply(Command::Report(vec![Report { descriptor, members, usage: Some(Usage { bytes, load: 0 }) }]));
        }
        is_ready
    }
}

pub(super) const fn member(node: NodeId) -> Member {
    Member { replica: ReplicaId(node.0), node }
}

fn spec(id: u64, zones: u64) -> NodeSpec {
    let zone = id.checked_rem(zones).map(|zone| zone.to_string()).unwrap_or_default();
    NodeSpec::new(NodeId(id), ([127, 0, 0, 1], id as u16).into()).in_zone(zone)
}
