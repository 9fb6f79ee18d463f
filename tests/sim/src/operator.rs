//! The operator: creates groups, changes their members, moves their leaders, and replaces nodes whose disk is lost.
//!
//! Unlike a real operator, it can see the global state. It uses that to avoid changes that no system could survive, namely a
//! majority that depends on a lost disk.

use crate::callers::conditional_changes::ChangeReceiver;
use crate::node::SimNode;
use crate::world::{Event, World};
use raftyard_raft::{
    Base, Configuration, GroupId, Instant, LogIndex, LogPosition, Member, MemberChange, NodeId, Raft, ReplicaId, Term,
};
use raftyard_runtime::group::{GroupConfig, Joining, LogEntry};
use raftyard_runtime::identity::GroupIdentity;
use raftyard_runtime::mail::{
    CampaignError, CreateGroupError, EntriesError, ImportStep, Mail, RemoveError, RestartError, SnapshotError,
    TransferError,
};
use raftyard_testkit::Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of groups in a world, including the initial groups.
const GROUPS_MAX: usize = 6;
/// The position at which imported groups start.
const IMPORTED_AT: LogPosition = LogPosition { index: LogIndex(5), term: Term(2) };

#[derive(Debug)]
enum Waits {
    Create(oneshot::Receiver<Result<(), CreateGroupError>>),
    Import {
        group: GroupId,
        receiver: oneshot::Receiver<Result<bool, SnapshotError>>,
    },
    Change {
        joint: bool,
        leaves: bool,
        receiver: ChangeReceiver,
    },
    Transfer(oneshot::Receiver<Result<(), TransferError>>),
    Campaign(oneshot::Receiver<Result<(), CampaignError>>),
    Remove {
        group: GroupId,
        receiver: oneshot::Receiver<Result<(), RemoveError>>,
    },
    Restart {
        group: GroupId,
        receiver: oneshot::Receiver<Result<(), RestartError>>,
    },
    /// A read of the entries from `first` on. A read that waits for an uncommitted entry may never complete.
    Entries {
        group: GroupId,
        first: LogIndex,
        wait: bool,
        receiver: oneshot::Receiver<Result<Vec<LogEntry>, EntriesError>>,
    },
    /// An attempt to create a removed replica again, which must be rejected.
    Revive {
        group: GroupId,
        replica: ReplicaId,
        receiver: oneshot::Receiver<Result<(), CreateGroupError>>,
    },
}

#[derive(Debug)]
struct Asked {
    node: usize,
    at: Instant,
    waits: Waits,
}

impl Asked {
    fn is_patient(&self) -> bool {
        matches!(self.waits, Waits::Entries { wait: true, .. })
    }
}

/// The operator's record of a group.
#[derive(Debug)]
struct Known {
    first: GroupConfig,
    next_replica: u64,
    /// The replica that each node was assigned, by node index.
    hosts: BTreeMap<usize, ReplicaId>,
    /// Replicas that were removed from their nodes.
    gone: Vec<(usize, ReplicaId)>,
    /// Whether the group starts from a state that is imported on all its nodes.
    imported: bool,
}

/// The operator's state.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    groups: BTreeMap<GroupId, Known>,
    asked: Vec<Asked>,
    /// A violation that the operator has observed.
    broken: Option<String>,
}

impl Operator {
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    pub(crate) fn any_group(&self, rng: &mut Rng) -> Option<GroupId> {
        rng.pick(&self.groups())
    }

    pub(crate) fn waits(&self) -> bool {
        self.asked.iter().any(|asked| !asked.is_patient())
    }

    pub(crate) fn has_group(&self, node: usize, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|known| known.hosts.contains_key(&node))
    }
}

impl World {
    /// Defines the initial groups.
    pub(crate) fn found_groups(&mut self) {
        for _ in 0..self.shape.groups {
            self.found_group();
        }
    }

