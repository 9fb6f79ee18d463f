//! Single-replica groups, a few per node. No peer can repair them, so they expose any data that a restart loses. They move
//! between cores, are removed, and are created again with the next replica id.

use crate::machine::command;
use crate::world::{Event, World};
use asyncband::oneshot;
use raftyard_raft::{Configuration, GroupId, Instant, LogIndex, Member, NodeId, ReplicaId};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::{Applied, ControlError, CreateGroupError, ProposeError, Request};
use std::time::Duration;

/// Number of single-replica groups per node.
const GROUPS_PER_NODE: u64 = 3;
/// The ids of these groups, and their operation numbers, are above those of the replicated groups.
pub(crate) const FIRST_GROUP: u64 = 1_000;
const FIRST_OPERATION: u64 = 1 << 40;

#[derive(Debug)]
enum Expected {
    Create(oneshot::Receiver<Result<(), CreateGroupError>>),
    Remove(oneshot::Receiver<Result<(), ControlError>>),
    /// An attempt to create a removed replica again with its old id, which must be rejected.
    Recreate(oneshot::Receiver<Result<(), CreateGroupError>>),
}

/// One single-replica group.
#[derive(Debug)]
struct SingleReplicaGroup {
    node: usize,
    group: GroupId,
    /// The last replica id that was requested.
    replica: ReplicaId,
    /// The last replica id that is known to have existed. A creation that seemed to fail may still be found after a restart.
    existed: ReplicaId,
    /// Whether the group exists, according to its node's last report.
    exists: bool,
    /// The node has confirmed that this replica is permanently removed.
    removed: bool,
    pending: Option<(Instant, Expected)>,
    writes: Vec<(u64, oneshot::Receiver<Result<Applied, ProposeError>>)>,
}

/// All single-replica groups.
#[derive(Debug, Default)]
pub(crate) struct SingleReplicaGroups {
    groups: Vec<SingleReplicaGroup>,
    operations: u64,
}

impl World {
    /// Defines each node's single-replica groups, which are created later.
    pub(crate) fn plan_single_groups(&mut self) {
        for node in 0..self.nodes.len() {
            for position in 0..GROUPS_PER_NODE {
                let group = GroupId(FIRST_GROUP + node as u64 * GROUPS_PER_NODE + position);
                self.single.groups.push(SingleReplicaGroup {
                    node,
                    group,
                    replica: ReplicaId(0),
                    existed: ReplicaId(0),
                    exists: false,
                    removed: false,
                    pending: None,
                    writes: Vec::new(),
                });
            }
        }
        self.after(Duration::from_millis(20), Event::SingleReplicaAction);
    }

    /// Performs a random action on a random single-replica group, and schedules the next action.
    pub(crate) fn act_on_single_group(&mut self) -> Result<(), String> {
        if !self.in_storm {
            return Ok(());
        }
        let position = self.rng.index(self.single.groups.len());
        let SingleReplicaGroup { node, group, exists, ref pending, .. } = self.single.groups[position];
        if self.nodes[node].core.is_some() && pending.is_none() && !self.nodes[node].corrupted && !self.nodes[node].lost
        {
            match self.rng.below(100) {
                _ if !exists => self.create_single(position),
                0..50 => self.write_single(position),
                50..85 => self.move_repeatedly(node, group),
                _ => self.remove_single(position),
            }
        }
        let pause = self.rng.micros(1_000, 40_000);
        self.after(pause, Event::SingleReplicaAction);
        Ok(())
    }

    fn create_single(&mut self, position: usize) {
        let SingleReplicaGroup { node, group, removed, existed, ref mut replica, .. } = self.single.groups[position];
        let reuses_id = removed && self.rng.chance(40);
        replica.0 += u64::from(!reuses_id);
        let replica = if reuses_id { existed } else { *replica };
        if !reuses_id {
            self.coverage.record(if replica.0 > 1 {
                "removed group created again"
            } else {
                "single-replica group created"
            });
            // The new replica starts a new history.
            self.checks.reset_group(group);
            self.single.groups[position].removed = false;
        }
        let member = Member { replica, node: NodeId(node as u64 + 1) };
        let configuration = Configuration::new(vec![member]).expect("one voter");
        let (reply, receiver) = oneshot::channel();
        let config = GroupConfig { group, configuration, preferred_leader: None };
        self.log(|_| format!("node {}: group {group} is created with replica {replica}", node + 1));
        self.request(node, Request::CreateGroup { config, reply });
        let expected = if reuses_id { Expected::Recreate(receiver) } else { Expected::Create(receiver) };
        self.single.groups[position].pending = Some((self.now, expected));
    }

    fn write_single(&mut self, position: usize) {
        let SingleReplicaGroup { node, group, .. } = self.single.groups[position];
        for _ in 0..1 + self.rng.below(6) {
            self.single.operations += 1;
            let operation = FIRST_OPERATION + self.single.operations;
            let padding = if self.rng.chance(20) { 3_000 } else { self.rng.below(100) };
            let (reply, receiver) = oneshot::channel();
            self.request(node, Request::Propose { group, data: command(operation, 0, padding as usize), reply });
            self.single.groups[position].writes.push((operation, receiver));
        }
    }

