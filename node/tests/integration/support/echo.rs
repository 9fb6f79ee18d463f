//! A state machine that echoes its commands, and helpers for clusters that use it.

use raftyard::errors::{NotProposed, ProposeError};
use raftyard::{Bytes, Commands, GroupConfig, GroupHandle, GroupId, Node, NodeId, Responses, StateMachine};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::eventually;

/// Responds to each command with the number of preceding commands, followed by the command itself.
#[derive(Default)]
pub(crate) struct Echo {
    applied: u64,
}

impl StateMachine for Echo {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for command in commands {
            let mut response = self.applied.to_le_bytes().to_vec();
            response.extend_from_slice(command.data);
            responses.push(response.into());
            self.applied += 1;
        }
    }
}

pub(crate) fn applied_index(handle: &GroupHandle) -> u64 {
    handle.status().wait().expect("the group exists").applied_index.0
}

/// Returns a cluster of stopped nodes with [`Echo`] state machines.
pub(crate) fn echo_cluster(size: u64) -> Cluster {
    Cluster::new(size, |_| |_| Echo::default())
}

/// Returns a group whose voters are the nodes 1 to `nodes`. The preferred leader rotates with the group id.
pub(crate) fn group_on(group: u64, nodes: u64) -> GroupConfig {
    let config = group_config(GroupId(group), &Vec::from_iter(1..=nodes), &[]);
    GroupConfig { preferred_leader: Some(NodeId(group % nodes + 1)), ..config }
}

/// Proposes the command to each running node until it is applied, and returns the response.
#[track_caller]
pub(crate) fn propose(cluster: &Cluster, group: u64, command: &[u8]) -> Bytes {
    let attempt = |node: &Node| match node.group(GroupId(group)).propose(command.to_vec()).wait() {
        Ok(applied) => Some(applied.response),
        // On a busy host, the leader may step down during the proposal. The command may then be applied twice.
        Err(ProposeError::NotProposed(NotProposed::NotLeader { .. }) | ProposeError::Unknown(_)) => None,
        Err(error) => panic!("group {group}: {error}"),
    };
    eventually("a leader that applies the command", || cluster.nodes().find_map(attempt))
}