    fn found_group(&mut self) {
        let group = GroupId(self.operator.groups.len() as u64 + 1);
        let nodes = self.shape.nodes;
        let members: Vec<Member> =
            (1..=nodes as u64).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) }).collect();
        let hosts = members.iter().map(|member| (member.node.0 as usize - 1, member.replica)).collect();
        let preferred_leader = Some(NodeId(group.0 % nodes as u64 + 1));
        let configuration = Configuration::new(members).expect("one replica a node");
        let first = GroupConfig { group, configuration, preferred_leader };
        let (next_replica, gone, imported) = (nodes as u64 + 1, Vec::new(), self.rng.chance(20));
        self.operator.groups.insert(group, Known { first, next_replica, hosts, gone, imported });
        self.tell(|_| format!("group {group} is founded"));
        // No replica has made a promise to a leader yet, so nothing prevents concurrent elections.
        if self.rng.chance(25) {
            self.race(group, Duration::from_millis(5));
        }
    }

    /// Restarts a failed group on a node.
    pub(crate) fn revive_failed(&mut self, node: usize, group: GroupId) {
        let (reply, receiver) = oneshot::channel();
        self.ask(node, Mail::Restart { group, reply }, Waits::Restart { group, receiver });
    }

    /// Creates every replica that a node should have and lacks.
    pub(crate) fn furnish(&mut self, node: usize) {
        for group in self.operator.groups() {
            self.furnish_with(node, group);
        }
    }

    fn furnish_with(&mut self, node: usize, group: GroupId) {
        let known = &self.operator.groups[&group];
        let Some(&replica) = known.hosts.get(&node) else { return };
        let first = known.first.configuration.member_index(replica).is_some();
        if known.imported && first && self.nodes[node].lost {
            // The state must not be imported twice. After a disk loss, the other members repair the replica.
            return;
        }
        let Some(core) = &self.nodes[node].core else { return };
        if let Some(raft) = core.replica(group) {
            if known.imported && first && raft.replica() == replica && raft.configuration().is_empty() {
                self.import(node, group);
            }
            return;
        }
        let (reply, receiver) = oneshot::channel();
        let mail = if first && !known.imported {
            Mail::CreateGroup { config: known.first.clone(), reply }
        } else if first && !self.nodes[node].rotten {
            let identity = GroupIdentity::imported(&known.first.configuration, IMPORTED_AT, 0);
            Mail::JoinToImport { joining: Joining { group, replica }, identity, reply }
        } else {
            Mail::JoinGroup { joining: Joining { group, replica }, reply }
        };
        self.ask(node, mail, Waits::Create(receiver));
    }

    /// Sends an import step to a replica that has no members yet. The imported state is empty but has a nonzero log position.
    fn import(&mut self, node: usize, group: GroupId) {
        let configuration = Arc::new(self.operator.groups[&group].first.configuration.clone());
        let base = Base { position: IMPORTED_AT, configuration, configuration_index: IMPORTED_AT.index };
        // Pick the step at random, so that a started import is usually completed by the next call.
        let step = if self.rng.chance(40) { ImportStep::Begin(base) } else { ImportStep::End };
        self.import_on(node, group, step);
    }

    fn import_on(&mut self, node: usize, group: GroupId, step: ImportStep) {
        let (reply, receiver) = oneshot::channel();
        self.ask(node, Mail::Import { group, number: group.0, step, reply }, Waits::Import { group, receiver });
    }

    fn ask(&mut self, node: usize, mail: Mail, waits: Waits) {
        self.mail(node, mail);
        self.operator.asked.push(Asked { node, at: self.now, waits });
    }

    /// Collects the responses to the operator's requests.
    pub(crate) fn collect_operator(&mut self) -> Result<(), String> {
        let mut asked = std::mem::take(&mut self.operator.asked);
        let mut late = Ok(());
        asked.retain(|asked| {
            let waits = !self.operator_answered(asked);
            if waits && !asked.is_patient() && self.is_overdue(asked.node, asked.at) {
                late = Err(format!("the operator waits at node {} for {:?}", asked.node + 1, asked.waits));
            }
            waits
        });
        self.operator.asked.extend(asked);
        self.operator.broken.take().map_or(late, Err)
    }

    fn operator_answered(&mut self, asked: &Asked) -> bool {
        let node = asked.node + 1;
        match &asked.waits {
            Waits::Create(receiver) => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.hits.hit("group created"),
                Ok(Err(error)) => self.tell(|_| format!("node {node} creates no replica: {error}")),
                Err(_) => {}
            },
            Waits::Import { group, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(true)) => self.hits.hit("group imported"),
                Ok(Err(error)) => self.tell(|_| format!("node {node} takes no state: {error}")),
                // After the storm, complete a started import before it expires.
                Ok(Ok(false)) if !self.stormy => self.import_on(asked.node, *group, ImportStep::End),
                Ok(Ok(false)) | Err(_) => {}
            },
            Waits::Change { joint, leaves, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(changed)) => {
                    self.tell(|_| format!("members changed at node {node}, index {}", changed.index));
                    self.hits.hit("members changed");
                    self.lose_change_soon(asked.node, changed.index);
                    if matches!(receiver, ChangeReceiver::Conditional(_)) {
                        self.hits.hit("conditional change");
                    }
                    if *joint {
                        self.hits.hit("joint change");
                    }
                    if *leaves {
                        self.hits.hit("leader removed");
                    }
                }
                Ok(Err(why)) => {
                    self.tell(|_| format!("members did not change at node {node}: {why}"));
                    self.hits.hit("change refused");
                }
                Err(oneshot::TryRecvError::Disconnected) => {}
            },
            Waits::Transfer(receiver) => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.hits.hit("leadership transferred"),
                Ok(Err(_)) => self.hits.hit("transfer failed"),
                Err(oneshot::TryRecvError::Disconnected) => {}
            },
            Waits::Campaign(receiver) => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.hits.hit("campaign"),
                _ => {}
            },
            Waits::Remove { group, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => self.removed(asked.node, *group),
                _ => {}
            },
            Waits::Restart { group, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => {
                    self.tell(|_| format!("node {node}: group {group} is open again"));
                    self.hits.hit("failed group restarted");
                    self.nodes[asked.node].ailing.remove(group);
                }
                // The restart failed or the request was dropped, so restart the whole node.
                answer => {
                    self.tell(|_| format!("node {node}: group {group} is not restarted: {answer:?}"));
                    let SimNode { life, ailing, .. } = &self.nodes[asked.node];
                    if ailing.contains(group) {
                        let (node, life) = (asked.node, *life);
                        self.after(Duration::from_millis(50), Event::Service { node, life });
                    }
                }
            },
            Waits::Entries { group, first, receiver, .. } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(entries)) => {
                    self.hits.hit_often("entry read by a program", entries.len() as u64);
                    let read = self.checks.read(*group, *first, &entries);
                    self.operator.broken = read.err().or(self.operator.broken.take());
                }
                _ => {}
            },
            Waits::Revive { group, replica, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return false,
                Ok(Ok(())) => {
                    let what = format!("node {node}: replica {replica} of group {group} was removed and came back");
                    self.operator.broken = Some(what);
                }
                Ok(Err(CreateGroupError::Removed { .. })) => self.hits.hit("removed replica refused"),
                _ => {}
            },
        }
        true
    }

    /// Reads a group's log on a random node.
    fn read_log(&mut self, group: GroupId) {
        let node = self.rng.index(self.nodes.len());
        let raft = self.nodes[node].core.as_ref().and_then(|cores| cores.replica(group));
        let Some(last) = raft.map(|raft| raft.last().index.0) else { return };
        let first = LogIndex(last.saturating_sub(self.rng.below(60)) + self.rng.below(3));
        let (bytes_max, wait) = (self.rng.below(5_000) as usize, self.rng.chance(50));
        let (reply, receiver) = oneshot::channel();
        let mail = Mail::Entries { group, first, last: LogIndex(u64::MAX), bytes_max, wait, reply };
        self.ask(node, mail, Waits::Entries { group, first, wait, receiver });
    }

    /// Performs a random operator action and schedules the next one.
    pub(crate) fn operate(&mut self) {
        if let Some(group) = self.operator.any_group(&mut self.rng) {
            self.read_log(group);
            if !self.stormy || self.rng.chance(20) {
                // Retry the creation of replicas that was rejected or lost.
                (0..self.nodes.len()).for_each(|node| self.furnish_with(node, group));
            }
            let repairs = self.repair(group);
            if self.stormy && !repairs {
                match self.rng.below(100) {
                    0..20 => self.transfer(group),
                    20..30 => {
                        let node = self.rng.index(self.nodes.len());
                        self.campaign(node, group);
                    }
                    30..36
                        if self.operator.groups.len() < GROUPS_MAX
                            && self.nodes.iter().all(|node| !node.lost && !node.rotten) =>
                    {
                        self.found_group();
                        (0..self.nodes.len()).for_each(|node| self.furnish(node));
                    }
                    36..52 => self.remove_leftover(group),
                    52..62 => self.revive(group),
                    _ => self.change(group),
                }
            }
        }
        let pause = self.rng.micros(20_000, 250_000);
        self.after(pause, Event::Operator);
    }

    /// Removes a replica that is no longer a member from its node, which can then host a new replica.
    fn remove_leftover(&mut self, group: GroupId) {
        let Some((_, leader)) = self.leader(group) else { return };
        let members = leader.configuration().clone();
        let settled = leader.configuration_index() <= leader.commit();
        let left: Vec<usize> = self
            .replicas(group)
            .filter(|(_, raft)| {
                settled && members.member_index(raft.replica()).is_none() && !raft.configuration().is_empty()
            })
            .map(|(node, _)| node)
            .collect();
        if let Some(node) = self.rng.pick(&left) {
            let (reply, receiver) = oneshot::channel();
            self.tell(|_| format!("node {} is told to remove its replica of group {group}", node + 1));
            self.expect_removal(node, group);
            self.ask(node, Mail::RemoveGroup { group, anyway: false, reply }, Waits::Remove { group, receiver });
        }
    }

    /// Notes that a node is about to be asked to remove its replica of a group.
    pub(crate) fn expect_removal(&mut self, node: usize, group: GroupId) {
        self.checks.leaves(node, group);
        self.nodes[node].machines.look().removing.insert(group);
    }

    /// Checks that a node that has just confirmed the removal of a replica has destroyed its state machine.
    pub(crate) fn check_destroyed(&mut self, node: usize, group: GroupId) -> Result<(), String> {
        let SimNode { id, machines, rotten, lost, .. } = &self.nodes[node];
        // A witness has no state machine, and a replica that its disk lost may have none.
        if machines.look().destroyed.remove(&group) || self.shape.is_witness(*id, group) || *rotten || *lost {
            return Ok(());
        }
        Err(format!("node {id} group {group}: the replica was removed, but its state machine was not destroyed"))
    }

    fn removed(&mut self, node: usize, group: GroupId) {
        self.operator.broken = self.check_destroyed(node, group).err().or(self.operator.broken.take());
        self.hits.hit("group removed");
        if let Some(known) = self.operator.groups.get_mut(&group)
            && let Some(replica) = known.hosts.remove(&node)
        {
            known.gone.push((node, replica));
            self.checks.removed(node, group, replica);
            self.nodes[node].machines.delete(group);
            self.nodes[node].deleted = true;
        }
    }

    /// Tries to create a removed replica again.
    fn revive(&mut self, group: GroupId) {
        let gone = self.operator.groups.get(&group).map(|known| known.gone.clone()).unwrap_or_default();
        let Some((node, replica)) = self.rng.pick(&gone) else { return };
        if self.nodes[node].lost || self.operator.has_group(node, group) {
            return;
        }
        let (reply, receiver) = oneshot::channel();
        let mail = Mail::JoinGroup { joining: Joining { group, replica }, reply };
        self.ask(node, mail, Waits::Revive { group, replica, receiver });
    }

    fn transfer(&mut self, group: GroupId) {
        let Some((node, _)) = self.leader(group) else { return };
        let to = self.rng.index(self.nodes.len());
        self.transfer_to(group, node, to);
    }

    pub(crate) fn transfer_to(&mut self, group: GroupId, node: usize, to: usize) {
        let to = self.nodes[to].id;
        let (reply, receiver) = oneshot::channel();
        self.tell(|_| format!("group {group}: the leader at node {} is asked to hand over to node {to}", node + 1));
        self.ask(node, Mail::TransferLeadership { group, to, reply }, Waits::Transfer(receiver));
    }

    pub(crate) fn campaign(&mut self, node: usize, group: GroupId) {
        let (reply, receiver) = oneshot::channel();
        self.ask(node, Mail::Campaign { group, reply }, Waits::Campaign(receiver));
    }

    /// Repairs a group: removes the members on lost disks, and creates the replicas of members that have none. Returns whether it
    /// attempted a membership change.
    fn repair(&mut self, group: GroupId) -> bool {
        let Some((_, raft)) = self.leader(group) else { return false };
        let configuration = raft.configuration().clone();
        let mut lost = Vec::new();
        for member in configuration.members() {
            let node = member.node.0 as usize - 1;
            if self.nodes[node].lost {
                lost.push(MemberChange::Remove(member.replica));
            } else {
                self.furnish_with(node, group);
            }
        }
        if lost.is_empty() || configuration.is_joint() {
            return false;
        }
        if self.rng.chance(50)
            && let Some(member) = self.newcomer(group)
        {
            lost.push(MemberChange::AddVoter(member));
        }
        self.propose_change(group, lost);
        true
    }

    /// Proposes one or more random membership changes in one step.
    fn change(&mut self, group: GroupId) {
        let Some((_, raft)) = self.leader(group) else { return };
        let configuration = raft.configuration().clone();
        let mut changes = Vec::new();
        for _ in 0..if self.rng.chance(60) { 1 } else { 1 + self.rng.below(3) } {
            let members: Vec<ReplicaId> = configuration.members().iter().map(|member| member.replica).collect();
            let Some(replica) = self.rng.pick(&members) else { return };
            let new = self.rng.chance(40);
            let change = match (new, configuration.is_learner(replica)) {
                (true, _) => match self.newcomer(group) {
                    Some(member) => match self.rng.below(4) {
                        0 => MemberChange::AddLearner(member),
                        1 => MemberChange::AddVoterWhenCaughtUp(member),
                        _ => MemberChange::AddVoter(member),
                    },
                    None => continue,
                },
                (false, true) if self.rng.chance(70) => MemberChange::Promote(replica),
                (false, false) => match self.rng.below(10) {
                    0..4 => MemberChange::Demote(replica),
                    4..6 => MemberChange::PreferLeader(replica),
                    _ => MemberChange::Remove(replica),
                },
                _ => MemberChange::Remove(replica),
            };
            changes.push(change);
        }
        self.propose_change(group, changes);
    }

    /// Assigns a new replica to a node that has no replica of this group. The replica is created either now or after it has
    /// become a member.
    fn newcomer(&mut self, group: GroupId) -> Option<Member> {
        let free: Vec<usize> = (0..self.nodes.len())
            .filter(|&node| !self.nodes[node].lost && !self.operator.has_group(node, group))
            .collect();
        let node = self.rng.pick(&free)?;
        // The group may have replaced replicas automatically, which uses up ids.
        let highest = self.leader(group).map_or(0, |(_, raft)| raft.configuration().highest_replica().0);
        let known = self.operator.groups.get_mut(&group)?;
        known.next_replica = known.next_replica.max(highest + 1);
        let replica = ReplicaId(known.next_replica);
        known.next_replica += 1;
        known.hosts.insert(node, replica);
        self.hits.hit("replica joined");
        if self.rng.chance(60) {
            self.furnish_with(node, group);
        }
        Some(Member { replica, node: NodeId(node as u64 + 1) })
    }

    fn propose_change(&mut self, group: GroupId, changes: Vec<MemberChange>) {
        let Some((node, raft)) = self.leader(group) else { return };
        let (leader, before) = (raft.replica(), raft.configuration().clone());
        let expected = Some(raft.configuration_index()).filter(|index| *index <= raft.commit());
        if before.is_joint() && self.rng.chance(90) {
            return;
        }
        let after = if before.is_joint() { None } else { before.changed(&changes).ok() };
        if after.as_ref().is_some_and(|after| !self.survives(group, after, None)) {
            return;
        }
        let joint = after.as_ref().is_some_and(Configuration::is_joint);
        let leaves = after.as_ref().is_some_and(|after| !after.keeps_vote(leader));
        let expected = expected.filter(|_| self.callers.conditional_changes && self.callers.rng.chance(50));
        self.tell(|_| format!("group {group}: node {} is asked for {changes:?}", node + 1));
        let (mail, receiver) = ChangeReceiver::request(group, changes, expected);
        self.ask(node, mail, Waits::Change { joint, leaves, receiver });
    }

    /// Whether the nodes with intact disks, excluding `lost`, are a majority now and after each pending promotion. A witness
    /// counts as lost, because it cannot supply the entries that it has compacted.
    fn survives(&self, group: GroupId, configuration: &Configuration, lost: Option<usize>) -> bool {
        let whole = |replica| {
            let node = configuration.node_of(replica).filter(|node| !self.shape.is_witness(*node, group));
            let node = node.map(|node| node.0 as usize - 1);
            node.is_some_and(|node| Some(node) != lost && !self.nodes[node].lost && !self.nodes[node].rotten)
        };
        let mut next = configuration.clone();
        loop {
            let rising = next.promoting().next();
            next = match rising {
                _ if !next.has_quorum(whole) => return false,
                _ if next.is_joint() => next.left(),
                Some(rising) => next.changed(&[MemberChange::Promote(rising.replica)]).expect("a learner"),
                None => return true,
            };
        }
    }

    /// Whether every group would survive the loss of a node's disk, in the configuration of each of its replicas.
    pub(crate) fn can_lose(&self, lost: usize) -> bool {
        let survives = |raft: &Raft| {
            let configuration = raft.configuration();
            configuration.is_empty() || self.survives(raft.group(), configuration, Some(lost))
        };
        // The configurations on a node that is down are unknown.
        let all_up = self.nodes.iter().all(|node| node.core.is_some() && node.ailing.is_empty());
        // A pending change could take effect after the loss.
        let settled = !self.operator.asked.iter().any(|asked| matches!(asked.waits, Waits::Change { .. }));
        // A node whose log has failed also reports no replicas, so require at least one replica that knows the members.
        let known =
            |group| self.replicas(group).next().is_some() && self.replicas(group).all(|(_, raft)| survives(raft));
        // An imported group must have its initial state on all its nodes first.
        let begun = |group: &GroupId| {
            !self.operator.groups[group].imported
                || self.replicas(*group).all(|(_, raft)| !raft.configuration().is_empty())
        };
        let groups = self.operator.groups();
        all_up && settled && groups.iter().all(begun) && groups.into_iter().all(known)
    }
}
