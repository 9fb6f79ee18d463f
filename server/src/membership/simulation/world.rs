//! Simulated nodes that run the real membership decisions, and the invariants that their actions must keep.

use super::group::{Group, Replica};
use super::memory::Memory;
use crate::membership::admission::{self, Admission};
use crate::membership::cluster_state::ClusterState;
use crate::membership::data_dir::Record;
use crate::membership::protocol::{self, Change, Failure, Identity, Report};
use crate::membership::reconcile::{self, Action};
use crate::membership::topology::{Id, NodeState, Topology, initial_config};
use crate::membership::{Phase, View, changes, recovery, resharding, status};
use crate::slots::{SLOTS, Slots};
use raftyard_node::{Configuration, GroupId, ReplicaId};
use raftyard_testkit::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(250);
const GROUPS: u16 = 3;
/// Maximum number of ticks for which leaders still consider a dead node healthy.
const DETECTION_TICKS_MAX: u64 = 2;

struct Host {
    record: Record,
    /// `None` while the node is dead.
    process: Option<ClusterState>,
    /// The remaining ticks until the node has read its logs, or until its death is noticed.
    delay: u64,
}

pub(super) struct World {
    pub(super) rng: Rng,
    now: Instant,
    hosts: BTreeMap<Id, Host>,
    /// All groups that any epoch has had.
    groups: BTreeMap<GroupId, Group>,
    /// The number of slots that each generation of groups has received.
    received: BTreeMap<u16, u16>,
    /// The last epoch that was committed.
    topology: Arc<Topology>,
    /// `None` if the groups are empty and the nodes have no limits.
    pub(super) memory: Option<Memory>,
    /// Every action, in order.
    pub(super) history: Vec<String>,
}

impl World {
    /// Creates a cluster of nodes `1..=members`, and `spares` further nodes that wait to be added.
    pub(super) fn new(seed: u64, members: Id, spares: Id, replicas: usize) -> World {
        let (slots, initial_members) =
            (Slots::new(GROUPS), (1..=members).map(|id| (id, Identity::of_test(id).record())));
        let topology = Topology::bootstrap(1, initial_members.collect(), slots, Some(replicas));
        let topology = Arc::new(topology);
        let configs =
            topology.initial.iter().enumerate().flat_map(|(index, nodes)| initial_config(slots.group(index), nodes));
        let groups = configs.map(|config| (config.group, Group::running(&config)));
        let host = |node| {
            let record =
                Record { node, topology: (node <= members).then(|| Arc::clone(&topology)), ..Record::default() };
            (node, Host { record, process: None, delay: 0 })
        };
        let (groups, hosts) = (groups.collect(), (1..=members + spares).map(host).collect());
        let (rng, received) = (Rng::new(seed), [(0, SLOTS)].into());
        let mut world =
            World { rng, now: Instant::now(), hosts, groups, received, topology, memory: None, history: Vec::new() };
        (1..=members + spares).for_each(|id| world.start(id, 0));
        (0..3).for_each(|_| world.tick());
        world
    }

    pub(super) fn kill(&mut self, id: Id) {
        let delay = if self.serving().contains(&id) { self.rng.below(DETECTION_TICKS_MAX + 1) } else { 0 };
        let host = self.hosts.get_mut(&id).expect("a host");
        (host.process, host.delay) = (None, delay);
        self.groups.values_mut().for_each(|group| group.leader = group.leader.filter(|leader| *leader != id));
        self.history.push(format!("node {id} dies"));
    }

    /// Starts a dead node, which then reads its logs for some ticks.
    pub(super) fn start(&mut self, id: Id, loading_ticks: u64) {
        // A single node may grow only if its settings name another member.
        let join = self.hosts.keys().map(|node| Identity::of_test(*node).address.clients.to_string()).collect();
        let identity = Identity { join, ..Identity::of_test(id) };

        let host = self.hosts.get_mut(&id).expect("a host");
        if host.process.is_none() {
            host.process = Some(ClusterState::new(identity, &host.record, self.now));
            host.delay = loading_ticks;
            self.history.push(format!("node {id} starts"));
            self.gossip(id, 100);
        }
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        let serving = self.serving();
        self.groups.values_mut().for_each(|group| group.tick(&serving, &mut self.rng));
        for id in Vec::from_iter(self.hosts.keys().copied()) {
            self.run_node(id);
            self.memory.iter().for_each(|memory| memory.check(&self.groups, &self.received));
        }
        if let Some(coordinator) = self.coordinator() {
            let mut next = changes::updated(self.cluster_state(coordinator), &self.topology);
            resharding::advance(self.cluster_state(coordinator), &mut next);
            self.commit(coordinator, next);
        }
    }

