//! Single-replica groups, a few per node. No peer can repair them, so they expose any data that a restart loses. They move
//! between cores, are removed, and are created again with the next replica id.

use crate::machine::command;
use crate::world::{Event, World};
use raftyard_raft::{Configuration, GroupId, Instant, LogIndex, Member, NodeId, ReplicaId};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::mail::{Applied, CreateGroupError, Mail, ProposeError, RemoveError};
use std::time::Duration;

/// Number of single-replica groups per node.
const LONE_MAX: u64 = 3;
/// The ids of these groups, and their operation numbers, are above those of the replicated groups.
pub(crate) const FIRST_GROUP: u64 = 1_000;
const FIRST_OPERATION: u64 = 1 << 40;

#[derive(Debug)]
enum Waits {
    Create(oneshot::Receiver<Result<(), CreateGroupError>>),
    Remove(oneshot::Receiver<Result<(), RemoveError>>),
    /// An attempt to create a removed replica again with its old id, which must be rejected.
    Revive(oneshot::Receiver<Result<(), CreateGroupError>>),
}

/// One single-replica group.
#[derive(Debug)]
struct Lone {
    node: usize,
    group: GroupId,
    /// The last replica id that was requested.
    replica: ReplicaId,
    /// The last replica id that is known to have existed. A creation that seemed to fail may still be found after a restart.
    had: ReplicaId,
    /// Whether the group exists, according to its node's last report.
    there: bool,
    /// The node has confirmed that this replica is permanently removed.
    removed: bool,
    asked: Option<(Instant, Waits)>,
    writes: Vec<(u64, oneshot::Receiver<Result<Applied, ProposeError>>)>,
}

/// All single-replica groups.
#[derive(Debug, Default)]
pub(crate) struct LoneGroups {
    groups: Vec<Lone>,
    operations: u64,
}

impl World {
    /// Defines each node's single-replica groups, which are created later.
    pub(crate) fn plan_lone_groups(&mut self) {
        for node in 0..self.nodes.len() {
            for place in 0..LONE_MAX {
                let group = GroupId(FIRST_GROUP + node as u64 * LONE_MAX + place);
                self.lone.groups.push(Lone {
                    node,
                    group,
                    replica: ReplicaId(0),
                    had: ReplicaId(0),
                    there: false,
                    removed: false,
                    asked: None,
                    writes: Vec::new(),
                });
            }
        }
        self.after(Duration::from_millis(20), Event::Lone);
    }

    /// Performs a random action on a random single-replica group, and schedules the next action.
    pub(crate) fn tend_lone_group(&mut self) -> Result<(), String> {
        if !self.stormy {
            return Ok(());
        }
        let place = self.rng.index(self.lone.groups.len());
        let Lone { node, group, there, ref asked, .. } = self.lone.groups[place];
        if self.nodes[node].core.is_some() && asked.is_none() && !self.nodes[node].rotten && !self.nodes[node].lost {
            match self.rng.below(100) {
                _ if !there => self.create_lone(place),
                0..50 => self.write_lone(place),
                50..85 => self.travel(node, group),
                _ => self.remove_lone(place),
            }
        }
        let pause = self.rng.micros(1_000, 40_000);
        self.after(pause, Event::Lone);
        Ok(())
    }

    fn create_lone(&mut self, place: usize) {
        let Lone { node, group, removed, had, ref mut replica, .. } = self.lone.groups[place];
        let revives = removed && self.rng.chance(40);
        replica.0 += u64::from(!revives);
        let replica = if revives { had } else { *replica };
        if !revives {
            self.hits.hit(if replica.0 > 1 { "removed group created again" } else { "group of one replica created" });
            // The new replica starts a new history.
            self.checks.begin_anew(group);
            self.lone.groups[place].removed = false;
        }
        let member = Member { replica, node: NodeId(node as u64 + 1) };
        let configuration = Configuration::new(vec![member]).expect("one voter");
        let (reply, receiver) = oneshot::channel();
        let config = GroupConfig { group, configuration, preferred_leader: None };
        self.tell(|_| format!("node {}: group {group} is created with replica {replica}", node + 1));
        self.mail(node, Mail::CreateGroup { config, reply });
        let waits = if revives { Waits::Revive(receiver) } else { Waits::Create(receiver) };
        self.lone.groups[place].asked = Some((self.now, waits));
    }

    fn write_lone(&mut self, place: usize) {
        let Lone { node, group, .. } = self.lone.groups[place];
        for _ in 0..1 + self.rng.below(6) {
            self.lone.operations += 1;
            let operation = FIRST_OPERATION + self.lone.operations;
            let padding = if self.rng.chance(20) { 3_000 } else { self.rng.below(100) };
            let (reply, receiver) = oneshot::channel();
            self.mail(node, Mail::Propose { group, data: command(operation, 0, padding as usize), reply });
            self.lone.groups[place].writes.push((operation, receiver));
        }
    }