    fn remove_single(&mut self, position: usize) {
        let SingleReplicaGroup { node, group, .. } = self.single.groups[position];
        let (reply, receiver) = oneshot::channel();
        self.log(|_| format!("node {}: group {group} is removed", node + 1));
        self.expect_removal(node, group);
        self.request(node, Request::RemoveGroup { group, anyway: true, reply });
        self.single.groups[position].pending = Some((self.now, Expected::Remove(receiver)));
    }

    /// Collects the responses for the single-replica groups.
    pub(crate) fn collect_single(&mut self) -> Result<(), String> {
        for position in 0..self.single.groups.len() {
            self.collect_writes(position)?;
            let Some((at, expected)) = self.single.groups[position].pending.take() else { continue };
            let SingleReplicaGroup { node, group, replica, existed, exists, .. } = self.single.groups[position];
            // Determine whether the group exists. If the node crashed or dropped the request, assume no change. The next restart
            // corrects that if necessary.
            let now = match &expected {
                Expected::Create(receiver) => match receiver.try_recv() {
                    Err(oneshot::TryRecvError::Empty) => None,
                    Ok(Ok(())) => {
                        self.single.groups[position].existed = replica;
                        Some(true)
                    }
                    _ => Some(false),
                },
                Expected::Remove(receiver) => match receiver.try_recv() {
                    Err(oneshot::TryRecvError::Empty) => None,
                    Ok(Ok(())) => {
                        self.coverage.record("single-replica group removed");
                        self.check_destroyed(node, group)?;
                        self.checks.removed(node, group, existed);
                        self.single.groups[position].removed = true;
                        Some(false)
                    }
                    _ => Some(exists),
                },
                Expected::Recreate(receiver) => match receiver.try_recv() {
                    Err(oneshot::TryRecvError::Empty) => None,
                    Ok(Ok(())) => {
                        return Err(format!(
                            "node {} group {group}: replica {existed} was removed, but was created again",
                            node + 1
                        ));
                    }
                    _ => Some(false),
                },
            };
            if now.is_none() && self.is_overdue(node, at) {
                return Err(format!("node {} group {group}: {expected:?} has no response", node + 1));
            }
            let single = &mut self.single.groups[position];
            match now {
                Some(exists) => single.exists = exists,
                None => single.pending = Some((at, expected)),
            }
        }
        Ok(())
    }

    fn collect_writes(&mut self, position: usize) -> Result<(), String> {
        let group = self.single.groups[position].group;
        let mut applied: Vec<(u64, LogIndex)> = Vec::new();
        self.single.groups[position].writes.retain(|(operation, receiver)| match receiver.try_recv() {
            Err(oneshot::TryRecvError::Empty) => true,
            Ok(Ok(response)) => {
                applied.push((*operation, response.index));
                false
            }
            _ => false,
        });
        applied.into_iter().try_for_each(|(operation, index)| self.checks.acknowledged(group, operation, index))
    }

    pub(crate) fn single_groups_of(&self, node: usize) -> Vec<GroupId> {
        self.single.groups.iter().filter(|single| single.node == node).map(|single| single.group).collect()
    }

    /// Records which single-replica groups a node has after it has started.
    pub(crate) fn find_single_groups(&mut self, node: usize) {
        let cores = self.nodes[node].core.as_ref().expect("the node is running");
        for single in self.single.groups.iter_mut().filter(|single| single.node == node) {
            single.pending = None;
            let found = cores.replica(single.group);
            single.exists = found.is_some();
            single.existed = found.map_or(single.existed, |raft| raft.replica());
        }
    }

    /// Whether a single-replica group on a healthy disk has not yet applied its whole log. After a restart, such a group
    /// applies nothing until it has elected itself.
    pub(crate) fn single_group_replays(&self) -> bool {
        self.single.groups.iter().filter(|single| single.exists).any(|SingleReplicaGroup { node, group, .. }| {
            let node = &self.nodes[*node];
            let replica = node.core.as_ref().and_then(|cores| cores.replica(*group));
            !node.corrupted && !node.lost && replica.is_some_and(|raft| raft.applied() < raft.last().index)
        })
    }

    /// Checks that every existing single-replica group has all its acknowledged writes.
    pub(crate) fn check_single_groups(&self) -> Result<(), String> {
        for SingleReplicaGroup { node, group, .. } in self.single.groups.iter().filter(|single| single.exists) {
            let node = &self.nodes[*node];
            if !node.corrupted && !node.lost {
                let applied = node.machines.lock().applied.get(group).cloned().unwrap_or_default();
                self.checks.converged(*group, &[applied])?;
            }
        }
        Ok(())
    }
}