    /// Sends an operator's change to the coordinator. `joining` is the node that the change adds.
    pub(super) fn change(&mut self, change: &Change, joining: Option<Id>) -> Result<(), Failure> {
        let coordinator = self.coordinator().ok_or_else(|| Failure::later("no coordinator"))?;
        let report = |id| self.hosts[&id].process.as_ref().map(|process| process.own.clone());
        let report = |id| report(id).filter(|report| report.phase != Phase::Loading);
        let report = joining.map(|id| report(id).ok_or_else(|| Failure::later("no reply"))).transpose()?;
        let cluster_state = self.cluster_state(coordinator);
        changes::check(cluster_state, change, self.now)?;
        let mut next = changes::updated(cluster_state, &self.topology);
        let edit = changes::edit(cluster_state, &next, change.clone(), report);
        let census = self.memory.as_ref().map(|memory| memory.census(cluster_state, &next, &self.serving()));
        let applied = edit.and_then(|edit| match self.memory.as_mut().zip(census) {
            Some((memory, census)) => memory.plan(&mut next, change, edit, &census),
            None => edit(&mut next),
        });
        applied.map_err(Failure::Refused)?;
        self.history.push(format!("{change:?}"));
        self.commit(coordinator, next);
        Ok(())
    }

    /// Returns the nodes that `cluster recover` would remove, if all serving members agree on them.
    pub(super) fn lost(&self) -> Option<BTreeSet<Id>> {
        let lost_for = |id: Id| {
            let cluster_state = self.cluster_state(id);
            let (topology, view) =
                (cluster_state.own.topology.as_ref()?, View::new(cluster_state, &View::default(), self.now));
            recovery::lost(&status::of_cluster(cluster_state, topology, &view, self.now)).ok()
        };
        let opinions: BTreeSet<_> = self.serving().into_iter().map(lost_for).collect();
        if opinions.len() == 1 { opinions.into_iter().next()? } else { None }
    }

    /// Forces the groups without a majority and removes the lost nodes, as `cluster recover` does.
    pub(super) fn recover(&mut self, lost: &BTreeSet<Id>) -> Result<(), Failure> {
        let survivors: Vec<Id> = self.topology.nodes.keys().copied().filter(|id| !lost.contains(id)).collect();
        if !survivors.iter().all(|id| self.serving().contains(id)) {
            return Err(Failure::later("a survivor does not reply"));
        }
        let layout = self.topology.layout();
        let plan = recovery::plan(survivors.iter().flat_map(|id| self.replicas_of(*id)).collect(), layout.groups());
        if plan.is_empty() {
            return Ok(());
        }
        for id in lost {
            assert!(self.hosts[id].process.is_none(), "the recovery gives up node {id}, which is running");
        }
        let mut next = Topology::clone(&self.topology);
        next.abandon(&Vec::from_iter(lost.iter().copied())).map_err(Failure::Refused)?;
        for (group_index, best) in plan {
            let known = |node| &self.groups[&layout.group(group_index)].replicas[&node].configuration;
            let learners =
                best.map(|node| recovery::learners(self.cluster_state(node), known(node))).unwrap_or_default();
            let group = self.groups.get_mut(&layout.group(group_index)).expect("a group of the layout");
            let copies = |group: &Group| survivors.iter().filter(|id| group.is_complete_member(**id)).count();
            let before = copies(group);
            group.force(best.unwrap_or(survivors[0]), ReplicaId(next.first_replica() + 999), learners);
            assert!(copies(group) >= before, "the recovery discards a surviving replica of group {group_index}");
        }
        self.history.push(format!("recovered without {lost:?}"));
        self.commit(survivors[0], next);
        Ok(())
    }