    fn remove_lone(&mut self, place: usize) {
        let Lone { node, group, .. } = self.lone.groups[place];
        let (reply, receiver) = oneshot::channel();
        self.tell(|_| format!("node {}: group {group} is removed", node + 1));
        self.expect_removal(node, group);
        self.mail(node, Mail::RemoveGroup { group, anyway: true, reply });
        self.lone.groups[place].asked = Some((self.now, Waits::Remove(receiver)));
    }

    /// Collects the responses for the single-replica groups.
    pub(crate) fn collect_lone(&mut self) -> Result<(), String> {
        for place in 0..self.lone.groups.len() {
            self.collect_writes(place)?;
            let Some((at, waits)) = self.lone.groups[place].asked.take() else { continue };
            let Lone { node, group, replica, had, there, .. } = self.lone.groups[place];
            // Determine whether the group exists. If the node crashed or dropped the request, assume no change. The next restart
            // corrects that if necessary.
            let now = match &waits {
                Waits::Create(receiver) => match receiver.try_recv() {
                    Err(oneshot::TryRecvError::Empty) => None,
                    Ok(Ok(())) => {
                        self.lone.groups[place].had = replica;
                        Some(true)
                    }
                    _ => Some(false),
                },
                Waits::Remove(receiver) => match receiver.try_recv() {
                    Err(oneshot::TryRecvError::Empty) => None,
                    Ok(Ok(())) => {
                        self.hits.hit("group of one replica removed");
                        self.check_destroyed(node, group)?;
                        self.checks.removed(node, group, had);
                        self.lone.groups[place].removed = true;
                        Some(false)
                    }
                    _ => Some(there),
                },
                Waits::Revive(receiver) => match receiver.try_recv() {
                    Err(oneshot::TryRecvError::Empty) => None,
                    Ok(Ok(())) => {
                        return Err(format!(
                            "node {} group {group}: replica {had} was removed and came back",
                            node + 1
                        ));
                    }
                    _ => Some(false),
                },
            };
            if now.is_none() && self.is_overdue(node, at) {
                return Err(format!("node {} group {group}: {waits:?} has no answer", node + 1));
            }
            let lone = &mut self.lone.groups[place];
            match now {
                Some(there) => lone.there = there,
                None => lone.asked = Some((at, waits)),
            }
        }
        Ok(())
    }

    fn collect_writes(&mut self, place: usize) -> Result<(), String> {
        let group = self.lone.groups[place].group;
        let mut applied: Vec<(u64, LogIndex)> = Vec::new();
        self.lone.groups[place].writes.retain(|(operation, receiver)| match receiver.try_recv() {
            Err(oneshot::TryRecvError::Empty) => true,
            Ok(Ok(answer)) => {
                applied.push((*operation, answer.index));
                false
            }
            _ => false,
        });
        applied.into_iter().try_for_each(|(operation, index)| self.checks.acknowledged(group, operation, index))
    }

    pub(crate) fn lone_groups_of(&self, node: usize) -> Vec<GroupId> {
        self.lone.groups.iter().filter(|lone| lone.node == node).map(|lone| lone.group).collect()
    }

    /// Records which single-replica groups a node has after it has started.
    pub(crate) fn find_lone(&mut self, node: usize) {
        let cores = self.nodes[node].core.as_ref().expect("it runs");
        for lone in self.lone.groups.iter_mut().filter(|lone| lone.node == node) {
            lone.asked = None;
            let found = cores.replica(lone.group);
            lone.there = found.is_some();
            lone.had = found.map_or(lone.had, |raft| raft.replica());
        }
    }

    /// Whether a single-replica group on a healthy disk has not yet applied its whole log. After a restart, such a group
    /// applies nothing until it has elected itself.
    pub(crate) fn lone_group_replays(&self) -> bool {
        self.lone.groups.iter().filter(|lone| lone.there).any(|Lone { node, group, .. }| {
            let node = &self.nodes[*node];
            let replica = node.core.as_ref().and_then(|cores| cores.replica(*group));
            !node.rotten && !node.lost && replica.is_some_and(|raft| raft.applied() < raft.last().index)
        })
    }

    /// Checks that every existing single-replica group has all its acknowledged writes.
    pub(crate) fn judge_lone(&self) -> Result<(), String> {
        for Lone { node, group, .. } in self.lone.groups.iter().filter(|lone| lone.there) {
            let node = &self.nodes[*node];
            if !node.rotten && !node.lost {
                let applied = node.machines.look().applied.get(group).cloned().unwrap_or_default();
                self.checks.converged(*group, &[applied])?;
            }
        }
        Ok(())
    }
}