    /// Gives a node a replica of each group that it does not host, with an id that the group has not used. This is the
    /// state of a replacement whose group has moved away, or of a learner that a recovery has forgotten.
    pub(super) fn create_orphans(&mut self, node: Id) {
        for group in self.groups.values_mut().filter(|group| !group.replicas.contains_key(&node)) {
            let replica = ReplicaId(group.configuration.highest_replica().0 + 1);
            group.join(node, replica);
            group.orphan = Some(replica);
        }
    }

    /// Deletes a node's replicas although they are members. A recovery can return a group to such a configuration.
    pub(super) fn delete_members(&mut self, node: Id) {
        for group in self.groups.values_mut().filter(|group| group.replicas.contains_key(&node)) {
            group.delete(node);
        }
    }

    /// Returns whether all groups are led and have replicas on exactly their assigned nodes, no node is still leaving,
    /// and no resharding is in progress or has left replicas behind.
    pub(super) fn is_settled(&self) -> bool {
        let is_in_place = |(group, wanted): (&Group, &Vec<Id>)| {
            let voters: BTreeSet<Id> = group.configuration.voters().map(|voter| voter.node.0).collect();
            let has_only_voters = group.configuration.members().len() == voters.len();
            let holders = group.replicas.keys().filter(|id| !self.topology.removed.contains(id));
            group.leader == Some(wanted[0])
                && has_only_voters
                && voters == wanted.iter().copied().collect()
                && holders.eq(&voters)
        };
        let layout = self.topology.layout();
        let mut obsolete = self.groups.values().filter(|group| layout.index_of(group.id).is_none());
        self.current_groups().zip(&self.topology.placement).all(is_in_place)
            && layout.next.is_none()
            && obsolete.all(|group| group.replicas.keys().all(|id| self.topology.removed.contains(id)))
            && self.topology.nodes.values().all(|node| node.state != NodeState::Leaving)
    }

    pub(super) fn has_moved_slots(&self) -> bool {
        self.received.len() > 1
    }

    fn run_node(&mut self, id: Id) {
        let host = self.hosts.get_mut(&id).expect("a host");
        host.delay = host.delay.saturating_sub(1);
        let Some(process) = &mut host.process else { return };
        if process.own.topology.is_none() {
            process.own.phase = Phase::Waiting(String::new());
            if let Admission::Member(node, topology) = admission::decide(process, &[]) {
                (process.own.node, process.own.phase) = (node, Phase::Loading);
                process.set_topology(topology);
            }
        } else if process.own.topology.as_ref().is_some_and(|topology| topology.removed.contains(&id)) {
            return self.kill(id);
        } else if host.delay == 0 {
            process.own.phase = Phase::Serving;
        }
        process.update_record(&mut host.record);
        process.own.mark = host.record.marks.last().copied();
        let is_loading = process.own.phase == Phase::Loading;
        self.gossip(id, if is_loading { 50 } else { 75 });
        if self.serving().contains(&id) {
            let (reachable, now) = (self.reachable(), self.now);
            let statuses = self.groups.values().filter_map(|group| group.status(id, &reachable)).collect();
            self.cluster_state_mut(id).observe(statuses, now);
            for (group, action) in reconcile::plan(self.cluster_state_mut(id)) {
                self.act(id, group, action);
            }
            self.check_leads(id);
            self.move_slots(id);
        }
    }

    /// Checks that a node has not attributed a report from another layout to the wrong group.
    fn check_leads(&self, id: Id) {
        let cluster_state = self.cluster_state(id);
        let Some(layout) = cluster_state.layout().filter(|layout| layout.was_resharded()) else { return };
        for (report, lead) in cluster_state.leads().into_iter().flatten() {
            let group = &self.groups[&layout.group(lead.group_index)];
            assert_eq!(
                group.leaders.get(&lead.term),
                Some(&report.node),
                "node {id} is wrong about group {}",
                group.id
            );
        }
    }

    /// Moves the slots that the old and the new group at a node's boundary share, if the node leads that old group.
    fn move_slots(&mut self, id: Id) {
        let cluster_state = self.cluster_state(id);
        let Some(next) = cluster_state.layout().and_then(|layout| layout.next) else { return };
        let (view, start) = (View::new(cluster_state, &View::default(), self.now), cluster_state.boundary.of(next));
        if !view.moves_slots || start == SLOTS {
            return;
        }
        let [(old, old_end), (new, new_end)] = [view.layout.current, next].map(|slots| {
            let group_index = slots.index_of_slot(start);
            (&self.groups[&slots.group(group_index)], slots.half_open_range(group_index).end)
        });
        if old.leader != Some(id) || new.leader.is_none() {
            return;
        }
        let end = old_end.min(new_end);
        cluster_state.boundary.advance(next, end);
        // A voter without a replica cannot create it while the group has no leader, so it cannot help to elect one.
        let missing = new.configuration.voters().find(|voter| !new.replicas.contains_key(&voter.node.0));
        assert_eq!(missing, None, "slots have moved to group {} before a voter has created it", new.id);
        self.received.entry(next.generation()).and_modify(|received| *received = end.max(*received)).or_insert(end);
        self.history.push(format!("node {id} moves slots {start}..{end}"));
    }

    /// Returns whether a group has received slots that no later generation has received.
    fn holds_slots(&self, group: GroupId) -> bool {
        let slots = Slots::from_group_id(group).expect("a group of the server");
        let Some(range) = slots.index_with_slots(group).map(|index| slots.half_open_range(index)) else { return false };
        let received = self.received.get(&slots.generation()).copied().unwrap_or(0);
        let given = self.received.range(slots.generation() + 1..).map(|(_, end)| *end).max().unwrap_or(0);
        range.start.max(given) < range.end.min(received)
    }

    /// The groups of the last epoch, in the order of their indexes.
    fn current_groups(&self) -> impl Iterator<Item = &Group> {
        let layout = self.topology.layout();
        (0..=layout.groups()).map(move |group_index| &self.groups[&layout.group(group_index)])
    }

    /// Lets a node ask each of the others for its report, with some probability.
    fn gossip(&mut self, id: Id, percent: u64) {
        let (now, topology) = (self.now, self.cluster_state(id).own.topology.clone());
        let known = topology.as_ref().unwrap_or(&self.topology).nodes.iter();
        let known: BTreeMap<_, _> = known.filter_map(|(id, node)| Some((*id, node.address.clone()?))).collect();
        for (other, ports) in known.iter().filter(|(other, _)| **other != id) {
            if !self.rng.chance(percent) {
                continue;
            }
            let sender = self.cluster_state(id).sender();
            // The client port is closed while a node reads its logs.
            let process = self.hosts.get_mut(other).and_then(|host| host.process.as_mut());
            let answer = process.filter(|process| process.own.phase != Phase::Loading).map(|process| {
                sender.into_iter().for_each(|sender| process.handle_sender(sender, now));
                Report { boundary: process.boundary.encode(), ..process.own.clone() }
            });
            self.cluster_state_mut(id)
                .handle_report(ports.clients.clone(), answer.ok_or(Failure::Unreachable(String::new())));
        }
        if topology.is_some() {
            self.cluster_state_mut(id).addresses = known;
        }
    }

    fn act(&mut self, id: Id, group: GroupId, action: Action) {
        self.history.push(format!("node {id}, group {group}: {action:?}"));
        let (serving, reachable) = (self.serving(), self.reachable());
        let is_needed = self.topology.layout().index_of(group).is_some() || self.holds_slots(group);
        let known = Arc::clone(self.cluster_state(id).own.topology.as_ref().expect("a member"));
        let group = self.groups.get_mut(&group).expect("a group of a committed epoch");
        match action {
            Action::Create(config) => group.create(id, &config),
            Action::Campaign => unreachable!("a simulated election has no pre-vote"),
            Action::Join(replica) if group.has_tombstone(id, replica) => {
                let group = group.id;
                self.cluster_state_mut(id).tombstones.insert(group, replica);
            }
            Action::Join(replica) => group.join(id, replica),
            Action::Delete => {
                let deleted = group.delete(id);
                assert!(
                    !is_needed || group.configuration.node_of(deleted).is_none(),
                    "node {id} deleted a member's replica"
                );
            }
            Action::Transfer(to) => group.transfer(to.0, &serving),
            Action::Change(index, changes) => {
                let before = Arc::clone(&group.configuration);
                group.change(index, &changes);
                let wanted = &known.placement[known.layout().index_of(group.id).expect("the leader knows the group")];
                if is_needed {
                    check_tolerance(group, &before, &reachable, wanted.len());
                }
                // The library promotes these learners without asking.
                assert_eq!(group.configuration.promoting().count(), 0, "a promotion was left to the library");
            }
        }
    }

    fn replicas_of(&self, node: Id) -> Vec<(Id, protocol::Replica)> {
        let describe = |(group_index, group): (usize, &Group)| {
            let Replica { id, last, configuration } = group.replicas.get(&node).filter(|replica| replica.last > 0)?;
            Some((node, protocol::Replica::new(group_index, *id, (0, *last), configuration)))
        };
        self.current_groups().enumerate().filter_map(describe).collect()
    }

    /// Returns the leader of the topology's group, after it has read the last epoch.
    fn coordinator(&mut self) -> Option<Id> {
        let (group, topology) = (self.current_groups().last()?, Arc::clone(&self.topology));
        let leader = group.leader.filter(|_| group.has_quorum(&group.configuration, &self.serving(), 1))?;
        self.cluster_state_mut(leader).adopt(&topology);
        Some(leader)
    }

    fn commit(&mut self, coordinator: Id, next: Topology) {
        if next != *self.topology {
            let next = Arc::new(Topology { epoch: next.epoch + 1, ..next });
            self.cluster_state_mut(coordinator).adopt(&next);
            let layout = next.layout();
            for (group_index, nodes) in (usize::from(layout.current.groups())..).zip(&next.creating) {
                let config = initial_config(layout.group(group_index), nodes).expect("distinct nodes");
                self.groups.entry(config.group).or_insert_with(|| Group::new(&config));
            }
            self.topology = next;
        }
    }

    fn serving(&self) -> BTreeSet<Id> {
        let serves = |host: &Host| host.process.as_ref().is_some_and(|process| process.own.serves());
        self.hosts.iter().filter(|(_, host)| serves(host)).map(|(id, _)| *id).collect()
    }

    /// Returns the serving nodes, and the dead nodes whose death no leader can have noticed yet.
    fn reachable(&self) -> BTreeSet<Id> {
        let unnoticed = self.hosts.iter().filter(|(_, host)| host.process.is_none() && host.delay > 0);
        unnoticed.map(|(id, _)| *id).chain(self.serving()).collect()
    }

    fn cluster_state(&self, id: Id) -> &ClusterState {
        self.hosts[&id].process.as_ref().expect("the node runs")
    }

    fn cluster_state_mut(&mut self, id: Id) -> &mut ClusterState {
        self.hosts.get_mut(&id).and_then(|host| host.process.as_mut()).expect("the node runs")
    }
}

/// Checks that a change has not made a group less tolerant of failures than the `wanted` number of replicas implies.
fn check_tolerance(group: &Group, before: &Configuration, up: &BTreeSet<Id>, wanted: usize) {
    let [old, new] = [before, &group.configuration].map(|configuration| fatal_failures(group, configuration, up));
    let fewest = |fatal: &[BTreeSet<Id>]| fatal.iter().map(BTreeSet::len).min().expect("losing all nodes is fatal");
    let (was, is) = (fewest(&old), fewest(&new));
    assert!(is >= was.min(wanted.div_ceil(2)), "the group now loses its majority after {is} failures, not {was}");
    // One or two replicas always depend on each of their nodes.
    if let Some(node) = new.iter().find(|failed| failed.len() == 1 && !old.contains(failed) && wanted > 2) {
        panic!("the group's majority now depends on node {node:?}");
    }
}

/// Returns every set of further failures that leaves a configuration without a majority of complete replicas.
fn fatal_failures(group: &Group, configuration: &Configuration, up: &BTreeSet<Id>) -> Vec<BTreeSet<Id>> {
    let subset = |bits: u32| up.iter().zip(0..).filter(|(_, bit)| bits & (1 << bit) != 0).map(|(id, _)| *id).collect();
    (0..1 << up.len()).map(subset).filter(|failed| !group.has_quorum(configuration, &(up - failed), 1)).collect()
}
